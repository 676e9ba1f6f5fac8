//! This node's view of the cluster's sockets and subscriptions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::subscription::Subscription;

/// How long a plain subscription is remembered after its socket has gone.
const IDLE_MAX: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Address {
    pub(crate) node: u16,
    pub(crate) socket: String,
}

/// Something that a socket has registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Registration {
    Producer(Name),
    Consumer(Name),
    Subscription(Arc<Subscription>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Name {
    pub(crate) realm: String,
    pub(crate) name: String,
    /// The suffix of the notifications that the socket listens for.
    pub(crate) id: String,
}

#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) id: u128,
    pub(crate) subscription: Arc<Subscription>,
    pub(crate) socket: Option<Address>,
    changed: Instant,
}

/// For each name, its sockets and their notification ids.
pub(crate) type Names = BTreeMap<String, BTreeMap<Address, String>>;

#[derive(Debug, Default)]
struct Routes {
    /// By `Subscription::index_key`, then by subscription id and consumer name.
    by_event: BTreeMap<String, BTreeMap<(u128, String), Route>>,
    /// Consumer name, index key and subscription id.
    by_consumer: BTreeSet<(String, String, u128)>,
}

#[derive(Debug, Default)]
pub(crate) struct RealmView {
    pub(crate) producers: Names,
    pub(crate) consumers: Names,
    /// Registered by sockets, now or recently.
    live: Routes,
    /// Durable subscriptions from the registry.
    stored: Routes,
    group_turns: HashMap<String, usize>,
}

#[derive(Debug, Default)]
pub(crate) struct Directory {
    pub(crate) realms: BTreeMap<String, RealmView>,
    pub(crate) sockets: BTreeMap<Address, Vec<Registration>>,
    /// When each peer last reported, and its connection count.
    pub(crate) peers: BTreeMap<u16, (Instant, usize)>,
    /// The durable subscriptions as of `stored_revision`.
    stored: HashMap<u128, Arc<Subscription>>,
    pub(crate) stored_revision: u64,
}

impl Directory {
    pub(crate) fn realm(&mut self, name: &str) -> &mut RealmView {
        self.realms.entry(name.to_owned()).or_default()
    }

    pub(crate) fn register(&mut self, address: &Address, registration: Registration) {
        match &registration {
            Registration::Producer(name) => add_name(&mut self.realm(&name.realm).producers, name, address),
            Registration::Consumer(name) => add_name(&mut self.realm(&name.realm).consumers, name, address),
            Registration::Subscription(new) => self.realm(&new.realm).live.insert(new, Some(address.clone())),
        }
        self.sockets
            .entry(address.clone())
            .or_default()
            .push(registration);
    }

    pub(crate) fn unsubscribe(&mut self, address: &Address, old: &Arc<Subscription>) {
        self.realm(&old.realm).live.remove(old);
        if let Some(registrations) = self.sockets.get_mut(address) {
            registrations.retain(|entry| !matches!(entry, Registration::Subscription(other) if other == old));
        }
    }

    pub(crate) fn disconnect(&mut self, address: &Address) {
        for registration in self.sockets.remove(address).unwrap_or_default() {
            match registration {
                Registration::Producer(name) => {
                    remove_name(&mut self.realm(&name.realm).producers, &name, address)
                }
                Registration::Consumer(name) => {
                    remove_name(&mut self.realm(&name.realm).consumers, &name, address)
                }
                Registration::Subscription(old) => {
                    let routes = &mut self.realm(&old.realm).live;
                    let Some(route) = routes
                        .get_mut(&old)
                        .filter(|route| route.socket.as_ref() == Some(address))
                    else {
                        continue;
                    };
                    (route.socket, route.changed) = (None, Instant::now());
                    if old.durable {
                        routes.remove(&old);
                    }
                }
            }
        }
    }

    pub(crate) fn forget_node(&mut self, node: u16) {
        self.peers.remove(&node);
        for address in self
            .sockets
            .keys()
            .filter(|address| address.node == node)
            .cloned()
            .collect::<Vec<_>>()
        {
            self.disconnect(&address);
        }
    }

    pub(crate) fn stored_ids(&self) -> impl Iterator<Item = u128> {
        self.stored.keys().copied()
    }

    pub(crate) fn set_stored(&mut self, id: u128, subscription: Option<Subscription>) {
        if let Some(old) = self.stored.remove(&id) {
            self.realm(&old.realm).stored.remove(&old);
        }
        if let Some(new) = subscription.filter(|new| new.durable).map(Arc::new) {
            self.realm(&new.realm).stored.insert(&new, None);
            self.stored.insert(id, new);
        }
    }

