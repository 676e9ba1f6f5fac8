//! The journals, replayed by the reference model: what every entry should have answered, and what is stored
//! where.

mod listings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use laneway_core::command::{Command, Nack};
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::journal::{Applied, Record};
use laneway_core::messages::MessageCommand;
use laneway_core::reply::{Outcome, Reply, StoreChange};
use laneway_core::slots::{Split, SplitReply};
use laneway_core::time::{LeaseTime, Stamps, WallTime};

use self::listings::{Listing, listings};
use super::history::History;
use super::journal::{Journal, Journals};
use crate::model::messages::Lockstep;
use crate::model::{Model, ModelLimits};

/// The bounds that nodes run with.
const LIMITS: ModelLimits = ModelLimits {
    lanes_max: 4_000_000,
    kept_answers_max: 100_000,
    kept_answer_ms: 60_000,
    expire_max: 1024,
    prepared_bytes_max: 256 * 1024 * 1024,
};

/// Answers of one partition that the model gives differently: after so many it is not followed any further.
const MISMATCHES_MAX: usize = 3;

/// Holes of one partition that are named; the others are counted.
const HOLES_NAMED_MAX: usize = 5;

/// The log of a partition that a split creates begins here, behind its first checkpoint.
const CHILD_INDEX_FIRST: u64 = 2;

/// A message as the journal says it was stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoredFact<'a> {
    /// Empty when the message id serves as one.
    pub(super) transaction_id: &'a str,
    pub(super) payload_hash: u64,
    pub(super) wall: WallTime,
}

/// What the journals prove.
#[derive(Debug, Default)]
pub(super) struct Witness<'a> {
    /// Every message that the journals hold, by place.
    pub(super) stored: HashMap<(LaneId, u64), StoredFact<'a>>,
    pub(super) queue_names: HashMap<QueueId, &'a str>,
    /// Commands whose answer the model gave too.
    pub(super) replayed: u64,
    /// Answers that the model gives differently.
    pub(super) mismatches: Vec<String>,
    /// Listings that are not what the model has, and their operations; and how many parts were compared.
    pub(super) listings_wrong: Vec<(usize, String)>,
    pub(super) listings: u64,
    /// Claims that begin below what the group had reached, and how many were compared.
    pub(super) cursors_back: Vec<String>,
    pub(super) claims: u64,
    /// Where seeks took their groups: by partition, index, and place in that entry. Repeats took nobody
    /// anywhere.
    pub(super) sought: HashMap<(u16, u64, usize), Vec<(LaneId, Offset)>>,
    /// Why a partition could not be replayed to its end.
    pub(super) holes: Vec<String>,
}

impl<'a> Witness<'a> {
    /// Replays all journals of a history.
    pub(super) fn new(history: &'a History) -> Self {
        let mut witness = Self::default();
        let journals: &'a Journals = &history.journals;
        let asked = last_asked(history);
        let mut listings = listings(history);
        // A parent has a lower number than its children, so it is replayed first.
        let mut children = BTreeMap::new();
        for (partition, journal) in journals.partitions() {
            let mut replay = children
                .remove(&partition)
                .unwrap_or_else(|| Replay::new(partition));
            let last = asked.get(&partition).copied().unwrap_or(0);
            witness.look_for_holes(partition, journal, replay.next.max(1), last);
            let read = listings.remove(&partition).unwrap_or_default();
            replay.run(journal, &read, &mut witness);
            children.extend(replay.children.into_iter().map(|child| (child.partition, child)));
        }
        if !witness.holes.is_empty() {
            let stopped = journals.stopped().iter();
            let told = stopped.map(|name| {
                format!("the journal {name} stopped before the end: it was full, or its disk failed")
            });
            witness.holes.extend(told);
        }
        if !journals.is_empty() {
            for partition in asked.keys() {
                if journals.partitions().all(|(known, _)| known != *partition) {
                    let what =
                        format!("clients saw positions of partition {partition}, which no journal has");
                    witness.holes.push(what);
                }
            }
        }
        witness
    }

