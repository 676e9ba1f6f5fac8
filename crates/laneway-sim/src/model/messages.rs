//! A naive model of one partition's message queues: a single list of messages, scanned for every command.
//!
//! It has no lanes, pages or indexes. The contract leaves two things to the engine: where a message is
//! stored, and which of the deliverable messages a receive takes. The model is told these choices, checks
//! that they are allowed, and computes everything else. Capacity limits other than the in-flight limit are
//! not modelled.

mod children;
mod costs;
mod delivery;
mod details;
mod jobs;
mod lists;
mod lockstep;
mod moves;
mod order;
mod packed_workflows;
mod parking;
mod parts;
mod records;
mod sleep;
mod starts;
mod transactions;
mod waits;
mod workflows;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use laneway_core::ids::{BundleId, CatalogVersion, LaneId, Offset, QueueId, Slot};
use laneway_core::messages::controls::{ControlItem, ControlState};
use laneway_core::messages::jobs::{JobEnd, JobId, JobRetry, Keep};
use laneway_core::messages::workflows::{Workflow, WorkflowId};
use laneway_core::messages::{
    Age, DeliveryState, ExpiredPrefix, LaneName, MessageCommand, MessageReply, Operation, Position, Queue,
    Receipt, Rejection, SendBatch, Sent,
};
use laneway_core::time::{LeaseTime, Stamps, WallTime};

use self::jobs::Job;
pub use self::lockstep::Lockstep;
use self::moves::Redrive;
use self::parking::Stop;
use self::records::Record;
use self::transactions::Prepared;

/// How long keyed replies and successful acks are remembered.
const REMEMBER_SECONDS: u32 = 600;

#[derive(Clone, Debug, Default)]
struct MessageModel {
    now: Stamps,
    version: CatalogVersion,
    queues: BTreeMap<QueueId, Arc<Queue>>,
    /// Unsettled messages of all queues, in order of arrival.
    messages: Vec<Message>,
    redrives: BTreeMap<QueueId, Redrive>,
    /// FIFO groups that are parked, or that have not caught up since.
    stops: BTreeMap<LaneId, Stop>,
    /// Successful acks, until they are forgotten.
    acks: Vec<(QueueId, Receipt, LeaseTime)>,
    /// The same for sleeps.
    sleeps: Vec<(QueueId, Receipt, LeaseTime)>,
    replies: BTreeMap<u128, (LeaseTime, MessageReply)>,
    job_queues: BTreeMap<QueueId, ControlState>,
    /// When the token bucket of each key is full again, and until when it saves up for a costly job.
    buckets: BTreeMap<(QueueId, Slot, String), (LeaseTime, LeaseTime)>,
    /// The last sequence number of each source.
    sources: BTreeMap<(QueueId, Slot, u128), u64>,
    prepared: BTreeMap<BundleId, Prepared>,
    records: BTreeMap<JobId, Record>,
    workflows: BTreeMap<WorkflowId, Workflow>,
    /// The entries of workflows in record packs, also the expired ones.
    packed_workflows: BTreeMap<WorkflowId, Workflow>,
    keeps_jobs: bool,
    /// The jobs and workflows whose waiters the current command must wake.
    ended: Vec<u128>,
    choices: Choices,
    /// Choices that the contract forbids.
    objections: Vec<String>,
}

/// What the engine chose in the current command.
#[derive(Clone, Debug, Default)]
struct Choices {
    stored: VecDeque<Position>,
    received: Vec<Position>,
    /// Visible messages that a receive set aside for the dead-letter queue, or dropped.
    skipped: Vec<Position>,
    /// The jobs that a command has moved to a pack, or has deleted from one.
    packed: Vec<JobId>,
    /// The workflows of which it has packed a part, and whether that was their first.
    packed_workflows: Vec<(WorkflowId, bool)>,
    /// The lanes of a receive that takes only retries. It may be short, and ignores priorities.
    retry_lanes: Option<Vec<laneway_core::ids::LaneId>>,
    is_fair: bool,
    /// The keys with a costly job that are blocked after a receive, and until when.
    saving: Vec<(LaneName, LeaseTime)>,
    /// The cost at which a receive stopped before its first message.
    need: Option<u32>,
    /// Where the arguments of the jobs that get a log were before the command.
    arguments: BTreeMap<JobId, Offset>,
}

#[derive(Clone, Debug)]
struct Message {
    queue: QueueId,
    /// In a FIFO queue, messages with the same value are ordered.
    group: LaneName,
    position: Position,
    state: DeliveryState,
    nonce: Option<u64>,
    receives: u32,
    first_received: WallTime,
    last_received: LeaseTime,
    /// Fair receives that delivered it again, since the last receive of another kind.
    redeliveries: u32,
    /// A fair receive has left it waiting since its last delivery.
    was_passed_over: bool,
    last_error: Option<String>,
    history: Vec<super::history::Ended>,
    age: Option<Age>,
    job: Job,
}

