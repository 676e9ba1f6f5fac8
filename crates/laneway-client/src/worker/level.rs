//! Checks that the cluster is recent enough for a worker.

use crate::{Client, Cluster, LanewayError};

/// The feature level of the previous release.
const LEVEL_MIN: u32 = 9;

/// Waits for a node to respond. It passes if that reports no level, because a proxy may hide the route.
pub(super) async fn check(cluster: &Cluster) -> Result<(), LanewayError> {
    cluster.retry(None, None, attempt).await
}

async fn attempt(client: Client) -> Result<(), LanewayError> {
    let Some(health) = client.health().await? else {
        return Ok(());
    };
    let Some(level) = health.feature_level.filter(|level| *level < LEVEL_MIN) else {
        return Ok(());
    };
    let text = format!(
        "the cluster is at feature level {level}, and this library needs level {LEVEL_MIN}: upgrade the \
         brokers to 0.{LEVEL_MIN} or later, then run \"laneway ctl cluster finalize\""
    );
    let error = LanewayError::new("feature_level_too_low", text);
    // Such a node may not have read the cluster's level yet.
    let is_settling = health.response.status == "settling";
    Err(if is_settling { error.transient() } else { error })
}
