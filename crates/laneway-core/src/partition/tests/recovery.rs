use super::*;
use crate::command::recovery::RecoveryCommand;
use crate::slots::{Split, SplitReply};

const SPLIT: Split = Split {
    initial: 4,
    child: PartitionId(7),
};

fn lane_in(partition: PartitionId) -> String {
    let table = SPLIT.table();
    let mut names = (0..1000).map(|number| format!("lane-{number}"));
    names
        .find(|name| table.owner(Slot::of(QUEUE, name)) == partition)
        .unwrap()
}

fn recover(driver: &mut Driver, command: RecoveryCommand) -> Reply {
    driver.apply(Command::Recovery(command))
}

#[test]
fn dead_letter_ids_are_not_used_again() {
    let mut driver = Driver::new();
    recover(&mut driver, RecoveryCommand::SkipIds);
    let first = driver.machine.tables.meta.dead_letter_next;
    assert_eq!(first, 1_000_000 * 64 + (1 << 32));

    // A partition that loses everything a minute later still starts above those ids.
    let now = driver.machine.stamps().wall.plus_seconds(60);
    let mut empty = PartitionMachine::new(PARTITION, Limits::default());
    for (key, row) in PartitionMachine::empty_rows(PARTITION, Some(SPLIT), now) {
        empty.load_row(key, Some(row));
    }
    empty.finish_load().unwrap();
    assert_eq!(empty.tables.meta.dead_letter_next, first + 60_000 * 64);
    assert_eq!(empty.split_epoch(), 8);
}

#[test]
fn lost_split_is_adopted_despite_an_open_transaction() {
    let mut parent = Driver::new();
    let kept = parent.push(&lane_in(PARTITION), 1);
    let moved = parent.push(&lane_in(SPLIT.child), 1);
    let prepare = |id| {
        Command::PrepareBundle(PrepareBundle {
            id: BundleId(id),
            decider: PartitionId(0),
            bundle: Bundle::default(),
            payload: bytes::Bytes::new(),
            keys: Vec::new(),
        })
    };
    parent.apply(prepare(1));
    recover(&mut parent, RecoveryCommand::UnblockSplit(SPLIT));
    assert_eq!(
        recover(&mut parent, RecoveryCommand::AdoptSplit(SPLIT)),
        Reply::Split(SplitReply::Done)
    );
    assert_eq!(parent.changes, [StoreChange::LaneDropped { lane: moved }]);
    assert!(parent.machine.lane(kept).is_some());

    // Once the split is applied, neither command touches anything.
    parent.apply(prepare(2));
    parent.apply_idle(Command::Recovery(RecoveryCommand::UnblockSplit(SPLIT)));
    parent.apply_idle(Command::Recovery(RecoveryCommand::AdoptSplit(SPLIT)));
}
