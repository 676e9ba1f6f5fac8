//! What operators do with lane queues: pause, tune retries, diagnose and purge.

pub(super) mod corrections;
pub(crate) mod delete;
pub(crate) mod diagnose;
mod expired;
pub(crate) mod head;
mod max_wait;
pub(crate) mod purge;

use futures_util::future::BoxFuture;
use laneway_core::catalog::CatalogCommand;
pub use laneway_core::controls::{Controls, ControlsPatch};
use laneway_core::ids::QueueId;

use super::Lanes;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::background::{Runner, Task};
pub use diagnose::{Header, LaneLease, LanePage, LaneQuery, LaneReport, LaneState};
pub use purge::Purged;

type Response<'a, T> = BoxFuture<'a, Result<T, RequestError>>;

/// See [`crate::Node::lane_controls`]. Cheap to clone. An unknown queue is a `NotFound` error.
#[derive(Clone, Debug)]
pub struct LaneControls {
    pub(crate) lanes: Lanes,
}

impl LaneControls {
    pub fn get<'a>(&'a self, queue: &'a str) -> Response<'a, Controls> {
        Box::pin(async move { Ok(self.local(self.resolve(queue).await?)) })
    }

    /// Returns once every partition has applied the change.
    pub fn set<'a>(&'a self, queue: &'a str, patch: ControlsPatch) -> Response<'a, Controls> {
        Box::pin(async move {
            let (router, queue) = (&self.lanes.router, self.resolve(queue).await?);
            let (_, version) = router
                .propose_to_catalog(CatalogCommand::Controls(queue, patch))
                .await?
                .noted();
            router.taken_everywhere(version).await?;
            Ok(self.local(queue))
        })
    }

    /// Switches parking on or off, and returns once every partition has applied the change.
    pub fn set_parks<'a>(&'a self, queue: &'a str, parks: bool) -> Response<'a, ()> {
        Box::pin(async move {
            let (router, queue) = (&self.lanes.router, self.resolve(queue).await?);
            let command = CatalogCommand::SetParking(queue, parks);
            let (_, version) = router.propose_to_catalog(command).await?.noted();
            router.taken_everywhere(version).await
        })
    }

    /// Reads this node's replica of the catalog, which may lag.
    pub fn parks(&self, queue: &str) -> bool {
        let row = self.lanes.known_queue(queue);
        row.is_some_and(|row| self.lanes.replicas.catalog.machine().parks(row.id))
    }

    /// Reads this node's replica of the catalog, which may lag.
    pub fn is_paused(&self, queue: &str) -> bool {
        self.lanes
            .known_queue(queue)
            .is_some_and(|row| self.local(row.id).paused)
    }

    /// Each polls all partitions that this node leads, so that an idle node wakes once and not once for each.
    pub(crate) fn spawn_tasks(&self, runner: &Runner) {
        runner.on_every_node::<_, ()>(Task::LeaseExpiries, &self.lanes, |lanes, _| {
            Box::pin(expired::dead_letter_exhausted(lanes))
        });
        runner.on_every_node(Task::MaxWait, &self.lanes, |lanes, limited| {
            Box::pin(max_wait::enforce(lanes, limited))
        });
    }

    fn local(&self, queue: QueueId) -> Controls {
        self.lanes.replicas.catalog.machine().controls(queue)
    }

    pub(crate) async fn resolve(&self, queue: &str) -> Result<QueueId, RequestError> {
        self.lanes.router.catalog_up_to_date().await?;
        let row = self.lanes.known_queue(queue);
        row.map(|row| row.id)
            .ok_or_else(|| not_found(&format!("there is no lane queue {queue:?}")))
    }
}

fn not_found(message: &str) -> RequestError {
    RequestError::of(ErrorClass::NotFound, ErrorCode::NotFound, message)
}
