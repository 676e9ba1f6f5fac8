//! Finding a job's record, whether it has its own row or is dormant.

use std::borrow::Cow;
use std::ops::Range;

use super::Place;
use crate::ids::{LaneId, Offset, Slot};
use crate::messages::Position;
use crate::messages::jobs::{JobId, JobRecord};
use crate::partition::messages::MessageTables;
use crate::partition::messages::jobs::tags::tag;
use crate::time::WallTime;

impl MessageTables {
    /// A job's record, also an expired one, unless it is in a pack on disk.
    pub fn stored_job(&self, id: JobId) -> Option<Cow<'_, JobRecord>> {
        match self.records.get(&id) {
            Some(record) => Some(Cow::Borrowed(&**record)),
            None => Some(Cow::Owned(self.dormant_record(self.find_dormant(id)?))),
        }
    }

    /// The job of a message, also of a dead letter.
    pub fn job_id(&self, position: Position) -> Option<JobId> {
        let awake = self.index.jobs.by_position.get(&position).copied();
        awake.or_else(|| {
            let pack = &self.dormant[self.index.jobs.dormant.spans.get(&position.span().start)?];
            let at = pack.index_from(position.offset);
            pack.ids
                .get(at)
                .copied()
                .filter(|_| pack.position(at) == Some(position))
        })
    }

    /// Whether any job still has its message.
    pub fn has_job_messages(&self) -> bool {
        !self.index.jobs.by_position.is_empty() || !self.index.jobs.dormant.spans.is_empty()
    }

    pub fn dormant_jobs(&self) -> usize {
        self.index.jobs.dormant.jobs
    }
}

impl MessageTables {
    /// If not, the lane's messages skip all work for jobs.
    pub(crate) fn has_jobs_in(&self, lane: LaneId) -> bool {
        self.any_job_in(Position::start_of(lane)..Position::end_of(lane))
            .is_some()
    }

    /// One of the jobs at these positions of a lane.
    pub(crate) fn any_job_in(&self, positions: Range<Position>) -> Option<(Position, JobId)> {
        match self.index.jobs.by_position.range(positions.clone()).next() {
            Some((position, id)) => Some((*position, *id)),
            None if self.dormant.is_empty() => None,
            None => self.dormant_in(positions).next(),
        }
    }

    /// Shortens a range of a lane to as many dormant jobs as there are steps, and spends those.
    pub(crate) fn limit_dormant(&self, first: Position, end: Offset, steps: &mut usize) -> Offset {
        for (position, _) in self.dormant_in(first..Position { offset: end, ..first }) {
            if *steps == 0 {
                return position.offset;
            }
            *steps -= 1;
        }
        end
    }

    /// A job outside workflows whose record a round should remove.
    pub(crate) fn expired_job(&self, now: WallTime) -> Option<JobId> {
        let (index, with_dead_letters) = (&self.index.jobs, !self.keeps_jobs);
        let dead_letter = index.dead_letters.first().filter(|_| with_dead_letters);
        let awake = index.expiring.first().into_iter().chain(dead_letter).min();
        if let Some(&(_, id)) = awake.filter(|first| first.0 <= now) {
            return Some(id);
        }
        let packs = match with_dead_letters {
            true => &index.dormant.expiring,
            false => &index.dormant.expiring_without_message,
        };
        let (_, number) = packs.first().filter(|first| first.0 <= now)?;
        let pack = &self.dormant[number];
        let (_, at) = pack.next_to_expire(with_dead_letters)?;
        Some(pack.ids[at])
    }

    pub(crate) fn dormant_slot(&self, number: u32) -> Slot {
        self.dormant[&number].span.lane.slot()
    }

    /// The dormant jobs whose ids begin like this one.
    pub(crate) fn dormant_like(&self, id: JobId) -> impl Iterator<Item = JobId> {
        let numbers = self.index.jobs.dormant.ids.packs_like(id);
        let ids = numbers.flat_map(move |number| self.dormant[&number].ids.iter().copied());
        ids.filter(move |other| tag(*other) == tag(id))
    }

    /// Ascending by id.
    pub(crate) fn dormant_from(&self, from: JobId) -> impl Iterator<Item = JobId> {
        let like = move |id| self.dormant_like(id).map(|id| (id, id));
        self.index.jobs.dormant.ids.ascending(from, like)
    }

    pub(super) fn find_dormant(&self, id: JobId) -> Option<Place> {
        // The index is slow beside a large backlog, and most edits are of jobs that are awake.
        if self.dormant.is_empty() || self.records.contains_key(&id) {
            return None;
        }
        self.index.jobs.dormant.ids.packs_like(id).find_map(|number| {
            let at = self.dormant[&number].ids.iter().position(|other| *other == id)?;
            Some(Place { number, at })
        })
    }

    pub(super) fn dormant_record(&self, place: Place) -> JobRecord {
        self.dormant[&place.number].record(place.at)
    }

    /// Ascending. The positions are of one lane.
    fn dormant_in(&self, Range { start, end }: Range<Position>) -> impl Iterator<Item = (Position, JobId)> {
        let spans = self.index.jobs.dormant.spans.range(start.span().start..end);
        spans.flat_map(move |(_, number)| {
            let pack = &self.dormant[number];
            let indexes = pack.index_from(start.offset)..pack.index_from(end.offset);
            indexes.filter_map(move |at| Some((pack.position(at)?, pack.ids[at])))
        })
    }
}
