//! Job controls: due times, unique keys, expiry, priorities and limits.

use laneway_core::ids::{MessageId, Offset, QueueId, Slot};
use laneway_core::messages::DeliveryState::{Delayed, Exhausted, InFlight, Visible};
use laneway_core::messages::controls::{
    ControlItem, ControlOp, ControlState, FencingToken, Grant, MovedKey, OnDuplicate, PurgeWaiting,
    REASON_EXPIRED, Requeue, RequeueTo, SCHEDULED_GROUP, Unchanged, id_tag, lane_group,
};
use laneway_core::messages::jobs::{JobEnd, Keep};
use laneway_core::messages::limits::Limit;
use laneway_core::messages::workflows::NewJob;
use laneway_core::messages::{
    DeliveryState, ExpiredPrefix, Flag, LaneName, MessageReply, Position, Queue, Rejection, Sent, uuid_v7,
};
use laneway_core::time::{LeaseTime, WallTime};

use super::costs::bucket_key;
use super::records::Record;
use super::{Message, MessageModel, hidden_for};

/// A scheduled message stays hidden until it is requeued.
const SCHEDULED: DeliveryState = Delayed(LeaseTime(u64::MAX));

/// The due time of a job that waits for its step.
const NEVER: WallTime = WallTime(u64::MAX);

/// The job controls of a message. A move to another queue drops them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Job {
    /// Set if the partition must be able to find the message by its id.
    pub(super) tag: Option<u64>,
    sent: WallTime,
    due: WallTime,
    ttl_ms: Option<u64>,
    unique: Option<u128>,
    /// It waits for the other message with its unique key.
    is_successor: bool,
    /// `Expire` looks at a message at most once a second.
    spared_until: WallTime,
}

fn tag(sent: WallTime, seed: u128) -> u64 {
    id_tag(MessageId(uuid_v7(sent, seed)))
}

impl Message {
    pub(super) fn is_scheduled(&self) -> bool {
        self.state == SCHEDULED
    }

    pub(super) fn priority(&self) -> u8 {
        self.group.priority_and_key().0
    }

    fn is_idle(&self) -> bool {
        matches!(self.state, Visible | Delayed(_))
    }

    /// When a scheduled message may be released.
    pub(super) fn release_time(&self) -> Option<WallTime> {
        (self.is_scheduled() && !self.job.is_successor && self.job.due != NEVER).then_some(self.job.due)
    }

    pub(super) fn set_due(&mut self, due: WallTime) {
        self.job.due = due;
    }

    fn ttl_end(&self) -> Option<WallTime> {
        let ttl_ms = self.job.ttl_ms.filter(|_| !self.is_scheduled())?;
        Some(WallTime(self.job.due.0 + ttl_ms * 1000))
    }

    pub(super) fn is_past_ttl(&self, now: WallTime) -> bool {
        self.ttl_end().is_some_and(|end| end <= now)
    }

    /// When `Expire` next looks at it.
    pub(super) fn expiry_time(&self) -> Option<WallTime> {
        Some(self.ttl_end()?.max(self.job.spared_until))
    }
}

