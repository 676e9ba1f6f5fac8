use super::*;
use crate::lane_offsets::LaneOffsets;
use crate::slots::{Split, SplitReply};

pub(super) const SPLIT: Split = Split {
    initial: 4,
    child: PartitionId(7),
};

/// Splits `parent` as a replica does, and returns the child.
pub(crate) fn fork(parent: &mut PartitionMachine, split: Split) -> PartitionMachine {
    let mut child = PartitionMachine::new(split.child, Limits::default());
    for (key, row) in parent.child_rows(split) {
        child.load_row(key, Some(row));
    }
    child.finish_load().unwrap();
    let outcome = parent.apply(Command::Split(split));
    assert_eq!(outcome.reply, Reply::Split(SplitReply::Done));
    let (dormant, awake): (Vec<_>, Vec<_>) = child
        .heads()
        .partition(|(lane, _)| child.dormant(*lane).is_some());
    let mut dropped: Vec<_> = awake
        .into_iter()
        .map(|(lane, _)| StoreChange::LaneDropped { lane })
        .collect();
    if !dormant.is_empty() {
        dropped.push(StoreChange::LanesDropped(LaneOffsets::of(&dormant)));
    }
    assert_eq!(outcome.changes, dropped);
    child
}

pub(super) fn child_of(parent: &mut Driver) -> Driver {
    Driver {
        machine: fork(&mut parent.machine, SPLIT),
        effects: Vec::new(),
        changes: Vec::new(),
        ..*parent
    }
}

pub(super) fn name_in(partition: PartitionId) -> String {
    let table = SPLIT.table();
    (0..1000)
        .map(|number| format!("lane-{number}"))
        .find(|name| table.owner(Slot::of(QUEUE, name)) == partition)
        .unwrap()
}

#[test]
fn each_half_rejects_the_slots_of_the_other() {
    let mut parent = Driver::new();
    let (kept, moved) = (name_in(PARTITION), name_in(SPLIT.child));
    let (kept_id, moved_id) = (parent.push(&kept, 1), parent.push(&moved, 1));
    let mut child = child_of(&mut parent);
    for (half, name, lane) in [(&mut parent, &moved, moved_id), (&mut child, &kept, kept_id)] {
        let push = Push {
            items: vec![PushItem::Store],
            ..push_to(name)
        };
        let bundle = Bundle {
            pushes: vec![push.clone()],
            ..Bundle::default()
        };
        let ack = ack_of(lane, None, &[(AckStatus::Completed, 0)]);
        for command in [Command::Push(push), Command::Bundle(bundle), Command::Ack(ack)] {
            assert_eq!(half.apply_idle(command), Reply::Refused(Refusal::WrongPartition));
        }
    }
    assert_eq!(
        (parent.push(&kept, 1), child.push(&moved, 1)),
        (kept_id, moved_id)
    );
}

#[test]
fn leases_retries_and_dead_letters_move_with_their_lane() {
    let mut parent = Driver::new();
    let lane = parent.push(&name_in(SPLIT.child), 3);
    parent.claim_lane(1, lane);
    parent.ack(lane, Some(1), &[(AckStatus::DeadLetter, 0)]);
    parent.claim_lane(2, lane);
    let failed = parent.ack(lane, Some(2), &[(AckStatus::Failed, 1)]);
    parent.claim_lane(3, lane);
    let (state, totals) = (parent.state(lane), parent.machine.totals());

    let mut child = child_of(&mut parent);
    let mut sum = parent.machine.totals();
    sum += child.machine.totals();
    assert_eq!((child.state(lane), sum), (state, totals));
    assert!(
        child
            .machine
            .dead_letter(DeadLetterId::new(PARTITION, 0))
            .is_some()
    );
    assert!(!child.claimable() && !parent.claimable());
    assert_eq!(child.ack(lane, Some(2), &[(AckStatus::Failed, 1)]), failed);
    assert!(
        child
            .ack(lane, Some(3), &[(AckStatus::Completed, 2)])
            .lease_released
    );
}

#[test]
fn a_split_waits_for_prepared_transactions_and_happens_once() {
    let mut parent = Driver::new();
    let id = BundleId(1);
    let prepare = PrepareBundle {
        id,
        decider: PARTITION,
        bundle: Bundle::default(),
        payload: bytes::Bytes::new(),
        keys: Vec::new(),
    };
    parent.apply(Command::PrepareBundle(prepare));
    assert_eq!(
        parent.apply_idle(Command::Split(SPLIT)),
        Reply::Split(SplitReply::TransactionOpen)
    );
    parent.apply(Command::FinishBundle(FinishBundle {
        id,
        commit: true,
        others: vec![PartitionId(4)],
        block: Block::default(),
    }));
    let mut child = child_of(&mut parent);
    assert_eq!(
        (parent.machine.bundles().len(), child.machine.bundles().len()),
        (1, 0)
    );
    assert_eq!(
        parent.apply_idle(Command::Split(SPLIT)),
        Reply::Split(SplitReply::Done)
    );
    assert_eq!(
        child.apply_idle(Command::Split(SPLIT)),
        Reply::Split(SplitReply::NotParent)
    );
}

#[test]
fn a_tombstone_stays_only_where_lanes_await_their_sweep() {
    for owner in [PARTITION, SPLIT.child] {
        let mut parent = Driver::new();
        parent.push(&name_in(owner), 1);
        parent.delete_queue(QUEUE);
        for half in [child_of(&mut parent).machine, parent.machine] {
            assert_eq!(half.tables.tombstones.len(), usize::from(half.partition == owner));
        }
    }
}

#[test]
fn a_checkpoint_that_overlaps_a_split_and_its_delta_restore_the_parent() {
    let mut parent = Driver::new();
    parent.push(&name_in(PARTITION), 1);
    parent.push(&name_in(SPLIT.child), 1);
    let before = parent.machine.digest();
    parent.machine.begin_checkpoint(true);
    child_of(&mut parent);
    let mut rows = Vec::new();
    for digest in [before, parent.machine.digest()] {
        rows.extend(parent.machine.checkpoint_step(1000).rows);
        let mut restored = PartitionMachine::new(PARTITION, Limits::default());
        for (key, row) in &rows {
            restored.load_row(*key, row.clone());
        }
        restored.finish_load().unwrap();
        assert_eq!(restored.digest(), digest);
        parent.machine.begin_checkpoint(false);
    }
}
