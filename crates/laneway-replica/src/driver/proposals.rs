//! Queued requests, and the entries that are proposed but not yet applied.
//!
//! A request that fails while it is queued was definitely not applied. Once it is in a proposed entry, its
//! outcome is unknown unless Raft says that the entry was never appended.

use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_core::time::Stamps;
use laneway_raft::FsmMsg;
use laneway_storage::codec::Origin;
use tokio::time::Instant;

use super::{Caller, Driver, Event, Handle, Msg, Replica};
use crate::caller::{REPEAT_ADVICE, outcome_unknown};
use crate::error::{ErrorClass, ErrorCode, RequestError};

/// An entry in flight.
pub(crate) struct Proposal<R: Replica> {
    pub(crate) number: u64,
    /// One for each command of the entry.
    pub(crate) callers: Vec<Option<Caller<R>>>,
    pub(crate) proposed_at: Instant,
    /// Raft never got it, and its failure is in the mailbox.
    is_rejected: bool,
}

impl<R: Replica> Driver<R> {
    /// Queues a request. All that are queued when the flush arrives share one entry.
    pub(crate) fn enqueue(&mut self, request: R::Request, caller: Option<Caller<R>>) {
        self.internal_queued += usize::from(caller.is_none());
        self.queue.push_back((request, caller));
        self.schedule_flush();
    }

    /// Takes the oldest request. Before using it, check with `try_accept` that its caller has not timed out.
    pub(crate) fn dequeue(&mut self) -> Option<(R::Request, Option<Caller<R>>)> {
        let (request, caller) = self.queue.pop_front()?;
        self.internal_queued -= usize::from(caller.is_none());
        Some((request, caller))
    }

    /// Oldest first.
    pub(crate) fn queued(&self) -> std::collections::vec_deque::Iter<'_, (R::Request, Option<Caller<R>>)> {
        self.queue.iter()
    }

    /// Whether a request that the leader made itself is still queued.
    pub(crate) fn has_internal_queued(&self) -> bool {
        self.internal_queued > 0
    }

    /// Whether requests may be in the mailbox. Those in flight count too, which only costs a message.
    pub(crate) fn expects_requests(&self) -> bool {
        self.handle.common().link.admission.commands_in_flight() > self.queue.len() - self.internal_queued
    }

    pub(crate) fn has_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Proposes nothing more until the entries now in flight are resolved.
    pub(crate) fn drain(&mut self) {
        self.draining = self.has_in_flight();
    }

    /// The number that the next proposal gets. Numbers rise.
    pub(crate) fn next_proposal(&self) -> u64 {
        self.next_proposal
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.queue.is_empty()
    }

    /// The stamps that an entry would get now; `None` unless this replica serves.
    pub(crate) fn peek_stamps(&self) -> Option<Stamps> {
        let stamps = self.time.peek(&*self.clock);
        assert_eq!(stamps.is_some(), self.is_serving(), "only a leader has stamps");
        stamps
    }

    /// The stamps for the next entry; `None` if nothing is queued or no entry may be proposed now.
    pub(crate) fn next_stamps(&mut self) -> Option<Stamps> {
        if !self.next_entry_in()?.is_zero() {
            return None;
        }
        self.time.next(&*self.clock)
    }

    /// Proposes the entry that `encode` returns, if it has any commands. Call it only after `next_stamps`.
    pub(crate) fn propose(&mut self, callers: Vec<Option<Caller<R>>>, encode: impl FnOnce(Origin) -> Bytes) {
        let (term, group) = self
            .serving_term
            .zip(self.group.as_ref())
            .expect("only a serving leader proposes");
        if callers.is_empty() {
            return;
        }
        let number = self.next_proposal;
        self.next_proposal += 1;
        let origin = Origin {
            node: self.raft_id,
            proposal: number,
        };
        let (id, faults) = (self.handle.common().id, self.faults.as_ref());
        let mut is_rejected = false;
        match faults.and_then(|faults| faults.reject(id, self.in_flight.len())) {
            None => is_rejected = !group.try_propose(term, number, encode(origin)),
            Some(noticed) => self.report_rejection(number, noticed),
        }
        self.in_flight.push(Proposal {
            number,
            callers,
            proposed_at: Instant::now(),
            is_rejected,
        });
    }

    /// Reports an injected rejection as Raft reports a real one.
    fn report_rejection(&self, proposal: u64, noticed: impl Future<Output = ()> + Send + 'static) {
        let myself = self.myself().clone();
        tokio::spawn(async move {
            noticed.await;
            drop(myself.cast(Msg::Raft(FsmMsg::ProposalFailed {
                proposal,
                definite: true,
            })));
        });
    }

    /// Fails queued requests with `no_leader`, so that their gateways retry.
    pub(crate) fn reject_queued(&mut self) {
        self.internal_queued = 0;
        let callers = std::mem::take(&mut self.queue).into_iter();
        fail::<R>(callers.map(|(_, caller)| caller), &self.leader_changed());
    }

    pub(super) fn fail_in_flight(&mut self) {
        self.draining = false;
        for proposal in std::mem::take(&mut self.in_flight) {
            let error = if proposal.is_rejected {
                self.leader_changed()
            } else {
                self.unknown_outcome("leadership changed while it was in the log")
            };
            fail::<R>(proposal.callers, &error);
        }
    }

    pub(super) fn take_in_flight(&mut self, number: u64) -> Option<Proposal<R>> {
        let at = self.in_flight.iter().position(|entry| entry.number == number)?;
        Some(self.in_flight.remove(at))
    }

    pub(super) fn schedule_flush(&mut self) {
        if self.flush_due {
            return;
        }
        let Some(wait) = self.next_entry_in() else { return };
        if wait.is_zero() {
            self.flush_due = true;
        } else if !self.gap_timer_armed {
            self.gap_timer_armed = true;
            self.myself().send_after(wait, || Msg::GapPassed);
        }
    }

    /// How long until an entry may be proposed. `None` if that depends on an event, such as a commit.
    fn next_entry_in(&self) -> Option<Duration> {
        if !self.can_propose() {
            return None;
        }
        let Some(newest) = self.in_flight.last() else {
            return Some(Duration::ZERO);
        };
        let gap = self.depth.gap(self.in_flight.len())?;
        Some(gap.saturating_sub(newest.proposed_at.elapsed()))
    }

    fn can_propose(&self) -> bool {
        !self.queue.is_empty()
            && self.is_serving()
            && self.group.is_some()
            && !self.draining
            && !self.handle.is_paused()
    }

    fn is_catalog(&self) -> bool {
        self.handle.common().id == PartitionId::CATALOG
    }

    fn leader_changed(&self) -> RequestError {
        let kind = if self.is_catalog() { "catalog" } else { "partition" };
        let message =
            format_args!("the {kind}'s leader changed before the request was accepted; retry after a moment");
        RequestError::of(ErrorClass::Unavailable, ErrorCode::NoLeader, message)
    }

    fn unknown_outcome(&self, why: &str) -> RequestError {
        if self.is_catalog() {
            return outcome_unknown(why, &*self.handle);
        }
        let message = format_args!("{why}; {REPEAT_ADVICE}");
        RequestError::of(ErrorClass::OutcomeUnknown, ErrorCode::OutcomeUnknown, message)
    }
}