impl MessageModel {
    fn apply(&mut self, command: MessageCommand) -> MessageReply {
        let mut reply = MessageReply::Done;
        match command {
            MessageCommand::PutQueue(queue) if queue.version <= self.version => return reply,
            MessageCommand::PutQueue(queue) => self.put_queue(queue),
            MessageCommand::Trim => {
                for id in self.records.keys().copied().collect::<Vec<_>>() {
                    self.sweep(id);
                }
            }
            MessageCommand::DeleteRecords(command) => self.delete_records(&command),
            MessageCommand::StoreLegacyPacks(_) => self.pack_jobs(false),
            MessageCommand::StorePacks(packs) => {
                self.pack_lists(&packs);
                self.pack_workflows();
                self.pack_jobs(true);
            }
            MessageCommand::DeletePacked(_) => reply = self.delete_packed(),
            // Nobody can tell a dormant job from another.
            MessageCommand::MakeJobsDormant(_) => {}
            // No history is long enough to reach either limit.
            MessageCommand::RaiseRecordLimits => {}
            // It changes only a limit, and which jobs are dormant.
            MessageCommand::FreeCancels => {}
            MessageCommand::KeepJobs => self.keeps_jobs = true,
            MessageCommand::Workflow(command) => reply = self.run_workflow(command),
            MessageCommand::Queue { queue, operation, .. } if self.must_wait(queue, &operation) => {
                return MessageReply::Rejected(Rejection::KeyPending);
            }
            MessageCommand::Queue {
                queue,
                replay_key,
                operation,
            } => {
                reply = self
                    .run_once(queue, replay_key, operation)
                    .unwrap_or_else(MessageReply::Rejected);
            }
        }
        self.advance_workflows();
        reply
    }

    fn run_once(
        &mut self,
        id: QueueId,
        key: Option<u128>,
        operation: Operation,
    ) -> Result<MessageReply, Rejection> {
        let queue = Arc::clone(self.queues.get(&id).ok_or(Rejection::QueueGone)?);
        if let Some((_, reply)) = key.and_then(|key| self.replies.get(&key)) {
            return Ok(reply.clone());
        }
        let reply = self.run(&queue, operation)?;
        let is_empty = matches!(&reply, MessageReply::Received(received) if received.messages.is_empty());
        if let Some(key) = key.filter(|_| !is_empty) {
            self.replies
                .insert(key, (after(self.now.lease, REMEMBER_SECONDS), reply.clone()));
        }
        Ok(reply)
    }

    fn run(&mut self, queue: &Queue, operation: Operation) -> Result<MessageReply, Rejection> {
        match operation {
            Operation::Send(send) => return self.send(queue, send, &[], &[]).map(MessageReply::Sent),
            Operation::Receive(receive) => {
                return self.receive(queue, receive, None).map(MessageReply::Received);
            }
            Operation::Settle(settle) => return Ok(self.settle(queue, &settle, JobEnd::Succeeded)),
            Operation::Purge => return Ok(MessageReply::Purged(self.purge(queue.queue_id()))),
            Operation::Import(import) => {
                return self.import(queue, import, false, &[]).map(MessageReply::Imported);
            }
            Operation::ImportUnexpired(import) => {
                return self.import(queue, import, true, &[]).map(MessageReply::Imported);
            }
            Operation::Transfer(transfers) => return self.transfer(queue, &transfers, &[]),
            Operation::Intervene(actions) => {
                return self.intervene(queue, actions).map(MessageReply::Intervened);
            }
            Operation::Expire(prefixes) => {
                _ = self.remove(
                    queue.queue_id(),
                    JobEnd::Expired,
                    self.past_retention(queue, &prefixes),
                )
            }
            Operation::DeadLetter { target, messages } => self.dead_letter(queue, target, &messages)?,
            Operation::Hold { redrive, through } => self.hold(queue, redrive, through, false, 0)?,
            Operation::HoldV2 { redrive, through } => {
                self.hold(queue, redrive, through, false, self.now.wall.0)?
            }
            Operation::HoldDeadLetters { redrive, through } => {
                self.hold(queue, redrive, through, true, self.now.wall.0)?
            }
            Operation::FinishBatch(finish) => self.finish_batch(queue, &finish)?,
            Operation::Control(operation) => return self.run_job(queue, operation),
        }
        Ok(MessageReply::Done)
    }

    fn put_queue(&mut self, queue: Arc<Queue>) {
        self.version = queue.version;
        if !queue.parks() {
            self.resume_all(&queue);
        }
        self.cut_debt(&queue);
        let old = self.queues.get(&queue.queue_id()).unwrap_or(&queue);
        self.buckets.retain(|(id, _, key), _| {
            *id != queue.queue_id() || jobs::limit_of(old, key).rate == jobs::limit_of(&queue, key).rate
        });
        for message in &mut self.messages {
            if message.queue == queue.queue_id()
                && delivery::policy(old) != delivery::policy(&queue)
                && message.state == DeliveryState::Exhausted
                && !message.is_spent(&queue, JobRetry::default())
            {
                message.state = DeliveryState::Visible;
            }
        }
        self.track_redrive(&queue);
        self.queues.insert(queue.queue_id(), queue);
    }

