//! The oracle's verdict on a history file, for people.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use anyhow::Context;
use laneway_sim::oracle::history::{History, Record};
use laneway_sim::oracle::{self, RuleRow, Verdict};

use crate::journals;
use crate::stats::say;

/// Name of a history in the folder of its run.
const HISTORY: &str = "history.jsonl";

/// Violations printed with their operations; the others are only counted.
const SHOWN_MAX: usize = 10;

/// Operations printed of one violation.
const OPERATIONS_SHOWN_MAX: usize = 6;

/// Verdict with what it takes to show it.
#[derive(Debug)]
pub struct Judgement {
    verdict: Verdict,
    history: History,
}

/// Reads a history (a file, or the folder that holds it) with the journals beside it, and has it judged.
pub fn judge(path: &Path) -> anyhow::Result<Judgement> {
    let path = match path.is_dir() {
        true => path.join(HISTORY),
        false => path.to_owned(),
    };
    let file = File::open(&path).with_context(|| path.display().to_string())?;
    let mut history = History::read(BufReader::with_capacity(1 << 20, file))?;
    history.journals = journals::read_beside(&path)?;
    Ok(Judgement::of(history))
}

impl Judgement {
    pub(crate) fn of(history: History) -> Self {
        Self {
            verdict: oracle::judge(&history),
            history,
        }
    }

    /// Drops the verdicts of these rules.
    pub(crate) fn without(mut self, rules: &[u8]) -> Self {
        self.verdict.rules.retain(|row| !rules.contains(&row.rule));
        self.verdict
            .violations
            .retain(|violation| !rules.contains(&violation.invariant));
        self
    }

    /// No violation, nothing undecided, and the history is whole.
    pub fn passed(&self) -> bool {
        self.verdict.passed() && self.history.is_whole
    }

    /// The rule was asked of something.
    pub fn judged(&self, rule: u8) -> bool {
        let row = self.verdict.rules.iter().find(|row| row.rule == rule);
        row.is_some_and(RuleRow::was_judged)
    }

    /// Each rule: judged on how much, or why not.
    pub fn rules(&self) -> &[RuleRow] {
        &self.verdict.rules
    }

    /// Violations of any invariant.
    pub fn violations(&self) -> usize {
        self.verdict.violations.len()
    }

    /// What the history holds.
    pub fn counts(&self) -> oracle::Counts {
        self.verdict.counts
    }

    /// Prints counts, a line for each invariant and the first violations with their operations.
    pub fn print(&self) {
        let counts = self.verdict.counts;
        say(format_args!(
            "judged {} operations ({} unknown): {} messages pushed, {} deliveries, {} acked, {} dead-lettered, {} replayed, {} cursors moved by seeks",
            counts.operations,
            counts.unknown,
            counts.messages_pushed,
            counts.messages_delivered,
            counts.items_acked,
            counts.items_dead_lettered,
            counts.replayed,
            counts.sought
        ));
        say(format_args!(
            "and {} empty answers of pops, {} digests, {} positions in logs, {} entries of journals",
            counts.empty_pops_judged, counts.digests, counts.positions, counts.journal_entries
        ));
        for row in &self.verdict.rules {
            print_rule(row);
        }
        if !self.history.is_whole {
            say(format_args!(
                "FAIL the history was cut off before its end: what is missing is not judged"
            ));
        }
        self.print_violations();
    }

    fn print_violations(&self) {
        for violation in self.verdict.violations.iter().take(SHOWN_MAX) {
            say(format_args!(
                "VIOLATION of invariant {}: {}",
                violation.invariant, violation.what
            ));
            for index in violation.operations.iter().take(OPERATIONS_SHOWN_MAX) {
                let Some(operation) = self.history.operations.get(*index) else {
                    continue;
                };
                let mut line = Vec::new();
                let _infallible = Record::Operation(operation.clone()).write(&mut line);
                say(format_args!("  {}", String::from_utf8_lossy(&line).trim_end()));
            }
        }
        let hidden = self.verdict.violations.len().saturating_sub(SHOWN_MAX);
        if hidden > 0 {
            say(format_args!("and {hidden} more"));
        }
    }
}

/// One line for a rule; more for what is undecided.
fn print_rule(row: &RuleRow) {
    let RuleRow {
        rule,
        name,
        judged,
        undecided,
        violations,
        reasons,
    } = row;
    if !row.was_judged() {
        let why = reasons.first().map_or("not judged", String::as_str);
        say(format_args!("---- rule {rule:>2}: {name} ({why})"));
        return;
    }
    let word = if *violations == 0 && *undecided == 0 {
        "PASS"
    } else {
        "FAIL"
    };
    say(format_args!(
        "{word} rule {rule:>2}: {name} ({judged} judged, {undecided} undecided, {violations} violations)"
    ));
    for reason in reasons.iter().filter(|_| *undecided > 0) {
        say(format_args!("     undecided: {reason}"));
    }
}
