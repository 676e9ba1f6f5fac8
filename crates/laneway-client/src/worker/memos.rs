//! A job's memos and output, as its handler uses them.

use std::sync::Arc;

use laneway_wire::queues::{NewMemo, OutputEntry};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::job::{RESULT_BYTES_MAX, encode};
use super::store::{Entry, Span, State, Store};
use super::{Failure, Job};
use crate::decode::from_json;

// The broker's limits.
const KEYS_MAX: usize = 1_000;
const KEY_BYTES_MAX: usize = 256;
const OUTPUT_BYTES_MAX: usize = 256 << 10;

tokio::task_local! {
    /// The keys of the memo calls around the running code.
    static CALLS: Vec<String>;
}

impl Job {
    /// The value that this job has stored under `key`. Without one, it awaits `call` and stores its value.
    ///
    /// A crash between the call and its commit repeats the call, and an error stores nothing. The value
    /// passes through JSON, also in the first run. A run can use each key once.
    pub async fn memo<T, E>(
        &self,
        key: &str,
        call: impl IntoFuture<Output = Result<T, E>>,
    ) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        E: Into<Failure>,
    {
        let store = Store::of(self.message())?;
        let stored = Box::pin(store.load(self.message())).await?;
        let known = stored.get(key);
        let claim = Claim::new(&store, key, known.is_none().then_some(stored.len()))?;
        if let Some(memo) = known {
            let value = decode(key, memo.value.as_deref())?;
            claim.keep();
            if !memo.output.is_empty() {
                let (mut entry, mut state) = (OutputEntry::default(), store.state());
                entry.repeat.clone_from(&memo.output);
                note(&mut state, &memo.output);
                store.add(&mut state, self.message(), Entry::Output(entry))?;
            }
            return Ok(value);
        }
        let mut calls = CALLS.try_with(Clone::clone).unwrap_or_default();
        calls.push(key.to_owned());
        let json = {
            let value = CALLS
                .scope(calls, call.into_future())
                .await
                .map_err(Into::<Failure>::into)?;
            encode("memo", &value, RESULT_BYTES_MAX).map_err(Failure::DeadLetter)?
        };
        decode::<T>(key, Some(&json))?;
        let mut memo = NewMemo::default();
        (memo.key, memo.value, memo.output) = (key.to_owned(), Some(json.clone()), claim.keep());
        store.add(&mut store.state(), self.message(), Entry::Memo(memo))?;
        store.flush().await?;
        decode(key, Some(&json))
    }

    /// Adds up to 256 KiB of JSON to the job's output, which [`JobHandle::follow`](crate::JobHandle::follow)
    /// reads.
    ///
    /// It returns at once, unless 1 MiB is still to be stored. All output is stored before the job's outcome.
    pub async fn emit(&self, value: &(impl Serialize + ?Sized)) -> Result<(), Failure> {
        let mut entry = OutputEntry::default();
        entry.value = Some(encode("emitted value", value, OUTPUT_BYTES_MAX).map_err(Failure::DeadLetter)?);
        let store = Store::of(self.message())?;
        let is_far_ahead = {
            let mut state = store.state();
            let place = state.next_place;
            note(&mut state, &[[place, place + 1]]);
            store.add(&mut state, self.message(), Entry::Output(entry))?;
            state.is_far_ahead()
        };
        if is_far_ahead {
            store.flush().await?;
        }
        // A handler that only emits must let its worker drop it.
        #[allow(
            deprecated,
            reason = "its new path needs tokio 1.44, and programs pin older ones"
        )]
        tokio::task::consume_budget().await;
        Ok(())
    }
}

/// A key in use. A call that fails or is dropped frees it, so that the handler can try again.
struct Claim<'a> {
    store: &'a Arc<Store>,
    key: &'a str,
    is_new: bool,
}

impl<'a> Claim<'a> {
    /// `stored` counts the memos of earlier runs, if the key is not among them.
    fn new(store: &'a Arc<Store>, key: &'a str, stored: Option<usize>) -> Result<Self, Failure> {
        let mut state = store.state();
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            let text = format!("a memo's key must have 1 to {KEY_BYTES_MAX} bytes");
            return Err(Failure::Error(text));
        }
        if state.used.contains_key(key) {
            let text = format!("this run has already used the memo {key:?}; give each call its own key");
            return Err(Failure::Error(text));
        }
        if stored.is_some_and(|stored| stored + state.new_keys >= KEYS_MAX) {
            let text = format!("the memo {key:?} is beyond the limit of {KEYS_MAX} for a job");
            return Err(Failure::DeadLetter(text));
        }
        let is_new = stored.is_some();
        state.used.insert(key.to_owned(), Vec::new());
        state.new_keys += usize::from(is_new);
        Ok(Self { store, key, is_new })
    }

    /// Returns what the call has emitted.
    fn keep(self) -> Vec<Span> {
        let spans = self.store.state().used.get_mut(self.key).map(std::mem::take);
        std::mem::forget(self);
        spans.unwrap_or_default()
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut state = self.store.state();
        state.used.remove(self.key);
        state.new_keys -= usize::from(self.is_new);
    }
}

/// Adds these places of the output to each call around the running code.
fn note(state: &mut State, added: &[Span]) {
    let _ = CALLS.try_with(|keys| {
        for key in keys {
            let Some(spans) = state.used.get_mut(key) else {
                continue;
            };
            for &[from, to] in added {
                match spans.last_mut() {
                    Some([_, end]) if *end == from => *end = to,
                    _ => spans.push([from, to]),
                }
            }
        }
    });
}

fn decode<T: DeserializeOwned>(key: &str, json: Option<&RawValue>) -> Result<T, Failure> {
    from_json(json.map_or("null", RawValue::get))
        .map_err(|error| Failure::Error(format!("the memo {key:?} has the wrong type: {error}")))
}
