//! PRODUCE. Consecutive messages share one log entry per queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_node::messages::{BATCH_MESSAGES_MAX, ErrorCode, NewMessage};
use laneway_node::runtime::release_memory;
use serde_json::value::RawValue;
use socketioxide::extract::AckSender;

use super::Session;
use crate::auth::ADMIN_REALM;
use crate::broker::Broker;
use crate::directory::Route;
use crate::error::{Error, Result};
use crate::fields::{Fields, Json, to_json};
use crate::ids::{millis, random_id};
use crate::store::{Record, TTL_MS_DEFAULT, encode, queue_of};
use crate::subscription::{ANONYMOUS, Subscription};

pub(crate) const MESSAGE_BYTES_MAX: usize = 15 << 20;
pub(super) const BATCH_BYTES: usize = 4 << 20;
/// Bounds the copies of a batch that are in memory at once.
const CONCURRENT_QUEUES: usize = 16;
const CONCURRENT_BYTES: usize = 8 << 20;

/// An envelope and its TTL in milliseconds.
type Message = Arc<(Json, Option<u64>)>;

/// Messages that wait to be stored.
#[derive(Default)]
pub(super) struct Batch {
    queues: BTreeMap<u128, (Arc<Subscription>, Vec<Message>)>,
    callbacks: Vec<Option<AckSender>>,
    bytes: usize,
    /// Whether this node has caught up with the durable subscriptions since the batch began.
    synced: bool,
}

impl Session {
    pub(super) async fn produce(&mut self, payload: &str, callback: &mut Option<AckSender>) -> Result<()> {
        if payload.len() > MESSAGE_BYTES_MAX {
            return Err(Error::new(
                413,
                format!("The message exceeds {MESSAGE_BYTES_MAX} bytes"),
            ));
        }
        let fields = Fields::parse(payload)?;
        let event = fields.required(&["event"])?;
        let from = fields.name(&["from"])?.unwrap_or_else(|| ANONYMOUS.to_owned());
        self.register_producer(&from, None)?;
        let envelope = envelope(&fields, &from);
        self.broker.wait_for_outboxes().await;
        self.broker.metrics.produced.count_event(&self.realm, &event);
        if fields.is(&["method"], "broadcast") {
            return self.broadcast(&fields, &from, &event, &envelope);
        }
        if self.batch.callbacks.len() >= BATCH_MESSAGES_MAX as usize
            || self.batch.bytes + payload.len() > BATCH_BYTES
        {
            self.flush().await;
        }
        // A lagging replica could miss a subscription, and confirm a message that was stored nowhere.
        if callback.is_some() && !self.batch.synced {
            self.broker
                .retry_through_outage(|| self.broker.store.sync())
                .await?;
            self.batch.synced = true;
        }
        let guaranteed = fields.flag(&[
            "guaranteed",
            "guaranteed_delivery",
            "guaranteedDelivery",
            "durable",
        ]) || fields.is(&["delivery", "delivery_mode"], "guaranteed");
        let message = Arc::new((envelope, ttl_ms(&fields, self.producers[&from])));
        drop(fields);
        let mut sockets = Vec::new();
        for Route {
            id,
            subscription,
            socket,
            ..
        } in self.routes(&from, &event.to_lowercase())
        {
            if subscription.durable || guaranteed && socket.is_none() {
                let (_, queued) = self
                    .batch
                    .queues
                    .entry(id)
                    .or_insert_with(|| (subscription, Vec::new()));
                if !queued.last().is_some_and(|last| Arc::ptr_eq(last, &message)) {
                    queued.push(Arc::clone(&message));
                }
            } else if let Some(socket) = socket {
                self.broker
                    .metrics
                    .delivered
                    .count_event(&subscription.realm, &subscription.key());
                sockets.push((socket, subscription.delivery_events()));
            }
        }
        self.broker.deliver(sockets, &message.0);
        self.batch.bytes += payload.len();
        self.batch_charge.resize(self.batch.bytes);
        self.batch.callbacks.push(callback.take());
        Ok(())
    }

    fn routes(&self, from: &str, event: &str) -> Vec<Route> {
        let mut directory = self.broker.directory();
        let mut routes = directory.realm(&self.realm).route(from, event);
        if self.realm != ADMIN_REALM
            && let Some(realm) = directory.realms.get_mut(ADMIN_REALM)
        {
            routes.extend(realm.route(from, event));
        }
        routes
    }

