//! Keeps the JWT keys in step with a JWKS endpoint.

use std::time::Duration;

use laneway_client::Downloader;
use laneway_http::{Auth, KeyWaiters};
use laneway_node::background::report_error;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);

/// Delay after a failed fetch.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Shortest time between fetches, so that forged tokens cannot flood the endpoint.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(3);

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

const KEY_SET_BYTES_MAX: usize = 1024 * 1024;

/// Fetches the keys periodically, and when a token names an unknown key. A failed fetch keeps the current
/// keys.
pub(crate) async fn keep_fresh(auth: Auth, mut waiters: KeyWaiters, endpoint: Downloader) {
    let mut known = 0;
    loop {
        let fetch = async {
            let key_set = endpoint.fetch(KEY_SET_BYTES_MAX, FETCH_TIMEOUT).await;
            key_set.map(|key_set| auth.learn(&key_set))
        };
        let delay = match waiters.wake_after(fetch).await {
            Ok(Some(keys)) => {
                if keys != known {
                    info!(keys, url = %endpoint, "fetched the JWKS");
                }
                known = keys;
                REFRESH_INTERVAL
            }
            Ok(None) => {
                warn!(url = %endpoint, "the response is not a JWKS with a signing key; keeping the current keys");
                report_error("the response is not a JWKS with a signing key");
                RETRY_DELAY
            }
            Err(error) => {
                warn!(%error, "cannot fetch the JWKS; keeping the current keys");
                report_error(error);
                RETRY_DELAY
            }
        };
        sleep(FETCH_INTERVAL_MIN).await;
        let _ = timeout(delay.saturating_sub(FETCH_INTERVAL_MIN), auth.missed()).await;
    }
}
