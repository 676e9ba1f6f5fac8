//! What travels with a receipt in its settle: a value, a reason, the details of an error, and a log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::command::Block;
use laneway_core::history::Details;
use laneway_core::ids::Offset;
use laneway_core::messages::settlement::{NackReason, SettlePart, Settlement};
use laneway_core::messages::{MessageReply, Settle};
use laneway_storage::codec;

use super::running::{ReadRunning, Running};
use super::store_logs::{DeliveryLog, FRAME_BYTES_MAX};
use crate::budget::{self, Grant};
use crate::messages::leader::{Apply, Indexed};
use crate::messages::payloads::write_block;
use crate::messages::{Error, ErrorCode, Messages, Queue, Receipt, SettleAction, SettleRequest};
use crate::routing::Route;

/// How long an outcome waits for the memory that its log needs.
const MEMORY_WAIT: Duration = Duration::from_millis(250);

/// The delay of a job that only other workers know.
const OTHER_WORKER_SECONDS: u32 = 1;

/// What a worker sends with one receipt, beside its action.
#[derive(Clone, Debug, Default)]
pub struct Extras {
    /// An ack's is its job's result, and any other's its progress.
    pub value: Option<Bytes>,
    /// Only for a nack.
    pub reason: Option<NackReason>,
    /// Only for a nack.
    pub details: Option<Box<Details>>,
    pub log: Option<Arc<DeliveryLog>>,
    /// What the delivery has cost, in place of its job's estimate.
    pub charge: Option<u32>,
    /// Pauses the message's tenant, or else its queue.
    pub pause_seconds: Option<u32>,
}

impl Extras {
    pub fn of_value(value: Option<Bytes>) -> Self {
        Self {
            value,
            ..Self::default()
        }
    }

    pub fn of_reason(reason: NackReason) -> Self {
        Self {
            reason: Some(reason),
            ..Self::default()
        }
    }
}

/// A checked settle. Its values and stack traces are sealed.
pub(in crate::messages) struct Settling<'a> {
    pub(in crate::messages) queue: &'a Queue,
    pub(in crate::messages) request: &'a SettleRequest,
    /// Empty, or one for each item of the request.
    pub(in crate::messages) extras: &'a [Extras],
    pub(in crate::messages) replay_key: Option<u128>,
}

/// What a gateway has read for the receipts of one partition.
#[derive(Default)]
struct Prepared {
    logs: Vec<NextLog>,
    /// The receipts of jobs that their worker does not know, but another does.
    for_others: Vec<Receipt>,
    _memory: Option<Grant>,
}

struct NextLog {
    receipt: Receipt,
    /// As in [`SettlePart::Log`].
    replaces: Option<Offset>,
    /// `None` if the log is left out.
    frame: Option<Vec<u8>>,
}

impl Messages {
    /// Settles the receipts of one partition in one command. `None` if they must be routed again.
    pub(in crate::messages) async fn settle_part(
        &self,
        settling: &Settling<'_>,
        route: Route,
        part: &[Indexed],
    ) -> Option<Result<MessageReply, Error>> {
        let mut prepared = Prepared::default();
        if part.iter().any(|(index, _)| settling.needs_read(*index)) {
            prepared = match Box::pin(self.prepare(settling, route, part)).await? {
                Ok(prepared) => prepared,
                Err(error) => return Some(Err(error)),
            };
        }
        let mut reply = self.apply_by(route, settling.command(part, &prepared)).await?;
        let is_full = matches!(&reply, Err(error) if error.code == ErrorCode::StorageFull);
        if is_full && prepared.logs.iter().any(|log| log.frame.is_some()) {
            prepared.logs.iter_mut().for_each(|log| log.frame = None);
            reply = self.apply_by(route, settling.command(part, &prepared)).await?;
        }
        let left_out = prepared.logs.iter().filter(|log| log.frame.is_none()).count();
        if reply.is_ok() && left_out > 0 {
            self.traffic
                .logs_left_out
                .fetch_add(left_out as u64, Ordering::Relaxed);
        }
        Some(reply)
    }

    /// Stores the logs of one partition's receipts, and settles none. `None` if they must be routed again.
    pub(in crate::messages) async fn store_logs(
        &self,
        queue: &Queue,
        extras: &[Extras],
        route: Route,
        part: &[Indexed],
    ) -> Option<Result<MessageReply, Error>> {
        let settling = Settling {
            queue,
            request: &SettleRequest {
                receipts: Vec::new(),
                lenient: false,
                extras: Vec::new(),
            },
            extras,
            replay_key: None,
        };
        self.settle_part(&settling, route, part).await
    }

