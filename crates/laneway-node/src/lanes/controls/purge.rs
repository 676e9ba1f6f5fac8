//! Deletes the messages of a queue or a lane.

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::controls::ControlCommand;
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::partition::{LaneScan, LaneView, Visit};
use laneway_core::reply::Reply;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, LaneVisitor, Running};
use serde::{Deserialize, Serialize};

use super::{LaneControls, Response};
use crate::api::RequestError;
use crate::routing::{AtLeader, refused};

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Purged {
    pub messages: u64,
    /// Those that were unsettled, as the queue's counters define it.
    pub pending: u64,
}

impl LaneControls {
    /// Deletes stored messages and ends their leases. Dead letters stay. Atomic per lane.
    pub fn purge<'a>(&'a self, queue: &'a str, lane: Option<String>, dry_run: bool) -> Response<'a, Purged> {
        Box::pin(async move {
            let queue = self.resolve(queue).await?;
            let (router, purge) = (&self.lanes.router, PurgeLanes { queue, lane, dry_run });
            let parts = router
                .on_each_partition(|route| router.at_route(route, purge.clone()))
                .await;
            let parts = parts.into_iter().collect::<Result<Vec<_>, _>>()?;
            Ok(Purged {
                messages: parts.iter().map(|part| part.messages).sum(),
                pending: parts.iter().map(|part| part.pending).sum(),
            })
        })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PurgeLanes {
    queue: QueueId,
    lane: Option<String>,
    dry_run: bool,
}

impl AtLeader for PurgeLanes {
    const WRITES: bool = true;
    type Answer = Purged;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Purged, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        let mut scan = LaneScan::new(Some(self.queue));
        let mut found = Tails {
            lane: self.lane,
            ..Tails::default()
        };
        while !scan.is_done() {
            found = partition.scan_step(&mut scan, found).await?.answer;
            let tails = std::mem::take(&mut found.tails);
            if self.dry_run || tails.is_empty() {
                tokio::task::yield_now().await;
                continue;
            }
            let purge = Command::Controls(ControlCommand::Purge(self.queue, tails));
            if let Reply::Refused(refusal) = partition.ask(Ask::Command(purge, Bytes::new()), 0).await?.answer
            {
                return Err(refused(refusal));
            }
        }
        Ok(found.purged)
    }
}

#[derive(Default)]
struct Tails {
    lane: Option<String>,
    tails: Vec<(LaneId, Offset)>,
    purged: Purged,
}

impl LaneVisitor for Tails {
    fn visit(&mut self, running: &Running, lane: LaneId, view: LaneView<'_>) -> Visit {
        if view.head < view.tail && self.lane.as_deref().is_none_or(|name| name == view.name) {
            let counts = running.machine.lane_counts(lane);
            self.tails.push((lane, view.tail));
            self.purged.messages += view.tail.0 - view.head.0;
            self.purged.pending += counts.pending + counts.processing;
        }
        Visit::Next
    }
}
