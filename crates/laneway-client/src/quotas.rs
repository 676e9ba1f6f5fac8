//! Quotas of projects.

use laneway_wire::quotas::{ProjectQuotas, QuotaList, QuotaPatch};

use crate::path::push_segment;
use crate::{Client, ClientError};

impl Client {
    /// Lists the limits and usage of the caller's project, or of all projects for an admin of `default`.
    pub async fn quotas(&self) -> Result<Vec<ProjectQuotas>, ClientError> {
        self.all_pages("/v1/quotas", |page: QuotaList| (page.projects, page.next_cursor))
            .await
    }

    /// Changes the given limits of a project.
    pub async fn set_quotas(&self, project: &str, patch: &QuotaPatch) -> Result<ProjectQuotas, ClientError> {
        let mut path = "/v1/quotas".to_owned();
        push_segment(&mut path, project);
        self.patch(&path, patch).await
    }
}
