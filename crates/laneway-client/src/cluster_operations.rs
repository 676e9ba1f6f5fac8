//! The cluster's long operations.

use laneway_wire::cluster_operations::{CancelRequest, ClusterOperation, ClusterOperations};

use crate::{Client, ClientError};

impl Client {
    /// The running cluster changes and backups, with what each waits for. Works without a quorum.
    pub async fn cluster_operations(&self) -> Result<ClusterOperations, ClientError> {
        self.get("/api/v1/cluster/operations").await
    }

    /// Cancels the operation with this id, and returns it as it was before. A refusal with status 404 if it
    /// is not running.
    pub async fn cancel_cluster_operation(&self, id: &str) -> Result<ClusterOperation, ClientError> {
        let mut request = CancelRequest::default();
        id.clone_into(&mut request.id);
        self.post("/admin/v1/cluster/cancel", &request).await
    }
}
