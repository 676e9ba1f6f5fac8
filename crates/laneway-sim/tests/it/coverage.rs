//! The random plans are worth something: they reach every answer.

use std::collections::{BTreeMap, BTreeSet};

use laneway_core::command::{Command, REASON_UNACKED};
use laneway_core::controls::REASON_EXPIRED;
use laneway_core::dump::StateDump;
use laneway_core::ids::PartitionId;
use laneway_core::reply::{AckedItem, BundleEnd, Refusal, Reply};
use laneway_sim::model::{Model, ModelLimits};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use crate::commands::{Bounds, Plan, plan};
use crate::world::{World, given};

/// How many are looked at.
const PLANS: u32 = 160;

/// Room for two prepared parts.
pub(crate) const PREPARED_BYTES_MAX: u64 = 2_100;

pub(crate) fn model_limits(bounds: Bounds) -> ModelLimits {
    ModelLimits {
        lanes_max: usize::from(bounds.lanes_max),
        kept_answers_max: usize::from(bounds.kept_answers_max),
        kept_answer_ms: u64::from(bounds.kept_answer_ms),
        expire_max: usize::from(bounds.expire_max),
        prepared_bytes_max: PREPARED_BYTES_MAX,
    }
}

fn words(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Acked(acked) => {
            let item = |item: &AckedItem| format!("acked {item:?}, released: {}", acked.lease_released);
            acked.items.iter().map(item).collect()
        }
        Reply::Claimed(claimed) => vec![format!("claimed {}", claimed.lanes.len())],
        Reply::Pushed(pushed) => pushed
            .items
            .iter()
            .map(|item| format!("pushed, duplicate: {}", item.duplicate))
            .collect(),
        Reply::Extended(extended) => vec![format!(
            "extended {}",
            extended.as_ref().map_or(0, |it| it.renewed)
        )],
        Reply::Released(count) => vec![format!("released {count}")],
        Reply::Replayed(_) => vec!["replayed".to_owned()],
        Reply::Sought(lanes) => vec![format!("sought {lanes}")],
        Reply::Bundled(_) => vec!["bundled".to_owned()],
        Reply::BundleFinished(BundleEnd::Committed(Some(_))) => vec!["committed".to_owned()],
        Reply::Refused(Refusal::BundleAckRefused { why, .. }) => vec![format!("bundle refused for {why:?}")],
        other => vec![format!("{other:?}")],
    }
}

fn leases(dump: &StateDump) -> usize {
    let groups = dump.lanes.iter().flat_map(|lane| &lane.groups);
    groups.filter(|group| group.lease.is_some()).count()
}

/// The states of parking that some lane is in.
fn parking_words(model: &Model, dump: &StateDump) -> BTreeSet<&'static str> {
    let groups = dump
        .lanes
        .iter()
        .flat_map(|lane| lane.groups.iter().map(|group| (lane.id, &group.name)));
    let rows = groups.filter_map(|(lane, group)| model.parking(lane, group));
    rows.map(|row| match &row.parked {
        Some(parked) if parked.error == REASON_EXPIRED => "parked by expiries",
        Some(_) => "parked by failures",
        None if row.correction.is_some() => "corrected",
        None => "catching up",
    })
    .collect()
}

fn count(plan: &Plan, seen: &mut BTreeMap<String, u32>) {
    let mut model = Model::new(PartitionId(1), model_limits(plan.bounds));
    let mut world = World::default();
    model.begin_entry(given(model.stamps(), 1, 1));
    for command in world.opening() {
        model.apply(command);
    }
    for entry in &plan.entries {
        model.begin_entry(given(model.stamps(), entry.lease_ms, entry.wall_ms));
        for act in &entry.acts {
            let Some(command) = world.command(act, &model.dump()) else {
                continue;
            };
            *seen.entry("commands".to_owned()).or_default() += 1;
            let is_seek = matches!(command, Command::Seek(_));
            let leases_before = leases(&model.dump());
            let is_reclaim = matches!(command, Command::ReclaimLanes(_));
            let unacked = |model: &Model| {
                model
                    .dead_letters()
                    .filter(|row| row.reason == REASON_UNACKED)
                    .count()
            };
            let unacked_before = unacked(&model);
            let outcome = model.apply(command);
            let reply = outcome.reply;
            *seen.entry("reclaimed".to_owned()).or_default() +=
                u32::from(is_reclaim && !outcome.changes.is_empty());
            *seen.entry("filed unacked".to_owned()).or_default() +=
                u32::from(unacked(&model) > unacked_before);
            if is_seek && leases(&model.dump()) < leases_before {
                *seen.entry("sought from a lease".to_owned()).or_default() += 1;
            }
            for word in words(&reply) {
                *seen.entry(word).or_default() += 1;
            }
            let dump = model.dump();
            for word in parking_words(&model, &dump) {
                *seen.entry(word.to_owned()).or_default() += 1;
            }
            world.saw(&reply, &dump);
        }
    }
}

const OF_PARKING: [&str; 9] = [
    "parked by failures",
    "parked by expiries",
    "corrected",
    "catching up",
    "Intervened(Done)",
    "Intervened(Unneeded)",
    "Intervened(HeadMoved)",
    "Intervened(Parked)",
    "Intervened(Leased)",
];

#[test]
fn random_plans_reach_every_answer() {
    let mut runner = TestRunner::deterministic();
    let mut seen = BTreeMap::new();
    for _ in 0..PLANS {
        count(
            &plan()
                .new_tree(&mut runner)
                .expect("the strategy rejects nothing")
                .current(),
            &mut seen,
        );
    }
    let wanted = [
        "acked DeadLetterRejected, released: false",
        "acked DeadLettered, released: true",
        "acked Done, released: false",
        "acked Done, released: true",
        "acked LaneUnknown, released: false",
        "acked LeaseInvalid, released: false",
        "acked Noop, released: false",
        "acked Unresolvable, released: false",
        "acked Unresolvable, released: true",
        "claimed 0",
        "claimed 1",
        "claimed 2",
        "extended 0",
        "extended 1",
        "extended 2",
        "pushed, duplicate: false",
        "pushed, duplicate: true",
        "reclaimed",
        "filed unacked",
        "released 0",
        "released 1",
        "released 2",
        "replayed",
        "sought 0",
        "sought 1",
        "sought 2",
        "sought from a lease",
        "bundled",
        "committed",
        "bundle refused for LeaseInvalid",
        "bundle refused for Unresolvable",
        "BundlePrepared",
        "BundleFinished(Aborted)",
        "BundleFinished(Unknown)",
        "BundleFinished(Committed(None))",
        "BundleForgotten",
        "Refused(BundlePending)",
        "Refused(BundlesFull)",
        "CatalogTaken",
        "DeadLetterDeleted",
        "Refused(DeadLetterGone)",
        "Refused(GroupUnknown)",
        "Refused(LanesFull)",
        "Refused(PlanOutdated)",
        "Refused(QueueGone)",
        "Refused(RequestIdReused)",
        "Swept { more: false }",
        "Swept { more: true }",
        "Ticked",
        "Trimmed",
    ];
    for word in wanted.into_iter().chain(OF_PARKING) {
        assert!(
            seen.get(word).copied().unwrap_or_default() >= 3,
            "hardly any {word}: {seen:#?}"
        );
    }
    assert!(seen["commands"] >= PLANS * 90, "too few commands: {seen:#?}");
}
