//! The address book: the current peers and the links to each.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::handshake::Class;
use super::limiter::{Limiter, Limits};
use super::link::Link;
use super::{Inner, PeerView, Peers, lock};

#[derive(Default)]
pub(super) struct Book(watch::Sender<BTreeMap<u16, Peer>>);

#[derive(Default)]
struct Peer {
    address: String,
    view: watch::Sender<PeerView>,
    links: BTreeMap<Class, (Arc<Link>, AbortHandle)>,
    limiters: BTreeMap<Class, Arc<Limiter>>,
}

impl Book {
    pub(super) fn nodes(&self) -> Vec<u16> {
        self.0.borrow().keys().copied().collect()
    }

    pub(super) fn view(&self, node: u16) -> Option<watch::Sender<PeerView>> {
        Some(self.0.borrow().get(&node)?.view.clone())
    }

    pub(super) fn link(&self, (node, class): (u16, Class)) -> Option<Arc<Link>> {
        Some(Arc::clone(&self.0.borrow().get(&node)?.links.get(&class)?.0))
    }

    pub(super) fn limiter(&self, (node, class): (u16, Class)) -> Option<Arc<Limiter>> {
        self.0.borrow().get(&node)?.limiters.get(&class).cloned()
    }
}

impl Peer {
    fn connect(&mut self, inner: &Arc<Inner>, node: u16, address: &str) {
        self.disconnect("its address changed");
        address.clone_into(&mut self.address);
        for class in Class::ALL {
            let link = Arc::new(Link::new(node, class, address.to_owned()));
            let task = tokio::spawn(Arc::clone(&link).run(Arc::clone(inner)));
            self.links.insert(class, (link, task.abort_handle()));
            self.limiters
                .entry(class)
                .or_insert_with(|| Limiter::new(Limits::of(class)));
        }
    }

    fn disconnect(&mut self, reason: &str) {
        for (link, task) in std::mem::take(&mut self.links).into_values() {
            task.abort();
            link.close(reason);
        }
        self.view.send_replace(PeerView::default());
    }
}

impl Inner {
    pub(super) fn set_addresses(self: &Arc<Self>, addresses: &BTreeMap<u16, String>) {
        self.book.0.send_modify(|peers| {
            peers.retain(|node, peer| {
                let stays = addresses.contains_key(node);
                if !stays {
                    peer.disconnect("it was removed from the cluster");
                }
                stays
            });
            for (node, address) in addresses {
                let peer = peers.entry(*node).or_default();
                if peer.address != *address {
                    peer.connect(self, *node, address);
                }
            }
        });
        lock(&self.incoming).retain(|(node, _), _| addresses.contains_key(node));
    }
}

impl Peers {
    /// Replaces the addresses of the other nodes. Connections to unchanged ones stay open.
    pub fn set_addresses(&self, addresses: &BTreeMap<u16, String>) {
        self.inner.set_addresses(addresses);
    }

    /// Drops the connections to `node` and dials its address again, which may lead to another process by now.
    #[doc(hidden)]
    pub fn reconnect(&self, node: u16) {
        self.inner.book.0.send_modify(|peers| {
            if let Some(peer) = peers.get_mut(&node) {
                peer.disconnect("it stopped responding");
                peer.connect(&self.inner, node, &peer.address.clone());
            }
        });
    }

    /// Runs `task` for every present and future peer, and aborts it when the peer is removed. Never returns.
    pub async fn for_each_node<F>(&self, task: impl Fn(u16) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut changes = self.inner.book.0.subscribe();
        let mut tasks = BTreeMap::new();
        loop {
            let nodes = self.inner.book.nodes();
            tasks.retain(|node, _| nodes.contains(node));
            for node in nodes {
                tasks
                    .entry(node)
                    .or_insert_with(|| JoinSet::from_iter([task(node)]));
            }
            // `self` keeps the sender alive.
            let _ = changes.changed().await;
        }
    }
}
