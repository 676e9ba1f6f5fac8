//! Random message-queue commands against the engine and the model, with restores from checkpoints.

mod children;
mod costs;
mod generator;
mod jobs;
mod kept_jobs;
mod lists;
mod parts;
mod record_packs;
mod sleep;
mod transactions;
mod waits;
mod workflows;

use std::collections::BTreeSet;

use laneway_core::ids::PartitionId;
use laneway_core::messages::jobs::AppendError;
use laneway_core::messages::workflows::WorkflowReply;
use laneway_core::messages::{MessageCommand, MessageReply, QueueType};
use laneway_core::partition::{Limits, PartitionMachine};
use laneway_core::rows::{Row, RowKey};
use laneway_rig::cases;
use rand::Rng;

use self::generator::Generator;

const SEEDS: u64 = 30;
const STEPS: u32 = 600;

/// Which commands are drawn. Each includes those before it.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Scope {
    Plain,
    Jobs,
    Transactions,
    Workflows,
    Costs,
    Sleeps,
    Lists,
    KeptJobs,
    Waits,
    Children,
}

impl Scope {
    /// Seeds known to lead to rare cases. Trying them early only shortens the search.
    fn shortcuts(self) -> &'static [u64] {
        match self {
            Self::Sleeps => &[2, 6, 95],
            _ => &[],
        }
    }
}

/// `MESSAGE_MODEL_SEEDS` asks for a longer search. `wanted` are the [`kinds`] of reply that must occur.
fn run(scope: Scope, wanted: &[&str]) {
    let seeds = std::env::var("MESSAGE_MODEL_SEEDS")
        .map_or_else(|_| cases(2, SEEDS), |text| text.parse().expect("a number"));
    let mut seen = BTreeSet::new();
    let mut order = Vec::from_iter(0..(4 * SEEDS).max(seeds));
    order.sort_by_key(|seed| *seed >= seeds && !scope.shortcuts().contains(seed));
    for seed in order {
        // A short search goes on until it has seen every wanted reply.
        if seed < seeds || wanted.iter().any(|kind| !seen.contains(*kind)) {
            run_seed(seed, scope, &mut seen).unwrap_or_else(|failure| panic!("{failure}"));
        }
    }
    for kind in wanted {
        assert!(seen.contains(*kind), "no command led to {kind}: {seen:?}");
    }
}

fn run_seed(seed: u64, scope: Scope, seen: &mut BTreeSet<String>) -> Result<(), String> {
    let has_jobs = scope >= Scope::Jobs;
    // Only a standard queue can have the jobs of a workflow.
    let queue_type = if seed.is_multiple_of(2) || scope >= Scope::Workflows && seed % 6 != 1 {
        QueueType::Standard
    } else {
        QueueType::Fifo
    };
    let mut generator = Generator::new(seed, queue_type, has_jobs);
    generator.has_workflows = scope >= Scope::Workflows;
    let mut rows = Vec::new();
    // Every reply is compared. The whole state costs far more, so a plain run samples it.
    let stride = cases(8, 1);
    for step in 0..STEPS {
        if has_jobs && step >= STEPS * 3 / 4 {
            generator
                .split()
                .map_err(|why| format!("seed {seed}, split: {why}"))?;
        }
        if scope >= Scope::Transactions
            && generator
                .rng
                .random_ratio(1, if generator.has_workflows { 10 } else { 3 })
        {
            let outcome = generator.transact();
            seen.insert(outcome.map_err(|why| format!("seed {seed}, transaction at step {step}: {why}"))?);
        }
        if generator.has_workflows && (seed % 6 != 5 || step.is_multiple_of(21)) {
            generator
                .make_jobs_dormant()
                .map_err(|why| format!("seed {seed}, packing at step {step}: {why}"))?;
        }
        if generator.has_workflows && seed % 4 != 3 {
            let cases = generator.use_record_packs();
            seen.extend(cases.map_err(|why| format!("seed {seed}, record packs at step {step}: {why}"))?);
        }
        let extra = match scope {
            Scope::Costs => Some(generator.draw_with_costs()),
            Scope::Sleeps => generator.draw_sleep(),
            Scope::Lists => generator.draw_lists(),
            Scope::Children if step > 0 => generator.draw_children(),
            Scope::Waits | Scope::Children if step == 0 => Some(MessageCommand::KeepJobs),
            Scope::Waits => generator.draw_wait().or_else(|| generator.draw_edited_replay()),
            // Most runs have old dead letters by then.
            Scope::KeptJobs if u64::from(step) == seed % 4 * 60 => Some(MessageCommand::KeepJobs),
            Scope::KeptJobs => generator.draw_edited_replay().or_else(|| generator.draw_lists()),
            _ => None,
        };
        let command = extra.unwrap_or_else(|| generator.next_command());
        let pair = &mut generator.pair;
        let reply = pair.apply(&command).and_then(|reply| {
            if (step + 1) % stride == 0 {
                pair.compare().map(|()| reply)
            } else {
                Ok(reply)
            }
        });
        let reply = reply.map_err(|why| format!("seed {seed}, step {step}: {why}\n{command:?}"))?;
        seen.extend(kinds(&reply));
        generator.observe(command, reply);
        seen.extend(generator.observe_workflows());
        if generator.rng.random_ratio(1, 40) {
            let full = rows.is_empty() || generator.partition.0 > 0 || generator.rng.random_ratio(1, 4);
            restore(&mut generator.pair.machine, generator.partition, &mut rows, full);
        }
    }
    Ok(())
}

