//! Growing the partition count.

use laneway_wire::growth::{GrowRequest, GrowthResponse};

use crate::{Client, ClientError};

impl Client {
    /// The partition count, and the progress of its latest growth.
    pub async fn growth(&self) -> Result<GrowthResponse, ClientError> {
        self.get("/api/v1/cluster/growth").await
    }

    /// Starts a growth, which the cluster completes by itself. Safe to retry.
    pub async fn grow(&self, request: GrowRequest) -> Result<GrowthResponse, ClientError> {
        self.post("/admin/v1/cluster/growth", &request).await
    }
}
