//! Checks the worker's rules against what happens to each job.

use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::application::{Action, Limit};
use super::broker::{Job, QUEUE_ATTEMPTS, State};
use super::network::Fault;
use super::{HANDLER_TIMEOUT, seconds};

/// Covers a request that times out, and then a retry or the next renewal.
const DELAY_MAX: Duration = seconds(22);

const WAIT_MAX: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) starts: u32,
    pub(super) returns: u32,
    pub(super) running: usize,
    /// The worker has received the delivery, and could keep its lease.
    pub(super) is_held: bool,
    /// The starts that rule 5 does not count.
    free_starts: u32,
    /// The verb that must settle this delivery.
    outcome: Option<&'static str>,
    /// Since when nothing has kept the worker from settling or cancelling it.
    due_since: Option<Instant>,
    delivered_at: Option<Instant>,
    met_fault: bool,
    may_die: bool,
    /// The worker would catch a panic, so they are reported at the end.
    violations: Vec<&'static str>,
}

impl Job {
    fn require(&mut self, holds: bool, rule: &'static str) {
        if !holds && !self.history.violations.contains(&rule) {
            self.history.violations.push(rule);
        }
    }

    fn limit(&self) -> u32 {
        match self.plan.limit {
            Limit::Queue => QUEUE_ATTEMPTS,
            Limit::Sent(limit) => limit,
            Limit::DeclaredOne => 1,
        }
    }

    fn is_last_attempt(&self) -> bool {
        self.attempts >= self.limit()
    }

    fn outlasts_outage(&self) -> bool {
        self.limit() == 1 && !self.plan.has_group && !self.plan.is_unique
    }

    pub(super) fn on_delivery(&mut self) {
        self.history.is_held = false;
        self.history.outcome = None;
    }

    pub(super) fn on_arrival(&mut self) {
        self.history.is_held = true;
        self.history.delivered_at = Some(Instant::now());
    }

    pub(super) fn on_start(&mut self, is_as_sent: bool) {
        self.history.starts += 1;
        self.history.running += 1;
        self.require(is_as_sent, "3: the message has changed");
        // Only a group, a confirmation or the gate for suspects may delay a start.
        let may_wait = self.plan.has_group || self.is_last_attempt() || self.expiries >= 2;
        let is_prompt = self
            .history
            .delivered_at
            .is_some_and(|at| at.elapsed() <= WAIT_MAX);
        self.require(
            may_wait || is_prompt || !self.history.is_held,
            "prefetch: it started after a long wait",
        );
        let allowed = self.limit() + self.history.free_starts;
        self.require(self.history.starts <= allowed, "5: too many starts");
    }

    pub(super) fn on_call(&mut self, key: u8) {
        let key = key.to_string();
        let is_stored = self.memos.iter().any(|memo| memo["key"] == key);
        self.require(!is_stored, "memos: a stored call ran again");
    }

    pub(super) fn on_return(&mut self, action: Action) {
        let verb = match action {
            Action::Return | Action::Block => "ack",
            Action::Postpone => "release",
            Action::Sleep => "sleep",
            Action::DeadLetter => "dead-letter",
            _ if self.plan.limit == Limit::DeclaredOne => "dead-letter",
            Action::Fail | Action::Panic | Action::RetryAfter | Action::Hang | Action::Crash => "nack",
        };
        self.history.returns += 1;
        // A stop may come before the timeout of a handler that hangs.
        self.history.outcome = (!matches!(action, Action::Hang | Action::Crash)).then_some(verb);
        self.history.free_starts += u32::from(matches!(verb, "release" | "sleep"));
        self.history.may_die |= verb == "dead-letter" || verb == "nack" && self.is_last_attempt();
    }

    /// A stop or an outage may cancel its handler.
    pub(super) fn on_interruption(&mut self, is_stop: bool) {
        if !self.is_leased() {
            return;
        }
        if self.limit() > 1 {
            self.history.free_starts += 1;
        } else if is_stop || !self.outlasts_outage() {
            self.history.may_die = true;
        }
    }

    /// How long this job's crash must not end a last attempt beside it. Zero if it outlasts its isolation.
    pub(super) fn isolation(&self) -> Duration {
        let limit = seconds([0, 0, 1, 1, 60][self.expiries.min(4) as usize]);
        if self.plan.takes < limit {
            limit
        } else {
            Duration::ZERO
        }
    }