    fn look_for_holes(&mut self, partition: u16, journal: &Journal, start: u64, asked: u64) {
        let Some((first, last)) = journal.span() else {
            return;
        };
        // The founding of a group is its entry 0 and has no commands.
        if first > start {
            let what = format!(
                "the journal of partition {partition} begins at index {first}: a replay needs it from {start} on"
            );
            self.holes.push(what);
        }
        let holes = journal.holes(last.max(asked));
        for (from, until) in holes.iter().take(HOLES_NAMED_MAX) {
            let what = format!(
                "the journal of partition {partition} lacks the indexes from {from} to {}",
                until - 1
            );
            self.holes.push(what);
        }
        let more = holes.len().saturating_sub(HOLES_NAMED_MAX);
        if more > 0 {
            let what = format!("the journal of partition {partition} has {more} more holes");
            self.holes.push(what);
        }
    }
}

/// The highest index of each partition that an answer named.
fn last_asked(history: &History) -> BTreeMap<u16, u64> {
    let mut asked: BTreeMap<u16, u64> = BTreeMap::new();
    for operation in &history.operations {
        for position in &operation.positions {
            if position.partition != PartitionId::CATALOG {
                let last = asked.entry(position.partition.0).or_default();
                *last = position.index.max(*last);
            }
        }
    }
    asked
}

/// One partition on its way through its log.
struct Replay<'a> {
    partition: u16,
    model: Model,
    messages: Lockstep,
    mismatches: usize,
    /// Nothing is missing so far, and the model gave every answer.
    follows: bool,
    next: u64,
    /// By lane and group: the model's cursor and all claims so far are at or below this.
    reached: HashMap<(LaneId, &'a str), u64>,
    /// Request ids of seeks that were answered.
    seeks: BTreeSet<&'a str>,
    /// The partitions that were split off, as they began.
    children: Vec<Self>,
}

impl<'a> Replay<'a> {
    fn new(partition: u16) -> Self {
        Self {
            partition,
            model: Model::new(PartitionId(partition), LIMITS),
            messages: Lockstep::new(PartitionId(partition)),
            mismatches: 0,
            follows: true,
            next: 0,
            reached: HashMap::new(),
            seeks: BTreeSet::new(),
            children: Vec::new(),
        }
    }

