//! The address book: the current peers by node number, and the connections to each.
//!
//! A peer has one [`Link`] per traffic [`Class`]. Links are started and stopped here when nodes join, leave
//! or change their address.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::handshake::Class;
use super::limiter::{Limiter, Limits};
use super::link::Link;
use super::{Inner, PeerView, Peers};

#[derive(Default)]
pub(super) struct Book(watch::Sender<BTreeMap<u16, Peer>>);

#[derive(Default)]
struct Peer {
    address: String,
    /// The state of the control connection, as [`Peers::view`] shows it.
    view: watch::Sender<PeerView>,
    /// The outgoing connections, each with the task that dials it.
    links: BTreeMap<Class, (Arc<Link>, AbortHandle)>,
    /// The limits on what this peer sends here. They outlive a change of its address.
    limiters: BTreeMap<Class, Arc<Limiter>>,
}

impl Book {
    pub(super) fn nodes(&self) -> Vec<u16> {
        self.0.borrow().keys().copied().collect()
    }

    pub(super) fn view(&self, node: u16) -> Option<watch::Sender<PeerView>> {
        Some(self.0.borrow().get(&node)?.view.clone())
    }

    /// Replaces the view of `node` and returns the old one, unless `link` has been replaced.
    ///
    /// An aborted task runs on until it yields, and must not overwrite what the new link has reported.
    pub(super) fn report(&self, node: u16, link: &Link, view: PeerView) -> Option<PeerView> {
        let peers = self.0.borrow();
        let peer = peers.get(&node)?;
        let (current, _) = peer.links.get(&Class::Control)?;
        std::ptr::eq(Arc::as_ptr(current), link).then(|| peer.view.send_replace(view))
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
            let task = inner.spawn_loop("peer dialer", Arc::clone(&link).run(Arc::clone(inner)));
            self.links.insert(class, (link, task));
            self.limiters
                .entry(class)
                .or_insert_with(|| Limiter::new(Limits::of(class, inner.window_bytes)));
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
        self.incoming
            .lock()
            .retain(|(node, _), _| addresses.contains_key(node));
    }
}

impl Peers {
    /// Replaces the addresses of the other nodes. Connections to unchanged ones stay open.
    pub fn set_addresses(&self, addresses: &BTreeMap<u16, String>) {
        self.inner.set_addresses(addresses);
    }

    /// Drops the connections to `node` and dials its address again, which may lead to another process by now.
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

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Duration;

    use bytes::Bytes;
    use futures_util::future::BoxFuture;
    use tokio::sync::Barrier;

    use super::*;
    use crate::peer::{
        GENERATION_TAKEOVER, NodeIntroduction, PeerListener, PeerOptions, PeerService, PeerStream,
        PeerTransport, TcpTransport,
    };

    /// Dialling "old" blocks its thread between two waits at the barrier, like a preempted task, and then
    /// fails.
    #[derive(Debug)]
    struct Preempted(Barrier);

    impl PeerTransport for Preempted {
        fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<PeerStream>> {
            match address {
                "never" => Box::pin(std::future::pending()),
                "old" => {
                    let wait = || tokio::runtime::Handle::current().block_on(self.0.wait());
                    tokio::task::block_in_place(|| (wait(), wait()));
                    Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
                }
                _ => TcpTransport.connect(address),
            }
        }

        fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
            TcpTransport.listen(address)
        }
    }

    impl PeerService for Preempted {
        fn call(&self, _node: u16, _body: Bytes) -> BoxFuture<'_, Result<Vec<Bytes>, String>> {
            Box::pin(async { Ok(Vec::new()) })
        }

        fn reverted(&self, _raft_id: u64, _reason: String) {}
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn replaced_link_does_not_overwrite_the_view() {
        let transport = Arc::new(Preempted(Barrier::new(Class::ALL.len() + 1)));
        let start = |node: u16, listen: &str, peer: &str| {
            let options = PeerOptions {
                introduction: NodeIntroduction {
                    cluster: "test".to_owned(),
                    cluster_id: 7,
                    fingerprint: 9,
                    raft_id: crate::node_id(node, 42),
                    process: 5,
                    founded: true,
                    has_data_aside: false,
                },
                addresses: BTreeMap::from([(3 - node, peer.to_owned())]),
                listen: listen.to_owned(),
                takeover: GENERATION_TAKEOVER,
            };
            Peers::start(transport.clone(), options, transport.clone())
        };
        let address = format!("127.0.0.1:{}", laneway_rig::free_port().unwrap());
        let _two = start(2, &address, "never").await.unwrap();
        let one = start(1, "127.0.0.1:0", "old").await.unwrap();
        transport.0.wait().await;
        let old = Arc::downgrade(&one.inner.book.link((2, Class::Control)).unwrap());

        one.set_addresses(&BTreeMap::from([(2, address)]));
        let mut view = one.view(2).unwrap();
        view.wait_for(|view| view.peer.is_some()).await.unwrap();
        transport.0.wait().await;
        while old.strong_count() > 0 {
            tokio::task::yield_now().await;
        }

        one.call_small(2, Duration::from_secs(20), Vec::new())
            .await
            .unwrap();
        let view = view.borrow().clone();
        assert!(view.peer.is_some(), "the peer responds, but its view is {view:?}");
    }
}
