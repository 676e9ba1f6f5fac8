//! Reading lanes by offset, without a group or a lease.

use laneway_wire::{ChangedRequest, ChangedResponse, FetchRequest, FetchResponse};
use serde_json::value::RawValue;
use std::time::Duration;

use crate::{Client, ClientError};

/// The body of a fetch response, which its payloads borrow from.
#[derive(Debug)]
pub struct Fetched(Box<RawValue>);

impl Fetched {
    pub fn parse(&self) -> Result<FetchResponse<'_>, ClientError> {
        serde_json::from_str(self.0.get()).map_err(|error| ClientError::BadAnswer {
            status: 200,
            reason: error.to_string(),
        })
    }
}

impl Client {
    pub async fn fetch(&self, request: &FetchRequest<'_>) -> Result<Fetched, ClientError> {
        let wait = Duration::from_millis(request.max_wait_ms.map_or(0, |ms| ms.0.unsigned_abs()));
        self.post_waiting("/api/v1/fetch", request, wait)
            .await
            .map(Fetched)
    }

    /// One page of the lanes that were written since a time.
    pub async fn changed_lanes(
        &self,
        request: &ChangedRequest<'_>,
    ) -> Result<ChangedResponse<'static>, ClientError> {
        self.post("/api/v1/partitions/changed", request).await
    }
}
