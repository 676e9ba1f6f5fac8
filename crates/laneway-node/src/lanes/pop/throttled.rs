//! The wait of a long poll that has work, but no tokens for it.

use std::collections::BTreeSet;

use futures_util::stream::{FuturesUnordered, StreamExt};
use laneway_core::ids::QueueId;

use super::sources::Sources;
use crate::api::PopSource;
use crate::lanes::rates::Grant;
use crate::lanes::{Lanes, PopRequest};
use crate::waiting::Interest;

impl Lanes {
    /// Waits for tokens on one of the `throttled` queues, or for work on the pop's other queues.
    pub(super) async fn wait_while_throttled(
        &self,
        request: &PopRequest,
        sources: &Sources,
        throttled: &BTreeSet<QueueId>,
    ) -> Option<Grant> {
        let wait = |queue: &QueueId| self.wait_for_tokens(*queue, request);
        let mut waits: FuturesUnordered<_> = throttled.iter().map(wait).collect();
        if !matches!(request.source, PopSource::Discovery { .. }) {
            return waits.next().await?;
        }
        // The pop's own waiter would not sleep, because the board still shows the throttled work.
        let Interest { consumer, queues, .. } = &sources.interest;
        let others = queues.iter().copied().filter(|queue| !throttled.contains(queue));
        let waiter = self.waiters.wait_for(Interest::new(others, consumer.clone()));
        tokio::select! {
            biased;
            grant = waits.next() => grant?,
            () = self.wait_for_change(&waiter, sources) => None,
        }
    }
}
