//! Replica placement.

use laneway_wire::load::{ClusterLoad, LeaderSettings, LeadersRequest};
use laneway_wire::placement::{PlacementRequest, PlacementResponse};

use crate::{Client, ClientError};

impl Client {
    /// Where the replicas are, and the progress of their moves.
    pub async fn placement(&self) -> Result<PlacementResponse, ClientError> {
        self.get("/api/v1/cluster/placement").await
    }

    #[doc(hidden)]
    pub async fn cluster_load(&self) -> Result<ClusterLoad, ClientError> {
        self.get("/api/v1/cluster/load").await
    }

    #[doc(hidden)]
    pub async fn change_leaders(&self, change: &LeadersRequest) -> Result<LeaderSettings, ClientError> {
        self.post("/admin/v1/cluster/leaders", change).await
    }

    /// Starts a change and returns its plan. Poll [`Client::placement`] for its progress.
    pub async fn change_placement(
        &self,
        change: &PlacementRequest,
    ) -> Result<PlacementResponse, ClientError> {
        self.post("/admin/v1/cluster/placement", change).await
    }
}
