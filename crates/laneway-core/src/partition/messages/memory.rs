//! The memory of a partition's message queues, and which commands add to it.

use std::collections::BTreeSet;

use super::MessageTables;
use crate::ids::{LaneId, QueueId};
use crate::memory::{
    Growth, QUEUE_POINTER_BYTES, ROW_BYTES, RowKind, Stage, WeighedKey, Weight, content_bytes, count,
    row_bytes,
};
use crate::messages::controls::{ControlItem, ControlOp};
use crate::messages::forms::{receive_op, settle_op};
use crate::messages::jobs::{
    ATTEMPTS_KEPT, DormantJobPack, JobDetails, JobEnd, JobRecord, Keep, LEGACY_JOB_BYTES,
};
use crate::messages::metadata::Setting;
use crate::messages::workflows::WorkflowCommand;
use crate::messages::{
    Delivery, MessageCommand, MessageKey, MessageLane, Operation, Position, SendBatch, SendItem, SendLane,
};
use crate::parking::MessageAction;
use crate::state::MessagePart;

/// A queue's row once it differs from the initial one, without its redrive.
const QUEUE_STATE_BYTES: u64 = 224;

/// The indexes of a queue that has a lane.
const QUEUE_INDEX_BYTES: u64 = 2048;

/// A group's pause or own limit in those indexes.
const EXCEPTION_INDEX_BYTES: u64 = 64;

/// A lane with its indexes and its entry in the payload store. Its group is stored twice beside this.
const LANE_BYTES: u64 = 640;

/// A delivery record's entries in indexes.
const DELIVERY_INDEX_BYTES: u64 = 64;

/// A moved message's entry in the index of ids.
const MOVED_INDEX_BYTES: u64 = 48;

pub(super) const DELIVERY_BYTES: u64 = size_of::<Delivery>() as u64 + DELIVERY_INDEX_BYTES;

/// A page that has only holes is in no index. A waiting job holds this room, so a cancel adds nothing.
const HOLES_BYTES: u64 = 64;

/// A row of controls and its three index entries.
const CONTROLS_BYTES: u64 = 384;

/// A job's record with its index entries and two short names.
const RECORD_BYTES: u64 = 528;

/// A record's details, without their texts.
const DETAILS_BYTES: u64 = 160;
const ATTEMPT_BYTES: u64 = 64;
const SLEEP_BYTES: u64 = 64;

/// A wait without its key.
const WAIT_BYTES: u64 = 96;

/// What a further failed attempt adds to a job's record and history, with a shortened error.
const RETRY_BYTES: u64 = 512;

/// The row of a job's output and memos, with its index entries and the heads of its lanes.
const LISTS_BYTES: u64 = 320;

/// A pack with its index entries, without its jobs.
const PACK_BYTES: u64 = 384;

/// A dormant job's entries in the index of ids and in the list of live values.
const DORMANT_INDEX_BYTES: u64 = 18;

/// The room that a dormant job holds for its end. Without it, finishing a backlog would add memory, because
/// its records are kept and its acks are remembered. A dead letter holds it too, for its replay. The room in
/// its pack's columns adds to this.
const FINISH_BYTES: u64 = 68;
const _: () = assert!(FINISH_BYTES >= HOLES_BYTES);

/// The remembered acks of one receive.
pub(super) const ACKS_BYTES: u64 = 56;

/// The further index entries of a job in a workflow.
const MEMBER_BYTES: u64 = 256;

/// The index entries of a child that its parent holds.
const CHILD_BYTES: u64 = 320;

/// What the record of a parent or a child has beside its details.
const FAMILY_BYTES: u64 = 128;

/// The most that a message with a record adds.
const KEPT_BYTES: u64 =
    DELIVERY_BYTES + CONTROLS_BYTES + RECORD_BYTES + 2 * DETAILS_BYTES + ROW_BYTES + HOLES_BYTES;

/// A step's counters and index entries.
const STEP_BYTES: u64 = 256;

impl WeighedKey for MessageKey {
    fn row_kind(self) -> RowKind {
        match self {
            Self::LaneCounter
            | Self::RaisedLimits
            | Self::FreeCancels
            | Self::KeepsJobs
            | Self::Queue(_)
            | Self::ControlState(_)
            | Self::Source(_) => RowKind::Definitions,
            Self::Lane(_) | Self::KeyRate(_) => RowKind::Lanes,
            Self::Page(_) | Self::Controls(_) => RowKind::Messages,
            Self::Acks(_) | Self::Reply(_) => RowKind::KeptResponses,
            Self::Parking(_) => RowKind::Failures,
            Self::JobRecord(_)
            | Self::Workflow(_)
            | Self::LegacyPack(_)
            | Self::RecordPack(_)
            | Self::JobLists(_)
            | Self::DormantJobPack(_) => RowKind::Jobs,
        }
    }
}

