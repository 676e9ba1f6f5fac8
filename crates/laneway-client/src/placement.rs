//! Replica placement.

use laneway_wire::placement::{PlacementRequest, PlacementResponse};

use crate::{Client, ClientError};

impl Client {
    /// Where the replicas are, and the progress of their moves.
    pub async fn placement(&self) -> Result<PlacementResponse, ClientError> {
        self.get("/api/v1/cluster/placement").await
    }

    /// Starts a change and returns its plan. Poll [`Client::placement`] for its progress.
    pub async fn change_placement(
        &self,
        change: &PlacementRequest,
    ) -> Result<PlacementResponse, ClientError> {
        self.post("/admin/v1/cluster/placement", change).await
    }
}