    fn run(&mut self, journal: &'a Journal, read: &[Listing<'a>], witness: &mut Witness<'a>) {
        let mut read = read.iter().peekable();
        for record in journal.records() {
            while let Some(listing) = read.next_if(|listing| listing.index < record.index) {
                self.compare_listing(listing, witness);
            }
            let from_start = self.next == 0 && record.index <= 1;
            self.follows &= from_start || record.index == self.next;
            self.next = record.index + 1;
            self.entry(record, witness);
        }
        for listing in read.take_while(|listing| listing.index < self.next) {
            self.compare_listing(listing, witness);
        }
    }

    /// The state is that after the last entry that was applied.
    fn compare_listing(&self, listing: &Listing<'a>, witness: &mut Witness<'a>) {
        if !self.follows || listing.index + 1 != self.next {
            return; // in a hole
        }
        let named = witness.queue_names.iter();
        let same = named.filter(|(_, name)| **name == listing.queue);
        let queues: BTreeSet<QueueId> = same.map(|(id, _)| *id).collect();
        witness.listings += 1;
        if let Err(what) = listing.compare(&self.model, &queues) {
            let what = format!("partition {}: {what}", self.partition);
            witness.listings_wrong.push((listing.op, what));
        }
    }

    fn entry(&mut self, record: &'a Record, witness: &mut Witness<'a>) {
        if record.commands.is_empty() {
            return; // the machine sees nothing of it
        }
        // A split has an entry of its own.
        if let (Command::Split(split), true) = (&record.commands[0].command, self.follows) {
            self.split_off(*split, witness);
        }
        if self.follows {
            self.model.begin_entry(Stamps {
                lease: LeaseTime(record.lease_us),
                wall: WallTime(record.wall_us),
            });
            self.messages.begin_entry(self.model.stamps());
        }
        for (at, applied) in record.commands.iter().enumerate() {
            note_names(&applied.command, witness);
            if self.follows {
                self.command(record, applied, witness);
            } else {
                note_stored_unfollowed(record, applied, witness);
            }
            self.note_claims(record, applied, witness);
            self.note_seek((record.index, at), applied, witness);
        }
    }

    fn split_off(&mut self, split: Split, witness: &mut Witness<'a>) {
        if self.model.check_split(split).is_err() || self.messages.holds_batch() {
            return;
        }
        match self.messages.split(split) {
            Ok(messages) => self.children.push(Self {
                model: self.model.child(split),
                messages,
                next: CHILD_INDEX_FIRST,
                reached: self.reached.clone(),
                seeks: self.seeks.clone(),
                ..Self::new(split.child.0)
            }),
            Err(why) => self.mismatch(
                format!("partition {} cannot be loaded: {why}", split.child),
                witness,
            ),
        }
    }

    fn command(&mut self, record: &'a Record, applied: &'a Applied, witness: &mut Witness<'a>) {
        match &applied.command {
            command if self.model.is_misrouted(command) => {}
            Command::Messages(command) => {
                return self.message_command(record, command, &applied.reply, witness);
            }
            Command::DeleteQueue(delete) => self.messages.delete_queue(delete.clone()),
            _ => {}
        }
        let outcome = match &applied.command {
            Command::Split(split)
                if self.model.check_split(*split).is_ok() && self.messages.holds_batch() =>
            {
                Outcome {
                    reply: Reply::Split(SplitReply::RedriveBatchHeld),
                    changes: Vec::new(),
                    effects: Vec::new(),
                }
            }
            command => self
                .model
                .apply_with_messages(command.clone(), &mut self.messages),
        };
        if let Some(why) = self.messages.take_objection() {
            self.mismatch(
                format!("partition {} index {}: {why}", self.partition, record.index),
                witness,
            );
        }
        if outcome.reply == applied.reply {
            witness.replayed += 1;
        } else {
            let what = format!(
                "partition {} index {}: {:?} was answered with {:?}; the model says {:?}",
                self.partition, record.index, applied.command, applied.reply, outcome.reply
            );
            self.mismatch(what, witness);
        }
        self.note_stored(record, applied, &outcome, witness);
    }

    fn note_stored(
        &mut self,
        record: &Record,
        applied: &'a Applied,
        outcome: &Outcome,
        witness: &mut Witness<'a>,
    ) {
        let mut stored = applied.stored.iter();
        for change in &outcome.changes {
            let StoreChange::Stored {
                lane,
                offset_first,
                count,
                ..
            } = change
            else {
                continue;
            };
            for (at, message) in (offset_first.0..).zip(stored.by_ref().take(*count as usize)) {
                let fact = StoredFact {
                    transaction_id: &message.transaction_id,
                    payload_hash: message.payload_hash,
                    wall: self.model.stamps().wall,
                };
                witness.stored.insert((*lane, at), fact);
            }
        }
        let told = applied.stored.len();
        let should: usize = outcome.changes.iter().map(stored_by).sum();
        if told != should {
            let what = format!(
                "partition {} index {}: {:?} stored {told} messages; the model says {should}",
                self.partition, record.index, applied.command
            );
            self.mismatch(what, witness);
        }
    }

    fn message_command(
        &mut self,
        record: &Record,
        command: &MessageCommand,
        reply: &Reply,
        witness: &mut Witness<'a>,
    ) {
        // Both kinds of queue share the partition's catalog version.
        if let MessageCommand::PutQueue(queue) = command
            && !self.model.take_version(queue.version)
        {
            return;
        }
        match self.messages.apply(command).map(Reply::Messages) {
            Ok(expected) if expected == *reply => witness.replayed += 1,
            expected => {
                let (partition, index) = (self.partition, record.index);
                let what = format!(
                    "partition {partition} index {index}: {command:?} got {reply:?}; the model says {expected:?}"
                );
                self.mismatch(what, witness);
            }
        }
    }

    fn mismatch(&mut self, what: String, witness: &mut Witness<'a>) {
        witness.mismatches.push(what);
        self.mismatches += 1;
        self.follows &= self.mismatches < MISMATCHES_MAX;
    }

    /// Claims in the log begin where the group is, which never goes back but by a seek.
    fn note_claims(&mut self, record: &Record, applied: &'a Applied, witness: &mut Witness<'a>) {
        if let Command::Ack(ack) | Command::Nack(Nack { ack, .. }) | Command::NackV2(Nack { ack, .. }) =
            &applied.command
            && self.follows
        {
            self.reach(ack.lane, &ack.group);
        }
        let (Command::Claim(claim), Reply::Claimed(claimed)) = (&applied.command, &applied.reply) else {
            return;
        };
        for lane in &claimed.lanes {
            let reached = self.reached.entry((lane.lane, &claim.group)).or_default();
            witness.claims += 1;
            if lane.offset_first.0 < *reached {
                let what = format!(
                    "partition {} index {}: group {:?} claimed lane {} from {}, but had reached {reached}",
                    self.partition, record.index, claim.group, lane.lane, lane.offset_first
                );
                witness.cursors_back.push(what);
            }
            let end = if claim.auto_ack {
                lane.batch_end
            } else {
                lane.offset_first
            };
            *reached = end.0.max(*reached);
        }
    }

    fn note_seek(&mut self, (index, at): (u64, usize), applied: &'a Applied, witness: &mut Witness<'a>) {
        let (Command::Seek(seek) | Command::SeekV2(seek, _), Reply::Sought(_)) =
            (&applied.command, &applied.reply)
        else {
            return;
        };
        self.sought(&seek.group);
        let id = seek.request.as_ref().map(|request| request.id.as_str());
        if self.follows && id.is_none_or(|id| self.seeks.insert(id)) {
            let cursors = self.model.cursors(seek.queue, &seek.group, seek.lane);
            witness.sought.insert((self.partition, index, at), cursors);
        }
    }

    /// The group stands where the model says, on each lane; if that does not follow, anywhere.
    fn sought(&mut self, group: &str) {
        let of_group = self.reached.iter_mut().filter(|((_, name), _)| *name == group);
        for ((lane, _), reached) in of_group {
            let cursor = self.model.cursor(*lane, group).filter(|_| self.follows);
            *reached = cursor.map_or(0, |cursor| cursor.0);
        }
    }

    fn reach(&mut self, lane: LaneId, group: &'a str) {
        if let Some(cursor) = self.model.cursor(lane, group) {
            let reached = self.reached.entry((lane, group)).or_default();
            *reached = cursor.0.max(*reached);
        }
    }
}

