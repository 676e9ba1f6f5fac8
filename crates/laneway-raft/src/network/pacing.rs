//! Batches the appends that no commit waits for.
//!
//! Whatever its size, an append costs its follower a wake-up, and a sync if it has entries. So a node that
//! sends many (see [`Cadence`]) delays two kinds until the next multiple of [`INTERVAL`], when those of all
//! groups leave together:
//!
//! * appends that carry only the commit index;
//! * appends to a *spare* follower, whose last response came after a quorum's. A spare follower that responds
//!   first stops being one.
//!
//! This only delays messages, so safety does not depend on it.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{Fuse, Stream, StreamExt};
use openraft::async_runtime::watch::{WatchReceiver, WatchSender};
use tokio::time::{Instant, Sleep, sleep_until};

use super::{Cadence, Request};
use crate::runtime::watch;
use crate::timers::Timers;
use crate::types::{LogId, Payload};

/// Longest delay of an append, and so of a commit when a follower of the quorum stalls.
const INTERVAL: Duration = Duration::from_millis(50);

/// The shortest time between two appends that [`Pacing::announce`] brings forward, per group and follower.
const ANNOUNCEMENT_GAP: Duration = Duration::from_millis(5);

/// An append of this size gains nothing from waiting, and its follower may be catching up.
const FULL_BYTES: usize = 1 << 20;
const FULL_ENTRIES: usize = 128;

/// The state that the replication streams of one group share.
#[derive(Debug, Default)]
pub(crate) struct Pacing(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    /// Nothing is delayed while this is empty.
    voters: BTreeSet<u64>,
    /// The last entry that each follower has acknowledged.
    matched: BTreeMap<u64, LogId>,
    spare: BTreeSet<u64>,
    /// Followers must learn of this commit index at once.
    announced: Option<u64>,
}

impl Pacing {
    pub(crate) fn set_voters(&self, voters: &BTreeSet<u64>) {
        self.0.send_if_modified(|state| {
            let changed = state.voters != *voters;
            if changed {
                *state = State {
                    voters: voters.clone(),
                    ..State::default()
                };
            }
            changed
        });
    }

    pub(crate) fn announce(&self, index: u64) {
        self.0.send_modify(|state| state.announced = Some(index));
    }

    /// Records an acknowledgment, and decides whether `peer` is spare.
    pub(super) fn record_match(&self, peer: u64, id: LogId) {
        self.0.send_if_modified(|state| {
            if !state.voters.contains(&peer) || state.matched.get(&peer) >= Some(&id) {
                return false;
            }
            let ahead = state.matched.values().filter(|other| **other >= id).count();
            state.matched.insert(peer, id);
            // Half the voters and the leader are a quorum, so the commit did not need this response.
            if ahead >= state.voters.len() / 2 {
                state.spare.insert(peer);
                false
            } else {
                state.spare.remove(&peer)
            }
        });
    }

    /// Clears the spare followers, because the quorum may now need any of them.
    pub(super) fn stream_ended(&self) {
        self.0.send_modify(|state| state.spare.clear());
    }
}

/// The stream of appends to one follower, with delays applied.
pub(super) struct Paced<S> {
    requests: Fuse<S>,
    gate: Gate,
    /// Built by openraft and not sent yet.
    delayed: Option<Request>,
    /// The index of the log's last entry, and that of the last one sent.
    appended: watch::Receiver<Option<u64>>,
    sent: Option<u64>,
}

/// Holds back the appends that may wait.
struct Gate {
    peer: u64,
    state: watch::Receiver<State>,
    cadence: Arc<Cadence>,
    /// The tick at which the current wait ends.
    due: Option<Instant>,
    /// Reused, because postponing a timer is cheaper than starting one.
    timer: Pin<Box<Sleep>>,
    /// The commit index in the last append that was sent.
    sent_commit: Option<u64>,
    /// The earliest time for an append that [`Pacing::announce`] brings forward.
    next_announcement: Instant,
}

