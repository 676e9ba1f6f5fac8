//! Lets a test see what a handler's transactions would commit, without a broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use laneway_wire::queues::{Memo, WaitOutcome};
use laneway_wire::state::{KvOperation, TimerOperation};
use laneway_wire::workflows::{Job, JobState, WorkflowJob};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use super::store::Entry;
use crate::LanewayError;

/// The commits of a [test message](crate::Queue::test_message). Conditions and guards are not checked.
#[derive(Clone, Debug, Default)]
pub struct Recording(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    commits: Vec<Commit>,
    logged: Vec<String>,
    memos: BTreeMap<String, Value>,
    /// The value at each place of the output.
    output: Vec<Value>,
    emitted: Vec<Value>,
    timed_out: BTreeSet<String>,
    waits: Vec<String>,
    children: BTreeMap<String, Vec<WorkflowJob>>,
    charged: Option<u32>,
    error_code: Option<String>,
}

/// What a transaction would have applied, besides the ack of its message.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Commit {
    /// Its sends and pushes, in order.
    pub sent: Vec<RecordedSend>,
    /// The KV operations of the HTTP API.
    pub writes: Vec<KvOperation>,
    /// The timer operations of the HTTP API.
    pub timers: Vec<TimerOperation>,
}

/// A message that a transaction would have sent.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RecordedSend {
    /// The queue's name.
    pub queue: String,
    /// The lane or group, if it was given one.
    pub lane: Option<String>,
    /// The payload as JSON text.
    pub body: String,
    /// Its other fields, named as in a send to a message queue, such as `delay` and `dedupId`.
    pub options: serde_json::Value,
}

impl Recording {
    /// The commits so far, oldest first.
    pub fn commits(&self) -> Vec<Commit> {
        self.state().commits.clone()
    }

    /// What the handler has given to [`Job::log`](crate::Job::log).
    pub fn logged(&self) -> Vec<String> {
        self.state().logged.clone()
    }

    /// What the handler has given to [`Job::emit`](crate::Job::emit), without what was taken back.
    pub fn emitted(&self) -> Vec<Value> {
        self.state().emitted.clone()
    }

    /// The values of [`Job::memo`](crate::Job::memo), by key.
    pub fn memos(&self) -> BTreeMap<String, Value> {
        self.state().memos.clone()
    }

    /// The keys of the waits, sleeps and children that the handler has reached without an outcome.
    pub fn waits(&self) -> Vec<String> {
        self.state().waits.clone()
    }

    /// The [children](crate::Job::children) that the handler has sent under this key.
    pub fn children(&self, key: &str) -> Vec<WorkflowJob> {
        self.state().children.get(key).cloned().unwrap_or_default()
    }

    /// The sum of what the handler has given to [`Job::charge`](crate::Job::charge).
    pub fn charged(&self) -> Option<u32> {
        self.state().charged
    }

    /// Lets this wait time out, or this sleep end. Call it before the handler.
    pub fn time_out(&self, key: &str) {
        self.state().timed_out.insert(key.to_owned());
    }

    /// Stores a memo as an earlier run would have. It also gives a wait its value, a child its result, and
    /// children the array of theirs. Call it before the handler.
    pub fn set_memo(&self, key: &str, value: Value) {
        self.state().memos.insert(key.to_owned(), value);
    }

    /// Makes later commits fail with this error code, such as `ack_rejected`.
    pub fn fail_with(&self, code: &str) {
        self.state().error_code = Some(code.to_owned());
    }

    pub(super) fn log(&self, text: &str) {
        self.state().logged.push(text.to_owned());
    }

    pub(super) fn charge(&self, amount: u32) {
        let mut state = self.state();
        state.charged = Some(amount.saturating_add(state.charged.unwrap_or(0)));
    }

    pub(super) fn wait(&self, key: &str) {
        self.state().waits.push(key.to_owned());
    }

    pub(super) fn send_child(&self, key: &str, job: WorkflowJob) {
        self.state().children.entry(key.to_owned()).or_default().push(job);
    }

    pub(super) fn outcome(&self, key: &str) -> Option<WaitOutcome> {
        let (state, mut outcome) = (self.state(), WaitOutcome::default());
        outcome.timed_out = state.timed_out.contains(key);
        outcome.value = state.memos.get(key).and_then(|value| to_raw_value(value).ok());
        (outcome.timed_out || outcome.value.is_some()).then_some(outcome)
    }

    pub(super) fn child_results(&self, key: &str, is_single: bool) -> Option<Vec<Job>> {
        let succeeded = |result: &Value| {
            let mut job = Job::default();
            (job.state, job.result) = (JobState::Succeeded, to_raw_value(result).ok());
            job
        };
        Some(match self.state().memos.get(key)? {
            Value::Array(results) if !is_single => results.iter().map(succeeded).collect(),
            result => vec![succeeded(result)],
        })
    }

    pub(super) fn stored_memos(&self) -> Vec<Memo> {
        let stored = |(key, value)| {
            let mut memo = Memo::default();
            (memo.key, memo.value) = (key, to_raw_value(&value).ok());
            memo
        };
        self.memos().into_iter().map(stored).collect()
    }

    pub(super) fn store(&self, entry: Entry) {
        let parse = |json: Option<Box<RawValue>>| serde_json::to_value(json).unwrap_or_default();
        match entry {
            Entry::Output(entry) => {
                let State { output, emitted, .. } = &mut *self.state();
                if entry.reset {
                    emitted.clear();
                }
                for [from, to] in entry.repeat {
                    emitted.extend_from_slice(&output[from as usize..to as usize]);
                }
                let value = entry.value.map(|json| parse(Some(json)));
                emitted.extend(value.clone());
                output.push(value.unwrap_or_default());
            }
            Entry::Memo(memo) => self.set_memo(&memo.key, parse(memo.value)),
        }
    }

    pub(super) fn record(&self, commit: Commit) -> Result<(), LanewayError> {
        let mut state = self.state();
        if let Some(code) = &state.error_code {
            return Err(LanewayError::new(code, "the test made this commit fail"));
        }
        state.commits.push(commit);
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
