//! Wakes the requests that wait for a job or workflow to end, on followers as well as on the leader.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::watch;

/// A signal for each id that a request waits for.
#[derive(Debug, Default)]
pub struct Ends(Mutex<BTreeMap<u128, watch::Sender<()>>>);

/// One request's interest in an id.
#[derive(Debug)]
pub struct EndWatch<'a> {
    ends: &'a Ends,
    id: u128,
    signal: Option<watch::Receiver<()>>,
}

impl Ends {
    /// Call before reading the record. A snapshot or split signals nothing, so also poll the record.
    pub fn watch(&self, id: u128) -> EndWatch<'_> {
        let signal = Some(self.0.lock().entry(id).or_default().subscribe());
        EndWatch {
            ends: self,
            id,
            signal,
        }
    }

    /// Returns whether a request on this node waits for it.
    pub(super) fn signal(&self, id: u128) -> bool {
        self.0
            .lock()
            .get(&id)
            .is_some_and(|signal| signal.send(()).is_ok())
    }
}

impl EndWatch<'_> {
    pub async fn ended(&mut self) {
        if let Some(signal) = &mut self.signal {
            // This cannot fail: the sender is kept while it has a receiver.
            let _ = signal.changed().await;
        }
    }
}

impl Drop for EndWatch<'_> {
    fn drop(&mut self) {
        let mut signals = self.ends.0.lock();
        self.signal = None;
        if signals.get(&self.id).is_some_and(watch::Sender::is_closed) {
            signals.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_signal_reaches_every_waiter_and_leaves_with_the_last() {
        let ends = Ends::default();
        let (mut first, mut second) = (ends.watch(1), ends.watch(1));
        assert!(!ends.signal(2));
        assert!(ends.signal(1));
        first.ended().await;
        drop(first);
        second.ended().await;
        assert!(ends.signal(1));
        drop(second);
        assert!(ends.0.lock().is_empty());
    }
}
