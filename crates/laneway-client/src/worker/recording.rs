//! Lets a test see what a handler's transactions would commit, without a broker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use laneway_wire::queues::Memo;
use laneway_wire::state::{KvOperation, TimerOperation};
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
    emitted: Vec<Value>,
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

    /// What the handler has given to [`Job::emit`](crate::Job::emit).
    pub fn emitted(&self) -> Vec<Value> {
        self.state().emitted.clone()
    }

    /// The values of [`Job::memo`](crate::Job::memo), by key.
    pub fn memos(&self) -> BTreeMap<String, Value> {
        self.state().memos.clone()
    }

    /// Stores a memo as an earlier run would have. Call it before the handler.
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
            Entry::Output(entry) => self.state().emitted.push(parse(entry.value)),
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
