//! A network in memory. On a real socket, the paused clock would run ahead of the data.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_raft::{PeerListener, PeerStream, PeerTransport};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

const BUFFER_BYTES: usize = 256 << 10;

/// Requests take time, so that timers and faults can fall between their steps.
const LATENCY: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct Network {
    /// The node and the accept queue at each address.
    listeners: Mutex<BTreeMap<String, (usize, mpsc::UnboundedSender<PeerStream>)>>,
    /// Data from the first node of each pair to the second is held back.
    pub(super) cut: watch::Sender<BTreeSet<[usize; 2]>>,
    /// Added to [`LATENCY`], without limiting the rate.
    pub(super) extra_latency: watch::Sender<Duration>,
}

impl Network {
    /// The writing and the reading end of one direction of a connection.
    fn pipe(&self, nodes: [usize; 2]) -> (Box<DuplexStream>, Box<DuplexStream>) {
        let ((writer, mut source), (mut sink, reader)) = (duplex(BUFFER_BYTES), duplex(BUFFER_BYTES));
        let mut cut = self.cut.subscribe();
        let is_open = move |cut: &BTreeSet<[usize; 2]>| !cut.contains(&nodes);
        let extra_latency = self.extra_latency.subscribe();
        let (sender, mut in_transit) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut buffer = Vec::with_capacity(BUFFER_BYTES);
            loop {
                buffer.clear();
                let bytes = source.read_buf(&mut buffer).await.unwrap_or(0);
                sleep(LATENCY).await;
                drop(cut.wait_for(is_open).await);
                let due = Instant::now() + *extra_latency.borrow();
                if bytes == 0 || sender.send((due, buffer.clone())).is_err() {
                    return;
                }
            }
        });
        tokio::spawn(async move {
            while let Some((due, chunk)) = in_transit.recv().await {
                if due > Instant::now() {
                    sleep_until(due).await;
                }
                if sink.write_all(&chunk).await.is_err() {
                    return;
                }
            }
        });
        (Box::new(writer), Box::new(reader))
    }
}

/// The transport of one node.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) network: Arc<Network>,
    pub(super) node: usize,
}

impl PeerTransport for Endpoint {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<PeerStream>> {
        Box::pin(async move {
            let listeners = self.network.listeners.lock();
            let (peer, queue) = listeners.get(address).ok_or(io::ErrorKind::ConnectionRefused)?;
            let (output, requests) = self.network.pipe([self.node, *peer]);
            let (responses, input) = self.network.pipe([*peer, self.node]);
            let accepted = PeerStream {
                input: requests,
                output: responses,
            };
            queue
                .send(accepted)
                .map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(PeerStream { input, output })
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        let (queue, accepted) = mpsc::unbounded_channel();
        let mut listeners = self.network.listeners.lock();
        listeners.insert(address.to_owned(), (self.node, queue));
        let listener: Box<dyn PeerListener> = Box::new(Listener {
            address: address.to_owned(),
            accepted: accepted.into(),
        });
        Box::pin(async { Ok(listener) })
    }
}

#[derive(Debug)]
struct Listener {
    address: String,
    accepted: tokio::sync::Mutex<mpsc::UnboundedReceiver<PeerStream>>,
}

impl PeerListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(PeerStream, String)>> {
        Box::pin(async {
            let stream = self.accepted.lock().await.recv().await;
            Ok((stream.ok_or(io::ErrorKind::NotConnected)?, "memory".to_owned()))
        })
    }

    fn address(&self) -> String {
        self.address.clone()
    }
}
