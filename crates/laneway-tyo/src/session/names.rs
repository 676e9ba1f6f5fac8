//! Producer and consumer names, and notifications about who is online.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::Session;
use super::subscribe::Active;
use crate::directory::{Address, Directory, Name, RealmView, Registration};
use crate::error::{ANONYMOUS_REJECTED, BAD_NAME, DUPLICATE_CONSUMER, Error, Result};
use crate::fields::Fields;
use crate::peers::Change;
use crate::subscription::ANONYMOUS;

/// Names and subscriptions of one socket.
const REGISTRATIONS_MAX: usize = 1_000;
/// A name is free once its holder's node has been silent for this long. A newcomer waits that out before it
/// is rejected.
const NAME_LEASE: Duration = Duration::from_millis(900);

impl Session {
    pub(super) fn identify_producer(&mut self, fields: &Fields) -> Result<()> {
        let name = fields
            .required(&["name"])
            .map_err(|_| Error::new(BAD_NAME, "Incorrect producer's name"))?;
        self.register_producer(&name, fields.name(&["id"])?)?;
        self.producers.insert(name, fields.seconds(&["default_ttl"]));
        Ok(())
    }

    pub(super) fn register_producer(&mut self, name: &str, id: Option<String>) -> Result<()> {
        if self.producers.contains_key(name) {
            return Ok(());
        }
        let entry = self.check_name(name, id)?;
        self.producers.insert(name.to_owned(), None);
        let event = format!("SUBSCRIBE-TO-{}", entry.id);
        let mut directory = self.broker.directory();
        self.broker.announce(
            &mut directory,
            &self.address,
            Change::Register(Registration::Producer(entry)),
        );
        let realm = directory.realm(&self.realm);
        let mut subscribers = BTreeMap::new();
        for route in realm.routes().filter(|route| route.subscription.follows(name)) {
            subscribers
                .entry(&route.subscription.consumer)
                .or_insert_with(|| (route, BTreeSet::new()))
                .1
                .insert(route.subscription.key());
        }
        for (name, (route, events)) in subscribers {
            let (id, socket) = (
                &route.subscription.consumer_id,
                route.socket.as_ref().map(|address| &address.socket),
            );
            self.client.emit(&event, &json!({"name": name, "id": id, "socket": socket, "events": events, "online": socket.is_some()}));
        }
        self.notify_consumers(realm, name, "CONNECT");
        Ok(())
    }

    /// Also resumes the name's recent plain subscriptions.
    pub(super) async fn identify_consumer(&mut self, fields: &Fields) -> Result<()> {
        let name = fields
            .required(&["name"])
            .map_err(|_| Error::new(BAD_NAME, "Incorrect consumer's name"))?;
        let name = self.consumer_name(Some(name));
        self.register_consumer(&name, fields.name(&["id"])?).await?;
        let broker = Arc::clone(&self.broker);
        let mut directory = broker.directory();
        let realm = directory.realm(&self.realm);
        let own: Vec<_> = realm
            .routes_of(&name)
            .map(|route| Arc::clone(&route.subscription))
            .collect();
        let payload = json!({"event": "CONNECT", "socket": self.client.id, "id": name, "consumer": name});
        self.notify_producers(
            realm,
            |producer| own.iter().any(|subscription| subscription.follows(producer)),
            "CONNECT",
            &payload,
        );
        for subscription in own.iter().filter(|subscription| !subscription.durable) {
            self.activate(&mut directory, subscription);
        }
        Ok(())
    }

    /// Unnamed consumers must not collide with each other.
    pub(super) fn consumer_name(&self, given: Option<String>) -> String {
        given
            .filter(|name| name != ANONYMOUS)
            .unwrap_or_else(|| format!("{ANONYMOUS}-{}", self.client.id))
    }