impl MessageModel {
    pub(super) fn run_job(&mut self, queue: &Queue, operation: ControlOp) -> Result<MessageReply, Rejection> {
        let id = queue.queue_id();
        match operation {
            ControlOp::Send(send, jobs) => return self.send(queue, send, &jobs, &[]).map(MessageReply::Sent),
            ControlOp::SendKept(send, jobs, keeps) => {
                return self.send(queue, send, &jobs, &keeps).map(MessageReply::Sent);
            }
            ControlOp::Report(settle, values) => return Ok(self.report(queue, &settle, &values)),
            ControlOp::SettleExpired(settle) => return Ok(self.settle(queue, &settle, JobEnd::Expired)),
            ControlOp::Receive(receive, grant) => {
                return self
                    .receive(queue, receive, Some(grant))
                    .map(MessageReply::Received);
            }
            ControlOp::ReceiveBy(receive, grant, _) => {
                return self.receive(queue, receive, grant).map(MessageReply::Received);
            }
            // Whichever lanes the leader names, the engine's choice must keep the rules of every receive.
            ControlOp::ReceiveFor(receive, grant, worker)
            | ControlOp::ReceiveOldest(receive, grant, worker, _) => {
                let received = self.receive(queue, receive, grant)?;
                self.await_starts(queue, &received.messages, &worker.confirms);
                return Ok(MessageReply::Received(received));
            }
            ControlOp::ReceiveRetries(receive, grant, worker, lanes) => {
                self.choices.retry_lanes = Some(lanes);
                let grant = grant.map(|grant| Grant {
                    priority_min: 0,
                    ..grant
                });
                return self.run_job(queue, ControlOp::ReceiveFor(receive, grant, worker));
            }
            ControlOp::ReceiveFair(receive, grant, worker, lanes) => {
                return self.receive_fairly(queue, receive, grant, worker, lanes);
            }
            ControlOp::Start(receipts) => return Ok(self.confirm_starts(queue, &receipts)),
            ControlOp::Requeue(copies) => {
                let results = copies.into_iter().map(|copy| self.requeue(queue, copy));
                return Ok(MessageReply::Changed(results.collect()));
            }
            ControlOp::Cancel(position) => return Ok(self.cancel_idle(queue, position)),
            ControlOp::Import(import, reject_expired, keys) => {
                return self
                    .import(queue, import, reject_expired, &keys)
                    .map(MessageReply::Imported);
            }
            ControlOp::Transfer(transfers, keys) => return self.transfer(queue, &transfers, &keys),
            ControlOp::ReplayEdited(edit) => return self.replay_edited(queue, &edit),
            ControlOp::GiveBack(settle, which) => return Ok(self.give_back(queue, &settle, which)),
            ControlOp::SettleWith(settlement) => return Ok(self.settle_with(queue, &settlement)),
            ControlOp::RestoreJobs(jobs) => jobs.into_iter().for_each(|job| self.restore_job(queue, job)),
            ControlOp::Debt(grant) if self.allows(queue, Some(grant)) => {
                self.raise_debt(queue, grant.debt_us)
            }
            ControlOp::Debt(_) => return Err(Rejection::Outdated),
            ControlOp::Fence(token) => self.raise_fence(queue, token),
            ControlOp::Sleep(sleeps) => return Ok(self.sleep_without_waits(queue, &sleeps)),
            ControlOp::Wait(sleeps) => return Ok(self.sleep_all(queue, sleeps)),
            ControlOp::WakeNamed(wake) => return Ok(MessageReply::Woken(self.wake_named(queue, &wake))),
            ControlOp::Wake(job, signal) => return Ok(self.wake(queue, job, signal)),
            ControlOp::Append(appends) => return Ok(self.append_entries(queue, &appends)),
            ControlOp::ForgetMemos(job) => return Ok(self.forget(job, false)),
            ControlOp::ForgetLists(job) => return Ok(self.forget(job, true)),
            ControlOp::StoreLogs(logs) => return Ok(self.store_logs(queue, &logs)),
            ControlOp::PurgeWaiting(step) => return Ok(self.purge_waiting(queue, step, None)),
            ControlOp::PurgeGroup(step, group) => return Ok(self.purge_waiting(queue, step, Some(&group))),
            ControlOp::Expire => self.expire_due(queue),
            ControlOp::Supersede => self.cancel_superseded(queue),
            ControlOp::Retention(prefixes) => self.apply_retention(queue, &prefixes),
            ControlOp::ForgetSource(source) => self.sources.retain(|key, _| (key.0, key.2) != (id, source)),
        }
        Ok(MessageReply::Done)
    }

    fn raise_fence(&mut self, queue: &Queue, token: FencingToken) {
        let fence = &mut self.job_queues.entry(queue.queue_id()).or_default().fence;
        *fence = token.max(*fence);
    }

    fn expire_due(&mut self, queue: &Queue) {
        let (id, now) = (queue.queue_id(), self.now.wall);
        let is_due = |message: &Message| message.expiry_time().is_some_and(|time| time <= now);
        self.expire_by_ttl(queue, is_due);
        for message in self.messages.iter_mut().filter(|it| it.queue == id && is_due(it)) {
            message.job.spared_until = now.plus_seconds(1);
        }
    }

