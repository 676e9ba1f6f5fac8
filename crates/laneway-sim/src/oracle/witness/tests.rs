//! The replay of a journal that the engine writes across a split.

use laneway_core::command::{Block, Push, PushItem};
use laneway_core::ids::{CatalogVersion, Slot};
use laneway_core::journal::Stored;
use laneway_core::partition::{Limits, PartitionMachine};
use laneway_core::reply::Refusal;
use laneway_core::settings::{QueueRow, QueueSettings};

use super::*;

const QUEUE: QueueId = QueueId(1);
const SPLIT: Split = Split {
    initial: 1,
    child: PartitionId(1),
};

/// A push to a lane that the split moves.
fn push() -> Command {
    let moves = |lane: &String| SPLIT.table().owner(Slot::of(QUEUE, lane)) == SPLIT.child;
    Command::Push(Push {
        request: None,
        queue: QUEUE,
        lane: (0..100)
            .map(|number: u32| number.to_string())
            .find(moves)
            .unwrap(),
        rider: Some(QueueRow {
            id: QUEUE,
            name: "q".to_owned(),
            settings: QueueSettings::configured(),
            version: CatalogVersion(1),
            listed: true,
            created: WallTime(0),
        }),
        items: vec![PushItem::Store],
        block: Block { at: 0, bytes: 1 },
    })
}

fn apply(machine: &mut PartitionMachine, (partition, index): (u16, u64), command: Command) -> Record {
    machine.begin_entry(Stamps::default());
    let reply = machine.apply(command.clone()).reply;
    let stored = matches!(reply, Reply::Pushed(_)).then(|| Stored {
        transaction_id: String::new(),
        payload_hash: index,
    });
    let stored = stored.into_iter().collect();
    Record {
        partition,
        term: 1,
        index,
        lease_us: machine.stamps().lease.0,
        wall_us: machine.stamps().wall.0,
        commands: vec![Applied {
            command,
            reply,
            stored,
        }],
    }
}

/// A push, the split, the same push at the parent, and then at the child.
fn records(child_inherits: bool) -> Vec<Record> {
    let [mut parent, mut child] = [0, 1].map(|id| PartitionMachine::new(PartitionId(id), Limits::default()));
    let before = apply(&mut parent, (0, 1), push());
    if child_inherits {
        parent
            .child_rows(SPLIT)
            .for_each(|(key, row)| child.load_row(key, Some(row)));
        child.finish_load().unwrap();
    }
    let split = apply(&mut parent, (0, 2), Command::Split(SPLIT));
    vec![
        before,
        split,
        apply(&mut parent, (0, 3), push()),
        apply(&mut child, (1, 2), push()),
    ]
}

/// The replayed commands, mismatches and holes.
fn replay(records: Vec<Record>) -> (u64, usize, usize) {
    let mut history = History::default();
    records
        .into_iter()
        .for_each(|record| history.journals.add("node", record));
    let witness = Witness::new(&history);
    (witness.replayed, witness.mismatches.len(), witness.holes.len())
}

#[test]
fn child_is_replayed_from_its_parents_state() {
    let sound = records(true);
    assert_eq!(
        sound[2].commands[0].reply,
        Reply::Refused(Refusal::WrongPartition)
    );
    assert_eq!(replay(sound), (4, 0, 0));
    assert_eq!(replay(records(false)), (3, 1, 0));
}

#[test]
fn child_without_the_record_of_its_split_is_undecided() {
    let mut records = records(true);
    records.drain(1..3);
    assert_eq!(replay(records), (1, 0, 1));
}