impl MessageTables {
    /// Every row is listed, so that a new one has to name its owner.
    pub(in crate::partition) fn weight(&self, key: MessageKey) -> Weight {
        match key {
            MessageKey::LaneCounter
            | MessageKey::RaisedLimits
            | MessageKey::FreeCancels
            | MessageKey::KeepsJobs => Weight::default(),
            MessageKey::Queue(id) => Weight::unowned(self.queue_bytes(id)),
            MessageKey::Lane(id) => {
                let lane = self.lanes.get(&id);
                lane.map_or_else(Weight::default, |lane| lane.weight(lane_bytes(&lane.name.group)))
            }
            MessageKey::Page(page) => {
                let bytes = self.pages.get(&page).map_or(0, |records| {
                    if records.is_empty() {
                        return HOLES_BYTES;
                    }
                    // A page keeps its capacity while its messages are settled.
                    let slots = count(records.capacity() * size_of::<Delivery>());
                    let record = |record: &Delivery| {
                        let moved = record.age.map_or(0, |_| MOVED_INDEX_BYTES);
                        DELIVERY_INDEX_BYTES + moved + content_bytes(&record.last_error)
                    };
                    2 * ROW_BYTES + slots + records.iter().map(record).sum::<u64>()
                });
                self.weight_in(page.lane, bytes)
            }
            MessageKey::Acks(key) => {
                let bytes = self.acks.get(key).map_or(0, |_| ACKS_BYTES);
                Weight::of_queue(QueueId((key >> 64) as u64), Stage::Finished, bytes)
            }
            MessageKey::Reply(key) => Weight::unowned(row_bytes(self.replies.get(key).map(|(_, it)| it))),
            MessageKey::Parking(id) => self.weight_in(id, row_bytes(self.parking.get(&id))),
            MessageKey::Controls(key) => {
                self.weight_in(key.lane, self.controls.get(&key).map_or(0, |_| CONTROLS_BYTES))
            }
            MessageKey::ControlState(key) => Weight::unowned(row_bytes(self.control_states.get(&key))),
            MessageKey::KeyRate(key) => {
                Weight::of_queue(key.queue, Stage::Waiting, row_bytes(self.key_rates.get(&key)))
            }
            MessageKey::Source(key) => Weight::unowned(row_bytes(self.sources.get(&key))),
            MessageKey::JobRecord(id) => self
                .records
                .get(&id)
                .map_or_else(Weight::default, |record| record.weight()),
            MessageKey::LegacyPack(number) => {
                self.legacy_packs
                    .get(&number)
                    .map_or_else(Weight::default, |pack| {
                        let bytes = PACK_BYTES + LEGACY_JOB_BYTES * count(pack.jobs.len());
                        Weight::of_queue(pack.queue, Stage::Finished, bytes)
                    })
            }
            MessageKey::RecordPack(id) => self.record_packs.get(&id).map_or_else(Weight::default, |pack| {
                let bytes = PACK_BYTES + count(pack.summary.filter.bytes() + pack.deleted.len());
                Weight::of_queue(pack.queue, Stage::Finished, bytes)
            }),
            MessageKey::JobLists(id) => self.lists.get(&id).map_or_else(Weight::default, |lists| {
                let stage = lists.expires.map_or(Stage::Started, |_| Stage::Finished);
                Weight::of_queue(lists.queue, stage, LISTS_BYTES + count(lists.project.len()))
            }),
            MessageKey::DormantJobPack(number) => self
                .dormant
                .get(&number)
                .map_or_else(Weight::default, |pack| pack.weight()),
            // Its jobs may be in several queues, and count towards those.
            MessageKey::Workflow(id) => Weight::unowned(self.workflows.get(&id).map_or(0, |workflow| {
                2 * ROW_BYTES + row_bytes(Some(workflow)) + STEP_BYTES * count(workflow.steps.len())
            })),
        }
    }

