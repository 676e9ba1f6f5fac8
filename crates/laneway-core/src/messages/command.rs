//! Commands of a partition's log that concern message queues.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::controls::ControlOp;
use super::forms::receive_op;
use super::jobs::{DeleteRecords, Keep, MakeJobsDormant, NewLegacyPack, NewRecordPack, PackedEntries, Sleep};
use super::settlement::SettlePart;
use super::workflows::WorkflowCommand;
use super::{
    Age, DEDUP_WINDOW_SECONDS, IDEMPOTENCY_WINDOW_SECONDS, Idempotency, Position, Queue, Receipt, ResourceId,
    Sent,
};
use crate::command::Block;
use crate::ids::{CatalogVersion, LaneId, Offset, PartitionId, QueueId, Slot};
use crate::parking::MessageAction;
use crate::time::WallTime;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageCommand {
    /// A catalog change. Deletion is `Command::DeleteQueue`, as for lane queues.
    PutQueue(Arc<Queue>),
    /// Frees settled payloads, empty lanes, and lanes of purged or deleted queues, a bounded number at a
    /// time.
    Trim,
    /// An operation on one queue.
    Queue {
        queue: QueueId,
        /// The reply is recorded under this key, and a repeat gets it again.
        replay_key: Option<u128>,
        operation: Operation,
    },
    Workflow(WorkflowCommand),
    DeleteRecords(DeleteRecords),
    StoreLegacyPacks(Vec<NewLegacyPack>),
    MakeJobsDormant(MakeJobsDormant),
    /// Leaves it to the leader's memory account to limit the records of jobs.
    RaiseRecordLimits,
    /// From now on, a dormant job that is cancelled by its id stays dormant, and messages that were deleted
    /// unread do not count towards the limits on delivery records.
    FreeCancels,
    StorePacks(Vec<NewRecordPack>),
    DeletePacked(PackedEntries),
    /// From now on, a job's record lasts as long as its dead letter, and retention deletes no job that has
    /// not ended. Needs feature level 10.
    KeepJobs,
}

impl MessageCommand {
    /// An operation whose reply is not recorded.
    pub fn on(queue: QueueId, operation: Operation) -> Self {
        Self::Queue {
            queue,
            replay_key: None,
            operation,
        }
    }

    /// The ranges of the entry's blob that the command stores.
    pub fn blocks_mut(&mut self) -> Vec<&mut Block> {
        match self {
            Self::PutQueue(_)
            | Self::Trim
            | Self::DeleteRecords(_)
            | Self::DeletePacked(_)
            | Self::RaiseRecordLimits
            | Self::FreeCancels
            | Self::KeepJobs => Vec::new(),
            Self::Workflow(command) => command.blocks_mut(),
            Self::StoreLegacyPacks(packs) => packs.iter_mut().map(|pack| &mut pack.block).collect(),
            Self::StorePacks(packs) => packs.iter_mut().map(|pack| &mut pack.block).collect(),
            Self::MakeJobsDormant(command) => command.attempts.iter_mut().map(|new| &mut new.block).collect(),
            Self::Queue { operation, .. } => Self::blocks_of(operation),
        }
    }

