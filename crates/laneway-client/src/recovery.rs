//! Recovering from a lost quorum.

use laneway_wire::recovery::{RecoverRequest, RecoverResponse};

use crate::{Client, ClientError};

impl Client {
    /// Recovers the groups that lost their quorum, or reports what that would lose. Safe to retry.
    ///
    /// It can take minutes: see [`Client::with_answer_wait`].
    pub async fn recover_cluster(&self, request: &RecoverRequest) -> Result<RecoverResponse, ClientError> {
        self.post("/admin/v1/cluster/recover", request).await
    }
}
