//! Caches the transaction ids of each leased batch, a *span*. An ack names its messages by those ids, and
//! this finds their offsets without reading the disk. The spans of tracing (`spans.rs`) are unrelated.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use laneway_core::ids::{LaneId, LeaseId, Offset};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// The transaction ids of one leased batch, as hashes: offset `first + i` has `hashes[i]`.
#[derive(Debug)]
struct Span {
    first: Offset,
    hashes: Vec<u64>,
    /// For a conflating group, which gets only the newest message: how many older ones the lease covers.
    conflated: Option<u64>,
}

/// Holds a limited number of messages, and evicts the oldest spans first. A miss only costs a disk read.
#[derive(Debug)]
pub struct SpanCache {
    inner: Mutex<Inner>,
    messages_max: usize,
}

#[derive(Debug, Default)]
struct Inner {
    spans: HashMap<(LeaseId, LaneId), Arc<Span>>,
    order: VecDeque<(LeaseId, LaneId)>,
    messages: usize,
}

impl SpanCache {
    pub(crate) fn new(messages_max: usize) -> Self {
        Self {
            inner: Mutex::default(),
            messages_max,
        }
    }

    /// Hash of a transaction id as spans hold it.
    pub fn hash(transaction_id: &str) -> u64 {
        xxh3_64(transaction_id.as_bytes())
    }

    pub fn put(&self, lease: LeaseId, lane: LaneId, first: Offset, hashes: Vec<u64>, conflated: Option<u64>) {
        let mut inner = self.inner.lock();
        inner.messages += hashes.len();
        let span = Span {
            first,
            hashes,
            conflated,
        };
        if let Some(old) = inner.spans.insert((lease, lane), Arc::new(span)) {
            inner.messages -= old.hashes.len();
        } else {
            inner.order.push_back((lease, lane));
        }
        while inner.messages > self.messages_max {
            let Some(key) = inner.order.pop_front() else { break };
            if let Some(span) = inner.spans.remove(&key) {
                inner.messages -= span.hashes.len();
            }
        }
    }

    /// Frees the span of a lease that has ended.
    pub fn remove(&self, lease: LeaseId, lane: LaneId) {
        let mut inner = self.inner.lock();
        let Inner {
            spans,
            order,
            messages,
        } = &mut *inner;
        *messages -= spans.remove(&(lease, lane)).map_or(0, |span| span.hashes.len());
        if order.len() > 2 * spans.len() {
            order.retain(|key| spans.contains_key(key));
        }
    }

    fn span(&self, lease: LeaseId, lane: LaneId) -> Option<Arc<Span>> {
        let inner = self.inner.lock();
        inner.spans.get(&(lease, lane)).cloned()
    }

    /// How many older messages a conflating group's lease covers, besides the one that was delivered.
    pub fn conflated(&self, lease: LeaseId, lane: LaneId) -> Option<u64> {
        self.span(lease, lane)?.conflated
    }

    /// The span's offsets with this transaction id, ascending. `None` if the span is not cached.
    pub fn find(&self, lease: LeaseId, lane: LaneId, transaction_id: &str) -> Option<Vec<Offset>> {
        let span = self.span(lease, lane)?;
        let wanted = Self::hash(transaction_id);
        let mut found = Vec::new();
        for (at, hash) in (0u64..).zip(&span.hashes) {
            if *hash == wanted {
                found.push(span.first.plus(at));
            }
        }
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use laneway_core::ids::PartitionId;
    use laneway_core::time::WallTime;

    #[test]
    fn bounded_spans_forget_the_oldest_first() {
        let cache = SpanCache::new(4);
        let lease = |n| LeaseId::new(WallTime(0), PartitionId(0), n);
        let hashes = |names: &[&str]| names.iter().map(|name| SpanCache::hash(name)).collect::<Vec<_>>();
        cache.put(lease(1), LaneId(1), Offset(5), hashes(&["a", "b", "a"]), None);
        assert_eq!(
            cache.find(lease(1), LaneId(1), "a"),
            Some(vec![Offset(5), Offset(7)])
        );
        assert_eq!(cache.find(lease(1), LaneId(1), "x"), Some(vec![]));
        cache.put(lease(2), LaneId(1), Offset(0), hashes(&["c", "d"]), None);
        assert_eq!(cache.find(lease(1), LaneId(1), "a"), None);
        assert_eq!(cache.find(lease(2), LaneId(1), "d"), Some(vec![Offset(1)]));
        cache.remove(lease(2), LaneId(1));
        let inner = cache.inner.lock();
        assert_eq!((inner.messages, inner.spans.len(), inner.order.len()), (0, 0, 0));
    }
}