    fn blocks_of(operation: &mut Operation) -> Vec<&mut Block> {
        match operation {
            Operation::Send(send) | Operation::Control(ControlOp::Send(send, _)) => {
                send.lanes.iter_mut().map(|lane| &mut lane.block).collect()
            }
            Operation::Control(ControlOp::SendKept(send, _, keeps)) => {
                let lanes = send.lanes.iter_mut().map(|lane| &mut lane.block);
                let arguments = keeps.iter_mut().filter_map(Keep::block_mut);
                lanes.chain(arguments).collect()
            }
            Operation::Control(ControlOp::Report(_, values)) => values.iter_mut().flatten().collect(),
            Operation::Control(ControlOp::SettleWith(it)) => {
                it.parts.iter_mut().filter_map(SettlePart::block_mut).collect()
            }
            Operation::Control(ControlOp::Sleep(sleeps)) => {
                sleeps.iter_mut().filter_map(Sleep::block_mut).collect()
            }
            Operation::Control(ControlOp::Wait(sleeps)) => {
                sleeps.iter_mut().filter_map(|(it, _)| it.block_mut()).collect()
            }
            Operation::Control(ControlOp::Wake(_, signal)) => vec![signal],
            Operation::Control(ControlOp::WakeNamed(wake)) => vec![&mut wake.value],
            Operation::Control(ControlOp::Append(new)) => new.iter_mut().map(|it| &mut it.block).collect(),
            Operation::Control(ControlOp::StoreLogs(new)) => new.iter_mut().map(|it| &mut it.block).collect(),
            Operation::Control(ControlOp::RestoreJobs(jobs)) => {
                jobs.iter_mut().map(|job| &mut job.options.arguments).collect()
            }
            Operation::DeadLetter { messages, .. } => {
                messages.iter_mut().map(|moved| &mut moved.block).collect()
            }
            Operation::Import(import)
            | Operation::ImportUnexpired(import)
            | Operation::Control(ControlOp::Import(import, ..)) => {
                import.messages.iter_mut().map(|moved| &mut moved.block).collect()
            }
            Operation::Control(ControlOp::Requeue(copies)) => {
                copies.iter_mut().map(|copy| &mut copy.block).collect()
            }
            Operation::Transfer(transfers) | Operation::Control(ControlOp::Transfer(transfers, _)) => {
                let copies = transfers.iter_mut().filter_map(|moved| moved.to.as_mut());
                copies.map(|(_, block)| block).collect()
            }
            Operation::Control(ControlOp::ReplayEdited(edit)) => edit.blocks_mut(),
            Operation::Intervene(actions) => actions.iter_mut().filter_map(action_block).collect(),
            Operation::Receive(_)
            | Operation::Settle(_)
            | Operation::Purge
            | Operation::Expire(_)
            | Operation::Hold { .. }
            | Operation::HoldV2 { .. }
            | Operation::HoldDeadLetters { .. }
            | Operation::FinishBatch(_)
            | Operation::Control(
                receive_op!()
                | ControlOp::Start(_)
                | ControlOp::GiveBack(..)
                | ControlOp::Debt(_)
                | ControlOp::Fence(_)
                | ControlOp::Cancel(_)
                | ControlOp::Expire
                | ControlOp::Supersede
                | ControlOp::PurgeWaiting(_)
                | ControlOp::PurgeGroup(..)
                | ControlOp::SettleExpired(_)
                | ControlOp::Retention(_)
                | ControlOp::ForgetMemos(_)
                | ControlOp::ForgetLists(_)
                | ControlOp::ForgetSource(_),
            ) => Vec::new(),
        }
    }
}

fn action_block((_, action): &mut (Position, MessageAction)) -> Option<&mut Block> {
    match action {
        MessageAction::DeadLetter { block, .. } => Some(block),
        MessageAction::Resume(_) | MessageAction::Retry | MessageAction::Delete => None,
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    Send(SendBatch),
    Receive(Receive),
    Settle(Settle),
    Purge,
    /// Retention: deletes these lane prefixes, and moved messages that are too old.
    Expire(Vec<ExpiredPrefix>),
    /// Moves those of the messages that are still exhausted to the dead-letter queue.
    DeadLetter {
        target: QueueId,
        messages: Vec<DeadLetterCopy>,
    },
    /// Redrive, step 1: hides the next messages up to and including `through`, unless a batch is already
    /// held.
    Hold {
        redrive: ResourceId,
        through: Position,
    },
    /// Redrive, step 2, in each destination partition.
    Import(Import),
    /// Redrive, step 3.
    FinishBatch(FinishBatch),
    Transfer(Vec<Transfer>),
    /// Like `HoldV2`, but skips messages that were sent straight to the queue.
    HoldDeadLetters {
        redrive: ResourceId,
        through: Position,
    },
    /// Like `Import`, but rejects expired messages, so that their source keeps them.
    ImportUnexpired(Import),
    /// Like `Hold`, but numbers the batch by the entry's wall time.
    HoldV2 {
        redrive: ResourceId,
        through: Position,
    },
    /// An operator's actions on single messages.
    Intervene(Vec<(Position, MessageAction)>),
    Control(ControlOp),
}

/// Deletes a message, unless it was received again since the receipt was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub receipt: Receipt,
    /// A frame to append to that queue in its place, in the same slot.
    pub to: Option<(QueueId, Block)>,
}

