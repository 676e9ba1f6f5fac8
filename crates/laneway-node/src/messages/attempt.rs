//! Repeating a receive attempt: the same messages again, with their timeouts restarted.

use bytes::Bytes;
use laneway_core::messages::{DeliveryState, MessageCommand, MessageReply, Operation, Received, Settle};
use laneway_core::partition::MessageTables;
use laneway_core::time::{LeaseTime, Stamps};

use super::idempotency::hash128;
use super::leader::Leader;
use super::lease::Lease;
use super::{Receipt, SettleAction};
use crate::api::RequestError;

const ATTEMPT_WINDOW_SECONDS: u64 = 300;

impl Lease {
    /// Restarts the timeouts of the receive that is recorded under `key`. False if it can no longer be
    /// repeated.
    pub(super) async fn renew(self, leader: &Leader<'_>, key: u128) -> Result<bool, RequestError> {
        let renewal = leader.query(move |tables, now| self.renewal(tables, now, key));
        let Some(receipts) = renewal.await? else {
            return Ok(false);
        };
        let first = receipts[0].0.position;
        let settle = |receipts| {
            Operation::Settle(Settle {
                receipts,
                lenient: false,
            })
        };
        let reply = leader.run(self.queue, settle(receipts)).await?;
        if !matches!(reply, MessageReply::Settled { results, .. } if results.iter().all(Result::is_ok)) {
            return Ok(false);
        }
        // An empty settle records the new deadline, so that the next repeat can tell it from a client's
        // change.
        if let Some(DeliveryState::InFlight(deadline)) = leader
            .query(move |tables, _| tables.state_at(self.queue, first))
            .await?
        {
            let mark = MessageCommand::Queue {
                queue: self.queue,
                replay_key: Some(renewal_key(key, deadline)),
                operation: settle(Vec::new()),
            };
            leader.propose(mark, Bytes::new()).await?;
        }
        Ok(true)
    }

    /// `None` if the attempt is too old, or if one of its messages was settled, changed or timed out.
    fn renewal(
        &self,
        tables: &MessageTables,
        now: Stamps,
        key: u128,
    ) -> Option<Vec<(Receipt, SettleAction)>> {
        let MessageReply::Received(Received {
            messages,
            at,
            visible_at,
            ..
        }) = tables.recorded_reply(key, now.lease)?
        else {
            return None;
        };
        if now.wall >= at.plus_seconds(ATTEMPT_WINDOW_SECONDS) {
            return None;
        }
        let first_timeout_ms = visible_at.0.saturating_sub(at.0) / 1000;
        let default_seconds = tables.queue(self.queue)?.settings.visibility_seconds;
        let seconds = self.receive.visibility_seconds.unwrap_or(default_seconds);
        let renew = |receipt: Receipt| {
            let message = tables
                .messages_from(receipt.position)
                .next()
                .filter(|message| message.receipt() == receipt)?;
            let DeliveryState::InFlight(deadline) = message.state() else {
                return None;
            };
            let is_unchanged = deadline == message.record?.received_at().plus_ms(first_timeout_ms)
                || tables
                    .recorded_reply(renewal_key(key, deadline), now.lease)
                    .is_some();
            is_unchanged.then_some((receipt, SettleAction::Visibility { seconds }))
        };
        messages.iter().map(|leased| renew(leased.receipt)).collect()
    }
}

fn renewal_key(key: u128, deadline: LeaseTime) -> u128 {
    hash128(&("renewal", key, deadline))
}
