//! Which rules were judged in a run, on how much, and which not and why.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Violation;

/// Reasons kept of one rule; more are only counted.
const REASONS_KEPT_MAX: usize = 5;

/// The rules that every history must keep, with the numbers that reports give them.
pub const RULES: [(u8, &str); 29] = [
    (1, "no acked push is lost or doubled"),
    (2, "nothing is read that was not pushed"),
    (3, "one offset, one value"),
    (4, "lanes are first in, first out"),
    (5, "the order of the log is that of real time"),
    (6, "a replay of the log gives every answer"),
    (7, "one live lease per lane and group"),
    (8, "a settled lease changes nothing"),
    (9, "no lease ends early"),
    (10, "a lease survives a failover"),
    (11, "a lease ends in its time"),
    (12, "cursors move forward"),
    (13, "no cursor passes an unsettled message"),
    (14, "acked is never redelivered"),
    (15, "retry counters are exact up to unknown outcomes"),
    (16, "expiry and retry never charge"),
    (17, "each dead letter is filed once, with its payload"),
    (18, "after the drain each push is settled or dead"),
    (19, "a replay moves exactly once"),
    (20, "a seek is exact"),
    (21, "a transaction id names one message"),
    (22, "a stuck lane slows no other"),
    (23, "a request is atomic in each lane"),
    (24, "replicas at one index are in one state"),
    (25, "no answer of success is stale"),
    (26, "power loss breaks none of the above"),
    (27, "damage is refused"),
    (28, "a connected quorum serves"),
    (29, "nothing leaks"),
];

/// One rule in one run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleRow {
    /// Its number.
    pub rule: u8,
    /// What it says.
    pub name: String,
    /// How many things it was asked of; what they are depends on the rule.
    pub judged: u64,
    /// Of how many it could not tell: any one fails the run.
    pub undecided: u64,
    /// How often it is broken.
    pub violations: u64,
    /// Why it was not judged, when nothing was; else why things are undecided, the first few.
    pub reasons: Vec<String>,
}

impl RuleRow {
    /// The history had what it takes.
    pub fn was_judged(&self) -> bool {
        self.judged > 0 || self.undecided > 0 || self.violations > 0
    }
}

/// What one rule makes of a history.
#[derive(Clone, Debug, Default)]
pub(super) struct Finding {
    pub(super) judged: u64,
    pub(super) undecided: Vec<String>,
    /// What the history lacks, when it is not judged: `no … in the history`.
    pub(super) absent: Option<String>,
    pub(super) violations: Vec<Violation>,
}

impl Finding {
    /// The history has nothing to judge by.
    pub(super) fn absent(what: &str) -> Self {
        Self {
            absent: Some(format!("not judged: no {what} in the history")),
            ..Self::default()
        }
    }
}

/// The findings of all rules.
#[derive(Debug)]
pub(super) struct Table {
    rows: BTreeMap<u8, RuleRow>,
    violations: Vec<Violation>,
}

impl Table {
    pub(super) fn new() -> Self {
        let row = |(rule, name): (u8, &str)| {
            let row = RuleRow {
                rule,
                name: name.to_owned(),
                ..RuleRow::default()
            };
            (rule, row)
        };
        Self {
            rows: RULES.into_iter().map(row).collect(),
            violations: Vec::new(),
        }
    }

    /// Takes what was found of a rule; violations may be of others too.
    pub(super) fn add(&mut self, rule: u8, finding: Finding) {
        let row = self.rows.get_mut(&rule).expect("a rule of the list");
        row.judged += finding.judged;
        row.undecided += u64::try_from(finding.undecided.len()).unwrap_or(u64::MAX);
        let room = REASONS_KEPT_MAX.saturating_sub(row.reasons.len());
        let reasons = finding.absent.into_iter().chain(finding.undecided);
        row.reasons.extend(reasons.take(room));
        self.violations.extend(finding.violations);
    }

    /// Of a rule that judges whenever there is something of its kind: `judged` things, called `what`.
    pub(super) fn add_judged(&mut self, rule: u8, judged: usize, what: &str, violations: Vec<Violation>) {
        let mut finding = match judged {
            0 => Finding::absent(what),
            _ => Finding::default(),
        };
        finding.judged = u64::try_from(judged).unwrap_or(u64::MAX);
        finding.violations = violations;
        self.add(rule, finding);
    }

    /// Takes all that another one has.
    pub(super) fn merge(&mut self, other: Self) {
        for (rule, row) in other.rows {
            let mine = self.rows.get_mut(&rule).expect("a rule of the list");
            mine.judged += row.judged;
            mine.undecided += row.undecided;
            let room = REASONS_KEPT_MAX.saturating_sub(mine.reasons.len());
            mine.reasons.extend(row.reasons.into_iter().take(room));
        }
        self.violations.extend(other.violations);
    }

    pub(super) fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// All violations in the order in which they were found, and the rows by number.
    pub(super) fn finish(mut self) -> (Vec<Violation>, Vec<RuleRow>) {
        for violation in &self.violations {
            let row = self.rows.get_mut(&violation.invariant);
            row.expect("a rule of the list").violations += 1;
        }
        (self.violations, self.rows.into_values().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::super::evidence::violation;
    use super::*;

    #[test]
    fn a_rule_without_history_says_what_it_lacks() {
        let mut table = Table::new();
        table.add(5, Finding::absent("position"));
        table.add_judged(7, 3, "lease", vec![violation(9, &[0], String::new())]);
        let (_, rows) = table.finish();
        assert_eq!(rows.len(), 29);
        assert!(!rows[4].was_judged());
        assert_eq!(rows[4].reasons, ["not judged: no position in the history"]);
        assert!(rows[6].was_judged() && rows[6].violations == 0);
        assert_eq!((rows[8].judged, rows[8].violations), (0, 1));
    }
}
