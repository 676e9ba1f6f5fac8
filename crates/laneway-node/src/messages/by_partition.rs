//! Carrying out a request for many receipts, with one call for each partition.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use futures_util::future::join_all;
use laneway_core::ids::PartitionId;
use laneway_core::messages::MessageReply;
use laneway_core::slots::SlotTable;

use super::leader::Indexed;
use super::{Error, Messages, SettleError};
use crate::routing::Route;

pub(crate) type Results = Vec<Result<(), SettleError>>;

/// Receipts, each with its index in the request.
pub(crate) type Part = Vec<Indexed>;

/// A result for each receipt of a part. `None` if the partition was split, and the part must be routed again.
pub(crate) type PartReply = Option<Result<Results, Error>>;

impl Messages {
    /// Like [`Self::by_partition`], for commands whose reply is `Settled`.
    pub(super) fn apply_to_receipts<F: Future<Output = Option<Result<MessageReply, Error>>>>(
        &self,
        receipts: &[Indexed],
        all: Results,
        apply: impl Fn(Route, Part) -> F,
    ) -> impl Future<Output = Result<Results, Error>> {
        self.by_partition(all, receipts, usize::MAX, move |route, part| {
            apply(route, part).map(settled)
        })
    }

    /// Makes up to `calls_max` calls at a time, and writes their results into `all`. It fails as a whole only
    /// if every call does.
    pub(crate) async fn by_partition<F: Future<Output = PartReply>>(
        &self,
        mut all: Results,
        receipts: &[Indexed],
        calls_max: usize,
        call: impl Fn(Route, Part) -> F,
    ) -> Result<Results, Error> {
        let mut pending = receipts.to_vec();
        let (mut failures, mut all_failed) = (Vec::new(), true);
        while !pending.is_empty() {
            let (table, mut parts) = (self.router.slots(), BTreeMap::<Route, Part>::new());
            for item in std::mem::take(&mut pending) {
                let route = table.route(item.1.position.lane.slot());
                if parts.len() < calls_max || parts.contains_key(&route) {
                    parts.entry(route).or_default().push(item);
                } else {
                    pending.push(item);
                }
            }
            let calls = Vec::from_iter(parts.iter().map(|(route, part)| call(*route, part.clone())));
            for ((route, part), reply) in parts.into_iter().zip(join_all(calls).await) {
                match reply {
                    None => pending.extend(part),
                    Some(Ok(results)) => {
                        all_failed = false;
                        let indexes = covered(&table, route.partition(), receipts, results.len());
                        for (index, result) in indexes.into_iter().zip(results) {
                            all[index] = result;
                        }
                    }
                    Some(Err(error)) => {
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

fn settled(reply: Option<Result<MessageReply, Error>>) -> PartReply {
    Some(reply?.and_then(|reply| match reply {
        MessageReply::Settled { results, .. } => Ok(Vec::from_iter(
            results.into_iter().map(|it| it.map_err(SettleError::Rejected)),
        )),
        other => Err(Error::of_reply(&other)),
    }))
}

/// The indexes that a partition's results stand for. A reply that was recorded before a split covers both
/// halves.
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
