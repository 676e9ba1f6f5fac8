//! How far each schedule has run: one KV entry per schedule, in a namespace that clients can neither name nor
//! list.

use laneway_core::command::Block;
use laneway_core::state::{Action, Key, Kind, NewValue, Operation};
use laneway_core::time::WallTime;
use laneway_storage::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Schedules, Stored};
use crate::api::{ErrorClass, ErrorCode, PushItem, RequestError, TransactRequest};
use crate::routing::{unexpected, unreadable};
use crate::state::SCHEDULES_NAMESPACE;
use crate::transactions::request::{Aborted, Fetch, StateOp, StateRequest, StateResult};

/// This is a stored form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// Every run up to this second has been sent or skipped.
    pub(super) through: u64,
    pub(super) last_run: Option<u64>,
    /// Why the last attempt failed, and the `updated` of the definition that it used.
    pub(super) error: Option<(WallTime, String)>,
    /// The version of the KV entry, or 0 if there is none.
    #[serde(skip)]
    pub(super) version: u64,
}

impl Progress {
    /// An error of an earlier definition no longer counts.
    pub(super) fn error_of(&self, stored: &Stored) -> Option<&str> {
        let (updated, error) = self.error.as_ref()?;
        (*updated == stored.updated).then_some(error)
    }
}

/// A lane message, and whether it must be encrypted even if its queue is not.
pub(super) type Push = (PushItem, bool);

impl Schedules {
    pub(super) async fn read_progress(&self, id: u128) -> Result<Progress, RequestError> {
        let result = self.operate_unless_down(key(id), Action::Get, &[]).await?;
        let Some(found) = result.found.first() else {
            return Ok(Progress::default());
        };
        Ok(Progress {
            version: found.record.id.version,
            ..value(&result)?
        })
    }

    /// Stores `progress` and pushes, both only if the entry still has `progress.version`. `None` means that
    /// it has not.
    pub(super) async fn write_progress(
        &self,
        id: u128,
        mut progress: Progress,
        push: Option<Push>,
    ) -> Result<Option<Progress>, RequestError> {
        let (action, value) = (put(progress.version, None), codec::encode(&progress));
        let result = self.operate(key(id), action, &value, push).await?;
        let written = result.found.first().filter(|_| result.verdict.is_applied());
        Ok(written.map(|written| {
            progress.version = written.record.id.version;
            progress
        }))
    }

    pub(super) async fn delete_progress(&self, id: u128) -> Result<(), RequestError> {
        for key in [key(id), manual_key(id)] {
            self.operate(key, Action::Delete { expect: None }, &[], None)
                .await?;
        }
        Ok(())
    }

    pub(super) async fn read_manual_run(&self, id: u128) -> Result<Option<WallTime>, RequestError> {
        let result = self.operate_unless_down(manual_key(id), Action::Get, &[]).await?;
        (!result.found.is_empty()).then(|| value(&result)).transpose()
    }

    pub(super) async fn write_manual_run(&self, id: u128, time: WallTime) -> Result<(), RequestError> {
        let action = Action::Put {
            value: NewValue::Frame(Block::default()),
            ttl_seconds: None,
            expect: None,
        };
        let value = codec::encode(&time);
        self.operate_unless_down(manual_key(id), action, &value)
            .await
            .map(drop)
    }

    /// Stores `time` under `token` for `seconds`, and pushes. If the token is known, it does neither and
    /// returns the stored time.
    pub(super) async fn remember(
        &self,
        token: u128,
        time: WallTime,
        seconds: u64,
        push: Option<Push>,
    ) -> Result<WallTime, RequestError> {
        let (action, new) = (put(0, Some(seconds)), codec::encode(&time));
        let result = self.operate(key(token), action, &new, push).await?;
        if result.verdict.is_applied() {
            Ok(time)
        } else {
            value(&result)
        }
    }

    /// Fails at once if the key's partition is down.
    async fn operate_unless_down(
        &self,
        key: Key,
        action: Action,
        value: &[u8],
    ) -> Result<StateResult, RequestError> {
        let router = &self.lanes.router;
        if let Some(why) = router.why_unavailable(router.partition_of_slot(key.slot())) {
            return Err(RequestError::of(
                ErrorClass::Unavailable,
                ErrorCode::NoLeader,
                why,
            ));
        }
        self.operate(key, action, value, None).await
    }

    /// One transaction of one operation. The push happens only if the operation's condition holds.
    async fn operate(
        &self,
        key: Key,
        action: Action,
        value: &[u8],
        push: Option<Push>,
    ) -> Result<StateResult, RequestError> {
        let fetch = if action.is_read() {
            Fetch::Always
        } else {
            Fetch::IfRefused
        };
        let operation = Operation {
            key,
            action,
            required: true,
        };
        let (push, encrypts) = push.unzip();
        let state = StateRequest {
            operations: vec![StateOp::new(operation, value, fetch)],
            drops_duplicates: true,
            encrypts: encrypts.unwrap_or(false),
            ..StateRequest::default()
        };
        let request = TransactRequest {
            pushes: push.into_iter().collect(),
            ..TransactRequest::default()
        };
        match self.state().transact(&request, &state).await?.outcome {
            Ok(mut committed) => Ok(committed.results.remove(0)),
            Err(Aborted::Precondition(_, result)) => Ok(result),
            Err(other) => Err(unexpected(&other)),
        }
    }
}

fn key(id: u128) -> Key {
    Key::new(Kind::Kv, SCHEDULES_NAMESPACE, &format!("{id:032x}"))
}

/// The time of the last manual run has an entry of its own, because [`Progress`] cannot gain a field.
fn manual_key(id: u128) -> Key {
    Key::new(Kind::Kv, SCHEDULES_NAMESPACE, &format!("{id:032x}.manual"))
}

fn put(expect: u64, ttl_seconds: Option<u64>) -> Action {
    Action::Put {
        value: NewValue::Frame(Block::default()),
        ttl_seconds,
        expect: Some(expect),
    }
}

fn value<T: DeserializeOwned>(result: &StateResult) -> Result<T, RequestError> {
    let stored = result.found.first().and_then(|found| found.stored.as_ref());
    codec::decode(stored.map_or(&[][..], |(_, value)| value)).map_err(|error| unreadable(&error))
}
