//! Prepares a message queue's commands on the leader, before they are proposed. It marks the sends that are
//! duplicates, because `apply` may not read the dedup store, and copies the other payloads into the `draft`,
//! the entry being built. `plan.rs` does the same for lane queues.

use bytes::Bytes;
use laneway_core::command::{Block, Command};
use laneway_core::ids::{Offset, QueueId};
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::{Confirms, JobKey, Keep};
use laneway_core::messages::workflows::WorkflowCommand;
use laneway_core::messages::{
    DEDUP_WINDOW_SECONDS, IDEMPOTENCY_WINDOW_SECONDS, MessageCommand, MessageReply, Operation, ReceivePlan,
    Received, Rejection, SendBatch, SendItem, SendLane, Sent, SettleAction,
};
use laneway_core::parking::MessageAction;
use laneway_core::reply::Reply;
use laneway_core::time::WallTime;
use laneway_storage::codec;
use laneway_storage::dedup::DedupKey;

use super::plan::{Plan, dedup_full, window_start};
use super::ready::messages_key;
use super::running::{Draft, Running};
use crate::error::RequestError;

/// Estimated size in an entry of one item, receipt or moved message.
const ITEM_BYTES: usize = 48;

impl Running {
    /// The command's blocks are ranges of `blob`.
    pub(super) fn plan_messages(
        &mut self,
        mut command: MessageCommand,
        blob: &Bytes,
        draft: &mut Draft,
    ) -> Plan {
        let respond = |reply| Plan::Answer(Ok(Reply::Messages(reply)));
        if let Err(error) = self.mark_repeats(&mut command, draft.stamps.wall) {
            return Plan::Answer(Err(error));
        }
        if let Some(reply) = self.reply_after_end(&command, draft.stamps.wall).transpose() {
            return Plan::Answer(reply.map(Reply::Messages));
        }
        match &mut command {
            MessageCommand::Queue {
                operation:
                    Operation::Send(send)
                    | Operation::Control(ControlOp::Send(send, _) | ControlOp::SendKept(send, ..)),
                ..
            } => match self.deduplicate(send, draft.stamps.wall) {
                Ok(None) => send
                    .lanes
                    .iter_mut()
                    .for_each(|lane| place_new_frames(lane, blob, draft)),
                Ok(Some(rejection)) => return respond(MessageReply::Rejected(rejection)),
                Err(error) => return Plan::Answer(Err(error)),
            },
            // Polling an idle queue writes nothing to the log.
            MessageCommand::Queue {
                queue,
                replay_key,
                operation,
            } if operation.is_free_receive()
                && !self.receive_has_work(*queue, *replay_key)
                && !self.gathering.take_woken(&messages_key(*queue))
                && !self.early_turns.take(*queue)
                && !self.frees_fifo_group(draft, *queue) =>
            {
                return respond(MessageReply::Received(Received::default()));
            }
            other => {
                draft.bytes += listed_bytes(other);
                for block in other.blocks_mut() {
                    *block = draft.put_block(&slice(blob, *block));
                    draft.bytes += ITEM_BYTES;
                }
            }
        }
        if let MessageCommand::Queue {
            operation: Operation::Control(ControlOp::SendKept(_, _, keeps)),
            ..
        } = &mut command
        {
            for block in keeps.iter_mut().filter_map(Keep::block_mut) {
                *block = draft.put_block(&slice(blob, *block));
                draft.bytes += 2 * ITEM_BYTES;
            }
        }
        if let MessageCommand::Queue { queue, operation, .. } = &mut command {
            self.give_early_turn(*queue, operation);
            if operation.is_receive() {
                let asked = std::mem::replace(operation, Operation::Purge);
                let plan = ReceivePlan::from_stored(asked).expect("it is a receive");
                *operation = self.plan_receive(*queue, plan, draft).into_stored();
            }
        }
        Plan::Propose(Command::Messages(command))
    }

