//! Ack, nack, release and visibility changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use laneway_core::ids::PartitionId;
use laneway_core::internal::controls::ControlOp;
use laneway_core::internal::jobs::{GiveBack, UNKNOWN_JOB};
use laneway_core::messages::{MessageReply, Operation, Settle};
use laneway_core::slots::SlotTable;
use laneway_raft::FeatureLevel;
use laneway_storage::codec;

use super::idempotency::idempotency;
use super::jobs::records::{PROGRESS_BYTES_MAX, RESULT_BYTES_MAX, SMALL_RESULT_BYTES_MAX};
use super::leader::Apply;
use super::payloads::write_block;
use super::{
    Error, ErrorCode, Messages, Queue, QueueRef, Receipt, SettleAction, SettleError, SettleRequest, validate,
};

/// A nack's error text stays in memory, so it is cut to this length.
const ERROR_BYTES_MAX: usize = 1_024;

/// A receipt and its index in the request.
pub(super) type Indexed = (usize, Receipt);
type SettleResult = Result<(), SettleError>;

impl Messages {
    /// Settles each receipt on its own, and returns the results in request order.
    pub async fn settle(
        &self,
        queue: &QueueRef,
        request: SettleRequest,
        key: Option<&str>,
    ) -> Result<Vec<SettleResult>, Error> {
        self.report(queue, request, Vec::new(), key).await
    }

    /// Like [`Self::settle`], with a value for each receipt: an ack's is its job's result, and any other's
    /// its progress. A value that is too large fails its receipt with `MessageTooLarge`.
    #[doc(hidden)]
    pub async fn report(
        &self,
        queue: &QueueRef,
        mut request: SettleRequest,
        mut values: Vec<Option<Bytes>>,
        key: Option<&str>,
    ) -> Result<Vec<SettleResult>, Error> {
        check(&mut request)?;
        if values.iter().all(Option::is_none) {
            values.clear();
        } else {
            self.check_level_at(FeatureLevel::RELEASE_0_4, "result or progress")
                .await?;
        }
        self.settle_valid(queue, &request, &values, None, key).await
    }

    /// Like [`Self::settle`], but some nacks use no attempt. Below feature level 8, unknown jobs still use
    /// one.
    #[doc(hidden)]
    pub async fn give_back(
        &self,
        queue: &QueueRef,
        mut request: SettleRequest,
        which: GiveBack,
        key: Option<&str>,
    ) -> Result<Vec<SettleResult>, Error> {
        check(&mut request)?;
        let mut errors = request.receipts.iter().filter_map(|(_, action)| match action {
            SettleAction::Nack { error, .. } => Some(error.as_deref().unwrap_or_default()),
            _ => None,
        });
        let level = FeatureLevel::RELEASE_0_8;
        let applies = match which {
            GiveBack::All => errors.next().is_some(),
            GiveBack::UnknownJobs => {
                self.router.feature_level() >= level && errors.any(|error| error.starts_with(UNKNOWN_JOB))
            }
        };
        if applies {
            self.check_level_at(level, "a release with a delay").await?;
        }
        self.settle_valid(queue, &request, &[], applies.then_some(which), key)
            .await
    }

    fn settle_valid<'a>(
        &'a self,
        queue: &'a QueueRef,
        request: &'a SettleRequest,
        values: &'a [Option<Bytes>],
        give_back: Option<GiveBack>,
        key: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<SettleResult>, Error>> {
        Box::pin(async move {
            self.on_queue(queue, move |queue| {
                self.settle_in(queue, request, values, give_back, key)
            })
            .await
        })
    }

