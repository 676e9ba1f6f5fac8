//! JetStream work queues with three replicas and pull consumers.

mod connection;

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::time::Instant;

use self::connection::{Connection, Message};
use crate::broker::{Broker, PREFETCH, Tally, filler, stamp};

const CONNECTIONS: u16 = 8;

#[derive(Clone, Debug)]
pub(crate) struct Nats(Arc<[Connection]>);

impl Nats {
    pub(crate) async fn connect() -> Result<Self> {
        let connections = (0..CONNECTIONS).map(|number| Connection::open(4221 + number % 3));
        Ok(Self(
            futures_util::future::try_join_all(connections).await?.into(),
        ))
    }

    fn connection(&self, client: usize) -> &Connection {
        &self.0[client % self.0.len()]
    }

    async fn api(&self, subject: &str, body: Option<Value>) -> Result<()> {
        let mut inbox = self.0[0].inbox();
        inbox.request(
            &format!("$JS.API.{subject}"),
            &body.map(|body| body.to_string()).unwrap_or_default(),
        );
        check(&inbox.next().await?)
    }
}

fn check(response: &Message) -> Result<()> {
    ensure!(
        !response.body.contains("\"error\""),
        "NATS responded {}",
        response.body
    );
    Ok(())
}

impl Broker for Nats {
    async fn create(&self, queue: &str) -> Result<()> {
        let stream = json!({"name": queue, "subjects": [queue], "retention": "workqueue", "storage": "file", "num_replicas": 3});
        self.api(&format!("STREAM.CREATE.{queue}"), Some(stream)).await?;
        let config = json!({"durable_name": "bench", "ack_policy": "explicit", "max_ack_pending": 20_000});
        self.api(
            &format!("CONSUMER.CREATE.{queue}.bench"),
            Some(json!({"stream_name": queue, "config": config})),
        )
        .await
    }

    async fn delete(&self, queue: &str) -> Result<()> {
        self.api(&format!("STREAM.DELETE.{queue}"), None).await
    }

    async fn push(&self, client: usize, queue: &str, count: u64, due: Instant) -> Result<()> {
        let (mut inbox, stamp) = (self.connection(client).inbox(), stamp(due));
        for _ in 0..count {
            inbox.request(queue, &[&stamp, filler()].concat());
        }
        for _ in 0..count {
            check(&inbox.next().await?)?;
        }
        Ok(())
    }

    async fn consume(self, client: usize, queue: String, tally: Arc<Tally>) -> Result<()> {
        let connection = self.connection(client);
        let (mut deliveries, mut acks) = (connection.subscription(), connection.inbox());
        let pull = format!("$JS.API.CONSUMER.MSG.NEXT.{queue}.bench");
        let (mut requested, mut unconfirmed) = (0, 0);
        loop {
            if requested <= PREFETCH / 2 {
                deliveries.request(&pull, &json!({"batch": PREFETCH}).to_string());
                requested += PREFETCH;
            }
            tokio::select! {
                message = deliveries.next(), if unconfirmed < PREFETCH => {
                    let message = message?;
                    tally.received(message.body.as_bytes())?;
                    acks.request(&message.reply.context("a delivery has no ack subject")?, "+ACK");
                    requested -= 1;
                    unconfirmed += 1;
                }
                confirmed = acks.next() => {
                    confirmed?;
                    tally.acked(1);
                    unconfirmed -= 1;
                }
            }
        }
    }
}
