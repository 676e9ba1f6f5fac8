//! Keeps one outgoing connection to a peer open, and redials with backoff whenever it ends.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::Rng;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::Inner;
use super::client::{Client, PeerCallError, write_frames};
use super::connect::Dialed;
use super::frame::{FrameError, read_frame};
use super::handshake::{Class, HandshakeError, Refused};
use crate::polling::rare_event;

/// Longest wait for a connection and for its handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The first wait before redialling. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(5);

const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// After this many failures in a row, a warning is logged only when the reason changes.
const ATTEMPTS_LOGGED: u32 = 1;

/// Nodes that start together do not listen at the same moment, so a closed port is no fault at first.
const START_GRACE: Duration = Duration::from_secs(5);

/// The connection to one peer for one class of traffic, across reconnects.
#[derive(Debug)]
pub(super) struct Link {
    node: u16,
    class: Class,
    pub(super) address: String,
    state: Mutex<State>,
    /// Ends the backoff early.
    retry: Notify,
}

#[derive(Debug)]
enum State {
    Up(Arc<Client>),
    /// With the reason, which failed calls report.
    Down(String),
}

impl Link {
    pub(super) fn new(node: u16, class: Class, address: String) -> Self {
        Self {
            node,
            class,
            address,
            state: Mutex::new(State::Down("no attempt has ended yet".to_owned())),
            retry: Notify::new(),
        }
    }

    /// The connection, if the peer has this Raft id. `None` accepts any.
    pub(super) fn client(&self, raft_id: Option<u64>) -> Result<Arc<Client>, PeerCallError> {
        let node = self.node;
        let reason = match &*self.state.lock() {
            State::Up(client) if raft_id.is_none_or(|wanted| wanted == client.raft_id) => {
                return Ok(Arc::clone(client));
            }
            State::Up(_) => "it runs on another data directory".to_owned(),
            State::Down(reason) => reason.clone(),
        };
        Err(PeerCallError::NotConnected { node, reason })
    }

    /// Fails the calls in flight, after the link's task was aborted.
    pub(super) fn close(&self, reason: &str) {
        let state = std::mem::replace(&mut *self.state.lock(), State::Down(reason.to_owned()));
        if let State::Up(client) = state {
            client.close(reason);
        }
    }

    pub(super) fn retry_now(&self) {
        self.retry.notify_one();
    }