    /// Releases messages that no client received, wherever a split has moved them. Errors are ignored: the
    /// visibility timeout then returns the messages.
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
        values: &[Option<Bytes>],
        give_back: Option<GiveBack>,
        key: Option<&str>,
    ) -> Result<Vec<SettleResult>, Error> {
        let idempotency = match values {
            [] => idempotency(key, ("settle", queue.id), request)?,
            _ => idempotency(key, ("settle", queue.id), &(request, values))?,
        };
        let (valid, all) = parse(request, values, self.result_bytes_max(values).await?);
        let values = self.seal_values(&queue, values)?;
        let replay_key = self.bind_key(&queue, idempotency).await?;
        let settle = |part: &[Indexed]| {
            let (settle, blob) = operation(request, &values, give_back, part);
            Apply::new(&queue, replay_key, settle).with_blob(blob)
        };
        self.apply_to_receipts(&valid, all, settle).await
    }

    /// Applies one command in each partition that has some of the receipts, and puts their results in `all`.
    pub(super) async fn apply_to_receipts(
        &self,
        valid: &[Indexed],
        mut all: Vec<SettleResult>,
        command: impl Fn(&[Indexed]) -> Apply,
    ) -> Result<Vec<SettleResult>, Error> {
        let mut pending = valid.to_vec();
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
            let calls = parts
                .iter()
                .map(|(route, part)| self.apply_by(*route, command(part)));
            let replies = join_all(calls.collect::<Vec<_>>()).await;
            for ((route, part), reply) in parts.into_iter().zip(replies) {
                match reply {
                    None => pending.extend(part),
                    Some(Ok(MessageReply::Settled { results, .. })) => {
                        all_failed = false;
                        for (index, result) in covered(&table, route.partition(), valid, results.len())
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

    /// The limit of one result. Fails if those within it are too large for one command.
    async fn result_bytes_max(&self, values: &[Option<Bytes>]) -> Result<usize, Error> {
        let is_small = values
            .iter()
            .flatten()
            .all(|value| value.len() <= SMALL_RESULT_BYTES_MAX);
        if is_small || !Box::pin(self.router.has_level(FeatureLevel::RELEASE_0_7)).await? {
            return Ok(SMALL_RESULT_BYTES_MAX);
        }
        let sizes = values.iter().flatten().map(Bytes::len);
        let bytes: usize = sizes.filter(|bytes| *bytes <= RESULT_BYTES_MAX).sum();
        if bytes > validate::BATCH_BYTES_MAX {
            let text = format!(
                "the results have {bytes} bytes together, and the limit is {}",
                validate::BATCH_BYTES_MAX
            );
            return Err(Error::new(ErrorCode::MessageTooLarge, text));
        }
        Ok(RESULT_BYTES_MAX)
    }

    fn seal_values(&self, queue: &Queue, values: &[Option<Bytes>]) -> Result<Vec<Option<Bytes>>, Error> {
        let mut values = values.to_vec();
        for value in values.iter_mut().flatten() {
            if let Some(sealed) = self.keyring.seal_body(&queue.name, value, queue.is_encrypted())? {
                *value = sealed.into();
            }
        }
        Ok(values)
    }
}

/// Also cuts the errors to their limit.
fn check(request: &mut SettleRequest) -> Result<(), Error> {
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
    Ok(())
}

/// The receipts to settle, and an error for each item of the request, which their results replace.
fn parse(
    request: &SettleRequest,
    values: &[Option<Bytes>],
    result_bytes_max: usize,
) -> (Vec<Indexed>, Vec<SettleResult>) {
    let (mut valid, mut all) = (
        Vec::new(),
        vec![Err(SettleError::Malformed); request.receipts.len()],
    );
    for (index, (text, action)) in request.receipts.iter().enumerate() {
        let Ok(receipt) = text.parse() else { continue };
        let bytes = values.get(index).and_then(Option::as_ref).map_or(0, Bytes::len);
        let (field, bytes_max) = match action {
            SettleAction::Ack => ("result", result_bytes_max),
            _ => ("progress", PROGRESS_BYTES_MAX),
        };
        if bytes > bytes_max {
            let text = format!("the {field} has {bytes} bytes, and the limit is {bytes_max}");
            all[index] = Err(SettleError::Failed(Error::new(ErrorCode::MessageTooLarge, text)));
        } else {
            valid.push((index, receipt));
        }
    }
    (valid, all)
}

/// The operation for one partition, and its blob.
fn operation(
    request: &SettleRequest,
    values: &[Option<Bytes>],
    give_back: Option<GiveBack>,
    part: &[Indexed],
) -> (Operation, Vec<u8>) {
    let receipts = part
        .iter()
        .map(|(index, receipt)| (*receipt, request.receipts[*index].1.clone()));
    let settle = Settle {
        receipts: receipts.collect(),
        lenient: request.lenient,
    };
    let mut blob = Vec::new();
    if let Some(which) = give_back {
        return (Operation::Control(ControlOp::GiveBack(settle, which)), blob);
    }
    if values.is_empty() {
        return (Operation::Settle(settle), blob);
    }
    let blocks = part.iter().map(|(index, _)| {
        let value = values.get(*index)?.as_ref()?;
        Some(write_block(&mut blob, |blob| {
            codec::push_frame(blob, "", None, None, value)
        }))
    });
    (
        Operation::Control(ControlOp::Report(settle, blocks.collect())),
        blob,
    )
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