    /// A job with the default attempts survives every crash of another.
    pub(super) fn on_crash(&mut self, isolation: Duration) {
        let is_exposed = self
            .history
            .delivered_at
            .is_some_and(|at| at.elapsed() >= isolation);
        let may_die = self.limit() < QUEUE_ATTEMPTS || self.plan.action == Action::Crash;
        self.on_abandon(is_exposed && may_die && !self.is_unconfirmed);
    }

    /// Its worker has crashed or is cut off, which in some cases may cost a last attempt.
    pub(super) fn on_abandon(&mut self, may_die: bool) {
        self.history.may_die |= may_die && self.history.is_held && self.is_last_attempt();
        self.history.is_held = false;
    }

    pub(super) fn on_outcome(&mut self, verb: &str, item: &Value) {
        let is_expected = self
            .history
            .outcome
            .map_or(verb != "ack", |outcome| outcome == verb);
        self.require(is_expected, "1: the outcome is not the handler's");
        // The handler of an expired delivery may outlast an outage.
        let is_outlasting = self.outlasts_outage() && self.attempts > 1;
        self.require(
            self.history.running == 0 || is_outlasting,
            "6: settled while its handler runs",
        );
        if verb == "ack" {
            self.require(
                item["result"].is_null() != self.plan.has_result,
                "1: wrong result",
            );
        }
        // A handler's wait for its memo counts towards its timeout, like any other request that it makes.
        if self.history.outcome.is_none() && self.plan.has_memos && self.history.met_fault {
            let has_timed_out = self
                .history
                .delivered_at
                .is_some_and(|at| at.elapsed() >= HANDLER_TIMEOUT);
            self.history.may_die |= has_timed_out && self.is_last_attempt();
        }
        if self.history.outcome.is_some() && self.plan.has_memos {
            self.require(self.shown() == [50, 51, 100, 101], "memos: wrong output");
        }
        if self.history.outcome.is_some() && self.plan.has_progress && !self.history.met_fault {
            self.require(self.progress == 100, "1: the last progress was dropped");
        }
        self.history.is_held = false;
    }

    pub(super) fn on_expiry(&mut self) {
        // A worker that does not know the job declares no limit, so this expiry looks like a start.
        self.history.may_die |=
            self.plan.is_new && self.plan.limit == Limit::DeclaredOne && !self.is_unconfirmed;
        self.require(!self.history.is_held, "1: a received job got no outcome");
        let has_stopped = self.history.running == 0 || self.outlasts_outage();
        self.require(has_stopped, "6: its handler runs after its lease");
    }

    pub(super) fn check_delay(&mut self, fault: Option<Fault>, now: Instant) {
        self.history.met_fault |= fault.is_some() && self.is_leased();
        if fault == Some(Fault::CutOff) {
            self.on_abandon(true);
        }
        let needs_disk = match self.history.outcome {
            _ if self.plan.has_memos => true,
            Some("ack") => self.plan.has_result,
            Some("sleep") => true,
            _ => self.plan.has_progress,
        };
        // A group's outcomes may wait for each other.
        let is_hindered =
            fault.is_some_and(|fault| fault != Fault::LowDisk || needs_disk || self.plan.has_group);
        let is_due = match self.state {
            State::Cancelled => self.history.running > 0,
            _ => self.history.is_held && self.history.outcome.is_some(),
        };
        if is_due && !is_hindered {
            let since = *self.history.due_since.get_or_insert(now);
            self.require(now - since < DELAY_MAX, "2: its outcome or cancel was delayed");
        } else {
            self.history.due_since = None;
        }
    }

    pub(super) fn check_end(&mut self) {
        let was_never_known = self.history.starts == 0
            && self.unknown_nacks > 0
            && self.attempts.max(self.unknown_nacks) >= QUEUE_ATTEMPTS;
        let may_die = self.history.may_die || was_never_known;
        self.require(
            self.state != State::Dead || may_die,
            "4: dead through no fault of its own",
        );
        self.require(self.has_ended(), "7: the queue did not drain");
        assert!(
            self.history.violations.is_empty(),
            "broke rules {:?}: {self:?}",
            self.history.violations
        );
    }
}
