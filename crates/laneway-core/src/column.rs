//! A list of numbers, stored as their differences from a base in as few bytes as the largest needs.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Its owner knows its length. Equal values take no bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Column {
    base: u64,
    width: u8,
    /// `width` little-endian bytes for each value.
    bytes: Arc<[u8]>,
}

impl Column {
    pub(crate) fn filled(base: u64) -> Self {
        Self {
            base,
            ..Self::default()
        }
    }

    pub(crate) fn of(values: &[u64]) -> Self {
        let base = values.iter().copied().min().unwrap_or(0);
        let width = width_of(values.iter().max().map_or(0, |max| max - base));
        if width == 0 {
            return Self::filled(base);
        }
        let mut bytes = Vec::with_capacity(values.len() * usize::from(width) + 8);
        for value in values {
            // A copy of fixed size is a single instruction.
            bytes.extend_from_slice(&(value - base).to_le_bytes());
            bytes.truncate(bytes.len() - usize::from(8 - width));
        }
        Self {
            base,
            width,
            bytes: bytes.into(),
        }
    }

    pub(crate) fn get(&self, at: usize) -> u64 {
        let difference = match usize::from(self.width) {
            0 => 0,
            1 => self.bytes[at].into(),
            width => {
                let bytes = self.bytes[at * width..][..width].iter();
                bytes.rfold(0, |sum, byte| sum << 8 | u64::from(*byte))
            }
        };
        self.base.saturating_add(difference)
    }

    /// The only value, if all are known to be equal.
    pub(crate) fn uniform(&self) -> Option<u64> {
        (self.width == 0).then_some(self.base)
    }

    /// No value is lower.
    pub(crate) fn floor(&self) -> u64 {
        self.base
    }

    /// How many of `len` ascending values are below `limit`.
    pub(crate) fn count_below(&self, len: usize, limit: u64) -> usize {
        let mut range = 0..len;
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            if self.get(middle) < limit {
                range.start = middle + 1;
            } else {
                range.end = middle;
            }
        }
        range.start
    }

    /// The sum of the first `len` values.
    pub(crate) fn sum(&self, len: usize) -> u64 {
        match self.width {
            0 => self.base * len as u64,
            1 => self.base * len as u64 + self.bytes[..len].iter().copied().map(u64::from).sum::<u64>(),
            _ => (0..len).map(|at| self.get(at)).sum(),
        }
    }

    pub(crate) fn insert(&mut self, len: usize, at: usize, value: u64) {
        let difference = value
            .checked_sub(self.base)
            .filter(|it| width_of(*it) <= self.width);
        let Some(difference) = difference else {
            let mut values = self.values(len);
            values.insert(at, value);
            *self = Self::of(&values);
            return;
        };
        let width = usize::from(self.width);
        if width > 0 {
            let (before, after) = self.bytes.split_at(at * width);
            self.bytes = [before, &difference.to_le_bytes()[..width], after]
                .concat()
                .into();
        }
    }

    pub(crate) fn remove(&mut self, at: usize) {
        let width = usize::from(self.width);
        if width > 0 {
            let (before, rest) = self.bytes.split_at(at * width);
            self.bytes = [before, &rest[width..]].concat().into();
        }
    }

    /// Moves the values from `at` on to a new column.
    pub(crate) fn split_off(&mut self, len: usize, at: usize) -> Self {
        let values = self.values(len);
        *self = Self::of(&values[..at]);
        Self::of(&values[at..])
    }

    /// Frees the width that only removed values needed.
    pub(crate) fn shrink(&mut self, len: usize) {
        if self.width > 0 {
            *self = Self::of(&self.values(len));
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn has_len(&self, len: usize) -> bool {
        self.width <= 8 && self.bytes.len() == len * usize::from(self.width)
    }

    fn values(&self, len: usize) -> Vec<u64> {
        (0..len).map(|at| self.get(at)).collect()
    }
}

fn width_of(difference: u64) -> u8 {
    u8::try_from(8 - difference.leading_zeros() / 8).expect("at most 8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_every_width_come_back() {
        let (mut column, mut values) = (Column::default(), Vec::new());
        for value in (0..64)
            .flat_map(|bit| [1 << bit, (1 << bit) + 1])
            .chain([0, u64::MAX])
        {
            column.insert(values.len(), values.len() / 2, value);
            values.insert(values.len() / 2, value);
            assert_eq!(column.values(values.len()), values);
        }
        while values.len() > 1 {
            column.remove(values.len() / 2);
            values.remove(values.len() / 2);
            column.shrink(values.len());
            assert_eq!(column.values(values.len()), values);
        }
        assert_eq!(column.uniform(), Some(values[0]));
    }
}
