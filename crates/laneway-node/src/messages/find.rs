//! Finds a message by its id. The id holds the time of the send, which tells where to look in the sent order.

use std::ops::Range;

use laneway_core::ids::{Offset, PartitionId, QueueId};
use laneway_core::messages::controls::id_tag;
use laneway_core::messages::{Age, Position};
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::payloads::MOVE_BYTES_MAX;
use super::peek_scan::Scan;
use super::send_order::{DELAY_US_MAX, SKEW_US_MAX};
use super::{MessageId, Messages, WallTime};
use crate::api::RequestError;
use crate::routing::fanout::batched;
use crate::routing::join::try_join_all;
use crate::routing::{AtLeader, Route, RouteError, RouteTable};

const PAGE_MESSAGES: usize = 100;

/// Pages read per partition and range of time.
const PAGES_MAX: usize = 100;

/// Most messages are appended this soon after their send.
const USUAL_DELAY_US: u64 = 50_000;

impl Messages {
    pub(crate) async fn find_message(
        &self,
        queue: QueueId,
        id: MessageId,
    ) -> Result<Option<Position>, RequestError> {
        self.locate(queue, id, true).await
    }

    /// Without `has_moved`, it does not look for a message whose retention restarted when it came from
    /// another queue.
    pub(super) async fn locate(
        &self,
        queue: QueueId,
        id: MessageId,
        has_moved: bool,
    ) -> Result<Option<Position>, RequestError> {
        let tagged = self.router.ask_all(FindTag(queue, id_tag(id))).await?;
        if let Some(position) = tagged.into_iter().flatten().next() {
            return Ok(Some(position));
        }
        let sent = super::lookup::sent_within(id).start.0;
        let (usual, latest) = (sent.saturating_sub(USUAL_DELAY_US), sent + 1000 + SKEW_US_MAX);
        // The last range has the messages whose retention restarted when they moved here.
        for times in [
            usual..latest,
            sent.saturating_sub(DELAY_US_MAX)..usual,
            latest..u64::MAX,
        ]
        .into_iter()
        .take(2 + usize::from(has_moved))
        {
            let search = |table: RouteTable| {
                try_join_all(
                    table
                        .routes()
                        .map(|route| self.search(route, queue, id, times.clone())),
                )
            };
            if let Some(position) = batched(self.router.routed(search))
                .await?
                .into_iter()
                .flatten()
                .next()
            {
                return Ok(Some(position));
            }
        }
        Ok(None)
    }

    async fn search(
        &self,
        route: Route,
        queue: QueueId,
        id: MessageId,
        times: Range<u64>,
    ) -> Result<Option<Position>, RouteError> {
        let start = Age {
            since: WallTime(times.start),
            rank: Offset(0),
        };
        let mut scan = Scan {
            queue,
            after: (start, Position::MIN),
            state: None,
            limit: PAGE_MESSAGES,
            bytes_max: MOVE_BYTES_MAX,
        };
        for _ in 0..PAGES_MAX {
            let page = self.router.at_route(route, scan).await?;
            let mut messages = page.messages.into_iter().map(|(_, message)| message);
            if let Some((receipt, _)) = messages.find(|(_, peeked)| peeked.message.id == id) {
                return Ok(Some(receipt.position));
            }
            match page.stopped_at {
                Some(last) if last.0.since.0 < times.end => scan.after = last,
                _ => break,
            }
        }
        Ok(None)
    }
}

/// Looks an id up among the messages that are scheduled, unique or expiring, or that were scheduled.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FindTag(QueueId, u64);

impl AtLeader for FindTag {
    const WRITES: bool = false;
    type Answer = Option<Position>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition
            .look_linear(move |running| running.machine.messages().find_tag(self.0, self.1))
            .await
    }
}
