//! How a pop gets tokens.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::QueueId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::bucket::Decision;
use super::leader::{Action, UseBurstTokens, UseTokens};
use super::{Key, Limit};
use crate::api::RequestError;
use crate::lanes::{Lanes, PopRequest};
use crate::routing::RouteTable;

/// Added at random to each wait, so that the node closest to the bucket does not get every token.
const JITTER_US_MAX: u64 = 5_000;

const ERROR_PAUSE_US: u64 = 100_000;

/// Throttled pops wait in line on their node, so that only the first of each line polls the bucket.
#[derive(Debug, Default)]
pub(super) struct Lines(Mutex<BTreeMap<Key, Arc<tokio::sync::Mutex<()>>>>);

impl Lines {
    fn join(&self, key: Key) -> Arc<tokio::sync::Mutex<()>> {
        let mut lines = self.0.lock();
        if lines.len().is_power_of_two() && !lines.contains_key(&key) {
            lines.retain(|_, line| Arc::strong_count(line) > 1);
        }
        Arc::clone(lines.entry(key).or_default())
    }

    fn length(&self, key: Key) -> u32 {
        let lines = self.0.lock();
        let length = lines.get(&key).map_or(0, |line| Arc::strong_count(line) - 1);
        u32::try_from(length).unwrap_or(u32::MAX)
    }
}

/// Whether a pop may claim from a queue.
pub(in crate::lanes) enum Permit {
    Unlimited,
    Granted(Grant),
    Throttled { retry_us: u64 },
}

/// Reserved tokens. Dropping it returns them.
pub(in crate::lanes) struct Grant {
    pub(in crate::lanes) tokens: u32,
    lanes: Lanes,
    /// Returns the tokens.
    refund: UseTokens,
}

impl Grant {
    pub(in crate::lanes) fn queue(&self) -> QueueId {
        self.refund.limit.key.queue()
    }

    /// Returns whether so many messages may be delivered now.
    pub(in crate::lanes) async fn spend(mut self, messages: usize) -> Result<bool, RequestError> {
        self.tokens = 0;
        let action = Action::Spend(u32::try_from(messages).unwrap_or(u32::MAX));
        let spend = UseTokens {
            action,
            ..self.refund
        };
        // The claim's lease is running, and a new leader would have no tokens anyway.
        let decision = self.lanes.use_tokens(spend, Instant::now()).await?;
        Ok(matches!(decision, Decision::Granted(_)))
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        if self.tokens > 0 {
            let (lanes, refund) = (self.lanes.clone(), self.refund);
            tokio::spawn(async move { lanes.use_tokens(refund, Instant::now()).await });
        }
    }
}

impl Lanes {
    /// Reserves tokens if the group has a rate on `queue`. It waits for a leader until `leader_by(now)`, but
    /// not for tokens.
    pub(in crate::lanes) async fn permit(
        &self,
        queue: QueueId,
        request: &PopRequest,
        is_in_line: bool,
        leader_by: impl FnOnce(Instant) -> Instant,
    ) -> Result<Permit, RequestError> {
        let Some(limit) = Limit::read(&self.replicas.catalog.machine(), queue, &request.group) else {
            return Ok(Permit::Unlimited);
        };
        let reserve = UseTokens {
            limit,
            reservation: rand::random(),
            action: Action::Reserve {
                wanted: request.batch,
                others: self
                    .rates
                    .lines
                    .length(limit.key)
                    .saturating_sub(is_in_line.into()),
            },
        };
        Ok(match self.use_tokens(reserve, leader_by(Instant::now())).await? {
            Decision::Refused { retry_us } => Permit::Throttled { retry_us },
            Decision::Granted(tokens) => Permit::Granted(Grant {
                tokens,
                lanes: self.clone(),
                refund: UseTokens {
                    action: Action::Spend(0),
                    ..reserve
                },
            }),
        })
    }

    /// Waits in line for tokens. Returns `None` once the group has no rate. Cancel safe.
    pub(in crate::lanes) async fn wait_for_tokens(
        &self,
        queue: QueueId,
        request: &PopRequest,
    ) -> Option<Grant> {
        let line = self.rates.lines.join(Key::new(queue, &request.group));
        let _first = line.lock().await;
        loop {
            let pause_us = match self.permit(queue, request, true, |now| now).await {
                Ok(Permit::Unlimited) => return None,
                Ok(Permit::Granted(grant)) => return Some(grant),
                Ok(Permit::Throttled { retry_us }) => retry_us,
                // The pop's last round reports the error if it lasts.
                Err(_) => ERROR_PAUSE_US,
            };
            sleep(Duration::from_micros(
                pause_us + rand::random_range(0..JITTER_US_MAX),
            ))
            .await;
        }
    }

    async fn use_tokens(&self, request: UseTokens, leader_by: Instant) -> Result<Decision, RequestError> {
        let router = &self.router;
        let route = |table: RouteTable| table.route(request.limit.slot);
        if let Some(burst) = request.limit.rate.burst {
            let request = UseBurstTokens(request, burst);
            let ask = |table: RouteTable| router.at_route_with(self, leader_by, route(table), request);
            return Box::pin(router.routed(ask)).await;
        }
        let ask = |table: RouteTable| router.at_route_with(self, leader_by, route(table), request);
        // Boxed, so that it does not enlarge the pops of groups without a rate.
        Box::pin(router.routed(ask)).await
    }
}
