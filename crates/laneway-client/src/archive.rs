//! The archive and the standby.

use laneway_wire::archive::{ArchiveStatus, BaseRequest, PromoteRequest, PromoteResponse, StandbyStatus};
use serde_json::json;

use crate::{Client, ClientError};

impl Client {
    /// Whether the archive works, and what a disaster would lose now.
    pub async fn archive_status(&self) -> Result<ArchiveStatus, ClientError> {
        self.get("/admin/v1/archive").await
    }

    /// Asks for a new base, and returns before it is uploaded. The status has `base_requested` until then.
    /// Safe to retry.
    pub async fn request_base(&self, request: &BaseRequest) -> Result<ArchiveStatus, ClientError> {
        self.post("/admin/v1/archive/base", request).await
    }

    /// Stops serving and writes a last point, so that a promotion loses nothing. Safe to retry.
    ///
    /// It waits for the upload: see [`Client::with_answer_wait`].
    pub async fn hand_over(&self) -> Result<ArchiveStatus, ClientError> {
        self.post("/admin/v1/archive/hand-over", &json!({})).await
    }

    /// Undoes a hand-over. Fails with `superseded` if a standby was promoted. Safe to retry.
    pub async fn resume_after_hand_over(&self) -> Result<ArchiveStatus, ClientError> {
        self.post("/admin/v1/archive/resume", &json!({})).await
    }

    /// How far a standby has followed the archive.
    pub async fn standby_status(&self) -> Result<StandbyStatus, ClientError> {
        self.get("/admin/v1/standby").await
    }

    /// Makes a standby the serving cluster, or reports what that would lose. Repeat it to continue an
    /// interrupted promotion.
    ///
    /// It waits until the standby has caught up: see [`Client::with_answer_wait`].
    pub async fn promote_standby(&self, request: &PromoteRequest) -> Result<PromoteResponse, ClientError> {
        self.post("/admin/v1/standby/promote", request).await
    }
}
