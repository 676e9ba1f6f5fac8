//! Acknowledging a message and pushing others in one commit.

use std::sync::atomic::Ordering::SeqCst;

use laneway_wire::{PushItem, Text, TransactionResponse};
use serde::Serialize;
use tokio::time::Instant;

use super::Message;
use crate::failover::RETRY_TIMEOUT;
use crate::handle::Kind;
use crate::{Client, LanewayError, Push};

/// Acknowledges a message of a lane queue and pushes to lane queues, all or nothing.
#[derive(Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction<'a> {
    message: &'a Message,
    pushes: Vec<Push>,
}

impl Message {
    /// Begins a transaction that acknowledges this message. Once it commits, the handler's result is ignored.
    pub fn transaction(&self) -> Transaction<'_> {
        Transaction {
            message: self,
            pushes: Vec::new(),
        }
    }
}

#[derive(Serialize)]
struct Request<'a> {
    operations: Vec<Operation<'a>>,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
enum Operation<'a> {
    Ack {
        transaction_id: &'a str,
        partition_id: &'a str,
        lease_id: &'a str,
        consumer_group: Option<&'a str>,
    },
    Push {
        items: [PushItem<'a>; 1],
    },
}

impl Transaction<'_> {
    /// Adds a message to push.
    pub fn push(mut self, push: Push) -> Self {
        self.pushes.push(push);
        self
    }

    /// Commits, and retries transient failures for up to a minute. The lease makes a second commit impossible.
    ///
    /// Return an error from the handler, also one with an unknown outcome: the message comes again only if nothing was
    /// committed.
    pub async fn commit(self) -> Result<(), LanewayError> {
        let (lease, index) = (&self.message.lease, self.message.index);
        if lease.worker.queue.kind != Kind::Lane {
            return Err(LanewayError::invalid("only lane queues have transactions"));
        }
        let ack = Operation::Ack {
            transaction_id: &lease.receipts[index],
            partition_id: &lease.lane_id,
            lease_id: &lease.id,
            consumer_group: lease.worker.group.as_deref(),
        };
        let pushes = self.pushes.iter().map(|push| Operation::Push {
            items: [PushItem {
                queue: Text::from(push.queue.as_str()),
                partition: push.lane.as_deref().map(Text::from),
                payload: &push.payload,
                transaction_id: push.transaction_id.as_deref().map(Text::from),
            }],
        });
        let request = &Request {
            operations: std::iter::once(ack).chain(pushes).collect(),
        };
        let commit = |client: Client| async move {
            let response: TransactionResponse<'static> = client.post("/api/v1/transaction", request).await?;
            if response.success {
                return Ok(());
            }
            let (code, text) = (
                response.reason.unwrap_or_default(),
                response.error.unwrap_or_default(),
            );
            Err(LanewayError::new(&code, text))
        };
        lease.in_transaction.store(true, SeqCst);
        let deadline = Instant::now() + RETRY_TIMEOUT;
        lease
            .worker
            .queue
            .cluster
            .retry(None, Some(deadline), commit)
            .await?;
        lease.committed.fetch_max(index + 1, SeqCst);
        Ok(())
    }
}