    /// The catalog counts the settings, which all of a node's partitions share.
    fn queue_bytes(&self, id: QueueId) -> u64 {
        if !self.queues.contains_key(&id) {
            return 0;
        }
        let state = self
            .queues
            .own(id)
            .map_or(0, |state| QUEUE_STATE_BYTES + content_bytes(&state.redrive));
        let index = self.index.queues.get(&id).map_or(0, |index| {
            let exceptions = index.keys.as_ref().map_or(0, |keys| keys.exception_count());
            QUEUE_INDEX_BYTES + EXCEPTION_INDEX_BYTES * count(exceptions)
        });
        QUEUE_POINTER_BYTES + state + index
    }

    /// Like [`MessageCommand::growth`], with what the first lane of a queue brings.
    pub(in crate::partition) fn growth(&self, command: &MessageCommand) -> Growth {
        let growth = command.growth().lasting(self.lifetime_seconds(command));
        // Only a parent's end frees its children. So it begins only if all those of its key fit, and leaves
        // the rest of the room to the parents that have begun.
        if let MessageCommand::Workflow(WorkflowCommand::SendChildren(new)) = command
            && !self.holds_children(new.receipt.position)
        {
            let later = u64::from(new.count).saturating_sub(count(new.jobs.jobs.len()));
            return Growth::Urgent(growth.bytes() + later * (RECORD_BYTES + DETAILS_BYTES + CHILD_BYTES));
        }
        if let MessageCommand::Queue { queue, .. } = command
            && self.lane_count(*queue) == 0
        {
            return growth.with_bytes(growth.bytes() + QUEUE_STATE_BYTES + QUEUE_INDEX_BYTES);
        }
        growth
    }

    /// The weight of a row that has its lane's owner. Such a row must be removed before the lane.
    fn weight_in(&self, lane: LaneId, bytes: u64) -> Weight {
        if bytes > 0
            && let Some(lane) = self.lanes.get(&lane)
        {
            lane.weight(bytes)
        } else {
            Weight::unowned(bytes)
        }
    }

    /// The memory of the delivery records of a queue's messages that are in flight or have failed.
    pub(in crate::partition) fn delivery_bytes(&self, queue: QueueId) -> u64 {
        let index = self.index.queues.get(&queue);
        index.map_or(0, |index| {
            index.stuck.bytes() + DELIVERY_BYTES * index.counts.in_flight
        })
    }

    /// The `expiresAfter` of the queue that the command sends to.
    fn lifetime_seconds(&self, command: &MessageCommand) -> Option<u64> {
        let MessageCommand::Queue { queue, operation, .. } = command else {
            return None;
        };
        // A job's record outlives its queue.
        if !matches!(
            operation,
            Operation::Send(_) | Operation::Control(ControlOp::Send(..))
        ) {
            return None;
        }
        self.queue(*queue)?.get(Setting::EXPIRES_AFTER).map(u64::from)
    }

    /// Whether a transaction's sends take memory while they wait. A standard queue's own few lanes do not
    /// count.
    pub(in crate::partition) fn send_adds_rows(&self, part: &MessagePart) -> bool {
        let Some(state) = self.queues.get(&part.queue) else {
            return true;
        };
        let index = &self.index.queues[&part.queue];
        let is_new = |lane: &SendLane| !lane.group.is_empty() && !index.names.contains_key(&lane.name());
        let is_delayed =
            |item: &SendItem| item.delay_seconds.unwrap_or(state.queue.settings.delay_seconds) > 0;
        let has_controls = |item: &ControlItem| {
            let plain = ControlItem {
                seed: item.seed,
                ..ControlItem::default()
            };
            *item != plain
        };
        part.send.lanes.iter().any(is_new)
            || part.items().any(is_delayed)
            || part.controls.iter().any(has_controls)
            || part.keeps.iter().any(Keep::is_job)
    }

    pub(in crate::partition) fn has_kept_replies(&self) -> bool {
        self.acks.len() + self.replies.len() > 0
    }
}

impl MessageLane {
    /// Dead letters count towards the queue that they came from.
    fn weight(&self, bytes: u64) -> Weight {
        match self.name.source {
            Some(source) => Weight::of_queue(source, Stage::Dead, bytes),
            None => Weight::of_queue(self.queue, Stage::Waiting, bytes),
        }
    }
}

