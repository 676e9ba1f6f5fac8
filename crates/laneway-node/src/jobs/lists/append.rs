//! Appending to the lists of running jobs, with one commit for each partition.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::{PartitionId, QueueId, Slot};
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::{
    Append, AppendError, EARLY_MEMOS_MAX, KEYS_MAX, ListKind, OUTPUT_BYTES_MAX,
};
use laneway_core::messages::{MessageCommand, MessageReply, Operation};
use laneway_replica::Replicas;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::{Entry, Run, Span};
use crate::api::RequestError;
use crate::jobs::Jobs;
use crate::messages::by_partition::{Part, PartReply, Results};
use crate::messages::error::failed;
use crate::messages::leader::Leader;
use crate::messages::payloads::write_block;
use crate::messages::records::read::{RESULT_BYTES_MAX, Response};
use crate::messages::{Error, ErrorCode, Queue, QueueRef, Receipt, SettleError, validate};
use crate::routing::{AtLeader, Route};

const VALUE_BYTES_MAX: usize = 256 << 10;
const SPANS_MAX: usize = 32_768;

/// No stored entry is larger, even encrypted.
pub(super) const ENTRY_BYTES_MAX: u64 = (RESULT_BYTES_MAX + 10 * SPANS_MAX + (4 << 10)) as u64;

/// Entries for one list of a running job.
#[derive(Clone, Debug)]
pub struct NewEntries {
    pub receipt: String,
    /// The place of the first one.
    pub at: u32,
    pub entries: Vec<Entry>,
}

impl Jobs {
    /// Returns the results in request order. It is safe to repeat.
    pub fn append<'a>(&'a self, queue: &'a QueueRef, items: &'a [NewEntries]) -> Response<'a, Results> {
        Box::pin(async move {
            validate::batch("receipts", items.len()).map_err(failed)?;
            let appended = self
                .messages
                .on_queue(queue, move |queue| self.append_in(queue, items));
            appended.await.map_err(failed)
        })
    }

    async fn append_in(&self, queue: Arc<Queue>, items: &[NewEntries]) -> Result<Results, Error> {
        let (mut all, mut sealed) = (vec![Ok(()); items.len()], BTreeMap::new());
        for (index, item) in items.iter().enumerate() {
            match self.seal_entries(&queue, item) {
                Ok(item) => drop(sealed.insert(index, item)),
                Err(error) => all[index] = Err(error),
            }
        }
        let bytes = sealed.values().flat_map(|item| &item.entries).map(Bytes::len);
        let size = ((Slot(0), ""), bytes.sum::<usize>() as u64);
        let _reserved = self.quotas.admit_send(&queue, once(size)).await?;
        let pending: Part = sealed
            .iter()
            .map(|(index, item)| (*index, item.receipt))
            .collect();
        let appended = self
            .messages
            .by_partition(all, &pending, usize::MAX, |route, part: Part| {
                let items = part.iter().map(|(index, _)| sealed[index].clone()).collect();
                let queue = queue.queue_id();
                Box::pin(self.append_by(route, AppendEntries { queue, items }))
            });
        appended.await
    }

    async fn append_by(&self, route: Route, request: AppendEntries) -> PartReply {
        let kinds = Vec::from_iter(request.items.iter().map(|item| item.kind));
        Some(match self.router.at_route(route, request).await {
            Ok(MessageReply::Appended(results)) => {
                let results = results.into_iter().zip(kinds);
                Ok(Vec::from_iter(
                    results.map(|(it, kind)| it.map_err(|why| refusal(kind, why))),
                ))
            }
            Ok(other) => Err(Error::of_reply(&other)),
            Err(error) if self.router.await_new_route(&error).await => return None,
            Err(error) => Err(error.into_error().into()),
        })
    }

    fn seal_entries(&self, queue: &Queue, item: &NewEntries) -> Result<Sealed, SettleError> {
        let receipt = item.receipt.parse().map_err(|_| SettleError::Malformed)?;
        let (kind, output_needed) = check(item).map_err(SettleError::Failed)?;
        let entries = item.entries.iter().map(|entry| {
            let plain = codec::encode(entry);
            let sealed = self.keyring.seal_body(&queue.name, &plain, queue.is_encrypted());
            let sealed = sealed.map_err(|error| SettleError::Failed(error.into()))?;
            Ok(sealed.unwrap_or(plain).into())
        });
        Ok(Sealed {
            receipt,
            kind,
            at: item.at,
            output_needed,
            entries: entries.collect::<Result<_, SettleError>>()?,
        })
    }
}

