//! A tyo-mq producer, and a consumer with a durable, acknowledged subscription. Both use Engine.IO long
//! polling.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::Method;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::ledger::{Ledger, PAUSE};
use crate::http::{Call, Connection};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A new subscription reaches the other nodes in the background.
const PROPAGATION: Duration = Duration::from_secs(3);

pub(super) async fn run(addresses: &[String], done: &Cell<bool>) -> anyhow::Result<()> {
    let (ledger, subscribed) = (Ledger::default(), Cell::new(None::<Instant>));
    let mut producer = None;
    let send = async |number| {
        if subscribed.get().is_some_and(|at| at.elapsed() > PROPAGATION) {
            producer = produce(producer.take(), addresses, number).await.ok();
        }
        producer.is_some()
    };
    let consumer = async {
        while consume(addresses, &ledger, &subscribed).await.is_err() {
            sleep(PAUSE).await;
        }
    };
    tokio::select! {
        checked = ledger.check("tyo-mq", done, send) => checked,
        () = consumer => unreachable!("a session ends only with an error"),
    }
}

async fn produce(socket: Option<Socket>, addresses: &[String], number: u64) -> anyhow::Result<Socket> {
    let mut socket = match socket {
        Some(socket) => socket,
        None => Socket::connect(addresses).await?,
    };
    socket
        .send(format!(
            "420{}",
            json!(["PRODUCE", {"from": "shop", "event": "e", "message": number}])
        ))
        .await?;
    // Events about subscribers may come before the confirmation.
    loop {
        if let Some(ok) = socket.next().await?[0]["ok"].as_bool() {
            ensure!(ok, "not confirmed");
            return Ok(socket);
        }
    }
}

async fn consume(
    addresses: &[String],
    ledger: &Ledger,
    subscribed: &Cell<Option<Instant>>,
) -> anyhow::Result<()> {
    let mut socket = Socket::connect(addresses).await?;
    let retry = json!({"max_attempts": 100, "delay": 0.2});
    let subscription = json!({"consumer": "billing", "producer": "shop", "event": "e", "durable": true, "ack": true, "ack_timeout": 2, "retry": retry});
    socket
        .send(format!("420{}", json!(["SUBSCRIBE", subscription])))
        .await?;
    loop {
        let packet = socket.next().await?;
        if let Some(number) = packet[1]["message"].as_u64() {
            ledger.arrivals().push(number);
            socket
                .send(format!("42{}", json!(["ACK", {"msgId": packet[1]["msgId"]}])))
                .await?;
        } else if let Some(ok) = packet[0]["ok"].as_bool() {
            ensure!(ok, "not subscribed");
            subscribed.set(subscribed.get().or_else(|| Some(Instant::now())));
        }
    }
}

struct Socket {
    connection: Connection,
    path: String,
    packets: VecDeque<String>,
}

impl Socket {
    async fn connect(addresses: &[String]) -> anyhow::Result<Self> {
        let address = addresses.choose(&mut rand::rng()).context("no address")?;
        let mut socket = Self {
            connection: Connection::new(address.as_str()),
            path: "/socket.io/?EIO=4&transport=polling".to_owned(),
            packets: VecDeque::new(),
        };
        let opened = socket.next().await?;
        socket.path = format!(
            "{}&sid={}",
            socket.path,
            opened["sid"].as_str().context("no session id")?
        );
        socket.send("40".to_owned()).await?;
        socket.next().await?;
        Ok(socket)
    }

    async fn send(&mut self, packet: String) -> anyhow::Result<()> {
        self.request(Method::POST, packet).await.map(drop)
    }

    /// The JSON of the next packet that is not a ping.
    async fn next(&mut self) -> anyhow::Result<Value> {
        loop {
            match self.packets.pop_front().as_deref() {
                None => {
                    self.packets = self
                        .request(Method::GET, String::new())
                        .await?
                        .split('\x1e')
                        .map(str::to_owned)
                        .collect()
                }
                Some("2") => self.send("3".to_owned()).await?,
                Some(packet) => {
                    return Ok(serde_json::from_str(packet.trim_start_matches(char::is_numeric))?);
                }
            }
        }
    }

    async fn request(&mut self, method: Method, body: String) -> anyhow::Result<String> {
        let response = self
            .connection
            .call(Call {
                method,
                ..Call::post(&self.path, body, TIMEOUT)
            })
            .await?;
        ensure!(response.status == 200, "{}", response.brief());
        Ok(String::from_utf8(response.body.into())?)
    }
}