impl JobRecord {
    fn weight(&self) -> Weight {
        let details = self.details.as_deref();
        let has_started = |it: &JobDetails| it.attempts.last().is_some_and(|last| last.started >= it.ready);
        let stage = match self.end {
            None if self.is_asleep() || details.is_some_and(has_started) => Stage::Started,
            None => Stage::Waiting,
            Some((_, JobEnd::DeadLettered)) => Stage::Dead,
            Some(_) if self.may_move_to_disk() => Stage::Packable,
            Some(_) => Stage::Finished,
        };
        let details_bytes =
            |it: &JobDetails| DETAILS_BYTES + ATTEMPT_BYTES * count(it.attempts.len()) + content_bytes(it);
        let bytes = RECORD_BYTES
            + count(self.project.len() + self.queue_name.len())
            + details.map_or(0, details_bytes)
            + details
                .filter(|_| stage == Stage::Started)
                .map_or(0, room_to_retry)
            + if stage == Stage::Waiting { HOLES_BYTES } else { 0 }
            + content_bytes(&self.error)
            + self.stored_attempts.as_ref().map_or(0, |_| ATTEMPT_BYTES)
            + self.sleep.as_ref().map_or(0, |_| SLEEP_BYTES)
            + self.family().map_or(0, |_| FAMILY_BYTES)
            + self.holder().map_or(0, |_| CHILD_BYTES)
            + self.member.map_or(0, |_| MEMBER_BYTES);
        let is_woken = self.end.is_none() && self.is_woken();
        Weight::of_queue(self.queue, if is_woken { Stage::Woken } else { stage }, bytes)
    }
}

impl DormantJobPack {
    fn weight(&self) -> Weight {
        let stage = match self.end(0) {
            Some(JobEnd::DeadLettered) => Stage::Dead,
            Some(_) if self.messages == 0 => Stage::Finished,
            None if self.is_asleep(0) => Stage::Started,
            Some(_) | None => Stage::Waiting,
        };
        // The allocator rounds sizes up, by an eighth on average.
        let packed = PACK_BYTES + (self.bytes() + self.bytes_to_end()) * 9 / 8;
        let bytes = packed + DORMANT_INDEX_BYTES * count(self.ids.len()) + FINISH_BYTES * self.messages;
        Weight::of_queue(self.queue(), stage, bytes)
    }
}

/// A job that has failed holds room for its remaining attempts, because retries are never held back.
fn room_to_retry(details: &JobDetails) -> u64 {
    let ended = details
        .attempts
        .iter()
        .filter(|attempt| attempt.end.is_some() && attempt.slept().is_none());
    match ended.count() {
        0 => 0,
        failed => RETRY_BYTES * count(ATTEMPTS_KEPT.saturating_sub(failed)),
    }
}

fn lane_bytes(group: &str) -> u64 {
    LANE_BYTES + 2 * count(group.len())
}

impl MessageCommand {
    pub(in crate::partition) fn growth(&self) -> Growth {
        match self {
            Self::PutQueue(_)
            | Self::Trim
            | Self::RaiseRecordLimits
            | Self::FreeCancels
            | Self::KeepJobs
            | Self::DeleteRecords(_)
            | Self::StoreLegacyPacks(_)
            | Self::StorePacks(_)
            | Self::DeletePacked(_)
            | Self::MakeJobsDormant(_) => Growth::None,
            Self::Workflow(command) => workflow_growth(command),
            Self::Queue { operation, .. } => Self::growth_of(operation),
        }
    }

