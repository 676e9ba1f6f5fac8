//! An in-memory network whose links can be delayed or blocked, for tests on paused time.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_raft::{PeerListener, PeerStream, PeerTransport};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

const BUFFER_BYTES: usize = 1 << 16;

/// A delay that outlasts every test.
pub(crate) const BLOCKED: Duration = Duration::from_secs(3_600);

/// Gives the delay of a write from its source node, target node and length.
type Delay = Box<dyn Fn(u16, u16, usize) -> Duration + Send>;

#[derive(Default)]
pub(crate) struct Links {
    listeners: Mutex<BTreeMap<u16, mpsc::UnboundedSender<PeerStream>>>,
    delay: Mutex<Option<Delay>>,
}

impl std::fmt::Debug for Links {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Links")
    }
}

impl Links {
    pub(crate) fn set_delay(&self, delay: impl Fn(u16, u16, usize) -> Duration + Send + 'static) {
        *self.delay.lock() = Some(Box::new(delay));
    }

    /// The writing and the reading end of one direction of a connection.
    fn pipe(self: &Arc<Self>, from: u16, to: u16) -> (Box<DuplexStream>, Box<DuplexStream>) {
        let ((writer, mut source), (mut sink, reader)) = (duplex(BUFFER_BYTES), duplex(BUFFER_BYTES));
        let (sent, mut in_flight) = mpsc::unbounded_channel();
        let links = Arc::clone(self);
        tokio::spawn(async move {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let Ok(bytes @ 1..) = source.read(&mut buffer).await {
                let delay = links.delay.lock();
                let delay = delay
                    .as_ref()
                    .map_or(Duration::ZERO, |delay| delay(from, to, bytes));
                drop(sent.send((Instant::now() + delay, buffer[..bytes].to_vec())));
            }
        });
        tokio::spawn(async move {
            while let Some((arrival, bytes)) = in_flight.recv().await {
                sleep_until(arrival).await;
                drop(sink.write_all(&bytes).await);
            }
        });
        (Box::new(writer), Box::new(reader))
    }
}

/// The transport of one node. The port of an address is its node's number.
#[derive(Debug)]
pub(crate) struct Endpoint(pub(crate) Arc<Links>, pub(crate) u16);

impl PeerTransport for Endpoint {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<PeerStream>> {
        Box::pin(async move {
            let Self(links, from) = self;
            let to = address.rsplit(':').next().unwrap().parse().unwrap();
            let ((output, requests), (responses, input)) = (links.pipe(*from, to), links.pipe(to, *from));
            let accepted = PeerStream {
                input: requests,
                output: responses,
            };
            let listeners = links.listeners.lock();
            let sent = listeners
                .get(&to)
                .and_then(|listener| listener.send(accepted).ok());
            sent.ok_or(io::ErrorKind::ConnectionRefused)?;
            Ok(PeerStream { input, output })
        })
    }

    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        let (sender, accepted) = mpsc::unbounded_channel();
        self.0.listeners.lock().insert(self.1, sender);
        Box::pin(async { Ok(Box::new(Listener(accepted.into())) as Box<dyn PeerListener>) })
    }
}

#[derive(Debug)]
struct Listener(tokio::sync::Mutex<mpsc::UnboundedReceiver<PeerStream>>);

impl PeerListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(PeerStream, String)>> {
        Box::pin(async { Ok((self.0.lock().await.recv().await.unwrap(), self.address())) })
    }

    fn address(&self) -> String {
        "memory".to_owned()
    }
}
