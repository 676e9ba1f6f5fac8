//! A redrive between FIFO queues, which crosses partitions, and runs while the backup is taken.

use std::collections::BTreeSet;

use anyhow::ensure;
use laneway_sim::workload::messages::{Action, MessageBroker, Outgoing};

use super::until;
use crate::stats::say;
use crate::workload::client::HttpBroker;

const MESSAGES: u64 = 400;
const BATCH: u32 = 10;
const MESSAGES_PER_SECOND: u32 = 40;

pub(super) struct Redrive {
    dlq: String,
    destination: String,
    id: String,
}

impl Redrive {
    pub(super) async fn prepare(broker: &mut HttpBroker) -> anyhow::Result<Self> {
        let dlq = until("a queue", async || {
            broker.create_queue("dead", true, None).await.ok()
        })
        .await?;
        let destination = until("a queue", async || {
            broker.create_queue("again", true, Some((&dlq, 1000))).await.ok()
        })
        .await?;
        let source = until("a queue", async || {
            broker.create_queue("failing", true, Some((&dlq, 1))).await.ok()
        })
        .await?;
        let messages: Vec<_> = (0..MESSAGES)
            .map(|n| Outgoing {
                body: n.to_string(),
                group: Some(n.to_string()),
            })
            .collect();
        for batch in messages.chunks(BATCH as usize) {
            until("a send", async || {
                broker.send_messages(&source, batch, &batch[0].body).await.ok()
            })
            .await?;
        }
        // A redrive skips messages that were sent straight to the dead-letter queue.
        until("the dead letters", async || {
            for message in broker.receive(&source, BATCH, 5, None).await.ok()? {
                let receipts = [message.receipt.as_str()];
                broker.settle(&source, &receipts, Action::Nack, None).await.ok()?;
            }
            (broker.count(&dlq).await.ok()? == MESSAGES).then_some(())
        })
        .await?;
        Ok(Self {
            dlq,
            destination,
            id: String::new(),
        })
    }

    /// Returns once messages are moving.
    pub(super) async fn start(&mut self, broker: &mut HttpBroker) -> anyhow::Result<()> {
        let Self { dlq, destination, id } = self;
        *id = until("the redrive", async || {
            broker
                .start_redrive(dlq, Some(destination), MESSAGES_PER_SECOND, "start")
                .await
                .ok()
        })
        .await?;
        let state = until("progress", async || {
            broker.redrive(dlq, id).await.ok().filter(|state| state.moved > 0)
        })
        .await?;
        say(format_args!("before the backup: {state:?}"));
        Ok(())
    }

    /// The restored cluster must finish it, with each message moved exactly once.
    pub(super) async fn check(&self, broker: &mut HttpBroker) -> anyhow::Result<()> {
        let Self { dlq, destination, id } = self;
        let state = until("the redrive's end", async || {
            broker
                .redrive(dlq, id)
                .await
                .ok()
                .filter(|state| state.status != "running")
        })
        .await?;
        let left = until("a count", async || broker.count(dlq).await.ok()).await?;
        let arrived = until("a count", async || broker.count(destination).await.ok()).await?;
        ensure!(
            (state.moved, arrived, left) == (MESSAGES, MESSAGES, 0),
            "{state:?}, but {arrived} arrived and {left} are left"
        );
        let mut missing: BTreeSet<_> = (0..MESSAGES).map(|n| n.to_string()).collect();
        until("all redriven messages", async || {
            let messages = broker.receive(destination, BATCH, 5, None).await.ok()?;
            for message in &messages {
                missing.remove(&message.body);
                // After a failed ack it is simply received again.
                drop(
                    broker
                        .settle(destination, &[&message.receipt], Action::Ack, None)
                        .await,
                );
            }
            missing.is_empty().then_some(())
        })
        .await
    }
}