    /// Every operation is listed, so that a new one has to say whether it adds.
    fn growth_of(operation: &Operation) -> Growth {
        match operation {
            Operation::Send(send) => send_growth(send, DELIVERY_BYTES),
            Operation::Control(ControlOp::Send(send, _)) => {
                send_growth(send, DELIVERY_BYTES + CONTROLS_BYTES)
            }
            Operation::Control(ControlOp::SendKept(send, ..)) => send_growth(send, KEPT_BYTES),
            Operation::Control(ControlOp::RestoreJobs(jobs)) => {
                Growth::New((RECORD_BYTES + DETAILS_BYTES) * count(jobs.len()))
            }
            // It may give a dormant job its own row.
            Operation::Control(ControlOp::Wake(..)) => {
                Growth::Urgent(RECORD_BYTES + DETAILS_BYTES + SLEEP_BYTES)
            }
            Operation::Control(ControlOp::WakeNamed(wake)) => {
                Growth::Urgent(RECORD_BYTES + DETAILS_BYTES + WAIT_BYTES + count(wake.name.len()))
            }
            Operation::Control(ControlOp::Wait(sleeps)) => {
                let waits = sleeps.iter().flat_map(|(_, waits)| waits);
                match waits.map(|wait| WAIT_BYTES + count(wait.key.len())).sum() {
                    0 => Growth::None,
                    bytes => Growth::Finishing(bytes),
                }
            }
            // Only a list's first entries can add a row.
            Operation::Control(ControlOp::Append(appends)) => {
                match appends.iter().filter(|append| append.at == 0).count() {
                    0 => Growth::None,
                    new => Growth::Finishing(LISTS_BYTES * count(new)),
                }
            }
            Operation::Intervene(actions) => intervention_growth(actions),
            // These deliver, move or delete messages that are stored.
            Operation::Receive(_)
            | Operation::Settle(_)
            | Operation::Purge
            | Operation::Expire(_)
            | Operation::DeadLetter { .. }
            | Operation::Hold { .. }
            | Operation::HoldV2 { .. }
            | Operation::HoldDeadLetters { .. }
            | Operation::Import(_)
            | Operation::ImportUnexpired(_)
            | Operation::FinishBatch(_)
            | Operation::Transfer(_)
            | Operation::Control(
                receive_op!()
                | ControlOp::Start(_)
                | settle_op!(_)
                | ControlOp::Debt(_)
                | ControlOp::Fence(_)
                | ControlOp::Requeue(_)
                | ControlOp::Cancel(_)
                | ControlOp::Expire
                | ControlOp::Supersede
                | ControlOp::Sleep(_)
                | ControlOp::StoreLogs(_)
                | ControlOp::ForgetMemos(_)
                | ControlOp::ForgetLists(_)
                | ControlOp::PurgeWaiting(_)
                | ControlOp::PurgeGroup(..)
                | ControlOp::Retention(_)
                | ControlOp::Import(..)
                | ControlOp::Transfer(..)
                | ControlOp::ReplayEdited(_)
                | ControlOp::ForgetSource(_),
            ) => Growth::None,
        }
    }
}

impl MessagePart {
    /// What its sends may add to the machine.
    pub fn growth(&self) -> Growth {
        let has_jobs = self.keeps.iter().any(Keep::is_job);
        send_growth(
            &self.send,
            if has_jobs {
                KEPT_BYTES
            } else {
                DELIVERY_BYTES + CONTROLS_BYTES
            },
        )
    }
}

fn intervention_growth(actions: &[(Position, MessageAction)]) -> Growth {
    let growths = actions.iter().map(|(_, action)| match action {
        MessageAction::Resume(Some(correction)) => Growth::Urgent(count(correction.len())),
        MessageAction::Resume(None)
        | MessageAction::Retry
        | MessageAction::Delete
        | MessageAction::DeadLetter { .. } => Growth::None,
    });
    growths.fold(Growth::None, Growth::and)
}

/// Assumes that each queue and priority needs a new lane, and one for waiting jobs.
fn workflow_growth(command: &WorkflowCommand) -> Growth {
    let (plan, new) = match command {
        WorkflowCommand::Create(new) | WorkflowCommand::CreateDetailed(new, _) => {
            (Some(&new.plan), &new.jobs)
        }
        WorkflowCommand::Add(_, _, new) | WorkflowCommand::AddDetailed(_, _, new, _) => (None, new),
        WorkflowCommand::SendChildren(new) => (None, &new.jobs),
        WorkflowCommand::Cancel(_) | WorkflowCommand::CancelJob(_) => return Growth::None,
    };
    let lanes: BTreeSet<_> = new.jobs.iter().map(|job| (job.queue, job.priority)).collect();
    let lanes = 2 * (LANE_BYTES + ROW_BYTES + 4 * DELIVERY_BYTES) * count(lanes.len());
    let link = if let WorkflowCommand::SendChildren(new) = command {
        FAMILY_BYTES + CHILD_BYTES + count(new.key.len())
    } else {
        0
    };
    let jobs = lanes + (KEPT_BYTES + link) * count(new.jobs.len());
    let Some(plan) = plan else {
        // The running job that adds them cannot end without them.
        return Growth::Draining(jobs);
    };
    Growth::New(jobs + 4 * ROW_BYTES + row_bytes(Some(plan)) + 2 * STEP_BYTES * count(plan.steps.len()))
}

/// Assumes that every lane is new and that every message is delayed.
fn send_growth(send: &SendBatch, item_bytes: u64) -> Growth {
    let lanes = send.lanes.iter().map(|lane| {
        Growth::New(lane_bytes(&lane.group) + 4 * DELIVERY_BYTES + item_bytes * count(lane.items.len()))
    });
    lanes.fold(Growth::None, Growth::and)
}
