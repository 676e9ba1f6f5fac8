//! Keeps clients away from a node that cannot store their messages. The published clients never learn of a
//! failed PRODUCE, so a closed connection is the only way to send them elsewhere.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tracing::{info, warn};

use crate::auth::DEFAULT_REALM;
use crate::broker::{Broker, lock};
use crate::client::Client;
use crate::error::{Error, Result, UNAVAILABLE};
use crate::store::{FAILOVER_WAIT, RETRY_PAUSE, retry};

/// Sockets stay open through an outage this short, such as an election.
const OUTAGE_GRACE: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Health {
    outage_started: Option<Instant>,
    outage_seen: Option<Instant>,
    rejecting: bool,
    stopping: bool,
    drop_logged: Option<Instant>,
    pause_logged: Option<Instant>,
}

impl Broker {
    pub(crate) fn is_healthy(&self) -> bool {
        !self.is_rejecting() && self.store.registry.outage().is_none()
    }

    /// Waits out a short outage, because some clients do not retry their first connection.
    pub(crate) async fn admits_sockets(&self) -> bool {
        while !self.is_healthy() {
            if self.is_rejecting() {
                return false;
            }
            sleep(RETRY_PAUSE).await;
        }
        true
    }

    pub(crate) fn is_rejecting(&self) -> bool {
        let health = lock(&self.health);
        health.rejecting || health.stopping
    }

    pub(crate) async fn watch_sockets(self: Arc<Self>) {
        loop {
            self.check_sockets();
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Closes the sockets that must go.
    pub(crate) fn check_sockets(&self) {
        self.track_outage();
        let (is_rejecting, auth) = (self.is_rejecting(), self.local_auth());
        for client in self.all_clients() {
            if is_rejecting {
                client.drain();
            }
            if let Ok(auth) = &auth
                && client.check_access(auth).is_err()
                && !client.revoke(auth)
            {
                // It has had time to read why.
                client.abort();
            }
        }
    }

    pub(crate) fn begin_shutdown(&self) {
        lock(&self.health).stopping = true;
    }

    fn track_outage(&self) {
        let (outage, now) = (self.store.registry.outage(), Instant::now());
        let mut health = lock(&self.health);
        let Some(reason) = outage else {
            health.outage_started = None;
            if std::mem::take(&mut health.rejecting) {
                info!("the tyo-mq port admits clients again");
            }
            return;
        };
        health.outage_seen = Some(now);
        let started = *health.outage_started.get_or_insert(now);
        if !health.rejecting && (now - started >= OUTAGE_GRACE || self.store.registry.is_outside_cluster()) {
            health.rejecting = true;
            warn!(reason, "the tyo-mq port closes its sockets and rejects new ones");
        }
    }

    /// Like [`retry`], but outlasts a lost quorum. For messages that have arrived, which nobody will send
    /// again.
    pub(crate) async fn retry_through_outage<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T> {
        loop {
            let result = retry(&request).await;
            let seen = lock(&self.health).outage_seen;
            let had_outage = seen.is_some_and(|seen| seen.elapsed() < FAILOVER_WAIT);
            if !had_outage || !result.as_ref().is_err_and(|error| error.code == UNAVAILABLE) {
                return result;
            }
        }
    }

    pub(crate) fn record_paused_disconnect(&self, client: &Client) {
        let admission = client.admission.get();
        let realm = admission.map_or(DEFAULT_REALM, |admission| &admission.grant.realm);
        self.metrics.paused_disconnects.count(realm);
        let logged = &mut lock(&self.health).pause_logged;
        if logged.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *logged = Some(Instant::now());
            warn!(
                realm,
                buffered_bytes = self.budget.used(),
                "a tyo-mq socket timed out while reading was paused; its unread messages are lost"
            );
        }
    }

    pub(crate) fn record_store_failure(&self, realm: &str, error: &Error) {
        self.metrics.store_failures.count(realm);
        let logged = &mut lock(&self.health).drop_logged;
        if logged.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *logged = Some(Instant::now());
            warn!(realm, error = error.message, "cannot store a tyo-mq message");
        }
    }
}
