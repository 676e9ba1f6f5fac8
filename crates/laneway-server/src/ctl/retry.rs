//! Keeps long commands going through a failover or a restart.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use laneway_client::ClientError;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Shorter than the time for which a broker remembers request ids by default.
const OUTAGE_MAX: Duration = Duration::from_secs(30);

/// Retries an idempotent request after transient errors.
pub(super) async fn retrying<T, F: Future<Output = Result<T, ClientError>>>(
    request: impl Fn() -> F,
) -> Result<T, ClientError> {
    let started = Instant::now();
    loop {
        match request().await {
            Err(error) if is_transient(&error) && started.elapsed() < OUTAGE_MAX => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            result => return result,
        }
    }
}

pub(super) fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Refused(refusal) => matches!(refusal.status, 502..=504) || refusal.code == "overloaded",
        _ => matches!(error, ClientError::Connect { .. } | ClientError::NoAnswer { .. }),
    }
}

pub(super) fn random_id() -> String {
    format!("{:016x}", RandomState::new().hash_one(()))
}