    fn purge_waiting(&mut self, queue: &Queue, step: PurgeWaiting, group: Option<&str>) -> MessageReply {
        let now = self.now.wall;
        let mut positions: Vec<_> = self
            .of(queue)
            .filter(|it| group.is_none_or(|group| it.group.priority_and_key().1 == group))
            .map(|it| it.position)
            .filter(|at| *at >= step.from)
            .collect();
        positions.sort_unstable();
        let next = positions.get(usize::from(step.messages_max)).copied();
        positions.truncate(step.messages_max.into());
        let purged = self.remove(queue.queue_id(), JobEnd::Purged, |it| {
            let is_ready = it.state == Visible || it.release_time().is_some_and(|due| due <= now);
            positions.contains(&it.position) && (is_ready || step.includes_delayed && it.is_idle())
        });
        MessageReply::PurgedWaiting(purged, next)
    }

    fn cancel_superseded(&mut self, queue: &Queue) {
        let (id, now) = (queue.queue_id(), self.now.wall);
        let due = self
            .of(queue)
            .filter(|it| it.job.is_successor && it.job.due <= now);
        let keys: Vec<_> = due.map(|it| it.job.unique).collect();
        self.remove(id, JobEnd::Cancelled, |it| {
            !it.job.is_successor && matches!(it.state, Delayed(_)) && keys.contains(&it.job.unique)
        });
    }

    pub(super) fn control_state(&self, queue: &Queue) -> ControlState {
        self.job_queues
            .get(&queue.queue_id())
            .copied()
            .unwrap_or_default()
    }

    /// Stores a message, unless its source or its unique key makes it a duplicate.
    pub(super) fn send_one(
        &mut self,
        queue: &Queue,
        mut group: LaneName,
        delay: u32,
        item: ControlItem,
        keep: &Keep,
    ) -> Sent {
        let (id, now) = (queue.queue_id(), self.now.wall);
        let duplicate = |offset, wall| Sent {
            offset,
            wall,
            duplicate: true,
        };
        if let Some(once) = item.once {
            let source = (id, group.slot, once.source);
            if self.sources.get(&source) >= Some(&once.sequence) {
                return duplicate(Offset(0), now);
            }
            self.sources.insert(source, once.sequence);
        }
        if let Some(sent) = self.sent_before(queue, group.slot, keep) {
            return duplicate(Offset(0), sent);
        }
        let is_indexed = item.due.is_some() || item.unique.is_some() || item.ttl_ms.is_some();
        let mut job = Job {
            tag: is_indexed.then(|| tag(now, item.seed)),
            sent: now,
            due: item
                .due
                .map_or_else(|| now.plus_seconds(delay.into()), |due| due.resolve(now)),
            ttl_ms: item.ttl_ms,
            unique: item.unique.map(|_| item.seed),
            ..Job::default()
        };
        let mut replaces = false;
        let latest_due = |first: WallTime| match item.unique {
            Some(OnDuplicate::ReplaceWithin(seconds)) => first.plus_seconds(seconds.into()),
            _ => NEVER,
        };
        if let Some(latest) = self.holders(id, job.unique).max_by_key(|it| it.job.is_successor) {
            if item.unique == Some(OnDuplicate::Ignore) {
                return duplicate(latest.position.offset, latest.job.sent);
            }
            if latest.is_idle() && (latest.job.is_successor || now < latest_due(latest.job.sent)) {
                (job.tag, job.sent, replaces) = (latest.job.tag, latest.job.sent, true);
                let replaced = latest.position;
                self.remove(id, JobEnd::Cancelled, |message| message.position == replaced);
            }
            job.is_successor = self.holders(id, job.unique).next().is_some();
        }
        if item.due.is_some() {
            job.due = job.due.min(latest_due(job.sent).max(now));
        }
        let mut state = hidden_for(self.now.lease, delay);
        if item.due.is_some() || job.is_successor {
            (group.group, state) = (SCHEDULED_GROUP.to_owned(), SCHEDULED);
        }
        let position = self.append(id, group, state, None);
        self.set_job(position, job);
        if let Some(seconds) = keep.seconds() {
            let mut record = Record::new(queue, position, job.sent, item.seed);
            record.spec = keep.options().map(|options| options.spec.clone());
            self.keep_job(record, seconds);
        }
        Sent {
            offset: position.offset,
            wall: job.sent,
            duplicate: replaces,
        }
    }