    /// A partition that cannot be read fails its receipts, so that the worker sends their logs again.
    async fn prepare(
        &self,
        settling: &Settling<'_>,
        route: Route,
        part: &[Indexed],
    ) -> Option<Result<Prepared, Error>> {
        let part = Vec::from_iter(part.iter().filter(|(index, _)| settling.needs_read(*index)));
        let has_log = |index: usize| settling.extras[index].log.is_some();
        let logs = part.iter().filter(|(index, _)| has_log(*index)).count() as u64;
        let mut memory = None;
        if logs > 0 {
            let reserving = budget::reserve(FRAME_BYTES_MAX..=logs * FRAME_BYTES_MAX);
            memory = tokio::time::timeout(MEMORY_WAIT, reserving)
                .await
                .ok()
                .and_then(Result::ok);
        }
        let receipts = part
            .iter()
            .map(|(index, receipt)| (*receipt, memory.is_some() && has_log(*index)));
        let read = ReadRunning {
            queue: settling.queue.queue_id(),
            receipts: receipts.collect(),
            bytes_max: memory.as_ref().map_or(0, Grant::bytes),
        };
        let found: Vec<Running> = match self.router.at_route(route, read).await {
            Ok(found) => found,
            Err(error) if self.router.await_new_route(&error).await => return None,
            Err(error) => return Some(Err(error.into_error().into())),
        };
        let (mut logs, mut unknown) = (Vec::new(), Vec::new());
        for (&&(index, receipt), job) in part.iter().zip(found) {
            let (extras, Ok(Some(job))) = (&settling.extras[index], job) else {
                continue;
            };
            if extras.reason == Some(NackReason::UnknownJob) {
                unknown.push((receipt, job.name));
            }
            let Some(log) = &extras.log else { continue };
            let (replaces, frame) = job.frame.unzip();
            let merged = frame.and_then(|frame| self.merge_log(settling.queue, frame, job.attempt, log));
            if merged == Some(None) {
                continue;
            }
            // An outcome has the last lines of its delivery, so no other request can have newer ones.
            let is_renewal = matches!(
                settling.action(index),
                Some(SettleAction::Visibility { seconds: 1.. })
            );
            logs.push(NextLog {
                receipt,
                replaces: replaces.filter(|_| is_renewal),
                frame: merged.flatten(),
            });
        }
        if !unknown.is_empty() {
            let names = BTreeSet::from_iter(unknown.iter().map(|(_, name)| name.clone()));
            let declared = self.declared_among(settling.queue.queue_id(), names).await;
            unknown.retain(|(_, name)| declared.contains(name));
        }
        if !unknown.is_empty() {
            self.record_miss(settling.queue);
        }
        Some(Ok(Prepared {
            logs,
            for_others: unknown.into_iter().map(|(receipt, _)| receipt).collect(),
            _memory: memory,
        }))
    }
}

impl Settling<'_> {
    /// `None` if the request has only logs, as before a sleep.
    fn action(&self, index: usize) -> Option<&SettleAction> {
        self.request.receipts.get(index).map(|(_, action)| action)
    }

    fn needs_read(&self, index: usize) -> bool {
        let extras = self.extras.get(index);
        extras.is_some_and(|it| it.log.is_some() || it.reason == Some(NackReason::UnknownJob))
    }

    fn command(&self, part: &[Indexed], prepared: &Prepared) -> Apply {
        let (mut receipts, mut parts, mut blob) = (Vec::with_capacity(part.len()), Vec::new(), Vec::new());
        let mut store = |value: &[u8]| -> Block {
            write_block(&mut blob, |blob| codec::push_frame(blob, "", None, None, value))
        };
        for (at, &(index, receipt)) in (0..).zip(part) {
            let charge = self.extras.get(index).and_then(|it| it.charge);
            parts.extend(charge.map(|charge| SettlePart::Charge(receipt, charge)));
            let Some(mut action) = self.action(index).cloned() else {
                continue;
            };
            if let Some(extras) = self.extras.get(index) {
                let mut reason = extras.reason;
                if prepared.for_others.contains(&receipt) {
                    reason = Some(NackReason::Release);
                    action = SettleAction::Nack {
                        delay_seconds: Some(OTHER_WORKER_SECONDS),
                        error: None,
                    };
                }
                parts.extend(reason.map(|reason| SettlePart::Reason(at, reason)));
                parts.extend(
                    extras
                        .value
                        .as_ref()
                        .map(|value| SettlePart::Value(at, store(value))),
                );
                let details = extras.details.as_deref().cloned();
                parts.extend(details.map(|details| SettlePart::Details(receipt, details)));
            }
            receipts.push((receipt, action));
        }
        parts.extend(prepared.logs.iter().map(|log| match &log.frame {
            Some(frame) => SettlePart::Log(log.receipt, log.replaces, store(frame)),
            None => SettlePart::LogLeftOut(log.receipt),
        }));
        let lenient = self.request.lenient;
        let settlement = Settlement {
            settle: Settle { receipts, lenient },
            parts,
        };
        Apply::new(self.queue, self.replay_key, settlement.into_stored()).with_blob(blob)
    }
}
