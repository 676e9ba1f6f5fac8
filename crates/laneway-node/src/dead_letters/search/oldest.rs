//! Finding a page of a partition's oldest dead letters without reading the newer ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use laneway_core::ids::{DeadLetterId, LaneId, PartitionId, QueueId};
use laneway_core::messages::Position;
use laneway_core::partition::MessageTables;
use laneway_core::time::WallTime;
use laneway_replica::partition::{PartitionHandle, Running};

use super::{Matches, SEARCH_BYTES_MAX, Search};
use crate::api::RequestError;
use crate::api::triage::{LetterId, SortKey};
use crate::dead_letters::filter::Predicate;
use crate::dead_letters::messages::{MESSAGE_OVERHEAD_BYTES, letter_id, position};
use crate::dead_letters::{Found, lanes, messages};
use crate::messages::MOVE_BYTES_MAX;
use crate::messages::leader::Leader;

/// Rows, lanes or messages that one turn of the partition's actor visits.
const STEP: usize = 256;

const LAST: LetterId = LetterId {
    lane: LaneId(u64::MAX),
    number: u64::MAX,
};

pub(super) struct Oldest<'a> {
    queue: QueueId,
    search: &'a Search,
    predicate: Arc<Predicate>,
    pub(super) matches: Matches,
    /// Dead letters and lanes that were examined.
    pub(super) rows: u64,
    bytes: usize,
}

/// A walk over a dead-letter queue's lanes in the order of their creation.
#[derive(Clone, Copy, Default)]
struct LaneWalk {
    after: Option<(WallTime, LaneId)>,
    /// When the latest lane of dead letters was created.
    created: WallTime,
    /// No dead letter of that lane or a later one failed before this time.
    failed_min: WallTime,
}

impl LaneWalk {
    /// A partition moves one batch at a time, so a lane's letters failed after every earlier batch had been
    /// appended.
    fn step(mut self, tables: &MessageTables, queue: QueueId) -> (Vec<SortKey>, Option<Self>) {
        let (mut starts, mut visited) = (Vec::new(), 0);
        for (id, lane) in tables.lanes_by_age(queue, self.after).take(STEP) {
            (self.after, visited) = (Some((lane.oldest, id)), visited + 1);
            if lane.name.source.is_some() {
                if lane.oldest > self.created {
                    self.failed_min = std::mem::replace(&mut self.created, lane.oldest);
                }
                starts.push((self.failed_min, letter_id(Position::start_of(id))));
            }
        }
        (starts, (visited == STEP).then_some(self))
    }
}

impl<'a> Oldest<'a> {
    pub(super) fn new(queue: QueueId, search: &'a Search) -> Self {
        Self {
            queue,
            search,
            predicate: Arc::new(Predicate::from(&search.filter)),
            matches: Matches::default(),
            rows: 0,
            bytes: 0,
        }
    }

    /// No dead letter that sorts after this can be on the page.
    fn horizon(&self) -> SortKey {
        let until = (self.search.filter.until.unwrap_or(WallTime(u64::MAX)), LAST);
        self.matches
            .page_end(self.search)
            .map_or(until, |end| end.min(until))
    }

    fn add(&mut self, found: impl IntoIterator<Item = Found>) {
        for found in found {
            self.matches.insert(self.search, self.queue, found);
        }
    }