    pub(crate) fn evict_idle(&mut self) {
        self.realms.retain(|_, realm| {
            let idle: Vec<_> = realm
                .live
                .all()
                .filter(|route| route.socket.is_none() && route.changed.elapsed() >= IDLE_MAX)
                .map(|route| Arc::clone(&route.subscription))
                .collect();
            idle.iter().for_each(|old| realm.live.remove(old));
            let groups: BTreeSet<_> = realm
                .routes()
                .filter_map(|route| route.subscription.group.clone())
                .collect();
            realm.group_turns.retain(|group, _| groups.contains(group));
            realm.routes().next().is_some() || realm.producers.len() + realm.consumers.len() > 0
        });
    }
}

impl RealmView {
    /// The sockets that have registered a name.
    pub(crate) fn sockets(&self) -> BTreeSet<&Address> {
        self.producers
            .values()
            .chain(self.consumers.values())
            .flat_map(BTreeMap::keys)
            .collect()
    }

    /// An online durable subscription appears twice, online first.
    pub(crate) fn routes(&self) -> impl Iterator<Item = &Route> {
        self.live.all().chain(self.stored.all())
    }

    /// The part of [`Self::routes`] that belongs to one consumer.
    pub(crate) fn routes_of<'a>(&'a self, consumer: &'a str) -> impl Iterator<Item = &'a Route> {
        self.live.of(consumer).chain(self.stored.of(consumer))
    }

    /// The matching subscriptions, with one member of each group. `event` is in lower case.
    pub(crate) fn route(&mut self, producer: &str, event: &str) -> Vec<Route> {
        let (mut chosen, mut seen) = (Vec::new(), BTreeSet::new());
        let mut groups: BTreeMap<&String, Vec<&Route>> = BTreeMap::new();
        let candidates = [
            self.live.by_event.get(event),
            self.live.by_event.get(""),
            self.stored.by_event.get(event),
            self.stored.by_event.get(""),
        ];
        for route in candidates.into_iter().flatten().flat_map(BTreeMap::values) {
            let subscription = &route.subscription;
            if !subscription.matches(producer, event) || subscription.durable && !seen.insert(route.id) {
                continue;
            }
            match &subscription.group {
                Some(group) => groups.entry(group).or_default().push(route),
                None => chosen.push(route.clone()),
            }
        }
        for (group, mut members) in groups {
            if members.iter().any(|route| route.socket.is_some()) {
                members.retain(|route| route.socket.is_some());
            }
            members.sort_by_key(|route| route.changed);
            let turn = self.group_turns.entry(group.clone()).or_default();
            chosen.push(members[*turn % members.len()].clone());
            *turn += 1;
        }
        chosen
    }
}

fn add_name(names: &mut Names, name: &Name, address: &Address) {
    names
        .entry(name.name.clone())
        .or_default()
        .insert(address.clone(), name.id.clone());
}

fn remove_name(names: &mut Names, name: &Name, address: &Address) {
    if let Some(holders) = names.get_mut(&name.name) {
        holders.remove(address);
        if holders.is_empty() {
            names.remove(&name.name);
        }
    }
}

impl Routes {
    fn all(&self) -> impl Iterator<Item = &Route> {
        self.by_event.values().flat_map(BTreeMap::values)
    }

    fn of<'a>(&'a self, consumer: &'a str) -> impl Iterator<Item = &'a Route> {
        self.by_consumer
            .range((consumer.to_owned(), String::new(), 0)..)
            .take_while(move |(name, ..)| name == consumer)
            .filter_map(|(name, event, id)| self.by_event.get(event)?.get(&(*id, name.clone())))
    }

    fn get_mut(&mut self, subscription: &Subscription) -> Option<&mut Route> {
        self.by_event
            .get_mut(subscription.index_key())?
            .get_mut(&(subscription.id(), subscription.consumer.clone()))
    }

    fn insert(&mut self, subscription: &Arc<Subscription>, socket: Option<Address>) {
        let (id, event, consumer) = (
            subscription.id(),
            subscription.index_key(),
            &subscription.consumer,
        );
        let route = Route {
            id,
            subscription: Arc::clone(subscription),
            socket,
            changed: Instant::now(),
        };
        self.by_consumer.insert((consumer.clone(), event.to_owned(), id));
        self.by_event
            .entry(event.to_owned())
            .or_default()
            .insert((id, consumer.clone()), route);
    }

    fn remove(&mut self, subscription: &Subscription) {
        let (id, event, consumer) = (
            subscription.id(),
            subscription.index_key(),
            &subscription.consumer,
        );
        self.by_consumer.remove(&(consumer.clone(), event.to_owned(), id));
        if let Some(routes) = self.by_event.get_mut(event) {
            routes.remove(&(id, consumer.clone()));
            if routes.is_empty() {
                self.by_event.remove(event);
            }
        }
    }
}