/// While no leader is known, a request is queued in case this node is elected. A follower rejects it at once.
pub(super) fn receive<R: Replica>(replica: &mut R, request: R::Request, caller: Caller<R>) {
    let driver = replica.driver();
    if driver.handle.common().leadership.borrow().is_elsewhere() {
        drop(caller.answer(Err(driver.leader_changed())));
    } else {
        replica.on_request(request, caller);
    }
}

/// Ends each message. The flush goes through the mailbox only if requests may be waiting there.
pub(super) async fn flush_if_due<R: Replica>(replica: &mut R, has_waited: bool) {
    let driver = replica.driver();
    if !driver.flush_due || driver.flush_mailed {
        return;
    }
    if (has_waited || !driver.expects_requests()) && !replica.postpone_flush().await {
        replica.driver().flush_due = false;
        let started = Instant::now();
        replica.flush();
        replica.driver().record_busy(started);
        replica.driver().schedule_flush();
    }
    let driver = replica.driver();
    driver.flush_mailed = driver.flush_due && driver.myself().cast(Msg::Flush).is_ok();
}

/// Raft gave up on a proposal. `definite` means that the entry is not in the log and never will be.
pub(super) fn failed<R: Replica>(replica: &mut R, number: u64, definite: bool) {
    let driver = replica.driver();
    let Some(proposal) = driver.take_in_flight(number) else {
        return;
    };
    let error = if definite {
        driver.leader_changed()
    } else {
        driver.unknown_outcome("the entry was proposed, but its outcome is not known")
    };
    fail::<R>(proposal.callers, &error);
    driver.drain();
    driver.schedule_flush();
    replica.on_event(Event::ProposalsFailed);
}

fn fail<R: Replica>(callers: impl IntoIterator<Item = Option<Caller<R>>>, error: &RequestError) {
    for caller in callers.into_iter().flatten() {
        drop(caller.answer(Err(error.clone())));
    }
}
