//! Quorum queues with three replicas and publisher confirms, through `lapin`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use futures_util::StreamExt;
use laneway_rig::free_port;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
    QueueDeclareOptions, QueueDeleteOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties};
use tokio::time::{Instant, sleep};

use super::relay::Relay;
use crate::broker::{Broker, PREFETCH, Tally, payload};
use crate::cluster::{Cluster, SETTLE};

const PERSISTENT: u8 = 2;

/// One connection to each node, with the channel that its publishers share.
#[derive(Clone, Debug)]
pub(super) struct RabbitMq(Arc<[(Connection, Channel)]>);

pub(super) async fn start(script: &Path, relay: &Relay) -> Result<(Cluster, RabbitMq)> {
    ensure!(
        script.exists(),
        "{} does not exist: install RabbitMQ, or give --rabbitmq-server",
        script.display()
    );
    let mut cluster = Cluster::new()?;
    // The nodes find each other through a port mapper of their own, not the machine's.
    let (host, epmd_port) = (relay.host(), free_port()?.to_string());
    cluster.spawn(Command::new("epmd").args(["-address", &host.to_string(), "-port", &epmd_port]))?;
    let name = |node| format!("bench{node}@{host}");
    let mut config =
        String::from("cluster_formation.peer_discovery_backend = classic_config\nlog.console = true\n");
    for node in 1..=3 {
        config += &format!("cluster_formation.classic_config.nodes.{node} = {}\n", name(node));
    }
    fs::write(cluster.path("rabbitmq.conf"), config)?;
    fs::write(cluster.path("plugins"), "[].")?;
    let mut connections = Vec::new();
    for node in 1..=3 {
        let (port, peer_port) = (free_port()?, free_port()?);
        let mut server = Command::new(script);
        server.envs([
            ("HOME", cluster.path("")),
            ("RABBITMQ_CONF_ENV_FILE", cluster.path("no-such-file")),
            ("RABBITMQ_CONFIG_FILE", cluster.path("rabbitmq.conf")),
            ("RABBITMQ_ENABLED_PLUGINS_FILE", cluster.path("plugins")),
            ("RABBITMQ_LOG_BASE", cluster.path("logs")),
            ("RABBITMQ_MNESIA_BASE", cluster.path("data")),
        ]);
        server.envs([
            ("ERL_EPMD_PORT", epmd_port.as_str()),
            ("RABBITMQ_DIST_PORT", &peer_port.to_string()),
            ("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1"),
            ("RABBITMQ_NODE_PORT", &port.to_string()),
            ("RABBITMQ_NODENAME", &name(node)),
            (
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
                "-kernel inet_dist_use_interface {127,0,0,1}",
            ),
            ("RABBITMQ_USE_LONGNAME", "true"),
            // The script then becomes the server, so that its process id is the server's.
            ("RUNNING_UNDER_SYSTEMD", "true"),
        ]);
        cluster.spawn(&mut server)?;
        connections.push(cluster.wait_for(async || connect(port).await).await?);
        // A starting node insists that its port is free on every address.
        relay.open(peer_port)?;
    }
    sleep(SETTLE).await;
    let client = RabbitMq(connections.into());
    // Nodes that failed to form a cluster would each keep a single copy.
    client.create("probe").await?;
    for (_, channel) in client.0.iter() {
        let passive = QueueDeclareOptions {
            passive: true,
            ..Default::default()
        };
        channel
            .queue_declare("probe".into(), passive, FieldTable::default())
            .await?;
    }
    client.delete("probe").await?;
    Ok((cluster, client))
}

async fn connect(port: u16) -> Result<(Connection, Channel)> {
    let url = format!("amqp://guest:guest@127.0.0.1:{port}/%2f");
    let connection = Connection::connect(&url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    Ok((connection, channel))
}

impl RabbitMq {
    fn node(&self, client: usize) -> &(Connection, Channel) {
        &self.0[client % self.0.len()]
    }
}

impl Broker for RabbitMq {
    async fn create(&self, queue: &str) -> Result<()> {
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        let durable = QueueDeclareOptions {
            durable: true,
            ..Default::default()
        };
        Ok(self
            .node(0)
            .1
            .queue_declare(queue.into(), durable, arguments)
            .await
            .map(drop)?)
    }

    async fn delete(&self, queue: &str) -> Result<()> {
        let options = QueueDeleteOptions::default();
        Ok(self
            .node(0)
            .1
            .queue_delete(queue.into(), options)
            .await
            .map(drop)?)
    }

    async fn push(&self, client: usize, queue: &str, count: u64, due: Instant) -> Result<()> {
        let (channel, mut confirmations) = (&self.node(client).1, Vec::new());
        for _ in 0..count {
            let (body, options) = (payload(due), BasicPublishOptions::default());
            let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
            let sent = channel.basic_publish("".into(), queue.into(), options, body.as_bytes(), properties);
            confirmations.push(sent.await?);
        }
        for confirmation in confirmations {
            ensure!(confirmation.await?.is_ack(), "a message was not confirmed");
        }
        Ok(())
    }

    /// AMQP does not confirm acks, so a message counts when its ack is sent.
    async fn consume(self, client: usize, queue: String, tally: Arc<Tally>) -> Result<()> {
        let channel = self.node(client).0.create_channel().await?;
        channel
            .basic_qos(PREFETCH.try_into()?, BasicQosOptions::default())
            .await?;
        let (options, arguments) = (BasicConsumeOptions::default(), FieldTable::default());
        let mut deliveries = channel
            .basic_consume(queue.into(), "".into(), options, arguments)
            .await?;
        while let Some(delivery) = deliveries.next().await.transpose()? {
            tally.received(&delivery.data)?;
            delivery.ack(BasicAckOptions::default()).await?;
            tally.acked(1);
        }
        bail!("the consumer was cancelled")
    }
}