    /// Stores the message of a child or of a workflow's job, which has no due time until its step starts.
    pub(super) fn send_job(
        &mut self,
        slot: Slot,
        tenant: Option<&str>,
        new: &NewJob,
        due: Option<WallTime>,
        ttl_ms: Option<u64>,
    ) -> Position {
        let (due, now) = (due.unwrap_or(NEVER), self.now.wall);
        let (group, state) = match due <= now {
            true => (lane_group(new.priority, tenant.unwrap_or_default()), Visible),
            false => (SCHEDULED_GROUP.to_owned(), SCHEDULED),
        };
        let position = self.append(
            new.queue,
            LaneName {
                slot,
                source: None,
                group,
            },
            state,
            None,
        );
        let tag = (state == SCHEDULED || ttl_ms.is_some()).then(|| tag(now, new.seed));
        self.set_job(
            position,
            Job {
                tag,
                due,
                ttl_ms,
                ..Job::default()
            },
        );
        position
    }

    pub(super) fn set_job(&mut self, position: Position, job: Job) {
        if let Some(message) = self.messages.iter_mut().rfind(|it| it.position == position) {
            message.job = job;
        }
    }

    fn holders(&self, queue: QueueId, key: Option<u128>) -> impl Iterator<Item = &Message> {
        let messages = self.messages.iter().take_while(move |_| key.is_some());
        messages.filter(move |message| message.queue == queue && message.job.unique == key)
    }

    /// The job controls of a message that is to move into `queue`, or `None` if its unique key is taken
    /// there.
    pub(super) fn moved_job(&self, queue: QueueId, keys: &[MovedKey], from: Position) -> Option<Job> {
        let Some(moved) = keys.iter().find(|moved| moved.from == from) else {
            return Some(Job::default());
        };
        let sent = moved.sent.unwrap_or(self.now.wall);
        self.holders(queue, Some(moved.key))
            .next()
            .is_none()
            .then(|| Job {
                tag: Some(tag(sent, moved.key)),
                sent,
                unique: Some(moved.key),
                ..Job::default()
            })
    }

    /// Follows every command: a successor is due once it is alone with its key.
    pub(super) fn release_successors(&mut self) {
        for at in 0..self.messages.len() {
            let Message { queue, job, .. } = self.messages[at];
            if job.is_successor && self.holders(queue, job.unique).count() == 1 {
                let due = job.due.max(self.now.wall);
                self.messages[at].job = Job {
                    due,
                    is_successor: false,
                    ..job
                };
            }
        }
    }

    fn find_idle(&self, queue: &Queue, position: Position) -> Result<usize, Unchanged> {
        let at = self.find(queue, position).ok_or(Unchanged::Gone)?;
        self.messages[at]
            .is_idle()
            .then_some(at)
            .ok_or(Unchanged::InFlight)
    }

    fn cancel_idle(&mut self, queue: &Queue, position: Position) -> MessageReply {
        let found = self.find_idle(queue, position);
        let removed = found.map(|at| self.take(at, JobEnd::Cancelled));
        MessageReply::Changed(vec![removed.map(|_| self.now.wall)])
    }

    pub(super) fn requeue(&mut self, queue: &Queue, copy: Requeue) -> Result<WallTime, Unchanged> {
        let (at, now) = (self.find_idle(queue, copy.from)?, self.now.wall);
        let message = &self.messages[at];
        let (group, state, due) = match (copy.to, message.release_time()) {
            (RequeueTo::Ready(group), Some(due)) if due <= now => (group, Visible, due),
            (RequeueTo::Ready(_), _) => return Err(Unchanged::Gone),
            (RequeueTo::Later(_), _) if message.group.source.is_some() => return Err(Unchanged::DeadLetter),
            (RequeueTo::Later(_), _) if message.job.due == NEVER => return Err(Unchanged::InFlight),
            (RequeueTo::Later(due), _) => (SCHEDULED_GROUP.to_owned(), SCHEDULED, due.resolve(now)),
        };
        let old = message.clone();
        let position = self.append(old.queue, LaneName { group, ..old.group }, state, None);
        let slept = self
            .open_job(copy.from)
            .and_then(|id| self.records[&id].sleep.receives);
        self.follow_copy(copy.from, old.queue, position);
        self.take(at, JobEnd::Cancelled);
        if let Some(at) = self.find(queue, position) {
            self.messages[at].history = old.history;
        }
        let job = Job {
            tag: Some(copy.tag),
            sent: copy.sent,
            due,
            spared_until: WallTime(0),
            ..old.job
        };
        self.set_job(position, job);
        if let Some(receives) = slept {
            self.keep_receives(position, receives);
        }
        Ok(due)
    }

