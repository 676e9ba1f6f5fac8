//! The keys of one run, its calls in flight, and which call each value of the output belongs to.
//!
//! A call is a memo, a wait or a set of children. It holds a [`Claim`] on its key while it is in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use laneway_wire::queues::{Memo, NewWait, OutputEntry, WaitKind};
use serde_json::{Value, json};

use super::store::{Entry, Span, State, Store, ended};
use super::{Failure, Message};
use crate::jobs::error_rules::is_in_job;

// The broker's limits.
const KEY_BYTES_MAX: usize = 256;
const SPANS_MAX: usize = 32_768;
const WAITS_MAX: usize = 1_000;

/// A run sends its children again after this time, if the broker was full or unavailable.
const RESEND_SECONDS: u32 = 5;

tokio::task_local! {
    /// The keys of the memos around the running code, outermost first.
    pub(super) static PATH: Vec<String>;
}

#[derive(Debug, Default)]
pub(super) struct Calls {
    used: BTreeSet<String>,
    running: BTreeMap<String, Running>,
    /// For each running call that cannot go on, the number of open waits in it.
    blocked: BTreeMap<String, usize>,
    /// What a follower shows of this run.
    shown: Vec<Span>,
    /// The waits that this run has reached without an outcome. `None` stands for children that the broker
    /// has not taken.
    waits: BTreeMap<String, Option<NewWait>>,
    /// The keys that no earlier run has stored a memo for.
    pub(super) new_keys: BTreeSet<String>,
    /// The memos of this run whose keys a failed or dropped call may still free.
    pub(super) fresh: BTreeMap<String, Memo>,
    /// How the run ends, whatever its handler returns: suspended, or as a dead letter.
    pub(super) verdict: Option<Failure>,
    /// The handler has failed, and the run only waits for its calls in flight.
    pub(super) is_closing: bool,
}

#[derive(Debug)]
struct Running {
    /// It ends with this call's key.
    path: Vec<String>,
    is_in_handler_task: bool,
    output: Vec<Span>,
    /// The keys of the calls in it that have ended.
    nested: Vec<String>,
}

impl Calls {
    /// Whether no call in flight can store anything more.
    pub(super) fn is_quiet(&self) -> bool {
        self.running.len() == self.blocked.len()
    }

    /// Once the run's outcome is decided, only a call in flight may go on. So a handler that ignores a
    /// suspension cannot act as if it had the approval.
    pub(super) fn admit(&self, path: &[String]) -> Result<(), Failure> {
        let is_in_flight = !path.is_empty() && !path.iter().any(|key| self.blocked.contains_key(key));
        match &self.verdict {
            _ if is_in_flight => Ok(()),
            Some(verdict) => Err(verdict.clone()),
            None if self.is_closing => Err(ended()),
            None => Ok(()),
        }
    }

    /// Fails the job for good, also if its handler ignores the error.
    pub(super) fn give_up(&mut self, reason: String) -> Failure {
        self.verdict.take_if(|verdict| *verdict == Failure::Suspended);
        self.verdict.get_or_insert(Failure::DeadLetter(reason)).clone()
    }

    /// The memos that an emitted value belongs to. A spawned task inherits no task-local, so outside a memo
    /// of its own it works for the one that the handler is running.
    pub(super) fn owners(&mut self) -> Result<Vec<String>, Failure> {
        let path = current_path();
        if !path.is_empty() || is_in_job() {
            return Ok(path);
        }
        let calls = self.running.values().filter(|call| call.is_in_handler_task);
        let paths = calls.map(|call| &call.path);
        let longest = paths.clone().max_by_key(|path| path.len());
        let longest = longest.cloned().unwrap_or_default();
        if paths.count() == longest.len() {
            return Ok(longest);
        }
        Err(self.give_up(
            "a spawned task has emitted while several memos were running, so its output belongs to none; \
             call memo in that task, or emit in the memo's own task"
                .to_owned(),
        ))
    }

    /// Adds these places of the output to the run, and to each of these calls.
    pub(super) fn note(&mut self, path: &[String], added: &[Span]) {
        extend(&mut self.shown, added);
        for key in path {
            if let Some(call) = self.running.get_mut(key) {
                extend(&mut call.output, added);
            }
        }
    }

    /// Adds the waits to the item of a sleep. A later run names those that do not fit.
    pub(super) fn add_waits_to(&self, sleep: &mut Value) {
        sleep["waits"] = json!(Vec::from_iter(self.waits.values().flatten().take(WAITS_MAX)));
        if self.waits.values().any(Option::is_none) {
            sleep["delay"] = RESEND_SECONDS.into();
        }
    }

    fn close_wait(&mut self, key: &str, around: &[String]) {
        if self.waits.remove(key).is_none() {
            return;
        }
        for key in around {
            match self.blocked.get_mut(key) {
                Some(waits) if *waits > 1 => *waits -= 1,
                _ => drop(self.blocked.remove(key)),
            }
        }
    }
}

fn current_path() -> Vec<String> {
    PATH.try_with(Clone::clone).unwrap_or_default()
}

/// A key in use. Dropping it before [`Claim::keep`] undoes the call, so that the handler can try again.
pub(super) struct Claim<'a> {
    pub(super) store: Arc<Store>,
    pub(super) message: &'a Message,
    pub(super) key: &'a str,
    /// It ends with `key`.
    pub(super) path: Vec<String>,
    is_kept: bool,
}

