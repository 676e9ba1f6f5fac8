//! Seeks: which groups they may have moved on which lanes, when, and to where.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::super::history::{Op, Operation, Outcome, Reply, SeekTo};
use super::messages::{Gathered, Messages};
use super::{DeliveryFact, Evidence, GroupKey, LaneKey, PushFate};

/// A seek with all attempts under its request id, unless each was refused.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct SeekFact<'a> {
    pub(in super::super) op: usize,
    queue: &'a str,
    group: &'a str,
    lane: Option<&'a str>,
    to: SeekTo,
    /// How many lanes it says that it moved the group on; `None`: it was done in some partitions, or in none,
    /// or will be.
    pub(in super::super) told: Option<u32>,
    /// Between how many there were.
    pub(in super::super) lanes: (u32, u32),
    from: u64,
    until: u64,
}

/// What one seek did to one group on one lane, or several that overlap in time.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct Move {
    pub(in super::super) op: usize,
    /// It was done after this ...
    pub(in super::super) from: u64,
    /// ... and before this; `u64::MAX` when nobody knows whether it was.
    pub(in super::super) until: u64,
    /// The cursor was not below this afterwards ...
    pub(in super::super) least: u64,
    /// ... nor above this.
    pub(in super::super) most: u64,
    /// It moved the cursor ahead, if at all.
    to_end: bool,
}

/// All seeks of one group on one lane.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct Moves {
    /// Surely done, one after the other.
    done: Vec<Move>,
    /// Done at any time after they were asked for, or never.
    maybe: Vec<Move>,
}

/// What a group got on a lane by pops that were begun after one seek was done, and before the next one was.
#[derive(Debug)]
pub(in super::super) struct Era<'e, 'a> {
    /// The seek before; none: the group began at its own start.
    pub(in super::super) since: Option<&'e Move>,
    pub(in super::super) facts: Vec<&'e DeliveryFact<'a>>,
}

static NOT_SOUGHT: Moves = Moves {
    done: Vec::new(),
    maybe: Vec::new(),
};

impl Moves {
    fn new(mut all: Vec<Move>) -> Self {
        all.sort_by_key(|seek| (seek.from, seek.until));
        let mut moves = Self::default();
        for seek in all {
            if seek.until == u64::MAX {
                moves.maybe.push(seek);
                continue;
            }
            match moves.done.last_mut() {
                Some(last) if seek.from <= last.until => {
                    last.until = last.until.max(seek.until);
                    last.least = last.least.min(seek.least);
                    last.most = last.most.max(seek.most);
                    last.to_end &= seek.to_end;
                }
                _ => moves.done.push(seek),
            }
        }
        moves
    }

    pub(in super::super) fn is_empty(&self) -> bool {
        self.done.is_empty() && self.maybe.is_empty()
    }

    pub(in super::super) fn done(&self) -> &[Move] {
        &self.done
    }

    /// How many were surely done before `moment`.
    pub(in super::super) fn done_before(&self, moment: u64) -> usize {
        self.done.partition_point(|seek| seek.until < moment)
    }

    /// Those that may have been done between two moments.
    fn between(&self, from: u64, until: u64) -> impl Iterator<Item = &Move> {
        let later = &self.done[self.done_before(from)..];
        let done = later.iter().take_while(move |seek| seek.from <= until);
        done.chain(self.maybe.iter().filter(move |seek| seek.from <= until))
    }

    /// Whether one of them may have moved the cursor back to `offset`, or further.
    pub(in super::super) fn back_between(&self, from: u64, until: u64, offset: u64) -> bool {
        self.between(from, until)
            .any(|seek| !seek.to_end && seek.least <= offset)
    }

    /// The highest offset that one of them may have moved the cursor to.
    pub(in super::super) fn reach_between(&self, from: u64, until: u64) -> u64 {
        let reach = self.between(from, until).map(|seek| seek.most);
        reach.max().unwrap_or(0)
    }

    /// When the first one was begun that may have been done after `moment`.
    pub(in super::super) fn next_begun(&self, moment: u64) -> Option<u64> {
        let next = self.done.get(self.done_before(moment));
        next.into_iter().chain(&self.maybe).map(|seek| seek.from).min()
    }

    /// The first one that was surely done after `moment`: by when, and its operation.
    pub(in super::super) fn next_done(&self, moment: u64) -> Option<(u64, usize)> {
        let first = self.done.partition_point(|seek| seek.from <= moment);
        self.done.get(first).map(|seek| (seek.until, seek.op))
    }

    /// Whether one may have been done between two moments.
    pub(in super::super) fn any_between(&self, from: u64, until: u64) -> bool {
        self.between(from, until).next().is_some()
    }

    /// What lies below this may have been passed over for good. The last seek counts: from there on the group
    /// meets all.
    pub(in super::super) fn passed_over(&self) -> u64 {
        let last = self.done.last().into_iter().chain(&self.maybe);
        last.map(|seek| seek.most).max().unwrap_or(0)
    }
}

impl<'a> Evidence<'a> {
    /// Where seeks may have moved the group on the lane.
    pub(in super::super) fn moves_of(&self, of: GroupKey<'a>) -> &Moves {
        self.moves.get(&of).unwrap_or(&NOT_SOUGHT)
    }

