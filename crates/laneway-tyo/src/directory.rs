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

/// By `Subscription::index_key`, then by subscription id and consumer name.
type Routes = BTreeMap<String, BTreeMap<(u128, String), Route>>;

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
            Registration::Subscription(new) => {
                add_route(&mut self.realm(&new.realm).live, new, Some(address.clone()))
            }
        }
        self.sockets
            .entry(address.clone())
            .or_default()
            .push(registration);
    }

    pub(crate) fn unsubscribe(&mut self, address: &Address, old: &Arc<Subscription>) {
        if let Some(routes) = self.realm(&old.realm).live.get_mut(old.index_key()) {
            routes.remove(&(old.id(), old.consumer.clone()));
        }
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
                    let Some(routes) = self.realm(&old.realm).live.get_mut(old.index_key()) else {
                        continue;
                    };
                    let key = (old.id(), old.consumer.clone());
                    let Some(route) = routes
                        .get_mut(&key)
                        .filter(|route| route.socket.as_ref() == Some(address))
                    else {
                        continue;
                    };
                    (route.socket, route.changed) = (None, Instant::now());
                    if old.durable {
                        routes.remove(&key);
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

    pub(crate) fn set_stored(&mut self, revision: u64, subscriptions: Vec<Subscription>) {
        self.stored_revision = revision;
        self.realms.values_mut().for_each(|realm| realm.stored.clear());
        for subscription in subscriptions
            .into_iter()
            .filter(|subscription| subscription.durable)
        {
            add_route(
                &mut self.realm(&subscription.realm).stored,
                &Arc::new(subscription),
                None,
            );
        }
    }

    pub(crate) fn evict_idle(&mut self) {
        self.realms.retain(|_, realm| {
            realm.live.retain(|_, routes| {
                routes.retain(|_, route| route.socket.is_some() || route.changed.elapsed() < IDLE_MAX);
                !routes.is_empty()
            });
            let groups: BTreeSet<_> = realm
                .routes()
                .filter_map(|route| route.subscription.group.clone())
                .collect();
            realm.group_turns.retain(|group, _| groups.contains(group));
            realm.live.len() + realm.stored.len() + realm.producers.len() + realm.consumers.len() > 0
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
        self.live
            .values()
            .chain(self.stored.values())
            .flat_map(BTreeMap::values)
    }

    /// The matching subscriptions, with one member of each group. `event` is in lower case.
    pub(crate) fn route(&mut self, producer: &str, event: &str) -> Vec<Route> {
        let (mut chosen, mut seen) = (Vec::new(), BTreeSet::new());
        let mut groups: BTreeMap<&String, Vec<&Route>> = BTreeMap::new();
        let candidates = [
            self.live.get(event),
            self.live.get(""),
            self.stored.get(event),
            self.stored.get(""),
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

fn add_route(routes: &mut Routes, subscription: &Arc<Subscription>, socket: Option<Address>) {
    let route = Route {
        id: subscription.id(),
        subscription: Arc::clone(subscription),
        socket,
        changed: Instant::now(),
    };
    routes
        .entry(subscription.index_key().to_owned())
        .or_default()
        .insert((route.id, subscription.consumer.clone()), route);
}