#[test]
fn job_controls_match_the_model() {
    let changes =
        ["Ok(())", "Err(Gone)", "Err(InFlight)", "Err(DeadLetter)"].map(|it| format!("change {it}"));
    let mut wanted = vec!["Outdated", "receive 3", "redrive moved", "redrive rejected"];
    wanted.extend(changes.iter().map(String::as_str));
    run(Scope::Jobs, &wanted);
}

#[test]
fn message_transactions_match_the_model() {
    let outcomes = [
        "applied",
        "prepared",
        "committed",
        "aborted",
        "Gone",
        "Expired",
        "Superseded",
        "KeyPending",
        "QueueGone",
    ]
    .map(|it| format!("transaction {it}"));
    let mut wanted = vec!["KeyPending"];
    wanted.extend(outcomes.iter().map(String::as_str));
    run(Scope::Transactions, &wanted);
}

#[test]
fn workflows_match_the_model() {
    let groups: [(&str, &[&str]); 4] = [
        (
            "job",
            &[
                "Succeeded",
                "DeadLettered",
                "Expired",
                "Purged",
                "QueueDeleted",
                "Cancelled",
                "Skipped",
                "given back",
                "packed",
                "on disk",
                "on disk, converted",
                "on disk, merged",
                "on disk, refused",
                "on disk, deleted",
                "on disk, repeated",
                "dormant None",
                "dormant Some(DeadLettered)",
                "dormant Some(Expired)",
                "dormant Some(Purged)",
                "replayed from disk",
                "replayed",
                "result",
                "progress",
            ],
        ),
        ("step", &["Succeeded", "Failed", "Cancelled", "Skipped"]),
        (
            "workflow",
            &[
                "Parked",
                "Succeeded",
                "Failed",
                "Cancelled",
                "duplicate true",
                "added false",
                "added true",
                "tenant paused",
                "tenant limited",
                "packed",
                "packed in parts",
                "found in a pack",
                "deleted from a pack",
            ],
        ),
        (
            "refused",
            &[
                "NotFound",
                "Succeeded",
                "Invalid",
                "WrongStep",
                "Receipt(Gone)",
                "Receipt(Expired)",
            ],
        ),
    ];
    let wanted: Vec<_> = groups
        .iter()
        .flat_map(|(what, cases)| cases.iter().map(move |case| format!("{what} {case}")))
        .collect();
    run(
        Scope::Workflows,
        &wanted.iter().map(String::as_str).collect::<Vec<_>>(),
    );
}

#[test]
fn costs_match_the_model() {
    run(
        Scope::Costs,
        &["NeedsTokens(2)", "NeedsTokens(9)", "job Succeeded"],
    );
}

#[test]
fn named_waits_match_the_model() {
    let wanted = [
        "wake Ok(())",
        "wake Err(Gone)",
        "wake Err(AlreadyWoken)",
        "wake Err(TimedOut)",
        "wake Err(Unsupported)",
        "job dormant with a deadline",
        "job dormant with a value",
        "job woken by name",
        "job with a kept value",
        "job with a timeout",
    ];
    run(Scope::Waits, &wanted);
}

#[test]
fn children_match_the_model() {
    let wanted = [
        "workflow added true",
        "refused NoParent",
        "refused CountChanged(2)",
        "refused Invalid",
        "job held after its end",
        "job replayed as a child",
        "job cancelled as a child",
        "job as a grandchild",
        "job dormant as a parent",
        "job dead as a parent",
        "job in a workflow as a parent",
        "job with forgotten children",
    ];
    run(Scope::Children, &wanted);
}