    pub(super) fn dead_letters_expired(&self, queue: &Queue) -> bool {
        (queue.has(Flag::DeadLetterOnExpiry) || queue.has(Flag::DeadLetterOnRetention))
            && self.dead_letter_queue(queue).is_some()
            && super::delivery::policy(queue).is_some()
            && !queue.parks()
    }

    pub(super) fn expire_by_ttl(&mut self, queue: &Queue, is_chosen: impl Fn(&Message) -> bool) {
        let moves = queue.has(Flag::DeadLetterOnExpiry) && self.dead_letters_expired(queue);
        self.expire_idle(queue, moves, is_chosen);
    }

    /// Drops the chosen messages or marks them for the dead-letter queue. One that is in flight may finish.
    fn expire_idle(&mut self, queue: &Queue, moves: bool, is_chosen: impl Fn(&Message) -> bool) {
        let id = queue.queue_id();
        for at in (0..self.messages.len()).rev() {
            let message = &mut self.messages[at];
            if message.queue != id || !message.is_idle() || !is_chosen(message) {
                continue;
            }
            self.job_queues.entry(id).or_default().expired += 1;
            if moves {
                (message.state, message.last_error) = (Exhausted, Some(REASON_EXPIRED.to_owned()));
            } else {
                self.take(at, JobEnd::Expired);
            }
        }
    }

    fn apply_retention(&mut self, queue: &Queue, prefixes: &[ExpiredPrefix]) {
        let is_old = self.past_retention(queue, prefixes);
        if self.dead_letters_expired(queue) {
            self.expire_idle(queue, true, is_old);
        } else {
            let protects = self.keeps_jobs && !queue.has(Flag::KeepsDeadJobs);
            let positions = self.of(queue).map(|message| message.position);
            let jobs: Vec<_> = positions
                .filter(|at| protects && self.open_job(*at).is_some())
                .collect();
            let is_job = |message: &Message| jobs.contains(&message.position);
            self.expire_idle(queue, true, |it| is_old(it) && is_job(it) && !queue.parks());
            let dropped = self.remove(queue.queue_id(), JobEnd::Expired, |it| is_old(it) && !is_job(it));
            self.job_queues.entry(queue.queue_id()).or_default().expired += dropped;
        }
    }

    /// A queue with limits or priorities needs a grant, which must follow its settings and its latest fence.
    pub(super) fn allows(&self, queue: &Queue, grant: Option<Grant>) -> bool {
        let Some(grant) = grant else {
            return !queue.limit().is_set() && !queue.has(Flag::Priorities);
        };
        grant.version >= queue.version
            && grant
                .token
                .is_none_or(|token| token >= self.control_state(queue).fence)
    }

    /// How many more messages the limits of this group's key allow now.
    pub(super) fn key_room(&self, queue: &Queue, group: &LaneName) -> u64 {
        let key = group.priority_and_key().1;
        if key.is_empty() {
            return u64::MAX;
        }
        let bucket = self.buckets.get(&bucket_key(queue, group));
        if queue.group_pause(key).is_some() || bucket.is_some_and(|(_, until)| self.now.lease < *until) {
            return 0;
        }
        let limit = limit_of(queue, key);
        let in_flight = self.of(queue).filter(|it| {
            matches!(it.state, InFlight(_))
                && (it.group.slot, it.group.priority_and_key().1) == (group.slot, key)
        });
        let room = limit
            .in_flight_max
            .map(|max| u64::from(max).saturating_sub(in_flight.count() as u64));
        let tokens = limit
            .rate
            .map(|rate| rate.available(self.key_debt_us(queue, group)).into());
        room.into_iter().chain(tokens).min().unwrap_or(u64::MAX)
    }

    pub(super) fn key_debt_us(&self, queue: &Queue, group: &LaneName) -> u64 {
        let bucket = self.buckets.get(&bucket_key(queue, group));
        bucket.map_or(0, |(full_at, _)| full_at.0.saturating_sub(self.now.lease.0))
    }
}

/// A group's own limit replaces the one that all keys have.
pub(super) fn limit_of(queue: &Queue, key: &str) -> Limit {
    queue.group_limit(key).unwrap_or_else(|| queue.key_limit())
}
