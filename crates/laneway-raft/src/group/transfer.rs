//! Transfers leadership to another voter.
//!
//! Once openraft starts a transfer, it accepts no proposals and sends no heartbeats in this term, even if the
//! transfer fails. So that comes last:
//!
//! 1. The target catches up while proposals are accepted.
//! 2. It gets the last entries while proposals are paused, which can still be undone.
//! 3. openraft tells it to campaign. If it does not, the other voters' election timers expire, or else this
//!    leader steps down (`timers/leader.rs`).

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use tokio::time::{Instant, timeout, timeout_at};

use super::Group;
use super::error::TransferError;
use super::members::matched;
use super::propose::{GroupStopped, Pause};
use crate::types::Types;

/// The most entries by which the target of [`Group::transfer_leader`] may lag when it is called.
pub const TRANSFER_LAG_MAX: u64 = 1_000;

/// Proposals are paused once the target lags by at most this many entries, which allows for those in flight.
const PAUSE_LAG_MAX: u64 = 8;

/// Longest wait for the target to catch up, both before and during the pause.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// Longest wait for the new leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

impl Group {
    /// Transfers leadership to the voter `to`, and returns once it leads. The caller should first check that
    /// it is connected. Proposals fail definitely during the last steps.
    ///
    /// If the target is not a voter, lags by more than [`TRANSFER_LAG_MAX`] entries, or does not catch up in
    /// two waits of half a second, this node keeps leading. If the target fails after that, the others elect
    /// a leader after their election timeout.
    ///
    /// Errors: [`TransferError`]. Cancel safety: nothing changes, unless openraft has started the transfer.
    pub async fn transfer_leader(&self, to: u64) -> Result<(), TransferError> {
        let mut leadership = self.inner.leadership.clone();
        let now = *leadership.borrow_and_update();
        if now.leader == Some(to) {
            return Ok(());
        }
        if !now.is_self {
            return Err(TransferError::NotLeader { leader: now.leader });
        }
        let lag = self.lag(to, 0)?;
        if lag.entries > TRANSFER_LAG_MAX {
            return Err(lag.behind(to));
        }
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        self.await_lag(to, 0, deadline, |lag| lag.entries <= PAUSE_LAG_MAX)
            .await?;

        let pause = Pause::new(&self.inner.proposals);
        let pause = pause.await.map_err(|GroupStopped| TransferError::Stopped)?;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let end = self.log_end().await?;
        self.await_lag(to, end, deadline, |lag| lag.entries == 0).await?;
        match self.await_lag(to, end, deadline, |lag| lag.unapplied == 0).await {
            // Transfer even if the state machine is slow. Its callers only get an unknown outcome.
            Ok(()) | Err(TransferError::Behind { .. }) => {}
            Err(error) => return Err(error),
        }
        let _ending = EndingTerm::new(self, now.term);
        let trigger = self.inner.raft.trigger();
        let triggered = trigger.transfer_leader(to).await;
        triggered.map_err(|_| TransferError::Stopped)?;
        // From here on, openraft rejects proposals itself.
        drop(pause);

        // There is no leader for a moment, and a node other than `to` may win.
        let elected =
            leadership.wait_for(|seen| seen.term != now.term && (seen.is_self || seen.leader.is_some()));
        match timeout(TRANSFER_TIMEOUT, elected).await {
            Ok(Ok(seen)) if seen.leader == Some(to) => Ok(()),
            Ok(Err(_)) => Err(TransferError::Stopped),
            Ok(Ok(_)) | Err(_) => Err(TransferError::NotTaken),
        }
    }

    /// One past the last entry. Asks the core, because the metrics may not show the latest proposals yet.
    async fn log_end(&self) -> Result<u64, TransferError> {
        let last = self
            .inner
            .raft
            .with_raft_state(|state| state.log_ids.last().map(|id| id.index));
        let last = last.await.map_err(|_| TransferError::Stopped)?;
        Ok(last.map_or(0, |index| index + 1))
    }

    /// Waits until [`Self::lag`] is small `enough`, or fails at `deadline`.
    async fn await_lag(
        &self,
        to: u64,
        end: u64,
        deadline: Instant,
        enough: impl Fn(Lag) -> bool,
    ) -> Result<(), TransferError> {
        let mut metrics = self.inner.raft.metrics();
        let waiting = async {
            loop {
                if enough(self.lag(to, end)?) {
                    return Ok(());
                }
                metrics.changed().await.map_err(|_| TransferError::Stopped)?;
            }
        };
        match timeout_at(deadline, waiting).await {
            Ok(waited) => waited,
            Err(_) => Err(self.lag(to, end)?.behind(to)),
        }
    }

    /// The lag behind `end`, or behind the end of the log if that is later.
    fn lag(&self, to: u64, end: u64) -> Result<Lag, TransferError> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        Lag::of(&metrics, to, end)
    }
}

/// While this guard exists, [`Group::try_propose`] rejects the proposals of one term.
struct EndingTerm<'a>(&'a Group);

impl<'a> EndingTerm<'a> {
    fn new(group: &'a Group, term: u64) -> Self {
        *group.inner.ending_term.lock() = Some(term);
        Self(group)
    }
}

impl Drop for EndingTerm<'_> {
    fn drop(&mut self) {
        *self.0.inner.ending_term.lock() = None;
    }
}

/// The entries that a transfer still waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lag {
    /// Entries that the target is not known to hold.
    entries: u64,
    /// Entries that this leader has not applied.
    unapplied: u64,
}

impl Lag {
    fn of(metrics: &RaftMetrics<Types>, to: u64, end: u64) -> Result<Self, TransferError> {
        if metrics.state != ServerState::Leader {
            let leader = metrics.current_leader;
            return Err(TransferError::NotLeader { leader });
        }
        let membership = metrics.membership_config.membership();
        if !membership.voter_ids().any(|voter| voter == to) {
            return Err(TransferError::NotAVoter { raft_id: to });
        }
        let end_of = |index: Option<u64>| index.map_or(0, |index| index + 1);
        let end = end.max(end_of(metrics.last_log_index));
        let replicated = matched(metrics).get(&to).copied().flatten();
        Ok(Self {
            entries: end.saturating_sub(end_of(replicated)),
            unapplied: end.saturating_sub(end_of(metrics.last_applied.map(|id| id.index))),
        })
    }

    fn behind(self, to: u64) -> TransferError {
        TransferError::Behind {
            raft_id: to,
            entries: self.entries,
        }
    }
}
