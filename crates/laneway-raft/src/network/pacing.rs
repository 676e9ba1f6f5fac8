//! Batches the appends that no commit waits for.
//!
//! An append costs its follower a wake-up, and a sync if it has entries, whatever its size. On a busy stream two kinds are
//! therefore sent only once per [`INTERVAL`]: those that carry nothing but the commit index, and those to a *spare* follower,
//! whose last response came after a quorum's. A spare follower that responds first stops being one.
//!
//! This only delays messages, so safety does not depend on it.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::time::Duration;

use futures_util::stream::{Fuse, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::types::{LogId, Payload, Types};

/// Longest delay of an append, and so of a commit when a follower of the quorum stalls.
const INTERVAL: Duration = Duration::from_millis(20);

/// Appends that a stream sends without any delay after it was idle.
const BURST: u32 = 32;

/// After an append of this size the follower may be catching up, so the next one is not delayed.
const FULL_BYTES: usize = 1 << 20;
const FULL_ENTRIES: usize = 128;

type Request = AppendEntriesRequest<Types>;

/// What the replication streams of one group know of each other.
#[derive(Debug, Default)]
pub(crate) struct Pacing(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    /// Nothing is delayed while this is empty.
    voters: BTreeSet<u64>,
    matched: BTreeMap<u64, LogId>,
    spare: BTreeSet<u64>,
    /// Followers must learn of this commit index at once.
    announced: Option<u64>,
}

impl Pacing {
    pub(crate) fn set_voters(&self, voters: BTreeSet<u64>) {
        self.0.send_if_modified(|state| {
            let changed = state.voters != voters;
            if changed {
                *state = State {
                    voters,
                    ..State::default()
                };
            }
            changed
        });
    }

    pub(crate) fn announce(&self, index: u64) {
        self.0.send_modify(|state| state.announced = Some(index));
    }

    pub(super) fn record_match(&self, peer: u64, id: LogId) {
        self.0.send_if_modified(|state| {
            if !state.voters.contains(&peer) || state.matched.get(&peer) >= Some(&id) {
                return false;
            }
            let ahead = state.matched.values().filter(|other| **other >= id).count();
            state.matched.insert(peer, id);
            // The leader completes the quorum.
            if ahead >= state.voters.len() / 2 {
                state.spare.insert(peer);
                false
            } else {
                state.spare.remove(&peer)
            }
        });
    }

    /// Any other follower may be needed now.
    pub(super) fn stream_ended(&self) {
        self.0.send_modify(|state| state.spare.clear());
    }
}

/// The appends to one follower.
pub(super) struct Paced<S> {
    requests: Fuse<S>,
    gate: Gate,
    was_full: bool,
}

/// A token bucket for the appends that may wait.
struct Gate {
    peer: u64,
    state: watch::Receiver<State>,
    /// When the bucket is full again.
    full_at: Instant,
    /// Reused, because postponing a timer is cheaper than starting one.
    timer: Pin<Box<Sleep>>,
    sent_commit: Option<u64>,
}

impl<S: Stream<Item = Request> + Unpin> Paced<S> {
    pub(super) fn new(requests: S, peer: u64, pacing: &Pacing) -> Self {
        let now = Instant::now();
        let gate = Gate {
            peer,
            state: pacing.0.subscribe(),
            full_at: now,
            timer: Box::pin(sleep_until(now)),
            sent_commit: None,
        };
        Self {
            requests: requests.fuse(),
            gate,
            was_full: false,
        }
    }

    /// The next append to send. Not cancel safe.
    pub(super) async fn next(&mut self) -> Option<Request> {
        if !self.was_full {
            // openraft builds a request when it is polled, from all entries so far.
            let peer = self.gate.peer;
            self.gate.wait_while(|state| state.spare.contains(&peer)).await;
        }
        let mut request = self.requests.next().await?;
        while request.entries.is_empty() {
            tokio::select! {
                biased;
                later = self.requests.next() => match later {
                    Some(later) => request = later,
                    None => break,
                },
                () = self.gate.wait_while(|state| !state.voters.is_empty()) => break,
            }
        }
        self.was_full = is_full(&request);
        self.gate.take_token(&request);
        Some(request)
    }
}

impl Gate {
    /// Waits for a token, as long as `may_wait` holds and no announcement is due.
    async fn wait_while(&mut self, may_wait: impl Fn(&State) -> bool) {
        let now = Instant::now();
        let delay = self
            .full_at
            .saturating_duration_since(now + INTERVAL * (BURST - 1));
        let is_urgent = |state: &State| !may_wait(state) || state.announced > self.sent_commit;
        if delay.is_zero() || is_urgent(&self.state.borrow()) {
            return;
        }
        self.timer.as_mut().reset(now + delay);
        tokio::select! {
            biased;
            () = &mut self.timer => {}
            _ = self.state.wait_for(is_urgent) => {}
        }
    }

    fn take_token(&mut self, request: &Request) {
        let now = Instant::now();
        self.full_at = (self.full_at.max(now) + INTERVAL).min(now + INTERVAL * BURST);
        self.sent_commit = request.leader_commit.map(|id| id.index);
    }
}

fn is_full(request: &Request) -> bool {
    let bytes = request.entries.iter().map(|entry| match &entry.payload {
        Payload::Normal(body) => body.0.len(),
        Payload::Blank | Payload::Membership(_) => 0,
    });
    request.entries.len() >= FULL_ENTRIES || bytes.sum::<usize>() >= FULL_BYTES
}
