//! A job's memos and output, as its handler uses them.

use laneway_wire::queues::{Memo, NewMemo, OutputEntry};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::calls::{Claim, PATH};
use super::job::{RESULT_BYTES_MAX, encode};
use super::store::{Entry, Store};
use super::{Failure, Job};
use crate::decode::from_json;

// The broker's limits.
const KEYS_MAX: usize = 10_000;
const OUTPUT_BYTES_MAX: usize = 256 << 10;

impl Job {
    /// The value that this job has stored under `key`. Without one, it awaits `call` and stores its value.
    ///
    /// A run can use each key once. A call that fails or is dropped, as by `tokio::time::timeout`, stores
    /// nothing, frees its key, and has its output taken back. A crash before its commit repeats the call.
    ///
    /// The value passes through JSON, also in the first run. If it cannot, the job becomes a dead letter.
    pub async fn memo<T, E>(
        &self,
        key: &str,
        call: impl IntoFuture<Output = Result<T, E>>,
    ) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        E: Into<Failure>,
    {
        let claim = Claim::new(self.message(), key, true)?;
        if let Some(memo) = Box::pin(claim.stored_memo()).await? {
            let value = decode(memo.value.as_deref())
                .map_err(|error| Failure::Error(format!("the memo {key:?} has the wrong type: {error}")))?;
            claim.keep();
            return Ok(value);
        }
        let json = {
            let value = PATH.scope(claim.path.clone(), call.into_future()).await;
            let value = value.map_err(Into::<Failure>::into)?;
            encode(&format!("memo {key:?}"), &value, RESULT_BYTES_MAX)
        };
        let give_up = |reason| claim.store.state().calls.give_up(reason);
        let json = json.map_err(|error| give_up(format!("{error}; return plain data, or a link to it")))?;
        // The value is stored before it is judged, so that not even a replay repeats the call.
        Box::pin(claim.store_memo(json.clone())).await?;
        let value = decode(Some(&json)).map_err(|error| {
            give_up(format!(
                "the memo {key:?} cannot be read back: {error}; let its type deserialize what it serializes"
            ))
        })?;
        claim.keep();
        Ok(value)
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
            let (owners, place) = (state.calls.owners()?, state.next_place);
            state.calls.admit(&owners)?;
            state.calls.note(&owners, &[[place, place + 1]]);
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

impl Claim<'_> {
    /// If the key has a memo, this also emits its output again.
    async fn stored_memo(&self) -> Result<Option<Memo>, Failure> {
        let stored = self.store.load(self.message).await?;
        let fresh = self.store.state().calls.fresh.get(self.key).cloned();
        if fresh.is_some() {
            // The first try may have been dropped before its commit.
            self.store.flush().await?;
        }
        let mut state = self.store.state();
        let Some(memo) = fresh.or_else(|| stored.get(self.key).cloned()) else {
            state.calls.new_keys.insert(self.key.to_owned());
            if stored.len() + state.calls.new_keys.len() > KEYS_MAX {
                let text = format!(
                    "the memo {:?} is beyond the limit of {KEYS_MAX} for a job",
                    self.key
                );
                return Err(Failure::DeadLetter(text));
            }
            return Ok(None);
        };
        if !memo.output.is_empty() {
            state.calls.note(&self.path, &memo.output);
            let repeat = Entry::repeat(&memo.output);
            self.store.add(&mut state, self.message, repeat)?;
        }
        Ok(Some(memo))
    }

    async fn store_memo(&self, json: Box<RawValue>) -> Result<(), Failure> {
        let (mut new, mut memo) = (NewMemo::default(), Memo::default());
        (new.key, new.value, new.output) = (self.key.to_owned(), Some(json), self.output()?);
        (memo.value, memo.output) = (new.value.clone(), new.output.clone());
        {
            let mut state = self.store.state();
            self.store.add(&mut state, self.message, Entry::Memo(new))?;
            state.calls.fresh.insert(self.key.to_owned(), memo);
        }
        self.store.flush().await
    }
}

pub(super) fn decode<T: DeserializeOwned>(json: Option<&RawValue>) -> serde_json::Result<T> {
    from_json(json.map_or("null", RawValue::get))
}