    fn plan_receive(&mut self, queue: QueueId, mut plan: ReceivePlan, draft: &mut Draft) -> ReceivePlan {
        let tables = self.machine.messages();
        // Only the record of a job keeps a worker's name, so a receive of plain messages does not log it.
        if plan.worker.confirms == Confirms::Nothing
            && !tables.has_job_messages()
            && tables.is_receivable(queue)
        {
            plan.worker.name = None;
        }
        let lanes = if self.is_retry_only(queue) {
            self.choose_retries(queue, &mut plan)
        } else {
            self.choose_oldest(queue, &mut plan)
        };
        draft.bytes += ITEM_BYTES * lanes;
        plan.is_fair = true;
        plan
    }

    /// Whether a receive proposed now could have any other reply than an empty one.
    pub fn receive_has_work(&self, queue: QueueId, replay_key: Option<u128>) -> bool {
        let (tables, now) = (self.machine.messages(), self.now().lease);
        debug_assert!(
            tables.counts(queue).total() == 0 || self.handle.occupancy.vacant(queue).is_none(),
            "every change of a queue's messages is published"
        );
        // A queue's id is the version that created it. Below that version it is new here, and not deleted.
        (tables.queue(queue).is_none() && self.machine.catalog_version().0 >= queue.0)
            || self.top_priority(queue).is_some()
            || tables.has_deadline_due(queue, now)
            || tables.has_dead_letters_due(queue)
            || replay_key.is_some_and(|key| tables.recorded_reply(key, now).is_some())
    }

    /// Marks the items that are already stored. A key in flight is rejected, since its fate is still unknown.
    fn deduplicate(
        &mut self,
        send: &mut SendBatch,
        now: WallTime,
    ) -> Result<Option<Rejection>, RequestError> {
        let keys: Vec<_> = dedup_keys(send).collect();
        if keys.is_empty() {
            return Ok(None);
        }
        if let Some(bound) = self.stores.dedup.full() {
            return Err(dedup_full(bound));
        }
        if keys.iter().any(|key| self.is_pending(*key)) {
            return Ok(Some(Rejection::KeyPending));
        }
        if let Some(given) = send.idempotency
            && let Some((fingerprint, _)) =
                self.dedup_row(Some(given.key), now, IDEMPOTENCY_WINDOW_SECONDS)?
        {
            if fingerprint != given.fingerprint() {
                return Ok(Some(Rejection::IdempotencyMismatch));
            }
            send.idempotency = None;
        }
        for item in send.lanes.iter_mut().flat_map(|lane| &mut lane.items) {
            item.known = self.stored_result(item, now)?;
        }
        for key in keys {
            self.overlay.add_key(key, None);
        }
        Ok(None)
    }

    /// Whether an entry in flight or a prepared transaction may still store this key.
    pub(super) fn is_pending(&self, key: DedupKey) -> bool {
        self.overlay.stored(key).is_some() || self.machine.is_reserved(key.0)
    }

    /// The earlier result of this item, if it is a retry (of a stored or a duplicate send) or its dedup id is
    /// known.
    pub(super) fn stored_result(&self, item: &SendItem, now: WallTime) -> Result<Option<Sent>, RequestError> {
        let retried = |duplicate| {
            (
                item.result_key(duplicate),
                SendItem::result_window_seconds(duplicate),
                duplicate,
            )
        };
        for (key, window_seconds, duplicate) in [
            retried(false),
            retried(true),
            (item.dedup_key, DEDUP_WINDOW_SECONDS, true),
        ] {
            if let Some((offset, wall)) = self.dedup_row(key, now, window_seconds)? {
                return Ok(Some(Sent {
                    offset,
                    wall,
                    duplicate,
                }));
            }
        }
        Ok(None)
    }

    fn dedup_row(
        &self,
        key: Option<u128>,
        now: WallTime,
        window_seconds: u64,
    ) -> Result<Option<(Offset, WallTime)>, RequestError> {
        key.map_or(Ok(None), |key| {
            self.read_dedup_row(DedupKey(key), window_start(now, window_seconds))
        })
    }
}

pub(super) fn dedup_keys(send: &SendBatch) -> impl Iterator<Item = DedupKey> {
    let items = send.lanes.iter().flat_map(|lane| &lane.items);
    let keys = items
        .flat_map(|item| [item.dedup_key, item.retry_key])
        .chain([send.idempotency.map(|given| given.key)]);
    keys.flatten().map(DedupKey)
}

