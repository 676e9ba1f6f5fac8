//! Judges histories of real or simulated clusters: one file per invariant, named after what must hold.
//!
//! Every rule is one-sided: it speaks only of what a history proves, whatever the outcomes that its clients
//! did not learn turn out to be. A violation is therefore real (or the history breaks the rules of
//! [`history`]).

pub mod history;
pub mod journal;

mod acked_is_never_redelivered;
mod acked_push_is_kept;
mod cursors_move_forward;
mod damage_is_refused;
mod dead_letter_is_filed_once;
mod dedup_names_one_message;
mod evidence;
mod expiry_and_retry_never_charge;
mod fates_partition;
mod lanes_are_fifo;
mod lanes_are_isolated;
mod lease_ends;
mod lease_never_ends_early;
mod lease_survives_failover;
mod log_order_is_real_time;
mod no_phantoms;
mod no_stale_success;
mod nothing_leaks;
mod one_live_lease;
mod one_value_per_offset;
mod power_loss_breaks_nothing;
mod quorum_serves;
mod replay_gives_every_answer;
mod replay_moves_once;
mod replicas_agree;
mod requests_are_atomic;
mod retry_counter_is_exact;
mod seek_is_exact;
mod settled_lease_is_fenced;
mod table;
mod times;
mod transactions_are_whole;
mod witness;

#[cfg(test)]
mod story;

use serde::{Deserialize, Serialize};

use self::evidence::Evidence;
use self::history::{History, Outcome, Reply};
use self::table::Table;
use self::witness::Witness;

pub use self::table::{RULES, RuleRow};

/// One of the [`RULES`] that a history breaks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// Its number there.
    pub invariant: u8,
    /// What is wrong, with the values.
    pub what: String,
    /// The operations that show it: positions in [`History::operations`].
    pub operations: Vec<usize>,
}

/// What a history holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Attempts.
    pub operations: u64,
    /// Answered with success.
    pub ok: u64,
    /// Surely without effect.
    pub refused: u64,
    /// With an outcome that their client did not learn.
    pub unknown: u64,
    /// Messages stored by known pushes.
    pub messages_pushed: u64,
    /// Deliveries, repeated ones too.
    pub messages_delivered: u64,
    /// Ack items answered with success.
    pub items_acked: u64,
    /// Ack items answered as dead-lettered.
    pub items_dead_lettered: u64,
    /// Dead letters replayed.
    pub replayed: u64,
    /// Cursors moved by seeks.
    #[serde(default)]
    pub sought: u64,
    /// Empty answers of pops that a message surely deliverable would have proved stale.
    #[serde(default)]
    pub empty_pops_judged: u64,
    /// Digests of replicas.
    #[serde(default)]
    pub digests: u64,
    /// Entries in the journals of all nodes.
    #[serde(default)]
    pub journal_entries: u64,
    /// Answers of success that tell their place in a log.
    #[serde(default)]
    pub positions: u64,
}

/// What the oracle makes of a history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// By invariant; empty is good.
    pub violations: Vec<Violation>,
    /// How much was judged.
    pub counts: Counts,
    /// Each rule, by number: judged on how much, or why not.
    #[serde(default)]
    pub rules: Vec<RuleRow>,
}

impl Verdict {
    /// No violation, and nothing undecided. Rules that were not judged do not count: see
    /// [`RuleRow::was_judged`].
    pub fn passed(&self) -> bool {
        self.violations.is_empty() && self.undecided() == 0
    }

    /// Checks that could not be decided, of all rules.
    pub fn undecided(&self) -> u64 {
        self.rules.iter().map(|row| row.undecided).sum()
    }
}