/// Returns the list that the entries are for, and the length of the output that its memos refer to.
fn check(item: &NewEntries) -> Result<(ListKind, u32), Error> {
    let is_memo = |entry: &Entry| matches!(entry, Entry::Memo { .. });
    let kind = match item.entries.iter().filter(|entry| is_memo(entry)).count() {
        0 if !item.entries.is_empty() => ListKind::Output,
        memos if memos > 0 && memos == item.entries.len() => ListKind::Memos,
        _ => return Err(Error::invalid("an item needs either output or memos")),
    };
    let mut output_needed = 0;
    for (index, entry) in (0..).zip(&item.entries) {
        match entry {
            Entry::Value(value) => {
                check_size("a value of the output", value.len(), VALUE_BYTES_MAX, "bytes")?
            }
            Entry::Repeat(spans) if end_of(spans)? > item.at.saturating_add(index) => {
                return Err(Error::invalid("repeat can name only earlier output"));
            }
            Entry::Repeat(_) => {}
            Entry::Memo { key, value, output } => {
                validate::memo_key("a memo's key", key)?;
                check_size("the memo's value", value.len(), RESULT_BYTES_MAX, "bytes")?;
                output_needed = output_needed.max(end_of(output)?);
            }
        }
    }
    Ok((kind, output_needed))
}

/// The place after the last one in the spans. Together they cover no more places than that, so one entry
/// repeats at most as much as was stored.
fn end_of(spans: &[Span]) -> Result<u32, Error> {
    check_size("the memo's output", spans.len(), SPANS_MAX, "spans")?;
    let end = spans.iter().map(|[_, to]| *to).max().unwrap_or(0);
    let lengths = spans.iter().map(|[from, to]| u64::from(to.saturating_sub(*from)));
    if spans.iter().any(|[from, to]| from >= to) || lengths.sum::<u64>() > end.into() {
        return Err(Error::invalid("spans must not be empty, or overlap"));
    }
    Ok(end)
}

fn check_size(what: &str, size: usize, size_max: usize, unit: &str) -> Result<(), Error> {
    if size > size_max {
        let text = format!("{what} has {size} {unit}, and the limit is {size_max}");
        return Err(Error::new(ErrorCode::MessageTooLarge, text));
    }
    Ok(())
}

fn refusal(kind: ListKind, why: AppendError) -> SettleError {
    SettleError::Failed(match why {
        AppendError::Receipt(error) => return SettleError::Rejected(error),
        AppendError::NoJob => Error::invalid("only a job has output and memos; send the message with keep"),
        AppendError::Misplaced(length) => Error::invalid(format!(
            "at must be {length}, which is the length of the list, unless the item is an unchanged repeat"
        )),
        AppendError::OutputMissing => Error::invalid("the memo names output that is not stored"),
        AppendError::Full => Error::new(
            ErrorCode::MessageTooLarge,
            match kind {
                ListKind::Output => format!("a job's output can have at most {OUTPUT_BYTES_MAX} bytes"),
                ListKind::Memos => format!(
                    "a job can have at most {KEYS_MAX} memos and waits, or {EARLY_MEMOS_MAX} below feature level 10"
                ),
            },
        ),
    })
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Sealed {
    receipt: Receipt,
    kind: ListKind,
    at: u32,
    output_needed: u32,
    entries: Vec<Bytes>,
}

/// The items of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AppendEntries {
    queue: QueueId,
    items: Vec<Sealed>,
}

impl AtLeader for AppendEntries {
    const WRITES: bool = true;
    const REPEATABLE: bool = true;
    type Answer = MessageReply;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<MessageReply, RequestError> {
        let entries = self.items.iter().flat_map(|item| &item.entries);
        replicas.check_disk_reserve(entries.map(Bytes::len).sum())?;
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        let mut runs = self.runs(&leader).await?;
        // A live receipt proves that this replica has applied its receive. Any other needs a current leader.
        if runs.contains(&None) {
            leader.sync().await?;
            runs = self.runs(&leader).await?;
        }
        let (mut blob, mut appends) = (Vec::new(), Vec::new());
        for (item, run) in self.items.into_iter().zip(runs) {
            let count = u32::try_from(item.entries.len()).unwrap_or(u32::MAX);
            let run = run.unwrap_or_default().to_frame_id();
            let block = write_block(&mut blob, |blob| {
                for sealed in item.entries {
                    codec::push_frame(blob, &run, None, None, &sealed);
                }
            });
            appends.push(Append {
                receipt: item.receipt,
                kind: item.kind,
                at: item.at,
                count,
                output_needed: item.output_needed,
                block,
            });
        }
        let command = MessageCommand::on(self.queue, Operation::Control(ControlOp::Append(appends)));
        leader.propose(command, blob.into()).await
    }
}

impl AppendEntries {
    /// `None` for a receipt that is not live, or not a job's.
    async fn runs(&self, leader: &Leader<'_>) -> Result<Vec<Option<Run>>, RequestError> {
        let (queue, receipts) = (self.queue, Vec::from_iter(self.items.iter().map(|it| it.receipt)));
        let runs = leader.query(move |tables, now| {
            Vec::from_iter(receipts.into_iter().map(|receipt| {
                tables.check_receipt(queue, receipt, now.lease).ok()?;
                let job = tables.stored_job(tables.job_id_at(queue, receipt.position)?)?;
                // A job that 0.4 stored has no timeline.
                let message = tables.message_at(queue, receipt.position)?;
                let last = job.details.as_ref().and_then(|it| it.attempts.last());
                let counted = Run {
                    attempt: job.attempts.saturating_add(message.receive_count()),
                    started: job.sent,
                };
                Some(last.map_or(counted, Run::of))
            }))
        });
        runs.await
    }
}