    fn broadcast(&self, fields: &Fields, from: &str, event: &str, envelope: &Json) -> Result<()> {
        let mut directory = self.broker.directory();
        let realm = directory.realm(&self.realm);
        let targets = if fields.is(&["broadcast"], "group") {
            let group = Some(fields.required(&["group"])?);
            let mut members: Vec<_> = realm
                .routes()
                .filter(|route| route.subscription.group == group && route.socket.is_some())
                .collect();
            // A member with several subscriptions gets one copy, preferably under one that matches.
            members.sort_by_key(|route| {
                (
                    &route.subscription.consumer,
                    !route.subscription.matches(from, &event.to_lowercase()),
                )
            });
            members.dedup_by_key(|route| &route.subscription.consumer);
            members
                .iter()
                .filter_map(|route| Some((route.socket.clone()?, route.subscription.delivery_events())))
                .collect()
        } else {
            let (from, lower) = (from.to_lowercase(), event.to_lowercase());
            let events = vec![
                format!("{from}-TM-ALL-CONSUME"),
                format!("CONSUME-{event}"),
                format!("CONSUME-{from}-{lower}"),
                format!("CONSUME-tyo-mq-all-{lower}"),
                format!("CONSUME-{from}-TM-ALL"),
            ];
            realm
                .sockets()
                .into_iter()
                .map(|socket| (socket.clone(), events.clone()))
                .collect()
        };
        drop(directory);
        self.broker.deliver(targets, envelope);
        Ok(())
    }

    /// Commits the batch, then confirms its messages.
    pub(super) async fn flush(&mut self) {
        let Batch {
            queues,
            callbacks,
            bytes,
            ..
        } = std::mem::take(&mut self.batch);
        if bytes > BATCH_BYTES {
            // The copies from parsing are free, but storing maps new memory.
            release_memory().await;
        }
        let mut result = Ok(());
        let at_once = (CONCURRENT_BYTES / bytes.max(1)).clamp(1, CONCURRENT_QUEUES);
        for queues in Vec::from_iter(queues.into_values()).chunks(at_once) {
            let sends: Vec<_> = queues
                .iter()
                .map(|(subscription, messages)| enqueue(&self.broker, subscription, messages))
                .collect();
            result = join_all(sends).await.into_iter().fold(result, Result::and);
        }
        self.batch_charge.resize(0);
        for callback in callbacks {
            if let Err(error) = &result {
                self.broker.record_store_failure(&self.realm, error);
            }
            self.finish(callback, result.clone());
        }
    }
}

async fn enqueue(broker: &Broker, subscription: &Subscription, messages: &[Message]) -> Result<()> {
    let (store, id, key) = (&broker.store, subscription.id(), random_id());
    if !subscription.durable && !store.contains(id) {
        broker.retry_through_outage(|| store.save(subscription)).await?;
    }
    let messages: Vec<_> = messages
        .iter()
        .map(|message| NewMessage {
            body: encode(&Record::new(&*message.0, message.1)),
            ttl_ms: message.1,
            ..NewMessage::default()
        })
        .collect();
    let send = || async {
        match store
            .messages
            .send(&queue_of(id), messages.clone(), Some(&key))
            .await
        {
            // The consumer has unsubscribed meanwhile.
            Err(error) if error.code == ErrorCode::QueueNotFound => Ok(Vec::new()),
            sent => Ok(sent?),
        }
    };
    for sent in broker.retry_through_outage(send).await? {
        sent?;
        broker.metrics.queued.count(&subscription.realm);
    }
    Ok(())
}

fn envelope(fields: &Fields, from: &str) -> Json {
    let from = to_json(&from);
    let mut members = BTreeMap::from([("from", &*from)]);
    members.extend(fields.0.get("message").map(|message| ("message", &**message)));
    for keys in [
        &["event"][..],
        &["to"],
        &["enc"],
        &["content_type", "contentType"],
    ] {
        members.extend(fields.raw(keys).map(|value| (keys[0], value)));
    }
    // A buffer that grows would copy a large message.
    let mut text = Vec::with_capacity(
        members
            .iter()
            .map(|(key, value)| key.len() + value.get().len() + 5)
            .sum(),
    );
    serde_json::to_writer(&mut text, &members).expect("all maps have string keys");
    RawValue::from_string(String::from_utf8(text).expect("JSON is text")).expect("its members are JSON")
}

/// A negative or unreadable TTL means none.
fn ttl_ms(fields: &Fields, default_seconds: Option<f64>) -> Option<u64> {
    let seconds = match fields.raw(&["ttl"]) {
        Some(_) => Some(fields.seconds(&["ttl"])?),
        None => fields
            .seconds(&["lifespan"])
            .filter(|seconds| *seconds >= 0.0)
            .or(default_seconds),
    };
    seconds.map_or(Some(TTL_MS_DEFAULT), |seconds| {
        Duration::try_from_secs_f64(seconds).ok().map(millis)
    })
}
