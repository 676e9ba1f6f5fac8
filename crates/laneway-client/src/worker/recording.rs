//! Lets a test see what a handler's transactions would commit, without a broker.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use laneway_wire::state::{KvOperation, TimerOperation};

use crate::LanewayError;

/// The commits of a [test message](crate::Queue::test_message). Conditions and guards are not checked.
#[derive(Clone, Debug, Default)]
pub struct Recording(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    commits: Vec<Commit>,
    logged: Vec<String>,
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

    /// Makes later commits fail with this error code, such as `ack_rejected`.
    pub fn fail_with(&self, code: &str) {
        self.state().error_code = Some(code.to_owned());
    }

    pub(super) fn log(&self, text: &str) {
        self.state().logged.push(text.to_owned());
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