    /// Rows are ordered by the partition that filed them, and then by time.
    pub(super) async fn search_rows(&mut self, partition: &PartitionHandle) -> Result<(), RequestError> {
        let (queue, mut next) = (self.queue, Some(DeadLetterId(0)));
        if let Some(ids) = self.search.filter.ids.clone() {
            self.rows += ids.len() as u64;
            let predicate = Arc::clone(&self.predicate);
            let found = partition.look(move |running| {
                let rows = ids.iter().filter_map(|id| running.machine.dead_letter(id.row()));
                let rows = rows.filter(|row| row.queue == queue);
                let rows = rows.filter(|row| lanes::matches(&predicate, &running.machine, row));
                rows.map(lanes::found).collect::<Vec<_>>()
            });
            self.add(found.await?);
            return Ok(());
        }
        while let Some(from) = next {
            let (predicate, horizon) = (Arc::clone(&self.predicate), self.horizon().0);
            let step = move |running: &Running| {
                let (mut found, mut rows) = (Vec::new(), 0);
                for row in running.machine.dead_letters_starting_at(queue, from) {
                    if row.filed > horizon {
                        let issuer = row.id.partition().0.checked_add(1).map(PartitionId);
                        return (found, rows, issuer.map(|issuer| DeadLetterId::new(issuer, 0)));
                    }
                    if rows == STEP {
                        return (found, rows, Some(row.id));
                    }
                    rows += 1;
                    if lanes::matches(&predicate, &running.machine, row) {
                        found.push(lanes::found(row));
                    }
                }
                (found, rows, None)
            };
            let (found, rows, after) = partition.look(step).await?;
            (self.rows, next) = (self.rows + rows as u64, after);
            self.add(found);
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Merges the lanes, each of which is in the order of failure times.
    pub(super) async fn search_messages(&mut self, leader: &Leader<'_>) -> Result<(), RequestError> {
        let queue = self.queue;
        if let Some(ids) = self.search.filter.ids.clone() {
            let present = leader.query(move |tables, _| {
                let has_source = |at: &Position| {
                    let lane = tables
                        .message_at(queue, *at)
                        .and_then(|_| tables.lane(queue, at.lane));
                    lane.is_some_and(|lane| lane.name.source.is_some())
                };
                ids.into_iter()
                    .map(position)
                    .filter(has_source)
                    .collect::<Vec<_>>()
            });
            let mut positions = present.await?;
            while !positions.is_empty() {
                let read = self.read(leader, positions.clone()).await?.len();
                positions.drain(..read);
            }
            return Ok(());
        }
        // For each lane, the least key that its next letter can have, and how many letters to read from
        // there.
        let mut heads: BTreeMap<SortKey, usize> = BTreeMap::new();
        let mut walk = Some(LaneWalk::default());
        loop {
            let horizon = self.horizon();
            if let Some(lanes) = walk.take().filter(|walk| walk.failed_min <= horizon.0) {
                let starts;
                (starts, walk) = leader.query(move |tables, _| lanes.step(tables, queue)).await?;
                self.rows += starts.len() as u64;
                heads.extend(starts.into_iter().map(|start| (start, 1)));
            }
            let (mut round, mut messages) = (Vec::new(), 0);
            while messages < STEP
                && let Some((key, count)) = heads.pop_first().filter(|(key, _)| *key <= horizon)
            {
                messages += count;
                round.push((key, count));
            }
            if round.is_empty() && walk.is_none() {
                return Ok(());
            }
            if self.bytes > SEARCH_BYTES_MAX {
                self.matches.truncated = true;
                return Ok(());
            }
            heads.extend(self.advance(leader, round).await?);
            tokio::task::yield_now().await;
        }
    }

    /// Reads on in some lanes, and returns the new heads of those that have more.
    async fn advance(
        &mut self,
        leader: &Leader<'_>,
        round: Vec<(SortKey, usize)>,
    ) -> Result<Vec<(SortKey, usize)>, RequestError> {
        let queue = self.queue;
        let lanes = leader.query(move |tables, _| {
            let of_lane = |((failed, from), count): (SortKey, usize)| {
                tables.lane(queue, from.lane)?;
                let messages = tables.messages_from(position(from)).take(count + 1);
                let positions: Vec<_> = messages.map(|message| message.position).collect();
                Some((failed, count, positions))
            };
            round.into_iter().filter_map(of_lane).collect::<Vec<_>>()
        });
        let lanes = lanes.await?;
        let wanted = lanes
            .iter()
            .flat_map(|(_, count, positions)| positions.iter().take(*count));
        let wanted: Vec<Position> = wanted.copied().collect();
        let mut times = self.read(leader, wanted).await?.into_iter();
        let mut heads = Vec::new();
        for (mut failed, count, positions) in lanes {
            let mut read = 0;
            for time in times.by_ref().take(count.min(positions.len())) {
                (failed, read) = (time.unwrap_or(failed), read + 1);
            }
            let count = STEP.min(count + read);
            heads.extend(
                positions
                    .get(read)
                    .map(|next| ((failed, letter_id(*next)), count)),
            );
        }
        Ok(heads)
    }

    /// Adds the matches among as many of the messages as one read allows, and returns the failure time of
    /// each that it read.
    async fn read(
        &mut self,
        leader: &Leader<'_>,
        positions: Vec<Position>,
    ) -> Result<Vec<Option<WallTime>>, RequestError> {
        let stored = leader.read(positions.clone(), MOVE_BYTES_MAX).await?;
        self.rows += stored.len() as u64;
        let mut times = Vec::with_capacity(stored.len());
        for (at, stored) in positions.into_iter().zip(stored) {
            let info = stored
                .as_ref()
                .and_then(|stored| stored.envelope.dead_letter.as_ref());
            times.push(info.map(|info| info.at));
            if let Some(stored) = stored {
                self.bytes += stored.body.len() + MESSAGE_OVERHEAD_BYTES;
                let found = messages::found(&self.predicate, letter_id(at), stored.envelope);
                self.add(found);
            }
        }
        Ok(times)
    }
}