    /// Keeps the connection up until the node stops.
    pub(super) async fn run(self: Arc<Self>, inner: Arc<Inner>) {
        let mut backoff = BACKOFF_MIN;
        let mut failures = 0;
        let mut starts_until = Some(Instant::now() + START_GRACE);
        let mut is_first = true;
        loop {
            let end = self.connect_and_run(&inner).await;
            if matches!(end.reason, Reason::Stopping) {
                *self.state.lock() = State::Down(end.reason.to_string());
                return;
            }
            let reason = end.reason.to_string();
            if end.was_up {
                (backoff, failures, starts_until) = (BACKOFF_MIN, 0, None);
                self.log_end(&inner, &reason);
            } else if end.reason.is_port_closed() && starts_until > Some(Instant::now()) {
                if std::mem::take(&mut is_first) && self.class == Class::Control {
                    tracing::info!(
                        node = self.node,
                        address = self.address,
                        "waiting for peer to start"
                    );
                }
            } else {
                failures += 1;
                self.log_attempt(&inner, failures, &end.reason);
            }
            *self.state.lock() = State::Down(reason);
            if self.class == Class::Control {
                let (gone, refusal) = (end.reason.is_port_closed(), end.reason.rejection());
                inner.peer_down(&self, self.node, gone, refusal);
            }
            let jitter = rand::rng().random_range(0.5..1.0);
            tokio::select! {
                () = tokio::time::sleep(backoff.mul_f64(jitter)) => {}
                () = inner.stopping.cancelled() => return,
                () = self.retry.notified() => backoff = BACKOFF_MIN,
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    fn log_end(&self, inner: &Inner, reason: &str) {
        // The three connections to a peer usually fail together, so one line is enough.
        if self.class != Class::Control {
            tracing::debug!(node = self.node, class = ?self.class, reason, "connection to peer ended");
        } else if let Some(left_out) = inner.should_log(&format!("node {}", self.node), "ended") {
            tracing::info!(node = self.node, reason, left_out, "connection to peer ended");
        }
    }

    fn log_attempt(&self, inner: &Inner, failures: u32, why: &Reason) {
        let reason = why.to_string();
        let same = matches!(&*self.state.lock(), State::Down(last) if *last == reason);
        let address = &self.address;
        if self.class != Class::Control || (failures > ATTEMPTS_LOGGED && same) {
            tracing::debug!(node = self.node, class = ?self.class, address, reason, "cannot connect to peer");
        } else if let Some(left_out) = inner.should_log(&format!("node {}", self.node), why.kind()) {
            tracing::warn!(
                node = self.node,
                address,
                reason,
                left_out,
                "cannot connect to peer"
            );
        }
    }

    /// Connects and serves the connection until it ends.
    async fn connect_and_run(&self, inner: &Arc<Inner>) -> End {
        let end = |reason| End {
            was_up: false,
            reason,
        };
        let connecting = async {
            let dialed = inner.dial(&self.address, self.class, self.node).await?;
            inner.check_peer(self.node, &dialed.peer)?;
            Ok::<_, Reason>(dialed)
        };
        let connected = tokio::select! {
            connected = timeout(CONNECT_TIMEOUT, connecting) => connected,
            () = inner.stopping.cancelled() => return end(Reason::Stopping),
        };
        let Dialed {
            mut stream,
            peer: welcome,
            offer,
        } = match connected {
            Ok(Ok(connected)) => connected,
            Ok(Err(reason)) => return end(reason),
            Err(_) => return end(Reason::TimedOut),
        };
        let requests = Arc::clone(&inner.requests);
        let (client, frames) = Client::new(welcome.raft_id, self.node, self.class.body_bytes_max(), requests);
        *self.state.lock() = State::Up(Arc::clone(&client));
        if self.class == Class::Control {
            inner.peer_up(self, self.node, &welcome);
        }
        tracing::debug!(node = self.node, class = ?self.class, "connected to peer");
        let body_max = self.class.response_bytes_max();
        let reading = async {
            loop {
                match read_frame(&mut stream.input, body_max).await {
                    Ok(frame) => client.dispatch(frame),
                    Err(error) => return error,
                }
            }
        };
        let writing = write_frames(frames, &mut stream.output, self.class.body_bytes_max());
        let dismissed = async {
            tokio::select! {
                refused = inner.incompatible_with(&welcome, offer) => Reason::Refused(refused),
                refused = inner.until_fenced(welcome.raft_id) => Reason::Refused(refused),
                () = inner.stopping.cancelled() => Reason::Stopping,
            }
        };
        let reason = tokio::select! {
            error = reading => Reason::Frame(error),
            written = writing => written.err().map_or(Reason::Stopping, Reason::Frame),
            reason = rare_event(dismissed) => reason,
        };
        client.close(&reason.to_string());
        End { was_up: true, reason }
    }
}

/// How one attempt to connect, or the connection that it made, ended.
struct End {
    was_up: bool,
    reason: Reason,
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum Reason {
    #[error("{0}")]
    Connect(#[source] io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("{0}")]
    Refused(Refused),
    #[error("connecting took longer than {} s", CONNECT_TIMEOUT.as_secs())]
    TimedOut,
    #[error(transparent)]
    Frame(FrameError),
    #[error("this node stops")]
    Stopping,
}

impl Reason {
    /// The key by which log lines are rate-limited.
    fn kind(&self) -> &'static str {
        match self {
            Self::Connect(_) if self.is_port_closed() => "gone",
            Self::Connect(_) => "connect",
            Self::Handshake(HandshakeError::RefusedByPeer(refused)) => refused.kind(),
            Self::Handshake(_) => "handshake",
            Self::Refused(refused) => refused.kind(),
            Self::TimedOut => "slow",
            Self::Frame(_) => "frame",
            Self::Stopping => "stopping",
        }
    }

    /// The peer's reason, if it rejected the handshake.
    fn rejection(&self) -> Option<String> {
        match self {
            Self::Handshake(HandshakeError::RefusedByPeer(refused)) => Some(refused.to_string()),
            _ => None,
        }
    }

    /// No process listens at the address.
    fn is_port_closed(&self) -> bool {
        matches!(self, Self::Connect(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

impl From<Refused> for Reason {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}