/// Appends messages, all or none.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SendBatch {
    /// Version of the queue row that the messages were validated against.
    pub version: CatalogVersion,
    /// Binds an idempotency key to its request. The leader clears it if the binding exists.
    pub idempotency: Option<Idempotency>,
    pub lanes: Vec<SendLane>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SendLane {
    pub slot: Slot,
    /// Empty in a standard queue.
    pub group: String,
    pub items: Vec<SendItem>,
    /// One frame for each item that is not `known`.
    pub block: Block,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SendItem {
    /// `None` uses the queue's delay.
    pub delay_seconds: Option<u32>,
    /// Hash of the dedup id.
    pub dedup_key: Option<u128>,
    /// Hash of the idempotency key and the item's index. See [`SendItem::result_key`].
    pub retry_key: Option<u128>,
    /// Set by the leader when the message is already stored.
    pub known: Option<Sent>,
}

impl SendItem {
    /// The dedup row that records this item's result. A row has no room for `duplicate`, so the key carries
    /// it.
    pub fn result_key(&self, duplicate: bool) -> Option<u128> {
        self.retry_key.map(|key| key ^ u128::from(duplicate))
    }

    /// How long that row counts. A duplicate's row has the time of the original message, so it must last
    /// longer.
    pub fn result_window_seconds(duplicate: bool) -> u64 {
        IDEMPOTENCY_WINDOW_SECONDS + if duplicate { DEDUP_WINDOW_SECONDS } else { 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receive {
    /// Random. Each receipt replaces its low bits with the message's index in the reply.
    pub nonce: u64,
    pub messages_max: u32,
    /// `None` uses the queue's timeout.
    pub visibility_seconds: Option<u32>,
    /// This partition's share of the queue's in-flight limit.
    pub in_flight_max: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    pub receipts: Vec<(Receipt, SettleAction)>,
    /// Accepts a receipt past its deadline, if the message was not received since.
    pub lenient: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleAction {
    /// Deletes the message.
    Ack,
    /// Fails the receive. Without a delay, the queue's retry policy applies.
    Nack {
        delay_seconds: Option<u32>,
        error: Option<String>,
    },
    /// Undoes the receive.
    Release,
    /// Sets the deadline, counted from now.
    Visibility { seconds: u32 },
}

/// Messages of a lane that the leader found to be past retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiredPrefix {
    pub lane: LaneId,
    pub end: Offset,
    /// Every message below `end` was appended before this time.
    pub cutoff: WallTime,
    /// No message from `end` on was appended before this time.
    pub oldest: WallTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterCopy {
    pub from: Position,
    /// `None` restarts retention.
    pub age: Option<Age>,
    pub block: Block,
}

/// Appends copies of held messages, once per source partition and batch number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    pub redrive: ResourceId,
    pub from: PartitionId,
    pub batch: u64,
    pub messages: Vec<RedriveCopy>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedriveCopy {
    pub from: Position,
    pub queue: QueueId,
    pub slot: Slot,
    pub group: String,
    /// `None` restarts retention.
    pub age: Option<Age>,
    pub block: Block,
}

/// What became of the messages of an [`Import`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Imported {
    pub moved: u64,
    pub expired: u64,
    /// Messages whose destination no longer exists, and those too old for `ImportUnexpired`.
    pub rejected: Vec<Position>,
}

/// Deletes the held messages, except the rejected ones, which become visible again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishBatch {
    pub redrive: ResourceId,
    pub batch: u64,
    pub result: Imported,
}
