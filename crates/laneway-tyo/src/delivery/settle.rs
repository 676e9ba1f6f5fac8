//! Runs the timers of pending messages, and commits what has become of them.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use laneway_node::messages::{
    BATCH_MESSAGES_MAX, QueueRef, ReceiptError, SettleAction, SettleError, SettleRequest,
};
use tokio::time::Instant;

use super::{Delivery, Pending, Phase, WRITE_POLL, ack_not_found, respond_to_ack};
use crate::broker::lock;
use crate::error::{QUEUE_GONE, Result};
use crate::store::RETRY_PAUSE;

impl Delivery {
    /// Advances the timers, and returns the messages that need a log entry, oldest first.
    fn take_due(&mut self) -> Vec<String> {
        let (now, written) = (Instant::now(), self.client.flow.written.load(Relaxed));
        let mut due = Vec::new();
        for (id, pending) in &mut self.pending {
            match pending.phase {
                Phase::Writing(end) if written >= end => (pending.phase, pending.due) = (Phase::Written, now),
                Phase::Writing(_) => pending.due = now + WRITE_POLL,
                // No ACK can be expected any more. `finish` decides what that means.
                Phase::AwaitingAck if !self.client.is_open() => pending.due = now + RETRY_PAUSE,
                Phase::AwaitingAck if pending.due <= now => {
                    self.broker.metrics.ack_timeouts.count(&self.subscription.realm);
                    pending.phase = Phase::Delayed;
                    match self.subscription.ack {
                        Some(policy) if pending.attempt >= policy.attempts_max => {
                            pending.phase = Phase::Exhausted("ack timeout")
                        }
                        Some(policy) => pending.due += policy.delay_after(pending.attempt),
                        None => {}
                    }
                }
                _ => {}
            }
            if pending.due <= now {
                pending.due = now + RETRY_PAUSE;
                due.push((pending.receipt.position, id.clone()));
            }
        }
        due.sort();
        due.into_iter().map(|(_, id)| id).collect()
    }

    /// A message whose log entry fails stays pending, and comes due again.
    pub(super) async fn process_due(&mut self) {
        let (exhausted, others): (Vec<_>, Vec<_>) = self
            .take_due()
            .into_iter()
            .partition(|id| matches!(self.pending[id].phase, Phase::Exhausted(_)));
        let batches = others.chunks(BATCH_MESSAGES_MAX as usize);
        let mut calls = Vec::new();
        for ids in batches.clone() {
            let pending = ids.iter().map(|id| &self.pending[id]);
            calls.push(
                self.settle(
                    pending
                        .map(|pending| (pending.receipt.to_string(), pending.phase.action()))
                        .collect(),
                ),
            );
        }
        for (ids, results) in batches.zip(join_all(calls).await) {
            let results = match results {
                Err(error) if error.code == QUEUE_GONE => vec![Ok(()); ids.len()],
                results => results.unwrap_or_default(),
            };
            for (id, result) in ids.iter().zip(results) {
                let result = match result {
                    Ok(()) | Err(SettleError::Rejected(ReceiptError::Gone)) => Ok(id.as_str()),
                    Err(SettleError::Failed(_)) => continue,
                    Err(_) => Err(ack_not_found()),
                };
                let Some(pending) = self.remove(id) else { continue };
                let attempts_max = self.subscription.ack.map(|policy| policy.attempts_max);
                if pending.phase == Phase::Acked {
                    respond_to_ack(&self.client, pending.callback, result);
                } else if pending.phase == Phase::Delayed && Some(pending.attempt + 1) == attempts_max {
                    self.timed_out.insert(pending.record.id);
                }
            }
        }
        self.dead_letter(&exhausted).await;
    }

    async fn dead_letter(&mut self, exhausted: &[String]) {
        for ids in exhausted.chunks(BATCH_MESSAGES_MAX as usize) {
            let messages = ids
                .iter()
                .map(|id| &self.pending[id])
                .filter_map(|pending| match pending.phase {
                    Phase::Exhausted(cause) => {
                        Some((pending.receipt, &pending.record, pending.attempt, cause))
                    }
                    _ => None,
                })
                .collect();
            match self
                .broker
                .dead_letter(&self.subscription, &self.queue, messages)
                .await
            {
                Err(error) if error.code != QUEUE_GONE => return self.pause_after(&error).await,
                _ => ids.iter().for_each(|id| drop(self.remove(id))),
            }
        }
    }

    pub(super) async fn settle(
        &self,
        receipts: Vec<(String, SettleAction)>,
    ) -> Result<Vec<std::result::Result<(), SettleError>>> {
        Ok(self
            .broker
            .store
            .messages
            .settle(
                &QueueRef::from(&*self.queue),
                SettleRequest {
                    receipts,
                    lenient: true,
                    extras: Vec::new(),
                },
                None,
            )
            .await?)
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Pending> {
        let mut unacked = lock(&self.broker.unacked);
        if unacked
            .get(id)
            .is_some_and(|(_, task)| task.same_channel(&self.commands))
        {
            unacked.remove(id);
        }
        self.pending.remove(id)
    }
}