/// The estimated size in an entry of what a command lists besides its blocks.
fn listed_bytes(command: &MessageCommand) -> usize {
    let settle_bytes = |(_, action): &(_, SettleAction)| match action {
        SettleAction::Nack {
            error: Some(error), ..
        } => ITEM_BYTES + error.len(),
        _ => ITEM_BYTES,
    };
    match command {
        MessageCommand::Queue {
            operation: Operation::Intervene(actions),
            ..
        } => actions.iter().map(|(_, action)| action_bytes(action)).sum(),
        MessageCommand::Queue {
            operation: Operation::Control(ControlOp::Start(receipts)),
            ..
        } => ITEM_BYTES * receipts.len(),
        MessageCommand::Queue {
            operation: Operation::Control(ControlOp::Sleep(sleeps)),
            ..
        } => ITEM_BYTES * sleeps.len(),
        MessageCommand::Queue {
            operation: Operation::Control(ControlOp::Wait(sleeps)),
            ..
        } => {
            let waits = sleeps.iter().flat_map(|(_, waits)| waits);
            ITEM_BYTES * sleeps.len() + waits.map(|wait| ITEM_BYTES + wait.key.len()).sum::<usize>()
        }
        MessageCommand::Queue {
            operation: Operation::Control(ControlOp::StoreLogs(logs)),
            ..
        } => ITEM_BYTES * logs.len(),
        MessageCommand::Queue {
            operation: Operation::Control(ControlOp::Append(appends)),
            ..
        } => ITEM_BYTES * appends.len(),
        MessageCommand::Queue { operation, .. } => {
            let receipts = operation
                .as_settle()
                .into_iter()
                .flat_map(|settle| &settle.receipts);
            let parts = operation.settle_parts().iter();
            let parts = parts.map(|part| ITEM_BYTES + part.text_bytes());
            receipts.map(settle_bytes).chain(parts).sum()
        }
        MessageCommand::DeleteRecords(command) => size_of_val(command.ids.as_slice()),
        MessageCommand::DeletePacked(command) => size_of_val(command.entries.as_slice()),
        MessageCommand::StorePacks(packs) => packs
            .iter()
            .map(|pack| size_of_val(pack.plan.sources.as_slice()) + 3 * usize::from(pack.summary.count))
            .sum(),
        MessageCommand::MakeJobsDormant(command) => size_of_val(command.spans.as_slice()),
        MessageCommand::StoreLegacyPacks(packs) => packs
            .iter()
            .map(|pack| pack.jobs.len() * size_of::<JobKey>())
            .sum(),
        MessageCommand::Workflow(WorkflowCommand::Create(new) | WorkflowCommand::CreateDetailed(new, _)) => {
            let steps = new.plan.steps.iter();
            steps
                .map(|step| ITEM_BYTES + step.name.len() + step.after.len())
                .sum()
        }
        _ => 0,
    }
}

fn action_bytes(action: &MessageAction) -> usize {
    match action {
        MessageAction::Resume(Some(body)) => ITEM_BYTES + body.len(),
        _ => ITEM_BYTES,
    }
}

fn place_new_frames(lane: &mut SendLane, blob: &Bytes, draft: &mut Draft) {
    let frames = slice(blob, lane.block);
    draft.bytes += ITEM_BYTES * lane.items.len();
    if lane.items.iter().all(|item| item.known.is_none()) {
        lane.block = draft.put_block(&frames);
        return;
    }
    lane.block = draft.put_block(&Bytes::new());
    let mut rest = frames.clone();
    for (item, frame) in lane.items.iter().zip(codec::frames(&frames).flatten()) {
        let frame = rest.split_to(frame.bytes as usize);
        if item.known.is_none() {
            lane.block.bytes += draft.put_block(&frame).bytes;
        }
    }
}

fn slice(blob: &Bytes, block: Block) -> Bytes {
    blob.slice(block.at as usize..block.at as usize + block.bytes as usize)
}
