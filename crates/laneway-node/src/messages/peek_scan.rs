//! The leader's side of a peek: merging a partition's lanes in sent order.
//!
//! The machine knows the age of moved messages. All others are in sent order within their lane, and the
//! payload store has their times and the labels of [`super::send_order`].

use std::collections::BTreeMap;
use std::ops::Range;

use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::messages::{Age, Position};
use laneway_core::partition::{MessageTables, MessageView};
use laneway_replica::Replicas;
use laneway_storage::payload::{PayloadError, PayloadStore};
use serde::{Deserialize, Serialize};

use super::leader::Leader;
use super::payloads::{skip_older, sort_age_at};
use super::send_order::{DELAY_US_MAX, SKEW_US_MAX};
use super::{MessageState, PeekedMessage, Receipt, WallTime};
use crate::api::RequestError;
use crate::routing::AtLeader;

/// Lanes visited in one turn of the partition's actor.
const LANES_PER_QUERY: usize = 256;

/// Messages taken from a lane at a time, at least, once its first ones did not complete the page.
const FOLLOW_UP_MESSAGES_MIN: usize = 128;

pub(super) type SortKey = (Age, Position);

/// The oldest messages found so far: a page, and one more to tell whether another page follows.
type Oldest = BTreeMap<SortKey, Candidate>;

/// A place in the order of `MessageTables::lanes_by_age`.
type LaneCursor = Option<(WallTime, LaneId)>;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Scan {
    pub(super) queue: QueueId,
    pub(super) after: SortKey,
    pub(super) state: Option<MessageState>,
    pub(super) limit: usize,
    pub(super) bytes_max: u64,
}

/// A [`Scan`] of the stuck messages alone, in any state.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ScanStuck(pub(super) Scan);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Scanned {
    pub(super) messages: Vec<(SortKey, (Receipt, PeekedMessage))>,
    /// The partition has more messages after this key.
    pub(super) stopped_at: Option<SortKey>,
}

/// How far a lane has been read.
#[derive(Clone, Copy)]
struct LaneProgress {
    next: Position,
    /// No message sorts before an earlier one of its lane, even if concurrent sends were labelled the other
    /// way round.
    floor: Age,
}

struct Candidate {
    receipt: Receipt,
    state: MessageState,
    receive_count: u32,
    last_error: Option<String>,
    is_scheduled: bool,
}

impl Candidate {
    fn of(message: MessageView<'_>) -> Self {
        Self {
            receipt: message.receipt(),
            state: message
                .state()
                .public()
                .expect("a peek finds only unsettled messages"),
            receive_count: message.receive_count(),
            last_error: message.last_error().map(str::to_owned),
            is_scheduled: message.due().is_some(),
        }
    }
}

impl AtLeader for Scan {
    const WRITES: bool = false;
    type Answer = Scanned;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Scanned, RequestError> {
        self.read_page(replicas, group, false).await
    }
}

impl AtLeader for ScanStuck {
    const WRITES: bool = false;
    type Answer = Scanned;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Scanned, RequestError> {
        self.0.read_page(replicas, group, true).await
    }
}

