//! Spans of time: when no quorum was there to ask, and when something was done to the cluster.

use super::history::{Fault, FaultKind, History};

/// Spans of time, made disjoint and sorted: half-open, in microseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Spans(Vec<(u64, u64)>);

impl Spans {
    pub(super) fn new(mut all: Vec<(u64, u64)>) -> Self {
        all.sort_unstable();
        let mut spans: Vec<(u64, u64)> = Vec::new();
        for (from, until) in all {
            match spans.last_mut() {
                Some(last) if from <= last.1 => last.1 = last.1.max(until),
                _ => spans.push((from, until)),
            }
        }
        Self(spans)
    }

    pub(super) fn union(&self, mut others: Vec<(u64, u64)>) -> Self {
        others.extend(&self.0);
        Self::new(others)
    }

    /// How much of `[from, until)` they cover, and how many of them touch it.
    pub(super) fn cover(&self, from: u64, until: u64) -> (u64, u64) {
        let first = self.0.partition_point(|(_, end)| *end < from);
        let mut covered = (0, 0);
        for (begin, end) in self.0[first..].iter().take_while(|(begin, _)| *begin <= until) {
            covered.0 += (*end).min(until).saturating_sub((*begin).max(from));
            covered.1 += 1;
        }
        covered
    }
}

/// When no quorum was connected.
pub(super) fn outages(history: &History) -> Spans {
    let without = history.faults.iter().filter(|fault| !fault.quorum);
    Spans::new(without.map(|fault| (fault.from, end_of(fault))).collect())
}

/// When a fault is surely over.
pub(super) fn end_of(fault: &Fault) -> u64 {
    fault.until.unwrap_or(u64::MAX)
}

/// The faults of a kind, in the order of their begin.
pub(super) fn faults_of(history: &History, kind: FaultKind) -> Vec<&Fault> {
    let mut faults: Vec<&Fault> = history.faults.iter().filter(|fault| fault.kind == kind).collect();
    faults.sort_by_key(|fault| fault.from);
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_cover_what_they_share_with_a_time() {
        let spans = Spans::new(vec![(10, 20), (15, 30), (50, 60)]);
        assert_eq!(spans.cover(0, 5), (0, 0));
        assert_eq!(spans.cover(25, 55), (10, 2));
        assert_eq!(spans.cover(0, 100), (30, 2));
        assert_eq!(spans.cover(31, 49), (0, 0));
    }
}