    pub(super) async fn register_consumer(&mut self, name: &str, id: Option<String>) -> Result<()> {
        if self.consumers.iter().any(|own| own == name) {
            return Ok(());
        }
        let (entry, started) = (self.check_name(name, id)?, Instant::now());
        while !self.try_claim(&entry) {
            if started.elapsed() > NAME_LEASE {
                return Err(Error::new(
                    DUPLICATE_CONSUMER,
                    format!("Duplicate consumer name: another socket holds '{name}'"),
                ));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        self.consumers.push(entry.name);
        Ok(())
    }

    fn try_claim(&self, entry: &Name) -> bool {
        let mut directory = self.broker.directory();
        let holders = directory
            .realms
            .get(&self.realm)
            .and_then(|realm| realm.consumers.get(&entry.name));
        let is_free =
            !holders.is_some_and(|holders| holders.keys().any(|holder| self.is_live(&directory, holder)));
        if is_free {
            self.broker.announce(
                &mut directory,
                &self.address,
                Change::Register(Registration::Consumer(entry.clone())),
            );
        }
        is_free
    }

    fn is_live(&self, directory: &Directory, holder: &Address) -> bool {
        holder.node == self.address.node
            || directory
                .peers
                .get(&holder.node)
                .is_some_and(|(heard, _)| heard.elapsed() < NAME_LEASE)
    }

    fn check_name(&self, name: &str, id: Option<String>) -> Result<Name> {
        if name.split('-').next() == Some(ANONYMOUS)
            && !self.broker.local_auth()?.allows_anonymous(&self.realm)
        {
            return Err(Error::new(
                ANONYMOUS_REJECTED,
                "This realm does not admit anonymous clients",
            ));
        }
        self.check_room()?;
        Ok(Name {
            realm: self.realm.clone(),
            name: name.to_owned(),
            id: id.unwrap_or_else(|| self.client.socket.id.to_string()),
        })
    }

    pub(super) fn check_room(&self) -> Result<()> {
        let count = self.producers.len() + self.consumers.len() + self.subscriptions.len();
        if count >= REGISTRATIONS_MAX {
            return Err(Error::new(
                429,
                format!("A socket can have {REGISTRATIONS_MAX} names and subscriptions"),
            ));
        }
        if !self.client.flow.try_charge_registrations(count + 1) {
            let message = "This node has no memory for more names and subscriptions (memory_bytes_max)";
            return Err(Error::new(429, message));
        }
        Ok(())
    }

    /// Frees the socket's names. Returns the delivery tasks that are still running.
    pub(super) async fn leave(&mut self) -> Vec<JoinHandle<()>> {
        // The last ACKs should commit before the name's next holder takes over the queue.
        let mut tasks: Vec<_> = self.subscriptions.values_mut().filter_map(Active::stop).collect();
        let _ = tokio::time::timeout(NAME_LEASE / 2, join_all(&mut tasks)).await;
        tasks.retain(|task| !task.is_finished());
        self.announce_departure();
        tasks
    }

    fn announce_departure(&self) {
        let mut directory = self.broker.directory();
        if !directory.sockets.contains_key(&self.address) {
            return;
        }
        // A remembered subscription takes memory on every node, and gets a queue with its first guaranteed
        // message.
        if !self.client.flow.trusted.load(SeqCst) {
            for active in self.subscriptions.values() {
                let change = Change::Unsubscribe(Arc::clone(&active.subscription));
                self.broker.announce(&mut directory, &self.address, change);
            }
        }
        self.broker
            .announce(&mut directory, &self.address, Change::Disconnect);
        let realm = directory.realm(&self.realm);
        for name in self
            .producers
            .keys()
            .filter(|name| !realm.producers.contains_key(*name))
        {
            self.notify_consumers(realm, name, "DISCONNECT");
        }
        for name in &self.consumers {
            let follows = |producer: &str| {
                self.subscriptions.values().any(|active| {
                    active.subscription.consumer == *name && active.subscription.follows(producer)
                })
            };
            self.notify_producers(
                realm,
                follows,
                "DISCONNECT",
                &json!({"event": "DISCONNECT", "socket": self.client.id, "consumer": name}),
            );
        }
    }

    pub(super) fn notify_producers(
        &self,
        realm: &RealmView,
        wanted: impl Fn(&str) -> bool,
        event: &str,
        payload: &Value,
    ) {
        for (address, id) in realm
            .producers
            .iter()
            .filter(|(name, _)| wanted(name))
            .flat_map(|(_, holders)| holders)
        {
            self.broker.notify(address, format!("{event}-{id}"), payload);
        }
    }

    fn notify_consumers(&self, realm: &RealmView, producer: &str, event: &str) {
        let payload = json!({"event": event, "socket": self.client.id, "producer": producer});
        let names: BTreeSet<_> = realm
            .routes()
            .filter(|route| route.subscription.follows(producer))
            .map(|route| &route.subscription.consumer)
            .collect();
        for (address, id) in names
            .into_iter()
            .filter_map(|name| realm.consumers.get(name))
            .flatten()
        {
            self.broker.notify(address, format!("{event}-{id}"), &payload);
        }
    }
}