impl<S: Stream<Item = Request> + Unpin> Paced<S> {
    pub(super) fn new(requests: S, peer: u64, timers: &Timers) -> Self {
        let now = Instant::now();
        let gate = Gate {
            peer,
            state: timers.pacing.0.subscribe(),
            cadence: Arc::clone(&timers.cadence),
            due: None,
            timer: Box::pin(sleep_until(now)),
            sent_commit: None,
            next_announcement: now,
        };
        Self {
            requests: requests.fuse(),
            gate,
            delayed: None,
            appended: timers.appended.subscribe(),
            sent: None,
        }
    }

    /// The next append to send. Cancel safe.
    ///
    /// While appends are `in_flight`, openraft is polled only once there are new entries, so that the commit
    /// index travels with those and costs no append of its own. If openraft still builds an empty append,
    /// that is sent at once.
    pub(super) async fn next(&mut self, in_flight: bool) -> Option<Request> {
        if self.delayed.is_none() {
            if in_flight {
                let sent = self.sent;
                let has_unsent = move |last: &Option<u64>| last.is_none() || *last > sent;
                // This cannot fail, because `Timers` holds the sender.
                let _ = self.appended.wait_until(has_unsent).await;
                self.gate.wait(true).await;
            }
            self.delayed = Some(self.requests.next().await?);
            if !in_flight {
                // It has not waited above, so an earlier deadline does not apply to it.
                self.gate.due = None;
            }
        }
        loop {
            let delayed = self.delayed.as_mut()?;
            let has_entries = !delayed.entries.is_empty();
            if is_full(delayed) || in_flight && !has_entries {
                break;
            }
            // openraft builds a request from all entries so far when polled, so poll again after the wait.
            tokio::select! {
                biased;
                Some(later) = self.requests.next(), if !has_entries => merge(delayed, later),
                () = self.gate.wait(has_entries) => {
                    if self.gate.due.is_some() && let Some(Some(later)) = self.requests.next().now_or_never() {
                        merge(delayed, later);
                    }
                    break;
                }
            }
        }
        let request = self.delayed.take()?;
        let last = request.entries.last().map(|entry| entry.log_id);
        self.sent = last.or(request.prev_log_id).map(|id| id.index);
        self.gate.record_sent(&request);
        Some(request)
    }
}

impl Gate {
    /// Returns when an append with or without entries is due.
    async fn wait(&mut self, has_entries: bool) {
        let may_wait = |state: &State| {
            if has_entries {
                state.spare.contains(&self.peer)
            } else {
                !state.voters.is_empty()
            }
        };
        loop {
            let now = Instant::now();
            let is_announced = {
                let state = self.state.borrow_and_update();
                if !may_wait(&state) || !self.cadence.is_busy(now) {
                    return;
                }
                state.announced > self.sent_commit
            };
            let tick = self.cadence.next_tick(now, INTERVAL);
            let mut due = *self.due.get_or_insert(tick);
            if is_announced {
                due = due.min(self.next_announcement);
            }
            if due <= now {
                return;
            }
            self.timer.as_mut().reset(due);
            tokio::select! {
                biased;
                () = &mut self.timer => return,
                _ = self.state.changed() => {}
            }
        }
    }

    fn record_sent(&mut self, request: &Request) {
        let now = Instant::now();
        self.cadence.count_append(now);
        self.due = None;
        if self.state.borrow_watched().announced > self.sent_commit {
            self.next_announcement = now + ANNOUNCEMENT_GAP;
        }
        self.sent_commit = request.leader_commit.map(|id| id.index);
    }
}

/// `later` is the next request of the same stream, so its entries follow those of `request`.
fn merge(request: &mut Request, later: Request) {
    request.entries.extend(later.entries);
    request.leader_commit = later.leader_commit;
}

fn is_full(request: &Request) -> bool {
    let bytes = request.entries.iter().map(|entry| match &entry.payload {
        Payload::Normal(body) => body.0.len(),
        Payload::Blank | Payload::Membership(_) => 0,
    });
    request.entries.len() >= FULL_ENTRIES || bytes.sum::<usize>() >= FULL_BYTES
}