fn stored_by(change: &StoreChange) -> usize {
    match change {
        StoreChange::Stored { count, .. } => *count as usize,
        StoreChange::HeadMoved { .. }
        | StoreChange::Pinned { .. }
        | StoreChange::Unpinned { .. }
        | StoreChange::DedupRow { .. }
        | StoreChange::LanesDropped(_)
        | StoreChange::LaneDropped { .. } => 0,
    }
}

/// By the answer alone, where the model cannot follow.
fn note_stored_unfollowed<'a>(record: &'a Record, applied: &'a Applied, witness: &mut Witness<'a>) {
    let places: Vec<(LaneId, u64)> = match &applied.reply {
        Reply::Pushed(pushed) => {
            let new = pushed.items.iter().filter(|item| !item.duplicate);
            new.map(|item| (pushed.lane, item.offset.0)).collect()
        }
        Reply::Replayed(replayed) => vec![(replayed.lane, replayed.offset.0)],
        _ => return,
    };
    if places.len() != applied.stored.len() {
        return; // a kept answer stored nothing
    }
    for (place, message) in places.into_iter().zip(&applied.stored) {
        let fact = StoredFact {
            transaction_id: &message.transaction_id,
            payload_hash: message.payload_hash,
            wall: WallTime(record.wall_us),
        };
        witness.stored.insert(place, fact);
    }
}

fn note_names<'a>(command: &'a Command, witness: &mut Witness<'a>) {
    let row = match command {
        Command::Push(push) => push.rider.as_ref(),
        Command::PutQueue(put) => Some(&put.row),
        Command::RegisterGroup(register) => Some(&register.queue),
        Command::RegisterGroupV2(register) => Some(&register.queue),
        _ => None,
    };
    if let Some(row) = row {
        witness.queue_names.insert(row.id, &row.name);
    }
}
