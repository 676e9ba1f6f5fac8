//! Handles changes of leadership: when a new leader starts to serve, and what fails when it steps down.

use std::sync::atomic::Ordering;

use laneway_raft::Leadership;

use super::{Driver, Event, Handle, Machine, Replica};

impl<R: Replica> Driver<R> {
    pub(crate) fn is_leader(&self) -> bool {
        self.leader_term.is_some()
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.serving_term.is_some()
    }
}

pub(super) fn changed<R: Replica>(replica: &mut R, leadership: Leadership) {
    let driver = replica.driver();
    driver.handle.common().leadership.send_replace(leadership);
    if leadership.is_self && driver.leader_term == Some(leadership.term) {
        return;
    }
    step_down(replica);
    if leadership.is_self {
        replica.driver().leader_term = Some(leadership.term);
        serve_if_caught_up(replica);
    } else if leadership.leader.is_some() {
        replica.on_event(Event::Following);
    }
}

/// A leader serves once it has applied an entry of its own term, because its machine then holds all that
/// earlier leaders committed. Raft reports the election and that entry in either order.
pub(super) fn serve_if_caught_up<R: Replica>(replica: &mut R) {
    let driver = replica.driver();
    let Some(term) = driver.leader_term else { return };
    if driver.is_serving() || driver.applied.is_none_or(|applied| applied.term != term) {
        return;
    }
    let last = replica.machine().stamps();
    let driver = replica.driver();
    assert!(!driver.has_in_flight(), "no proposal outlives its term");
    driver.time.become_leader(&*driver.clock, last);
    driver.serving_term = Some(term);
    driver.handle.common().serving.store(true, Ordering::Release);
    driver.schedule_flush();
    replica.on_event(Event::StartedServing { term });
}

/// Ends the actor. The supervisor reopens the replica from disk.
pub(super) fn stop<R: Replica>(replica: &mut R, reason: String) {
    step_down(replica);
    replica.driver().myself().stop(Some(reason));
}

/// Fails every pending request, so that nothing planned in one term is proposed in another.
fn step_down<R: Replica>(replica: &mut R) {
    let driver = replica.driver();
    driver.time.step_down();
    driver.handle.common().serving.store(false, Ordering::Release);
    driver.leader_term = None;
    if driver.serving_term.take().is_some() {
        replica.on_event(Event::StoppedServing);
    }
    replica.driver().fail_in_flight();
    replica.on_event(Event::ProposalsFailed);
    replica.driver().reject_queued();
}