    fn delete_queue(&mut self, id: QueueId, version: CatalogVersion) {
        if version > self.version {
            self.version = version;
            self.queues.remove(&id);
            self.redrives.remove(&id);
            self.purge(id);
            self.update_parking();
        }
    }

    fn send(
        &mut self,
        queue: &Queue,
        send: SendBatch,
        jobs: &[ControlItem],
        keeps: &[Keep],
    ) -> Result<Vec<Sent>, Rejection> {
        if send.version < queue.version && !send.lanes.is_empty() {
            return Err(Rejection::Outdated);
        }
        let mut results = Vec::new();
        for lane in send.lanes {
            let group = lane.name();
            for item in lane.items {
                let delay = item.delay_seconds.unwrap_or(queue.settings.delay_seconds);
                let job = jobs.get(results.len()).copied().unwrap_or_default();
                let keep = keeps.get(results.len()).unwrap_or(&Keep::No);
                results.push(
                    item.known
                        .unwrap_or_else(|| self.send_one(queue, group.clone(), delay, job, keep)),
                );
            }
        }
        Ok(results)
    }

    fn past_retention<'a>(
        &self,
        queue: &Queue,
        prefixes: &'a [ExpiredPrefix],
    ) -> impl Fn(&Message) -> bool + use<'a> {
        let cutoff = self.retention_cutoff(queue);
        let kept: Vec<LaneId> = self.stops.keys().copied().collect();
        move |message| {
            let Position { lane, offset } = message.position;
            let covers = |prefix: &ExpiredPrefix| {
                prefix.lane == lane && offset < prefix.end && prefix.cutoff <= cutoff
            };
            let is_old = prefixes.iter().any(covers) || message.age.is_some_and(|age| age.since < cutoff);
            is_old && !kept.contains(&lane) && !message.is_scheduled()
        }
    }

    fn retention_cutoff(&self, queue: &Queue) -> WallTime {
        let retention_us = u64::from(queue.settings.retention_seconds) * 1_000_000;
        WallTime(self.now.wall.0.saturating_sub(retention_us))
    }

    fn append(
        &mut self,
        queue: QueueId,
        group: LaneName,
        state: DeliveryState,
        age: Option<Age>,
    ) -> Position {
        let Some(position) = self.choices.stored.pop_front() else {
            self.objections
                .push(format!("a message of {group:?} was not stored"));
            return Position::MIN;
        };
        let conflicts = |other: &Message| {
            other.position == position
                || other.queue == queue && other.group == group && other.position.offset >= position.offset
        };
        if position.lane.slot() != group.slot || self.messages.iter().any(conflicts) {
            self.objections
                .push(format!("{position:?} is not the end of {group:?}"));
        }
        self.messages.push(Message {
            queue,
            group,
            position,
            state,
            nonce: None,
            receives: 0,
            first_received: WallTime(0),
            last_received: LeaseTime(0),
            redeliveries: 0,
            was_passed_over: false,
            last_error: None,
            history: Vec::new(),
            age,
            job: Job::default(),
        });
        position
    }

    /// Returns the number of messages removed.
    fn remove(&mut self, queue: QueueId, end: JobEnd, wanted: impl Fn(&Message) -> bool) -> u64 {
        let before = self.messages.len();
        for at in (0..before).rev() {
            if self.messages[at].queue == queue && wanted(&self.messages[at]) {
                self.take(at, end);
            }
        }
        (before - self.messages.len()) as u64
    }

    fn of(&self, queue: &Queue) -> impl Iterator<Item = &Message> {
        let id = queue.queue_id();
        self.messages.iter().filter(move |message| message.queue == id)
    }

    fn find(&self, queue: &Queue, position: Position) -> Option<usize> {
        self.messages
            .iter()
            .position(|message| message.position == position && message.queue == queue.queue_id())
    }

    /// The messages that block this one: in a FIFO queue, the earlier ones of its group.
    fn ahead_of(&self, queue: &Queue, message: &Message) -> impl Iterator<Item = &Message> {
        self.of(queue)
            .take_while(|other| queue.is_fifo() && other.position != message.position)
            .filter(|other| other.group == message.group)
    }

    fn has_unblocked(&self, queue: &Queue, state: DeliveryState) -> bool {
        self.of(queue)
            .any(|message| message.state == state && self.ahead_of(queue, message).next().is_none())
    }
}

fn after(time: LeaseTime, seconds: u32) -> LeaseTime {
    LeaseTime(time.0 + u64::from(seconds) * 1_000_000)
}

fn hidden_for(from: LeaseTime, seconds: u32) -> DeliveryState {
    match seconds {
        0 => DeliveryState::Visible,
        _ => DeliveryState::Delayed(after(from, seconds)),
    }
}
