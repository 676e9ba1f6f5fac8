//! Invariant 27: damage is refused. A node whose files were damaged repairs itself from a peer or does not
//! serve; whatever it serves equals what the others have.
//!
//! Needs [`Fault`]s of the kind `damage`, each naming its nodes. Judged on each such node: it answered
//! nothing from then on, or what it answered breaks no rule of what is read (2, 3, 25) and its digests are
//! those of the others.

use std::collections::BTreeMap;

use super::Violation;
use super::evidence::{Evidence, violation};
use super::history::{DigestSeen, Fault, FaultKind, Outcome};
use super::table::Finding;
use super::times::faults_of;

/// Rules that one answer with a wrong content breaks.
const OF_CONTENT: [u8; 3] = [2, 3, 25];

pub(super) fn check(evidence: &Evidence<'_>, found: &[Violation]) -> Finding {
    let damages = faults_of(evidence.history, FaultKind::Damage);
    if damages.is_empty() {
        return Finding::absent("damaged node");
    }
    let mut finding = Finding::default();
    for damage in damages {
        for node in &damage.nodes {
            finding.judged += 1;
            finding.violations.extend(answers(evidence, damage, *node, found));
            finding
                .violations
                .extend(digests(&evidence.history.digests, damage, *node));
        }
    }
    finding
}

/// Wrong contents in what the node answered since.
fn answers(evidence: &Evidence<'_>, damage: &Fault, node: u64, found: &[Violation]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for broken in found
        .iter()
        .filter(|broken| OF_CONTENT.contains(&broken.invariant))
    {
        let by_it = broken.operations.iter().find(|&&op| {
            let operation = &evidence.operations[op];
            let answered = matches!(operation.outcome, Outcome::Ok(_));
            answered && operation.node == node && operation.invoked >= damage.from
        });
        if let Some(op) = by_it {
            let what = format!(
                "node {node}, damaged at {}, answered something wrong: rule {}: {}",
                damage.from, broken.invariant, broken.what
            );
            violations.push(violation(27, &[*op], what));
        }
    }
    violations
}

fn digests(all: &[DigestSeen], damage: &Fault, node: u64) -> Vec<Violation> {
    let mut of_others: BTreeMap<(&str, u64), &DigestSeen> = BTreeMap::new();
    for seen in all.iter().filter(|seen| seen.node != node) {
        of_others
            .entry((seen.partition.as_str(), seen.applied_index))
            .or_insert(seen);
    }
    let mut violations = Vec::new();
    let since = all
        .iter()
        .filter(|seen| seen.node == node && seen.at >= damage.from);
    for seen in since {
        let other = of_others.get(&(seen.partition.as_str(), seen.applied_index));
        if let Some(other) = other.filter(|other| other.digest != seen.digest) {
            let what = format!(
                "node {node}, damaged at {}, has digest {} of partition {} at index {}, node {} has {}",
                damage.from, seen.digest, seen.partition, seen.applied_index, other.node, other.digest
            );
            violations.push(violation(27, &[], what));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::history::Record;
    use super::super::story::{Story, assert_sound, numbers, row};
    use super::*;

    fn digest(at: u64, node: u64, digest: &str) -> Record {
        Record::Digest(DigestSeen {
            at,
            node,
            partition: "0".to_owned(),
            applied_index: 5,
            digest: digest.to_owned(),
        })
    }

    #[test]
    fn a_damaged_node_that_is_silent_or_right_is_sound() {
        let mut story = Story::new();
        story.push("t0", 0).fault(FaultKind::Damage, 1, 500, true);
        assert_sound(&story);
        assert_eq!(row(&story, 27).judged, 1);
        story.pop("L1", &[0]);
        story
            .record(digest(9_000_000, 1, "a"))
            .record(digest(9_000_000, 2, "a"));
        assert_sound(&story);
    }

    #[test]
    fn a_damaged_node_that_serves_other_bytes_is_found() {
        let mut story = Story::new();
        story.push("t0", 0).fault(FaultKind::Damage, 1, 500, true);
        story.deliver("L1", &[(0, "t0", 77)]);
        assert_eq!(numbers(&story), [2, 3, 27]);
    }

    #[test]
    fn a_damaged_node_with_another_state_is_found() {
        let mut story = Story::new();
        story.fault(FaultKind::Damage, 1, 500, true);
        story
            .record(digest(9_000_000, 1, "b"))
            .record(digest(9_000_000, 2, "a"));
        assert_eq!(numbers(&story), [24, 27]);
    }

    #[test]
    fn what_another_node_does_wrong_is_not_damage() {
        let mut story = Story::new();
        story.push("t0", 0).fault(FaultKind::Damage, 2, 500, true);
        story.deliver("L1", &[(0, "t0", 77)]);
        assert_eq!(numbers(&story), [2, 3]);
    }
}
