//! Lane queues over HTTP. The client uses hyper directly, because it shares its cores with the nodes.

use std::fmt::Write;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use laneway_client::Client;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::broker::{Broker, PREFETCH, Tally, filler, stamp};

pub(crate) const GROUP: &str = "bench";

/// Lanes of a queue for every three nodes.
const LANES: usize = 16;

type Pool = Mutex<Vec<SendRequest<Full<Bytes>>>>;

#[derive(Clone, Debug)]
pub(crate) struct Laneway {
    addresses: Arc<[String]>,
    idle: Arc<[Pool]>,
}

#[derive(Deserialize)]
struct Pushed<'a> {
    status: &'a str,
}

#[derive(Deserialize)]
struct Popped<'a> {
    #[serde(borrow)]
    messages: Vec<Message<'a>>,
}

/// Deserializes from a popped message, and serializes as its ack.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase", tag = "status", rename = "completed")]
struct Message<'a> {
    transaction_id: &'a str,
    partition_id: &'a str,
    lease_id: &'a str,
    #[serde(skip_serializing)]
    data: &'a str,
}

#[derive(Deserialize)]
struct Acked {
    success: bool,
}

impl Laneway {
    pub(crate) fn new(addresses: Vec<String>) -> Self {
        Self {
            idle: addresses.iter().map(|_| Pool::default()).collect(),
            addresses: addresses.into(),
        }
    }

    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    pub(crate) fn client(&self, node: usize) -> Result<Client> {
        Ok(Client::new(&format!("http://{}", self.addresses[node]))?)
    }

    pub(crate) fn random_lane(&self) -> usize {
        rand::random_range(0..LANES * self.addresses.len() / 3)
    }

    /// The error of a rejected request downcasts to its [`StatusCode`].
    pub(crate) async fn call(&self, client: usize, method: &str, path: &str, body: String) -> Result<Bytes> {
        let node = client % self.addresses.len();
        let idle = || self.idle[node].lock();
        let pooled = idle().pop().filter(|sender| !sender.is_closed());
        let mut sender = match pooled {
            Some(sender) => sender,
            None => {
                let stream = TcpStream::connect(&self.addresses[node]).await?;
                stream.set_nodelay(true)?;
                let (sender, connection) = handshake(TokioIo::new(stream)).await?;
                tokio::spawn(connection);
                sender
            }
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", &self.addresses[node])
            .header("content-type", "application/json")
            .body(body.into())?;
        sender.ready().await?;
        let response = sender.send_request(request).await?;
        let status: StatusCode = response.status();
        let body = response.collect().await?.to_bytes();
        idle().push(sender);
        ensure!(
            status.is_success(),
            anyhow::anyhow!("{path}: {}", String::from_utf8_lossy(&body)).context(status)
        );
        Ok(body)
    }

    pub(crate) async fn get(&self, client: usize, path: &str) -> Result<Bytes> {
        self.call(client, "GET", path, String::new()).await
    }

    /// The value of one series of the first node.
    pub(crate) async fn metric(&self, series: &str) -> Result<f64> {
        let page = self.get(0, "/metrics/prometheus").await?;
        let mut lines = str::from_utf8(&page)?.lines();
        let value = lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        Ok(value
            .with_context(|| format!("the metrics lack {series}"))?
            .parse()?)
    }

    /// Pushes one message to each of `lanes`, in one request.
    pub(crate) async fn push_to(
        &self,
        client: usize,
        queue: &str,
        lanes: impl Iterator<Item = impl std::fmt::Display>,
        due: Instant,
    ) -> Result<()> {
        let (stamp, mut count) = (stamp(due), 0);
        let mut body = String::from(r#"{"items":["#);
        for lane in lanes {
            let comma = if count == 0 { "" } else { "," };
            write!(
                body,
                r#"{comma}{{"queue":"{queue}","partition":"{lane}","payload":"{stamp}{}"}}"#,
                filler()
            )?;
            count += 1;
        }
        body += "]}";
        let response = self.call(client, "POST", "/api/v1/push", body).await?;
        let results: Vec<Pushed<'_>> = serde_json::from_slice(&response)?;
        let queued = results.iter().filter(|result| result.status == "queued").count();
        ensure!(queued == count, "only {queued} of {count} messages were queued");
        Ok(())
    }

    async fn ack(self, client: usize, items: String, tally: Arc<Tally>) -> Result<()> {
        let body = format!(r#"{{"consumerGroup":"{GROUP}","acknowledgments":{items}}}"#);
        let results: Vec<Acked> =
            serde_json::from_slice(&self.call(client, "POST", "/api/v1/ack/batch", body).await?)?;
        ensure!(results.iter().all(|result| result.success), "an ack was rejected");
        tally.acked(results.len());
        Ok(())
    }
}

fn pop_path(queue: &str, wait: bool) -> String {
    format!(
        "/api/v1/pop/queue/{queue}?consumerGroup={GROUP}&subscriptionMode=all&batch={PREFETCH}&partitions=4&wait={wait}"
    )
}

impl Broker for Laneway {
    async fn create(&self, queue: &str) -> Result<()> {
        let body = json!({"queue": queue, "options": {"leaseTime": 30, "dedupWindowSeconds": 120}});
        self.call(0, "POST", "/api/v1/configure", body.to_string())
            .await?;
        // The first pop registers the group.
        self.get(0, &pop_path(queue, false)).await.map(drop)
    }

    async fn delete(&self, queue: &str) -> Result<()> {
        self.call(
            0,
            "DELETE",
            &format!("/api/v1/resources/queues/{queue}"),
            String::new(),
        )
        .await
        .map(drop)
    }

    async fn push(&self, client: usize, queue: &str, count: u64, due: Instant) -> Result<()> {
        let lane = self.random_lane();
        self.push_to(client, queue, (0..count).map(|_| lane), due).await
    }

    async fn consume(self, client: usize, queue: String, tally: Arc<Tally>) -> Result<()> {
        let path = pop_path(&queue, true);
        let mut acks = JoinSet::<Result<()>>::new();
        loop {
            while let Some(acked) = acks.try_join_next() {
                acked??;
            }
            let response = self.get(client, &path).await?;
            if response.is_empty() {
                continue;
            }
            let Popped { messages } = serde_json::from_slice(&response)?;
            for message in &messages {
                tally.received(message.data.as_bytes())?;
            }
            for lane in messages.chunk_by(|a, b| a.partition_id == b.partition_id) {
                acks.spawn(
                    self.clone()
                        .ack(client, serde_json::to_string(lane)?, Arc::clone(&tally)),
                );
            }
        }
    }
}