    /// What a group got on a lane, from seek to seek.
    pub(in super::super) fn eras(&self, to: GroupKey<'a>) -> Vec<Era<'_, 'a>> {
        let moves = self.moves_of(to);
        let mut eras: BTreeMap<usize, Vec<&DeliveryFact<'a>>> = BTreeMap::new();
        for &at in self.deliveries_to.get(&to).into_iter().flatten() {
            let fact = &self.deliveries[at];
            eras.entry(moves.done_before(fact.invoked))
                .or_default()
                .push(fact);
        }
        let era = |(before, facts): (usize, _)| Era {
            since: before.checked_sub(1).map(|last| &moves.done[last]),
            facts,
        };
        eras.into_iter().map(era).collect()
    }

    pub(super) fn note_seeks(&mut self) {
        self.seeks = self.gather_seeks();
        if self.seeks.is_empty() {
            return;
        }
        let mut moves: BTreeMap<GroupKey<'a>, Vec<Move>> = BTreeMap::new();
        for (lane, gathered) in self.messages_of_sought() {
            let messages = Messages::new(&gathered);
            for seek in self.seeks.iter_mut().filter(|seek| seek.concerns(lane)) {
                let (surely, maybe) = messages.lane_there(seek.from, seek.until);
                seek.lanes.0 += u32::from(surely);
                seek.lanes.1 += u32::from(maybe);
                let group = seek.group;
                let of_group = moves.entry(GroupKey { lane, group }).or_default();
                of_group.push(seek.on(&messages));
            }
        }
        self.moves = moves.into_iter().map(|(of, all)| (of, Moves::new(all))).collect();
    }

    fn gather_seeks(&self) -> Vec<SeekFact<'a>> {
        let mut seeks: Vec<SeekFact<'a>> = Vec::new();
        let mut requested: HashMap<&str, usize> = HashMap::new();
        for (op, operation) in self.operations.iter().enumerate() {
            let Some(seek) = self.seek_fact(op, operation) else {
                continue;
            };
            let id = operation.request_id.as_deref();
            match id.and_then(|id| requested.get(id)) {
                Some(&first) => {
                    let first = &mut seeks[first];
                    first.until = first.until.min(seek.until);
                    first.told = first.told.or(seek.told);
                }
                None => {
                    requested.extend(id.map(|id| (id, seeks.len())));
                    seeks.push(seek);
                }
            }
        }
        seeks
    }

    fn seek_fact(&self, op: usize, operation: &'a Operation) -> Option<SeekFact<'a>> {
        let Op::Seek {
            queue,
            group,
            lane,
            to,
        } = &operation.op
        else {
            return None;
        };
        let told = match operation.outcome {
            Outcome::Refused(_) => return None,
            Outcome::Ok(Reply::Sought(lanes)) => Some(lanes),
            Outcome::Ok(_) | Outcome::Unknown(_) => None,
        };
        Some(SeekFact {
            op,
            queue,
            group,
            lane: lane.as_deref(),
            to: *to,
            told,
            lanes: (0, 0),
            from: self.first_invoked(operation),
            until: told.map_or(u64::MAX, |_| operation.returned),
        })
    }

    /// The lanes of all queues in which a group was sought.
    fn messages_of_sought(&self) -> BTreeMap<LaneKey<'a>, Gathered> {
        let queues: BTreeSet<&str> = self.seeks.iter().map(|seek| seek.queue).collect();
        let mut lanes: BTreeMap<LaneKey<'a>, Gathered> = BTreeMap::new();
        let pushes = self.pushes.iter().filter(|push| push.fate != PushFate::Refused);
        for push in pushes.filter(|push| queues.contains(push.lane.queue)) {
            let lane = lanes.entry(push.lane).or_default();
            lane.push_begun(push.invoked);
            match push.fate {
                PushFate::Stored {
                    offset, message_id, ..
                } => lane.seen(offset, message_id, push.invoked, push.returned),
                PushFate::Duplicate {
                    offset, message_id, ..
                } => lane.seen(offset, message_id, 0, push.returned),
                PushFate::Refused | PushFate::Unknown => {}
            }
        }
        for fact in &self.deliveries {
            if queues.contains(fact.to.lane.queue) {
                let lane = lanes.entry(fact.to.lane).or_default();
                lane.seen(fact.message.offset, &fact.message.message_id, 0, fact.returned);
            }
        }
        for removal in &self.removals {
            if let Some(to) = removal.replayed.filter(|to| queues.contains(to.queue.as_str())) {
                let (queue, lane) = (to.queue.as_str(), to.lane.as_str());
                let begun = self.first_invoked(&self.operations[removal.op]);
                let lane = lanes.entry(LaneKey { queue, lane }).or_default();
                lane.seen(to.offset, &to.message_id, begun, removal.returned);
            }
        }
        lanes
    }
}

impl SeekFact<'_> {
    fn concerns(&self, lane: LaneKey<'_>) -> bool {
        self.queue == lane.queue && self.lane.is_none_or(|only| only == lane.lane)
    }

    fn on(&self, messages: &Messages) -> Move {
        let (least, most) = messages.target(self.to, self.from, self.until);
        Move {
            op: self.op,
            from: self.from,
            until: self.until,
            least,
            most,
            to_end: self.to == SeekTo::End,
        }
    }
}
