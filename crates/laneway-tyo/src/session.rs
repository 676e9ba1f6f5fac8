//! Handles the events of one socket, in arrival order.

mod access;
mod chunks;
mod faults;
mod names;
pub(crate) mod produce;
mod subscribe;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all};
use laneway_node::runtime::release_memory;
use serde_json::json;
use serde_json::value::RawValue;
use socketioxide::extract::AckSender;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep, sleep_until};

use crate::auth::{DEFAULT_REALM, Role};
use crate::broker::{Broker, lock};
use crate::budget::Charge;
use crate::client::{Client, SMALL_BYTES};
use crate::delivery::{Command, ack_not_found, respond_to_ack};
use crate::directory::Address;
use crate::error::{ANONYMOUS_REJECTED, DUPLICATE_CONSUMER, Error, Result};
use crate::fields::{Fields, check_bounds, to_json};
use crate::ids::{iso_time, now_ms};

/// The limit on every payload but a message.
pub(crate) const CONTROL_BYTES_MAX: usize = 64 << 10;
/// A draining socket is closed after this long without an event, unless its client closes it first.
const LINGER: Duration = Duration::from_millis(500);
/// The time that an evicted client gets to read why.
const FAREWELL: Duration = Duration::from_millis(200);
const ROOM_POLL: Duration = Duration::from_millis(10);

/// The events that a client may send. Each declares its memory in the server's flood test.
pub const EVENTS: [&str; 16] = [
    "AUTHENTICATION",
    "PRODUCER",
    "CONSUMER",
    "SUBSCRIBE",
    "UNSUBSCRIBE",
    "PRODUCE",
    "PRODUCE_CHUNK",
    "ACK",
    "AUTH_MANAGEMENT_COMMAND",
    "AUTHORIZATION_REQUEST",
    "AUTHORIZATION_NEXT",
    "AUTHORIZATION_DECIDE",
    "PING",
    "QUIT",
    "HELLO",
    "DEBUG",
];

pub(crate) struct Event {
    /// The JSON array of name and arguments. `None` if it came with binary attachments.
    pub(crate) packet: Option<String>,
    pub(crate) callback: Option<AckSender>,
    pub(crate) charge: Charge,
}

impl Event {
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.packet.as_ref().map_or(0, String::len)
    }

    /// Splits a packet into its name and its payload.
    fn parse(packet: Option<&str>) -> Result<(String, &RawValue)> {
        let packet = packet.ok_or_else(|| Error::invalid("Binary attachments are not supported"))?;
        check_bounds(packet)?;
        let (name, payload): (String, &RawValue) = serde_json::from_str(packet)
            .or_else(|_| serde_json::from_str(packet).map(|(name,)| (name, RawValue::NULL)))
            .map_err(|_| Error::invalid("An event takes one JSON argument"))?;
        if packet.len() > CONTROL_BYTES_MAX && !is_produce(&name) {
            return Err(Error::new(
                413,
                format!("The event exceeds {CONTROL_BYTES_MAX} bytes"),
            ));
        }
        Ok((name, payload))
    }
}

fn is_produce(event: &str) -> bool {
    matches!(event, "PRODUCE" | "PRODUCE_CHUNK")
}

pub(crate) struct Session {
    broker: Arc<Broker>,
    client: Arc<Client>,
    address: Address,
    ip: IpAddr,
    /// Until there is a role, the realm that the socket asked for.
    realm: String,
    role: Option<Role>,
    /// Names with their default TTL in seconds.
    producers: BTreeMap<String, Option<f64>>,
    consumers: Vec<String>,
    subscriptions: BTreeMap<u128, subscribe::Active>,
    chunks: chunks::Assembler,
    chunks_charge: Charge,
    batch: produce::Batch,
    batch_charge: Charge,
    /// Set when the socket's remaining events must be dropped.
    rejected: bool,
}

impl Session {
    pub(crate) fn new(broker: Arc<Broker>, client: Arc<Client>, ip: IpAddr) -> Self {
        let budget = Arc::clone(&lock(&client.flow.budget));
        Self {
            address: Address {
                node: broker.node_id,
                socket: client.id.clone(),
            },
            realm: DEFAULT_REALM.to_owned(),
            role: None,
            chunks_charge: budget.charge(0),
            batch_charge: budget.charge(0),
            ip,
            broker,
            client,
            producers: BTreeMap::new(),
            consumers: Vec::new(),
            subscriptions: BTreeMap::new(),
            chunks: chunks::Assembler::default(),
            batch: produce::Batch::default(),
            rejected: false,
        }
    }

    /// Events that arrived before a disconnect are still handled. The boxes keep an idle session small.
    pub(crate) async fn run(mut self, mut events: UnboundedReceiver<Event>) {
        while !self.rejected {
            let linger = (!self.client.is_open()).then(|| Instant::now() + LINGER);
            let event = tokio::select! {
                biased;
                () = self.client.closing.notified() => {
                    if self.client.is_closed() {
                        events.close();
                    }
                    continue;
                }
                event = events.recv() => event,
                Some(()) = OptionFuture::from(linger.map(sleep_until)) => { self.client.abort(); continue; }
                Some(()) = OptionFuture::from(self.chunks.deadline().map(sleep_until)) => { self.expire_chunks(); continue; }
            };
            let Some(mut event) = event else { break };
            Box::pin(self.wait_for_reader()).await;
            let (memory, mut _spare) = (self.broker.node.memory(), None);
            if event.bytes() > produce::BATCH_BYTES && event.bytes() as u64 > memory.in_flight_bytes_max() / 8
            {
                // The copies of such a message take most of a small node's spare memory.
                _spare = Some(Box::pin(memory.reserve_headroom()).await);
                Box::pin(release_memory()).await;
            }
            let result = if self.broker.node.dev().is_some_and(|link| link.has_faults()) {
                Box::pin(self.handle_with_faults(&mut event)).await
            } else {
                Box::pin(self.handle(&mut event)).await
            };
            self.client.flow.unprocessed.fetch_sub(event.bytes(), SeqCst);
            self.finish(event.callback.take(), result);
            drop(event);
            if events.is_empty() {
                Box::pin(self.flush()).await;
            }
        }
        drop(events);
        Box::pin(self.end()).await;
    }