#[test]
fn sleeping_jobs_match_the_model() {
    let wanted = [
        "sleep Ok(())",
        "sleep Err(Unsupported)",
        "sleep Err(Retry)",
        "sleep Err(Receipt(Gone))",
        "job asleep and dormant",
        "job asleep after a failure",
        "job asleep and woken",
        "job with two signals",
        "job dormant with a log",
        "job dormant with a gap in its log",
        "job dead at a binding limit",
        "purged a part",
    ];
    run(Scope::Sleeps, &wanted);
}

#[test]
fn kept_jobs_match_the_model() {
    run(
        Scope::KeptJobs,
        &["job DeadLettered", "job replayed", "append Ok(())"],
    );
}

#[test]
fn output_and_memos_match_the_model() {
    let wanted = [
        "append Ok(())",
        "append misplaced",
        "append Err(Full)",
        "append Err(NoJob)",
        "append Err(OutputMissing)",
        "append Err(Receipt(Expired))",
        "append Err(Receipt(Superseded))",
        "job on disk with its lists",
        "job on disk, after its memos were forgotten",
        "job on disk, deleted with its lists",
    ];
    run(Scope::Lists, &wanted);
}

#[test]
fn message_queues_match_the_model() {
    let wanted = [
        "Ok(())",
        "Err(Expired)",
        "Err(Superseded)",
        "Err(Gone)",
        "Err(PastVisibilityLimit)",
        "QueueGone",
        "Outdated",
        "InFlightFull",
        "receive 3",
        "purged",
        "redrive moved",
        "redrive expired",
        "redrive rejected",
        "action Done",
        "action Unneeded",
        "action HeadMoved",
        "action Parked",
        "action Leased",
    ];
    run(Scope::Plain, &wanted);
}

/// Adds a checkpoint to `rows`, and replaces the machine with one loaded from them.
fn restore(
    machine: &mut PartitionMachine,
    id: PartitionId,
    rows: &mut Vec<(RowKey, Option<Row>)>,
    full: bool,
) {
    if full {
        rows.clear();
    }
    machine.begin_checkpoint(full);
    rows.extend(machine.checkpoint_step(100_000).rows);
    let mut restored = PartitionMachine::new(id, Limits::default());
    for (key, row) in rows.iter().cloned() {
        restored.load_row(key, row);
    }
    restored.finish_load().expect("a checkpoint loads");
    assert_eq!(restored.digest(), machine.digest());
    *machine = restored;
}

/// The cases that a reply shows to be covered.
fn kinds(reply: &MessageReply) -> Vec<String> {
    match reply {
        MessageReply::Rejected(why) => vec![format!("{why:?}")],
        MessageReply::Settled { results, .. } => results.iter().map(|result| format!("{result:?}")).collect(),
        MessageReply::Received(received) => received
            .messages
            .iter()
            .map(|leased| format!("receive {}", leased.receive_count))
            .collect(),
        MessageReply::Intervened(results) => results
            .iter()
            .map(|result| format!("action {result:?}"))
            .collect(),
        MessageReply::Changed(results) => results
            .iter()
            .map(|result| format!("change {:?}", result.map(drop)))
            .collect(),
        MessageReply::Workflow(WorkflowReply::Refused(why)) => vec![format!("refused {why:?}")],
        MessageReply::Workflow(WorkflowReply::Created { duplicate }) => {
            vec![format!("workflow duplicate {duplicate}")]
        }
        MessageReply::Workflow(WorkflowReply::Added(jobs)) => jobs
            .iter()
            .map(|(_, duplicate)| format!("workflow added {duplicate}"))
            .collect(),
        MessageReply::Appended(results) => results
            .iter()
            .map(|it| match it {
                Err(AppendError::Misplaced(_)) => "append misplaced".into(),
                other => format!("append {other:?}"),
            })
            .collect(),
        MessageReply::Woken(result) => vec![format!("wake {result:?}")],
        MessageReply::Slept(results) => results.iter().map(|it| format!("sleep {it:?}")).collect(),
        MessageReply::PurgedWaiting(1.., Some(_)) => vec!["purged a part".into()],
        MessageReply::Purged(1..) => vec!["purged".into()],
        MessageReply::Imported(result) if !result.rejected.is_empty() => vec!["redrive rejected".into()],
        MessageReply::Imported(result) if result.expired > 0 => vec!["redrive expired".into()],
        MessageReply::Imported(result) if result.moved > 0 => vec!["redrive moved".into()],
        _ => Vec::new(),
    }
}
