//! A table whose rows are evicted in order of expiry.

use std::collections::{BTreeMap, BTreeSet};

use crate::time::LeaseTime;

#[derive(Debug)]
pub(super) struct Expiring<V> {
    rows: BTreeMap<u128, (LeaseTime, V)>,
    by_expiry: BTreeSet<(LeaseTime, u128)>,
}

impl<V> Default for Expiring<V> {
    fn default() -> Self {
        Self {
            rows: BTreeMap::new(),
            by_expiry: BTreeSet::new(),
        }
    }
}

impl<V> Expiring<V> {
    pub(super) fn rows(&self) -> &BTreeMap<u128, (LeaseTime, V)> {
        &self.rows
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn insert(&mut self, key: u128, expires: LeaseTime, value: V) {
        if let Some((old, _)) = self.rows.insert(key, (expires, value)) {
            self.by_expiry.remove(&(old, key));
        }
        self.by_expiry.insert((expires, key));
    }

    pub(super) fn remove(&mut self, key: u128) {
        if let Some((expires, _)) = self.rows.remove(&key) {
            self.by_expiry.remove(&(expires, key));
        }
    }

    /// The oldest key, if it has expired or the table is over `rows_max`.
    pub(super) fn evictable(&self, now: LeaseTime, rows_max: usize) -> Option<u128> {
        let &(expires, key) = self.by_expiry.first()?;
        (expires <= now || self.len() > rows_max).then_some(key)
    }
}