    /// Keeps a socket that does not read from piling up responses, if it is a stranger or the memory is full.
    async fn wait_for_reader(&self) {
        let flow = &self.client.flow;
        let may_pile_up = || flow.trusted.load(SeqCst) && flow.has_room_for(0);
        while flow.unsent() > SMALL_BYTES && !may_pile_up() && self.client.is_open() {
            sleep(ROOM_POLL).await;
        }
    }

    async fn end(&mut self) {
        self.client.close();
        self.flush().await;
        let deliveries = self.leave().await;
        // Clients reconnect after a broken connection, but not after a Socket.IO disconnect.
        if self.client.is_evicted() {
            if !self.client.flow.draining.load(SeqCst) {
                sleep(FAREWELL).await;
            }
            self.client.abort();
        }
        if self.client.socket.connected() {
            let _ = self.client.socket.clone().disconnect();
        }
        join_all(deliveries).await;
        lock(&self.broker.clients).remove(&self.client.id);
    }

    fn finish(&mut self, callback: Option<AckSender>, result: Result<()>) {
        match result {
            Ok(()) if callback.is_none() => {}
            Ok(()) => self.client.respond(callback, &to_json(&json!({"ok": true}))),
            Err(error) => {
                self.client.emit_error(
                    if matches!(error.code, 401 | 403) {
                        "AUTH_FAIL"
                    } else {
                        "ERROR"
                    },
                    &error,
                );
                self.client.respond(callback, &to_json(&error.response()));
                self.rejected |= matches!(error.code, DUPLICATE_CONSUMER | ANONYMOUS_REJECTED);
            }
        }
    }

    /// A handler that responds by itself takes the callback.
    async fn handle(&mut self, event: &mut Event) -> Result<()> {
        let (name, payload) = Event::parse(event.packet.as_deref())?;
        let (payload, callback) = (payload.get(), &mut event.callback);
        if !is_produce(&name) {
            self.flush().await;
        }
        self.authorize(&name).await?;
        match EVENTS
            .into_iter()
            .find(|event| *event == name)
            .unwrap_or_default()
        {
            "AUTHENTICATION" => self.authenticate(payload).await?,
            "PRODUCER" => self.identify_producer(&Fields::parse(payload)?)?,
            "CONSUMER" => self.identify_consumer(&Fields::parse(payload)?).await?,
            "SUBSCRIBE" => self.subscribe(Fields::parse(payload)?).await?,
            "UNSUBSCRIBE" => self.unsubscribe(payload).await?,
            "PRODUCE" => self.produce(payload, callback).await?,
            "PRODUCE_CHUNK" => {
                if let Some(whole) = self.add_chunk(payload).await? {
                    event.charge.resize(whole.len());
                    self.produce(&whole, callback).await?;
                }
            }
            "ACK" => {
                if let Err(error) = self.ack(payload, callback, Command::Ack) {
                    respond_to_ack(&self.client, callback.take(), Err(error));
                }
            }
            "AUTH_MANAGEMENT_COMMAND"
            | "AUTHORIZATION_REQUEST"
            | "AUTHORIZATION_NEXT"
            | "AUTHORIZATION_DECIDE" => Box::pin(self.manage(&name, payload, callback.take())).await,
            "PING" => {
                let mut fields = Fields::parse(payload).unwrap_or_default().0;
                fields.insert("pong".to_owned(), to_json(&"PONG"));
                fields.insert("timestamp".to_owned(), to_json(&iso_time(now_ms())));
                self.client
                    .respond(callback.take(), &to_json(&to_json(&fields).get()));
            }
            "QUIT" => self.rejected = payload.trim_matches('"') == self.client.socket.id.as_str(),
            "HELLO" | "DEBUG" => {}
            _ => return Err(Error::invalid(format!("Unknown event '{name:.64}'"))),
        }
        Ok(())
    }

    fn ack(
        &self,
        payload: &str,
        callback: &mut Option<AckSender>,
        command: fn(String, Option<AckSender>) -> Command,
    ) -> Result<()> {
        let fields = Fields::parse(payload).map_err(|_| Error::invalid("Invalid ACK JSON"))?;
        let id = fields
            .name(&["msgId", "msg_id", "id"])?
            .ok_or_else(|| Error::invalid("ACK requires msgId"))?;
        let unacked = lock(&self.broker.unacked);
        let (owner, task) = unacked.get(&id).ok_or_else(ack_not_found)?;
        if *owner != self.client.id {
            return Err(Error::new(403, "ACK does not belong to this socket"));
        }
        task.send(command(id, callback.take()))
            .map_err(|_| ack_not_found())
    }
}
