//! Lists the lanes of queues, or only those that were pushed to since a given time.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::ids::{LaneId, PartitionId, QueueId};
use laneway_core::partition::{LaneScan, LaneView, Visit};
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, LaneVisitor, PartitionHandle, Running};
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};

use crate::api::{LaneListing, LanePage, RequestError, WrittenLane, WrittenLanes};
use crate::lanes::Lanes;
use crate::routing::AtLeader;

/// The most lanes that one partition returns for a request.
const LANES_MAX: usize = 10_000;

/// If a partition's last log entry is older than this, a listing appends a tick, so that `complete_to`
/// advances on an idle partition.
const STALE_US: u64 = 1_000_000;

impl Lanes {
    /// Returns one page of lanes for each listing. Lanes are ordered by id, not by creation time, so a client
    /// that is paging may miss a new lane. A listing since the first page's `complete_to` finds it.
    pub(crate) async fn written_lanes(
        &self,
        listings: Vec<LaneListing>,
    ) -> Result<WrittenLanes, RequestError> {
        self.router.catalog_up_to_date().await?;
        let queues: Vec<Option<QueueId>> = listings
            .iter()
            .map(|listing| Some(self.known_queue(&listing.queue)?.id))
            .collect();
        let known = queues.iter().zip(&listings).filter_map(|(queue, listing)| {
            Some(QueueListing {
                queue: (*queue)?,
                since: listing.since,
                from: listing.from,
                limit: listing.limit,
            })
        });
        let ask = ListLanes(known.collect());
        let parts = self.router.ask_all(ask.clone()).await?;
        let parts: Vec<ListedLanes> = parts.into_iter().map(At::noted).collect();
        let complete_to = parts.iter().map(|part| part.complete_to).min();
        let mut pages: Vec<Vec<LanePage>> = vec![Vec::new(); ask.0.len()];
        for part in parts {
            for (pages, page) in pages.iter_mut().zip(part.pages) {
                pages.push(page);
            }
        }
        let mut pages = pages.into_iter().zip(&ask.0);
        let pages = queues.iter().map(|queue| {
            queue.and_then(|_| {
                let (pages, listing) = pages.next()?;
                Some(merge_pages(pages, listing.limit))
            })
        });
        Ok(WrittenLanes {
            complete_to: complete_to.unwrap_or_default(),
            pages: pages.collect(),
        })
    }
}

/// Merges the partitions' pages into one. It ends at the lowest lane id that some partition has not scanned
/// yet.
fn merge_pages(pages: Vec<LanePage>, limit: usize) -> LanePage {
    let mut next = pages.iter().filter_map(|page| page.next).min();
    let mut lanes: Vec<WrittenLane> = pages.into_iter().flat_map(|page| page.lanes).collect();
    lanes.retain(|lane| next.is_none_or(|next| lane.lane < next));
    lanes.sort_unstable_by_key(|lane| lane.lane);
    if let Some(more) = lanes.get(limit) {
        next = Some(more.lane);
        lanes.truncate(limit);
    }
    LanePage { lanes, next }
}

/// Asks one partition for a page of each listing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListLanes(Vec<QueueListing>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct QueueListing {
    queue: QueueId,
    since: Option<WallTime>,
    from: LaneId,
    limit: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListedLanes {
    complete_to: WallTime,
    /// One page per listing, in order.
    pages: Vec<LanePage>,
}

impl AtLeader for ListLanes {
    const WRITES: bool = false;
    type Answer = At<ListedLanes>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        let At { position, answer } = recent_log_time(partition).await?;
        let mut lanes_left = LANES_MAX;
        let mut pages = Vec::with_capacity(self.0.len());
        for listing in self.0 {
            let page = PageBuilder {
                found: Vec::new(),
                next: None,
                since: listing.since,
                limit: listing.limit.min(lanes_left),
            };
            let scan = LaneScan::starting_at(listing.queue, listing.from);
            let page = partition.scan_lanes(scan, page).await?.answer;
            lanes_left -= page.found.len();
            pages.push(LanePage {
                lanes: page.found,
                next: page.next,
            });
        }
        let answer = ListedLanes {
            complete_to: answer,
            pages,
        };
        Ok(At { position, answer })
    }
}

/// The timestamp of the log's last entry, after appending a tick if it was stale. Every later push gets a
/// later timestamp.
async fn recent_log_time(partition: &Arc<PartitionHandle>) -> Result<At<WallTime>, RequestError> {
    let stamps = |running: &Running| (running.machine.stamps().wall, running.now().wall);
    let (last, now) = partition.look_linear(stamps).await?;
    if last.0.saturating_add(STALE_US) < now.0 {
        partition
            .ask(Ask::Command(Command::Tick, Bytes::new()), 0)
            .await?;
    }
    partition.look_at(|running| running.machine.stamps().wall).await
}

/// A page being filled.
struct PageBuilder {
    since: Option<WallTime>,
    found: Vec<WrittenLane>,
    next: Option<LaneId>,
    limit: usize,
}

impl LaneVisitor for PageBuilder {
    fn visit(&mut self, _: &Running, lane: LaneId, view: LaneView<'_>) -> Visit {
        if self.found.len() == self.limit {
            self.next = Some(lane);
            return Visit::Stop;
        }
        if self.since.is_none_or(|since| view.newest >= since) {
            self.found.push(WrittenLane {
                lane,
                name: view.name.to_owned(),
                head: view.head,
                tail: view.tail,
                newest: view.newest,
            });
        }
        Visit::Next
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::Offset;

    use super::*;

    fn page(lanes: &[u64], next: Option<u64>) -> LanePage {
        let lane = |id: &u64| WrittenLane {
            lane: LaneId(*id),
            name: String::new(),
            head: Offset(0),
            tail: Offset(1),
            newest: WallTime(1),
        };
        LanePage {
            lanes: lanes.iter().map(lane).collect(),
            next: next.map(LaneId),
        }
    }

    #[test]
    fn page_ends_at_the_first_lane_that_a_partition_has_not_scanned() {
        let check = |pages: Vec<LanePage>, limit, expected: (&[u64], Option<u64>)| {
            let merged = merge_pages(pages, limit);
            let lanes: Vec<u64> = merged.lanes.iter().map(|lane| lane.lane.0).collect();
            assert_eq!((&*lanes, merged.next.map(|next| next.0)), expected);
        };
        check(vec![page(&[1, 4], None), page(&[2], None)], 9, (&[1, 2, 4], None));
        check(
            vec![page(&[1, 4, 6], None), page(&[2, 3], Some(5))],
            9,
            (&[1, 2, 3, 4], Some(5)),
        );
        check(
            vec![page(&[1, 4], Some(9)), page(&[2, 3], None)],
            2,
            (&[1, 2], Some(3)),
        );
        check(vec![page(&[1, 4], None), page(&[], Some(1))], 9, (&[], Some(1)));
    }
}
