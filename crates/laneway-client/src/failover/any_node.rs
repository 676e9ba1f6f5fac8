//! A [`Client`] for several nodes, with which every command of `laneway ctl` fails over.

use std::sync::Arc;
use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use tokio::time::{Instant, sleep};

use super::health::{Health, Tracker, blames_node};
use super::{FAILOVER_TIMEOUT, Retries};
use crate::connections::MISROUTED_MAX;
use crate::transport::Answer;
use crate::{Client, ClientError};

impl Client {
    /// Uses the addresses of `others`, or a new connection, when this client's node is down. It repeats only
    /// reads, requests with an id, and those that did nothing.
    #[doc(hidden)]
    #[must_use]
    pub fn with_fallbacks(mut self, mut others: Vec<Self>) -> Self {
        others.insert(0, self.clone());
        self.base = Vec::from_iter(others.iter().map(Self::base)).join(",").into();
        self.any_node = Some(Health::new(others, 0));
        self
    }

    pub(crate) async fn send_to_any(
        &self,
        health: &Arc<Health>,
        is_read: bool,
        extra: Duration,
        request: &(dyn Fn(&Self) -> RequestBuilder + Sync),
    ) -> Result<Answer, ClientError> {
        let may_repeat = is_read || self.request_id.is_some();
        let started = Instant::now();
        let mut retries = Retries::default();
        let mut unknown_write = None;
        loop {
            let node = if is_read {
                health.choose(None)
            } else {
                self.responsive_node(health).await
            };
            // Behind one address a request moves once. It may be late only because it asks the silent node.
            let may_move = health.clients.len() > 1 || retries.failing_since.is_none();
            let client = self.at(health, node, may_repeat && may_move);
            let error = match client.execute(request, extra).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            let is_final = matches!(&error, ClientError::Refused(refusal) if !blames_node(refusal.status))
                || error.outcome_unknown() && !may_repeat
                || retries.failing_for() >= client.retry_time(health, &error, started)
                || started.elapsed() >= self.answer_wait + extra;
            if is_final {
                return Err(unknown_write.unwrap_or(error));
            }
            if error.outcome_unknown() && !is_read {
                unknown_write = Some(error);
            }
            health.rotate(node);
            sleep(retries.pause_after_node_failure(health)).await;
        }
    }

    /// How long a request is repeated after its first failure.
    fn retry_time(&self, health: &Health, error: &ClientError, started: Instant) -> Duration {
        let may_reach_another = match error {
            ClientError::Connect { .. } if self.connections.is_misrouted() => return MISROUTED_MAX,
            _ if health.clients.len() > 1 => true,
            ClientError::Connect { .. } => self.connections.is_cluster().is_some(),
            ClientError::Refused(refusal) => {
                let is_local = matches!(refusal.code.as_str(), "no_leader" | "storage_full");
                is_local && health.is_balanced() && started.elapsed() < FAILOVER_TIMEOUT
            }
            _ => health.is_balanced(),
        };
        if may_reach_another {
            FAILOVER_TIMEOUT
        } else {
            Duration::ZERO
        }
    }

    /// Checks the node first, for a request that cannot move to another once it is sent.
    pub(crate) async fn responsive_node(&self, health: &Arc<Health>) -> usize {
        if health.clients.len() == 1 {
            return 0;
        }
        let started = Instant::now();
        for _ in &health.clients {
            let node = health.choose(None);
            if health.has_just_responded(node) || started.elapsed() >= self.answer_wait {
                break;
            }
            let client = self.at(health, node, true);
            let probe = |node: &Self| node.liveness_request().timeout(self.answer_wait);
            // The tracker records the result.
            drop(client.execute(&probe, Duration::ZERO).await);
        }
        health.choose(None)
    }

    /// This client's settings with the address of one node.
    pub(crate) fn at(&self, health: &Arc<Health>, node: usize, may_abort: bool) -> Self {
        let mut client = self.with_address_of(&health.clients[node]);
        client.tracker = Some(Tracker {
            health: Arc::clone(health),
            node,
            may_abort,
        });
        client
    }
}

/// A pop is a GET that leases, and `ctl tail` reads with POST.
pub(crate) fn is_read(method: &Method, path: &str) -> bool {
    method == Method::GET && !path.starts_with("/api/v1/pop")
        || matches!(path, "/api/v1/fetch" | "/api/v1/partitions/changed")
}