/// Judges a history by every rule.
pub fn judge(history: &History) -> Verdict {
    let evidence = Evidence::new(history);
    let mut counts = count(history);
    let mut table = Table::new();
    // Long histories have millions of facts, and these walk over them without each other.
    let (messages, leases) = std::thread::scope(|scope| {
        let messages = scope.spawn(|| judge_messages(&evidence));
        let leases = scope.spawn(|| judge_leases(&evidence));
        judge_logs(&evidence, &mut table, &mut counts);
        (messages.join(), leases.join())
    });
    for judged in [messages, leases] {
        table.merge(judged.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
    }
    judge_cluster(&evidence, &mut table);
    let (violations, rules) = table.finish();
    Verdict {
        violations,
        counts,
        rules,
    }
}

/// What was pushed, where it is, and what became of it.
fn judge_messages(evidence: &Evidence<'_>) -> Table {
    let mut table = Table::new();
    let stored = evidence.stored_in_drained();
    let deliveries = evidence.deliveries.len();
    let pushes = "push to a queue with a drained group";
    table.add_judged(1, stored, pushes, acked_push_is_kept::check(evidence));
    table.add_judged(
        2,
        deliveries + evidence.rows.len(),
        "delivery",
        no_phantoms::check(evidence),
    );
    table.add_judged(3, deliveries, "delivery", one_value_per_offset::check(evidence));
    table.add_judged(4, deliveries, "delivery", lanes_are_fifo::check(evidence));
    // One walk over the deliveries judges both.
    table.add_judged(
        14,
        deliveries,
        "delivery",
        acked_is_never_redelivered::check(evidence),
    );
    table.add_judged(13, deliveries, "delivery", Vec::new());
    let dead = evidence.rows.len() + evidence.acks.iter().filter(|ack| ack.filed).count();
    table.add_judged(
        17,
        dead,
        "dead letter",
        dead_letter_is_filed_once::check(evidence),
    );
    table.add_judged(18, stored, pushes, fates_partition::check(evidence));
    let removals = evidence.removals.len();
    table.add_judged(
        19,
        removals,
        "replay or deletion",
        replay_moves_once::check(evidence),
    );
    table.add(20, seek_is_exact::check(evidence));
    let named = evidence
        .pushes
        .iter()
        .filter(|push| push.transaction_id.is_some());
    let named_count = named.count();
    table.add_judged(
        21,
        named_count,
        "push with a transaction id",
        dedup_names_one_message::check(evidence),
    );
    table.add(23, requests_are_atomic::check(evidence));
    table.add(23, transactions_are_whole::check(evidence));
    table
}

/// Who holds what, how long, and at what charge.
fn judge_leases(evidence: &Evidence<'_>) -> Table {
    let mut table = Table::new();
    let holds = evidence.holds.len();
    table.add_judged(7, holds, "lease", one_live_lease::check(evidence));
    table.add_judged(8, holds, "lease", settled_lease_is_fenced::check(evidence));
    table.add_judged(9, holds, "lease", lease_never_ends_early::check(evidence));
    table.add(10, lease_survives_failover::check(evidence));
    table.add(11, lease_ends::check(evidence));
    let counters = retry_counter_is_exact::check(evidence);
    let uncharged = expiry_and_retry_never_charge::check(evidence, &counters.violations);
    table.add(15, counters);
    table.add(16, uncharged);
    table
}

/// What the logs say, and how it fits the answers.
fn judge_logs(evidence: &Evidence<'_>, table: &mut Table, counts: &mut Counts) {
    let history = evidence.history;
    table.add(5, log_order_is_real_time::check(history));
    let witness = Witness::new(history);
    table.add(6, replay_gives_every_answer::check(evidence, &witness));
    table.add(12, cursors_move_forward::check(evidence, &witness));
    table.add(24, replicas_agree::check(history));
    let (stale, empty_pops_judged) = no_stale_success::check(evidence);
    counts.empty_pops_judged = empty_pops_judged;
    counts.journal_entries = history.journals.records();
    let judged = usize::try_from(empty_pops_judged).unwrap_or(usize::MAX);
    table.add_judged(25, judged, "empty answer that a message could prove stale", stale);
}

/// What the cluster lived through. Statements over the other rules come last.
fn judge_cluster(evidence: &Evidence<'_>, table: &mut Table) {
    table.add(22, lanes_are_isolated::check(evidence));
    table.add(28, quorum_serves::check(evidence));
    table.add(29, nothing_leaks::check(evidence.history));
    let power = power_loss_breaks_nothing::check(evidence, table.violations());
    let damage = damage_is_refused::check(evidence, table.violations());
    table.add(26, power);
    table.add(27, damage);
}

fn count(history: &History) -> Counts {
    let mut counts = Counts {
        digests: u64::try_from(history.digests.len()).unwrap_or(u64::MAX),
        ..Counts::default()
    };
    for operation in &history.operations {
        counts.operations += 1;
        match &operation.outcome {
            Outcome::Refused(_) => counts.refused += 1,
            Outcome::Unknown(_) => counts.unknown += 1,
            Outcome::Ok(reply) => {
                counts.ok += 1;
                counts.positions += u64::from(!operation.positions.is_empty());
                count_reply(reply, &mut counts);
            }
        }
    }
    counts
}

fn count_reply(reply: &Reply, counts: &mut Counts) {
    match reply {
        Reply::Pushed(items) => {
            counts.messages_pushed += items.iter().map(|item| u64::from(!item.duplicate)).sum::<u64>();
        }
        Reply::Popped(popped) => {
            counts.messages_delivered += u64::try_from(popped.messages.len()).unwrap_or(u64::MAX);
        }
        Reply::Acked(items) => {
            counts.items_acked += items.iter().map(|item| u64::from(item.success)).sum::<u64>();
            counts.items_dead_lettered += items
                .iter()
                .map(|item| u64::from(item.dead_lettered))
                .sum::<u64>();
        }
        Reply::Replayed(_) => counts.replayed += 1,
        Reply::Sought(lanes) => counts.sought += u64::from(*lanes),
        Reply::Extended(_) | Reply::DeadLetterDeleted | Reply::DeadLetters(_) | Reply::Drained => {}
    }
}
