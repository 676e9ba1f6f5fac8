//! Lines of requests that wait for a key which a transaction holds. Without them, back-to-back transactions
//! could hold a lock's permit forever, and its renewal would starve.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use laneway_core::internal::state::Key;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// Tokio's mutex serves its waiters in order.
type Line = tokio::sync::Mutex<()>;

#[derive(Debug, Default)]
pub(super) struct Turns(Mutex<BTreeMap<Key, Weak<Line>>>);

/// The front of a key's line, until it is dropped.
pub(super) struct Turn {
    pub(super) key: Key,
    _front: OwnedMutexGuard<()>,
}

impl Turns {
    /// The first of these keys that somebody waits for.
    pub(super) fn awaited<'a>(&self, mut keys: impl Iterator<Item = &'a Key>) -> Option<Key> {
        let lines = self.0.lock();
        keys.find(|key| lines.get(key).is_some_and(|line| line.strong_count() > 0))
            .cloned()
    }

    /// Waits in the key's line. Cancel safe.
    pub(super) async fn take(&self, key: Key) -> Turn {
        let line = {
            let mut lines = self.0.lock();
            lines.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
                let line = Arc::default();
                lines.retain(|_, line| line.strong_count() > 0);
                lines.insert(key.clone(), Arc::downgrade(&line));
                line
            })
        };
        Turn {
            key,
            _front: line.lock_owned().await,
        }
    }
}
