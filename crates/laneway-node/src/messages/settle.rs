//! Ack, nack, release and visibility changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use laneway_core::ids::PartitionId;
use laneway_core::messages::{MessageReply, Operation, Settle};
use laneway_core::slots::SlotTable;

use super::idempotency::idempotency;
use super::leader::Apply;
use super::{Error, Messages, Queue, QueueRef, Receipt, SettleAction, SettleError, SettleRequest, validate};

/// A nack's error text stays in memory, so it is cut to this length.
const ERROR_BYTES_MAX: usize = 1_024;

/// A receipt and its index in the request.
type Indexed = (usize, Receipt);
type SettleResult = Result<(), SettleError>;

impl Messages {
    /// Settles each receipt on its own, and returns the results in request order.
    pub async fn settle(
        &self,
        queue: &QueueRef,
        mut request: SettleRequest,
        key: Option<&str>,
    ) -> Result<Vec<SettleResult>, Error> {
        validate::batch("receipts", request.receipts.len())?;
        for (_, action) in &mut request.receipts {
            validate::settle_action(action)?;
            if let SettleAction::Nack {
                error: Some(error), ..
            } = action
            {
                let end = (0..=ERROR_BYTES_MAX.min(error.len())).rfind(|end| error.is_char_boundary(*end));
                error.truncate(end.unwrap_or(0));
            }
        }
        self.settle_valid(queue, &request, key).await
    }

    fn settle_valid<'a>(
        &'a self,
        queue: &'a QueueRef,
        request: &'a SettleRequest,
        key: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<SettleResult>, Error>> {
        Box::pin(async move {
            self.on_queue(queue, move |queue| self.settle_in(queue, request, key))
                .await
        })
    }

    /// Releases messages that no client received, wherever a split has moved them. Errors are ignored: the visibility timeout
    /// then returns the messages.
    pub(super) async fn release_undelivered(&self, queue: &Queue, mut pending: Vec<Receipt>, lenient: bool) {
        while let Some(first) = pending.first() {
            let table = self.router.slots();
            let route_of = |receipt: &Receipt| table.route(receipt.position.lane.slot());
            let route = route_of(first);
            let part: Vec<_>;
            (part, pending) = pending
                .into_iter()
                .partition(|receipt| route_of(receipt) == route);
            let receipts = part
                .iter()
                .map(|receipt| (*receipt, SettleAction::Release))
                .collect();
            let release = Apply::new(queue, None, Operation::Settle(Settle { receipts, lenient }));
            if self.apply_by(route, release).await.is_none() {
                pending.extend(part);
            }
        }
    }

    async fn settle_in(
        &self,
        queue: Arc<Queue>,
        request: &SettleRequest,
        key: Option<&str>,
    ) -> Result<Vec<SettleResult>, Error> {
        let replay_key = self
            .bind_key(&queue, idempotency(key, ("settle", queue.id), request)?)
            .await?;
        let parsed = request.receipts.iter().enumerate();
        let valid: Vec<Indexed> = parsed
            .filter_map(|(index, (text, _))| Some((index, text.parse().ok()?)))
            .collect();
        let mut pending = valid.clone();
        let mut all = vec![Err(SettleError::Malformed); request.receipts.len()];
        let (mut failures, mut all_failed) = (Vec::new(), true);
        while !pending.is_empty() {
            let table = self.router.slots();
            let mut parts: BTreeMap<_, Vec<Indexed>> = BTreeMap::new();
            for item in std::mem::take(&mut pending) {
                parts
                    .entry(table.route(item.1.position.lane.slot()))
                    .or_default()
                    .push(item);
            }
            let calls = parts.iter().map(|(route, part)| {
                let receipts = part
                    .iter()
                    .map(|(index, receipt)| (*receipt, request.receipts[*index].1.clone()));
                let settle = Operation::Settle(Settle {
                    receipts: receipts.collect(),
                    lenient: request.lenient,
                });
                self.apply_by(*route, Apply::new(&queue, replay_key, settle))
            });
            let replies = join_all(calls.collect::<Vec<_>>()).await;
            for ((route, part), reply) in parts.into_iter().zip(replies) {
                match reply {
                    None => pending.extend(part),
                    Some(Ok(MessageReply::Settled { results, .. })) => {
                        all_failed = false;
                        for (index, result) in covered(&table, route.partition(), &valid, results.len())
                            .into_iter()
                            .zip(results)
                        {
                            all[index] = result.map_err(SettleError::Rejected);
                        }
                    }
                    Some(reply) => {
                        let error = reply.map_or_else(|error| error, |other| Error::of_reply(&other));
                        for (index, _) in part {
                            all[index] = Err(SettleError::Failed(error.clone()));
                        }
                        failures.push(error);
                    }
                }
            }
        }
        Error::worst(failures).filter(|_| all_failed).map_or(Ok(all), Err)
    }
}

/// The indexes that a partition's results stand for. A reply that was recorded before a split covers both halves.
fn covered(table: &SlotTable, partition: PartitionId, receipts: &[Indexed], results: usize) -> Vec<usize> {
    let indexes_at = |count| -> Vec<usize> {
        let then = |id| table.predecessor(id, count);
        let here = receipts
            .iter()
            .filter(|(_, receipt)| then(table.owner(receipt.position.lane.slot())) == then(partition));
        here.map(|(index, _)| *index).collect()
    };
    (table.initial()..=table.count())
        .rev()
        .map(indexes_at)
        .find(|indexes| indexes.len() == results)
        .unwrap_or_default()
}