impl Scan {
    async fn read_page(
        mut self,
        replicas: &Replicas,
        group: PartitionId,
        only_stuck: bool,
    ) -> Result<Scanned, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let times = leader.query(move |tables, now| {
            let queue = tables.queue(self.queue)?;
            // Parked messages outlive the retention period.
            let cutoff = (!queue.parks()).then(|| queue.settings.retention_cutoff(now.wall));
            Some((
                cutoff.unwrap_or_default(),
                now.wall,
                tables.scheduled(self.queue) > 0,
            ))
        });
        let Some((cutoff, now, has_scheduled)) = times.await? else {
            return Ok(Scanned::default());
        };
        self.after = self.after.max((
            Age {
                // The retention of scheduled messages has not begun.
                since: if has_scheduled { WallTime(0) } else { cutoff },
                rank: Offset(0),
            },
            Position::MIN,
        ));
        let oldest = self.find_oldest(&leader, only_stuck).await?;
        let positions = oldest
            .keys()
            .take(self.limit)
            .map(|(_, position)| *position)
            .collect();
        let stored = leader.read(positions, self.bytes_max).await?;
        let stopped_at = oldest
            .keys()
            .take(stored.len())
            .next_back()
            .copied()
            .filter(|_| stored.len() < oldest.len());
        let messages = oldest
            .into_iter()
            .zip(stored)
            .filter_map(|((key, found), stored)| {
                let message = stored
                    .filter(|stored| found.is_scheduled || !stored.is_expired(cutoff, now))?
                    .into_message(found.receive_count);
                Some((
                    key,
                    (
                        found.receipt,
                        PeekedMessage {
                            message,
                            state: found.state,
                            last_error: found.last_error,
                        },
                    ),
                ))
            });
        Ok(Scanned {
            messages: messages.collect(),
            stopped_at,
        })
    }

    async fn find_oldest(self, leader: &Leader<'_>, only_stuck: bool) -> Result<Oldest, RequestError> {
        let indexed = leader.query(move |tables, _| {
            let found = if only_stuck {
                tables.peek_stuck(self.queue, self.after, self.limit + 1)
            } else {
                tables.peek_moved(self.queue, self.after, self.state, self.limit + 1)
            };
            found
                .into_iter()
                .map(|(key, message)| (key, Candidate::of(message)))
                .collect()
        });
        let mut oldest: Oldest = indexed.await?;
        if only_stuck {
            return Ok(oldest);
        }
        let mut cursor = None;
        loop {
            let horizon = oldest.keys().nth(self.limit).map(|(age, _)| age.since);
            let lanes;
            (lanes, cursor) = leader
                .query(move |tables, _| self.next_lanes(tables, cursor, horizon))
                .await?;
            if cursor.is_none() {
                return Ok(oldest);
            }
            if !lanes.is_empty() {
                oldest = self.merge(leader, lanes, oldest).await?;
            }
        }
    }

    /// The next lanes that may have a message up to `horizon`, each with the offsets in which to search for
    /// the cursor.
    fn next_lanes(
        self,
        tables: &MessageTables,
        cursor: LaneCursor,
        horizon: Option<WallTime>,
    ) -> (Vec<(LaneId, Range<Offset>)>, LaneCursor) {
        let (mut lanes, mut last) = (Vec::new(), None);
        for (id, lane) in tables.lanes_by_age(self.queue, cursor).take(LANES_PER_QUERY) {
            if horizon.is_some_and(|horizon| lane.oldest.0.saturating_sub(DELAY_US_MAX) > horizon.0) {
                break;
            }
            last = Some((lane.oldest, id));
            if lane.newest >= self.appended_from()
                && (!lane.name.is_scheduled()
                    || self.state.is_none_or(|state| state == MessageState::Delayed))
                && let Some(first) = tables.messages_from(Position::start_of(id)).next()
            {
                let first = first.position.offset;
                lanes.push((
                    id,
                    first..if lane.oldest > self.appended_from() {
                        first
                    } else {
                        lane.tail
                    },
                ));
            }
        }
        (lanes, last)
    }

    /// Every message that was appended before this time sorts before the cursor.
    fn appended_from(self) -> WallTime {
        WallTime(self.after.0.since.0.saturating_sub(SKEW_US_MAX))
    }

    async fn merge(
        self,
        leader: &Leader<'_>,
        lanes: Vec<(LaneId, Range<Offset>)>,
        mut oldest: Oldest,
    ) -> Result<Oldest, RequestError> {
        let from = Age {
            since: self.appended_from(),
            rank: Offset(0),
        };
        let starts = leader.on_disk(move |store| {
            let start = |(lane, offsets)| {
                let offset = skip_older(store, lane, offsets, from)?;
                Ok(LaneProgress {
                    next: Position { lane, offset },
                    floor: Age::default(),
                })
            };
            lanes.into_iter().map(start).collect()
        });
        let mut open: Vec<LaneProgress> = starts.await?;
        let mut count = self.limit + 2;
        while !open.is_empty() {
            let candidates = leader.query(move |tables, _| {
                let of_lane = |lane: LaneProgress| {
                    let messages = tables.peek_lane(lane.next, self.state, count);
                    (lane.floor, messages.into_iter().map(Candidate::of).collect())
                };
                open.into_iter().map(of_lane).collect()
            });
            let candidates: Vec<(Age, Vec<Candidate>)> = candidates.await?;
            let merged = leader.on_disk(move |store| {
                let mut open = Vec::new();
                for (floor, candidates) in candidates {
                    let may_have_more = candidates.len() == count;
                    let progress = self.merge_lane(store, floor, candidates, &mut oldest)?;
                    open.extend(progress.filter(|_| may_have_more));
                }
                Ok((oldest, open))
            });
            (oldest, open) = merged.await?;
            count = count.max(FOLLOW_UP_MESSAGES_MIN);
        }
        Ok(oldest)
    }

    /// Blocking. Returns where to go on, unless the rest of the lane sorts after the page.
    fn merge_lane(
        self,
        store: &PayloadStore,
        mut floor: Age,
        candidates: Vec<Candidate>,
        oldest: &mut Oldest,
    ) -> Result<Option<LaneProgress>, PayloadError> {
        let mut next = None;
        for candidate in candidates {
            let at = candidate.receipt.position;
            next = Some(at.successor());
            let Some(age) = sort_age_at(store, at)? else {
                continue;
            };
            floor = floor.max(age);
            let key = (floor, at);
            if key <= self.after {
                continue;
            }
            oldest.insert(key, candidate);
            if oldest.len() > self.limit + 1 && oldest.pop_last().is_some_and(|(newest, _)| newest == key) {
                return Ok(None);
            }
        }
        Ok(next.map(|next| LaneProgress { next, floor }))
    }
}
