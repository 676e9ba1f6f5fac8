//! Invariant 24: replicas that have applied the same entries are in the same state, whether they applied them
//! one by one or took a snapshot in between.
//!
//! Needs digests or journals. Two digests of one index differ, or two journals say different things of one
//! entry: both break it. How often a digest was compared with one of another node is what it was judged on.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use super::evidence::violation;
use super::history::{DigestSeen, History};
use super::table::Finding;

pub(super) fn check(history: &History) -> Finding {
    let mut finding = match history.digests.is_empty() && history.journals.is_empty() {
        true => Finding::absent("digest or journal"),
        false => Finding::default(),
    };
    finding.judged = compared(&history.digests) + history.journals.records();
    finding.violations = of_digests(&history.digests);
    let disagreements = history.journals.disagreements().iter();
    let broken = disagreements.map(|disagreement| violation(24, &[], disagreement.what.clone()));
    finding.violations.extend(broken);
    finding
}

fn compared(digests: &[DigestSeen]) -> u64 {
    let at = digests
        .iter()
        .map(|seen| (seen.partition.as_str(), seen.applied_index));
    let places: BTreeSet<(&str, u64)> = at.collect();
    u64::try_from(digests.len() - places.len()).unwrap_or(u64::MAX)
}

/// Of all digests, those that differ from the first one of their index.
pub(super) fn of_digests(digests: &[DigestSeen]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut first: BTreeMap<(&str, u64), &DigestSeen> = BTreeMap::new();
    for seen in digests {
        let at = (seen.partition.as_str(), seen.applied_index);
        let first = first.entry(at).or_insert(seen);
        if first.digest != seen.digest {
            let what = format!(
                "partition {} at applied index {}: node {} had digest {} at {}, node {} has {} at {}",
                seen.partition,
                seen.applied_index,
                first.node,
                first.digest,
                first.at,
                seen.node,
                seen.digest,
                seen.at
            );
            violations.push(violation(24, &[], what));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(node: u64, partition: &str, applied_index: u64, digest: &str) -> DigestSeen {
        DigestSeen {
            at: 0,
            node,
            partition: partition.to_owned(),
            applied_index,
            digest: digest.to_owned(),
        }
    }

    #[test]
    fn other_indexes_and_other_groups_may_differ() {
        let digests = [
            seen(1, "0", 5, "a"),
            seen(2, "0", 5, "a"),
            seen(3, "0", 6, "b"),
            seen(1, "1", 5, "c"),
            seen(3, "catalog", 5, "d"),
        ];
        assert_eq!(of_digests(&digests), Vec::new());
    }

    #[test]
    fn two_digests_of_one_index_differ_even_on_one_node() {
        let between_nodes = of_digests(&[seen(1, "0", 5, "a"), seen(2, "0", 5, "b")]);
        let over_a_restart = of_digests(&[seen(1, "0", 5, "a"), seen(1, "0", 5, "b")]);
        for violations in [between_nodes, over_a_restart] {
            assert_eq!(violations.len(), 1, "{violations:?}");
            assert_eq!(violations[0].invariant, 24);
        }
    }
}