impl<'a> Claim<'a> {
    /// Only a memo `can_emit`.
    pub(super) fn new(message: &'a Message, key: &'a str, can_emit: bool) -> Result<Self, Failure> {
        let (store, mut path) = (Store::of(message)?, current_path());
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            let text = format!("the key of a memo or wait must have 1 to {KEY_BYTES_MAX} bytes");
            return Err(Failure::Error(text));
        }
        {
            let calls = &mut store.state().calls;
            if can_emit {
                calls.admit(&path)?;
            }
            if !calls.used.insert(key.to_owned()) {
                let text = format!("this run has already used the key {key:?}; give each call its own key");
                return Err(Failure::Error(text));
            }
            path.push(key.to_owned());
            let call = Running {
                path: path.clone(),
                is_in_handler_task: can_emit && is_in_job(),
                output: Vec::new(),
                nested: Vec::new(),
            };
            calls.running.insert(key.to_owned(), call);
        }
        Ok(Self {
            store,
            message,
            key,
            path,
            is_kept: false,
        })
    }

    /// The keys of the memos around this call.
    pub(super) fn around(&self) -> &[String] {
        &self.path[..self.path.len() - 1]
    }

    /// What the call has emitted. It fails if the call has met a suspension, even one that it ignored.
    pub(super) fn output(&self) -> Result<Vec<Span>, Failure> {
        let calls = &self.store.state().calls;
        match calls.running.get(self.key) {
            Some(call) if !calls.blocked.contains_key(self.key) => Ok(call.output.clone()),
            _ => Err(Failure::Suspended),
        }
    }

    pub(super) fn new_wait(&self, kind: WaitKind) -> NewWait {
        let mut wait = NewWait::default();
        (wait.key, wait.kind) = (self.key.to_owned(), kind);
        wait
    }

    /// Ends the call, whose key stays used.
    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }

    /// Suspends the run on this key. It first lets the other calls get as far as they can, because
    /// `try_join!` drops them at the first error.
    pub(super) async fn suspend(self, wait: Option<NewWait>) -> Failure {
        if let Some(recording) = &self.message.lease.recording {
            recording.wait(self.key);
        }
        {
            let calls = &mut self.store.state().calls;
            calls.waits.insert(self.key.to_owned(), wait);
            for key in &self.path {
                *calls.blocked.entry(key.clone()).or_default() += 1;
            }
            self.store.notify_if_quiet(calls);
        }
        // The later branches of a join may not have been polled yet.
        tokio::task::yield_now().await;
        self.store.until_quiet().await;
        let mut state = self.store.state();
        match state.check() {
            Ok(()) => state.calls.verdict.get_or_insert(Failure::Suspended).clone(),
            Err(failure) => failure,
        }
    }

    /// Makes followers discard the output, and gives them all but the call's own again.
    fn take_back(&self, state: &mut State, mut removed: Vec<Span>) -> Result<(), Failure> {
        removed.sort_unstable();
        state.calls.shown = without(&state.calls.shown, &removed);
        for key in self.around() {
            if let Some(call) = state.calls.running.get_mut(key) {
                call.output = without(&call.output, &removed);
            }
        }
        let mut reset = OutputEntry::default();
        reset.reset = true;
        self.store.add(state, self.message, Entry::Output(reset))?;
        for spans in state.calls.shown.clone().chunks(SPANS_MAX) {
            self.store.add(state, self.message, Entry::repeat(spans))?;
        }
        Ok(())
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut state = self.store.state();
        let calls = &mut state.calls;
        let Some(mut call) = calls.running.remove(self.key) else {
            return;
        };
        call.nested.push(self.key.to_owned());
        // The next run makes a suspended call again, and followers keep what it has emitted.
        let is_suspended = calls.blocked.remove(self.key).is_some() && calls.verdict.is_some();
        if self.is_kept {
            match self.around().last().and_then(|key| calls.running.get_mut(key)) {
                Some(outer) => outer.nested.append(&mut call.nested),
                None => call.nested.iter().for_each(|key| drop(calls.fresh.remove(key))),
            }
        } else if !is_suspended {
            calls.close_wait(self.key, self.around());
            for key in &call.nested {
                calls.used.remove(key);
            }
            // A broker below feature level 10, which this hint tells, would refuse a reset.
            let lease = &self.message.lease;
            if !call.output.is_empty() && (lease.hints.takes_costs || lease.recording.is_some()) {
                // A store that has ended reports that at its next use.
                drop(self.take_back(&mut state, call.output));
            }
        }
        self.store.notify_if_quiet(&state.calls);
    }
}

fn extend(spans: &mut Vec<Span>, added: &[Span]) {
    for &[from, to] in added {
        match spans.last_mut() {
            Some([_, end]) if *end == from => *end = to,
            _ => spans.push([from, to]),
        }
    }
}

/// `removed` is sorted.
fn without(spans: &[Span], removed: &[Span]) -> Vec<Span> {
    let mut rest = Vec::new();
    for &[mut from, to] in spans {
        let first = removed.partition_point(|[_, end]| *end <= from);
        for &[start, end] in removed[first..].iter().take_while(|[start, _]| *start < to) {
            rest.extend((from < start).then_some([from, start]));
            from = end;
        }
        rest.extend((from < to).then_some([from, to]));
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_spans_keeps_the_order_of_the_rest() {
        let rest = without(&[[10, 20], [0, 4], [6, 8]], &[[2, 8], [10, 11], [13, 15]]);
        assert_eq!(rest, [[11, 13], [15, 20], [0, 2]]);
    }
}
