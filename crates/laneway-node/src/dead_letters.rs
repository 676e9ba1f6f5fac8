//! Dead letters of lane queues, message queues and tyo-mq realms: searching them, and replaying or discarding
//! them in bulk.
//!
//! Each delivery model scans, reads and resolves its dead letters in `lanes` or `messages`. Searches and
//! tasks are written once, on top of those. To resolve a dead letter is to replay or discard it.

mod coordinator;
pub(crate) mod failures;
pub(crate) mod filter;
mod jobs;
pub(crate) mod lanes;
pub(crate) mod listing;
pub(crate) mod messages;
pub(crate) mod search;
pub(crate) mod step;
pub(crate) mod task;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use laneway_core::ids::{LaneId, PartitionId, QueueId};
use laneway_core::time::WallTime;
use laneway_replica::partition::PartitionHandle;
use serde::{Deserialize, Serialize};

pub use self::failures::{DescribeFailure, FailedDelivery, Subject as FailureSubject, failure_details};
use self::filter::Predicate;
pub use self::listing::DeadLetterScope;
pub use self::task::{Source, TaskOptions};
use crate::api::triage::{Letter, LetterId};
use crate::api::{DeadLetterRef, Destination, ReplayReply, RequestError, RequestId};
use crate::lanes::Lanes;
use crate::lanes::dead_letters::Audience;
use crate::messages::RealmFormat;
use crate::messages::leader::Leader;
use crate::routing::{AtLeader, RouteTable};

/// What one step of a task did in a partition.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Stepped<Cursor = LetterId> {
    processed: u64,
    next: Option<Cursor>,
    /// Why a dead letter was left in place.
    skipped: Option<String>,
}

impl Default for Stepped {
    fn default() -> Self {
        Self {
            processed: 0,
            next: None,
            skipped: None,
        }
    }
}

impl<Cursor> Stepped<Cursor> {
    fn map<T>(self, convert: impl FnOnce(Cursor) -> T) -> Stepped<T> {
        Stepped {
            processed: self.processed,
            next: self.next.map(convert),
            skipped: self.skipped,
        }
    }
}

/// Where a scan starts.
pub(crate) const START: LetterId = LetterId {
    lane: LaneId(0),
    number: 0,
};

/// The delivery model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Lane,
    Message,
    Realm,
}

/// A stored queue that may hold dead letters.
pub(crate) type Holder = (Kind, QueueId);

/// See [`crate::Node::dead_letter_service`].
#[derive(Debug)]
pub struct DeadLetters {
    lanes: Lanes,
    realm_format: Arc<OnceLock<&'static dyn RealmFormat>>,
    rows_scanned: AtomicU64,
}

/// A dead letter that matched.
struct Found {
    id: LetterId,
    failed: WallTime,
    origin: String,
    error: String,
}

/// A bounded part of a scan.
#[derive(Default)]
struct Page {
    found: Vec<Found>,
    /// Where to continue, unless the scan is complete.
    next: Option<LetterId>,
    /// Rows that were examined, whether or not they matched.
    rows: u64,
    /// Bytes that were read from the payload store.
    bytes: usize,
}

impl DeadLetters {
    pub(crate) fn new(lanes: Lanes, realm_format: Arc<OnceLock<&'static dyn RealmFormat>>) -> Self {
        Self {
            lanes,
            realm_format,
            rows_scanned: AtomicU64::new(0),
        }
    }

    /// How many rows searches and tasks have examined on this node.
    pub fn rows_scanned(&self) -> u64 {
        self.rows_scanned.load(Ordering::Relaxed)
    }

    /// Replays one dead letter of a lane queue. `None` if there is no such dead letter.
    pub async fn replay_row(
        &self,
        request_id: Option<RequestId>,
        which: DeadLetterRef,
        to: Destination,
        audience: Audience,
    ) -> Result<Option<ReplayReply>, RequestError> {
        Box::pin(self.lanes.replay_with(request_id, which, to, audience)).await
    }

    /// Replays one dead letter of a message queue or realm, perhaps with a new payload. Returns whether it
    /// existed.
    pub async fn replay_message(
        &self,
        source: &Source,
        id: LetterId,
        payload: Option<Bytes>,
    ) -> Result<bool, RequestError> {
        self.at_lane(id, messages::ReplayLetter((source.kind, source.id), id, payload))
            .await
    }

    /// The name of the queue that a message queue's dead letter came from.
    pub async fn origin_of(&self, source: &Source, id: LetterId) -> Result<Option<String>, RequestError> {
        Ok(self
            .read((source.kind, source.id), id)
            .await?
            .map(|letter| letter.origin))
    }

    /// Does not check that the dead letter is in `holder`.
    pub(crate) async fn read(&self, holder: Holder, id: LetterId) -> Result<Option<Letter>, RequestError> {
        match holder.0 {
            Kind::Lane => self.at_lane(id, lanes::ReadLetter(id)).await,
            Kind::Message | Kind::Realm => self.at_lane(id, messages::ReadLetter(holder.into(), id)).await,
        }
    }

    /// Sends a request to the leader of a dead letter's lane.
    pub(crate) async fn at_lane<R: AtLeader<Self>>(
        &self,
        id: LetterId,
        request: R,
    ) -> Result<R::Answer, RequestError> {
        let router = &self.lanes.router;
        let send = |table: RouteTable| {
            router.at_route_with(
                self,
                router.leader_deadline(),
                table.route(id.lane.slot()),
                request.clone(),
            )
        };
        router.routed(send).await
    }

    /// A partition that this node leads, once it reflects every acknowledged request.
    async fn synced(&self, group: PartitionId) -> Result<&Arc<PartitionHandle>, RequestError> {
        let partition = self.lanes.replicas.own_partition(group)?;
        Leader::new(&self.lanes.replicas, partition)?.sync().await?;
        Ok(partition)
    }

    /// Finds up to `wanted` matches from `from` on. Those of one lane come in the order in which they failed.
    async fn scan(
        &self,
        partition: &PartitionHandle,
        holder: Holder,
        predicate: &Arc<Predicate>,
        from: LetterId,
        wanted: usize,
    ) -> Result<Page, RequestError> {
        let predicate = Arc::clone(predicate);
        let page = if holder.0 == Kind::Lane {
            lanes::scan(partition, holder.1, predicate, from, wanted).await?
        } else {
            let leader = Leader::new(&self.lanes.replicas, partition)?;
            messages::scan(&leader, holder, predicate, from, wanted).await?
        };
        self.rows_scanned.fetch_add(page.rows, Ordering::Relaxed);
        tokio::task::yield_now().await;
        Ok(page)
    }
}
