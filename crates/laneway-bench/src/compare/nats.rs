//! JetStream work queues with three replicas and pull consumers, through `async-nats`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::{self, stream};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use laneway_rig::free_port;
use tokio::time::{Instant, sleep};

use super::relay::Relay;
use crate::broker::{Broker, PREFETCH, Tally, payload};
use crate::cluster::{Cluster, SETTLE};

const CONSUMER: &str = "bench";
const TIMEOUT: Duration = Duration::from_secs(20);

/// One connection to each node.
#[derive(Clone, Debug)]
pub(super) struct Nats(Arc<[jetstream::Context]>);

pub(super) async fn start(binary: &Path, relay: &Relay) -> Result<(Cluster, Nats)> {
    let mut cluster = Cluster::new()?;
    let mut nodes = Vec::new();
    for _ in 0..3 {
        let route_port = free_port()?;
        nodes.push((free_port()?, route_port, relay.open(route_port)?));
    }
    for (port, route_port, address) in &nodes {
        let others = nodes.iter().filter(|(other, ..)| other != port);
        let routes: Vec<_> = others.map(|(.., route)| format!("nats://{route}")).collect();
        let (file, store) = (
            cluster.path(&format!("{port}.conf")),
            cluster.path(&port.to_string()),
        );
        let config = format!(
            "server_name: n{port}\nlisten: 127.0.0.1:{port}\n\
             jetstream {{ store_dir: {store:?}, sync_interval: always }}\n\
             cluster {{ name: bench, listen: 127.0.0.1:{route_port}, advertise: \"{address}\", routes: {routes:?} }}\n"
        );
        fs::write(&file, config)?;
        cluster.spawn(Command::new(binary).arg("-c").arg(file))?;
    }
    let mut contexts = Vec::new();
    for (port, ..) in nodes {
        let connect = async || Ok(async_nats::connect(format!("127.0.0.1:{port}")).await?);
        let mut context = jetstream::new(cluster.wait_for(connect).await?);
        context.set_timeout(TIMEOUT);
        contexts.push(context);
    }
    let client = Nats(contexts.into());
    sleep(SETTLE).await;
    cluster.wait_for(async || client.create("probe").await).await?;
    client.delete("probe").await?;
    Ok((cluster, client))
}

impl Nats {
    fn context(&self, client: usize) -> &jetstream::Context {
        &self.0[client % self.0.len()]
    }
}

impl Broker for Nats {
    async fn create(&self, queue: &str) -> Result<()> {
        let stream = stream::Config {
            name: queue.to_owned(),
            retention: stream::RetentionPolicy::WorkQueue,
            num_replicas: 3,
            ..Default::default()
        };
        let consumer = pull::Config {
            durable_name: Some(CONSUMER.to_owned()),
            max_ack_pending: 20_000,
            ..Default::default()
        };
        self.context(0)
            .create_stream(stream)
            .await?
            .create_consumer(consumer)
            .await?;
        Ok(())
    }

    async fn delete(&self, queue: &str) -> Result<()> {
        Ok(self.context(0).delete_stream(queue).await.map(drop)?)
    }

    async fn push(&self, client: usize, queue: &str, count: u64, due: Instant) -> Result<()> {
        let mut confirmations = Vec::new();
        for _ in 0..count {
            confirmations.push(
                self.context(client)
                    .publish(queue.to_owned(), payload(due).into())
                    .await?,
            );
        }
        for confirmation in confirmations {
            confirmation.await?;
        }
        Ok(())
    }

    async fn consume(self, client: usize, queue: String, tally: Arc<Tally>) -> Result<()> {
        let consumer: PullConsumer = self
            .context(client)
            .get_consumer_from_stream(CONSUMER, queue)
            .await?;
        let mut messages = consumer
            .stream()
            .max_messages_per_batch(PREFETCH)
            .messages()
            .await?;
        let mut acks = FuturesUnordered::new();
        loop {
            tokio::select! {
                message = messages.next(), if acks.len() < PREFETCH => {
                    let message = message.context("the consumer ended")??;
                    tally.received(&message.payload)?;
                    acks.push(async move { message.double_ack().await });
                }
                Some(confirmed) = acks.next() => {
                    confirmed.map_err(|error| anyhow!(error))?;
                    tally.acked(1);
                }
            }
        }
    }
}
