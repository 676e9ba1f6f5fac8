//! The routes that only `laneway dev` has, for `laneway ctl dev`.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{Client, ClientError};

const FAULTS_PATH: &str = "/admin/v1/dev/faults";

/// How long the broker waits for what became due.
const ADVANCE_WAIT: Duration = Duration::from_secs(30);

#[doc(hidden)]
impl Client {
    /// The faults that are on, and those that happened.
    pub async fn dev_faults(&self) -> Result<Value, ClientError> {
        self.get(FAULTS_PATH).await
    }

    /// Replaces the faults. Safe to retry.
    pub async fn set_dev_faults(&self, faults: &str, seed: Option<u32>) -> Result<Value, ClientError> {
        self.put(FAULTS_PATH, &json!({ "faults": faults, "seed": seed }))
            .await
    }

    /// Moves the broker's clock on. A retry moves it again.
    pub async fn advance_dev_clock(&self, ms: u64) -> Result<Value, ClientError> {
        self.post_waiting("/admin/v1/dev/advance", &json!({ "ms": ms }), ADVANCE_WAIT)
            .await
    }
}
