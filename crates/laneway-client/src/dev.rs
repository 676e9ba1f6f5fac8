//! The routes that only `laneway dev` has, for `laneway ctl dev`.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{Client, ClientError};

const FAULTS_PATH: &str = "/admin/v1/dev/faults";

/// How long the broker waits for what became due.
const ADVANCE_WAIT: Duration = Duration::from_secs(30);

/// How long the broker waits for an outage to begin, or for the cluster to recover.
const OUTAGE_WAIT: Duration = Duration::from_secs(45);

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

    /// Gives the leader the fault `kill`, `freeze` or `cut-off`, until [`Self::heal_dev_outage`].
    pub async fn begin_dev_outage(&self, fault: &str) -> Result<Value, ClientError> {
        self.post_waiting("/admin/v1/dev/outage", &json!({ "fault": fault }), OUTAGE_WAIT)
            .await
    }

    /// Brings that node back. Safe to retry.
    pub async fn heal_dev_outage(&self) -> Result<Value, ClientError> {
        self.post_waiting("/admin/v1/dev/heal", &json!({}), OUTAGE_WAIT)
            .await
    }

    /// Moves the broker's clock on. A retry moves it again.
    pub async fn advance_dev_clock(&self, ms: u64) -> Result<Value, ClientError> {
        self.post_waiting("/admin/v1/dev/advance", &json!({ "ms": ms }), ADVANCE_WAIT)
            .await
    }
}
