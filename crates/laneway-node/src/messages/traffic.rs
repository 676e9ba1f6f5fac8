//! Counts the messages that were sent and acknowledged through this node.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use laneway_core::messages::{MessageReply, Operation, SettleAction};

#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) sent: AtomicU64,
    pub(crate) acknowledged: AtomicU64,
}

impl Traffic {
    pub(super) fn record(&self, operation: &Operation, reply: &MessageReply) {
        match (operation.as_settle(), reply) {
            (_, MessageReply::Sent(sent)) => {
                self.sent
                    .fetch_add(sent.iter().filter(|sent| !sent.duplicate).count() as u64, Relaxed);
            }
            (Some(settle), MessageReply::Settled { results, .. }) => {
                let settled = settle.receipts.iter().zip(results);
                let acks =
                    settled.filter(|((_, action), result)| *action == SettleAction::Ack && result.is_ok());
                self.acknowledged.fetch_add(acks.count() as u64, Relaxed);
            }
            _ => {}
        }
    }
}
