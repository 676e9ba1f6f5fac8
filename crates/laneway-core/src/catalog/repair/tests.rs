use crate::catalog::{CatalogChange, CatalogCommand, CatalogLimits, CatalogMachine};
use crate::command::{Command, RegisterGroup};
use crate::controls::{ControlCommand, Controls, ControlsPatch};
use crate::ids::{CatalogVersion, PartitionId, QueueId};
use crate::messages::{AdminAction, AdminCommand, MessageCommand, NewQueue, QueueAction, QueuePatch};
use crate::partition::{Limits, PartitionMachine};
use crate::settings::GroupStart;

const LANES: QueueId = QueueId(1);
const MESSAGES: QueueId = QueueId(3);

fn admin(action: AdminAction) -> CatalogCommand {
    CatalogCommand::Messages(Box::new(AdminCommand {
        idempotency: None,
        action,
    }))
}

fn create(name: &str) -> CatalogCommand {
    CatalogCommand::CreateQueue {
        name: name.to_owned(),
        listed: true,
    }
}

/// A catalog with the lane queue `q`, its group `g` and a message queue, followed by `more`.
fn catalog(more: Vec<CatalogCommand>) -> CatalogMachine {
    let register = CatalogCommand::RegisterGroup {
        queue: "q".to_owned(),
        group: "g".to_owned(),
        start: GroupStart::Beginning,
    };
    let new = NewQueue {
        name: "m".to_owned(),
        ..NewQueue::default()
    };
    let mut catalog = CatalogMachine::new(CatalogLimits::default());
    let first = [create("q"), register, admin(AdminAction::Create(new))];
    for command in first.into_iter().chain(more) {
        catalog.apply(command);
    }
    catalog
}

fn propagate(catalog: &CatalogMachine, partition: &mut PartitionMachine) {
    for change in catalog.changes_since(partition.catalog_version()) {
        partition.apply(match change {
            CatalogChange::PutQueue(put) => Command::PutQueue(put),
            CatalogChange::DeleteQueue(delete) => Command::DeleteQueue(delete),
            CatalogChange::DeleteGroup(delete) => Command::DeleteGroup(delete),
            CatalogChange::PutControls(queue, row) => Command::Controls(ControlCommand::Put(queue, row)),
            CatalogChange::PutParking(queue, row) => {
                Command::Controls(ControlCommand::PutParking(queue, row))
            }
            CatalogChange::PutMessageQueue(queue) => Command::Messages(MessageCommand::PutQueue(queue)),
            CatalogChange::RegisterGroup { queue, group } => Command::RegisterGroup(RegisterGroup {
                queue,
                group,
                starts: Vec::new(),
            }),
        });
    }
}

fn repair(catalog: &mut CatalogMachine, newest: u64, present: &[QueueId], deleted: &[QueueId]) {
    catalog.apply(CatalogCommand::Repair {
        newest: CatalogVersion(newest),
        present: present.to_vec(),
        deleted: deleted.to_vec(),
    });
    let mut loaded = CatalogMachine::new(CatalogLimits::default());
    catalog.begin_checkpoint(true);
    for (key, row) in catalog.checkpoint_step(usize::MAX).rows {
        loaded.load_row(key, row);
    }
    loaded.finish_load().unwrap();
    let all = CatalogVersion(0);
    assert_eq!(loaded.changes_since(all), catalog.changes_since(all));
}

#[test]
fn repair_undoes_the_lost_changes_in_a_partition() {
    let pause = ControlsPatch {
        paused: Some(true),
        ..ControlsPatch::default()
    };
    let delay = QueuePatch {
        delay_seconds: Some(9),
        ..QueuePatch::default()
    };
    let ahead = catalog(vec![
        create("lost"),
        CatalogCommand::Controls(LANES, pause),
        admin(AdminAction::Change(MESSAGES, QueueAction::Update(delay))),
        CatalogCommand::DeleteGroup {
            queue: "q".to_owned(),
            group: "g".to_owned(),
        },
    ]);
    let mut partition = PartitionMachine::new(PartitionId(0), Limits::default());
    propagate(&ahead, &mut partition);
    let present: Vec<_> = partition.queue_ids().collect();
    assert_eq!(present, [LANES, QueueId(4)]);

    let mut recovered = catalog(Vec::new());
    repair(&mut recovered, ahead.version().0, &present, &[]);
    propagate(&recovered, &mut partition);
    assert_eq!(partition.queue_ids().collect::<Vec<_>>(), [LANES]);
    assert!(partition.has_group(LANES, "g"));
    assert_eq!(partition.controls(LANES), Controls::default());
    assert_eq!(
        partition.messages().queue(MESSAGES),
        recovered.messages().queue(MESSAGES)
    );
    assert_eq!(partition.catalog_version(), recovered.version());
}

#[test]
fn repair_completes_a_lost_deletion() {
    let mut recovered = catalog(vec![create("kept")]);
    repair(&mut recovered, 6, &[], &[LANES, MESSAGES]);
    let live = [LANES, MESSAGES, QueueId(4)].map(|id| recovered.has_queue(id));
    assert_eq!(live, [false, false, true]);
}

#[test]
fn catalog_that_is_not_behind_only_repeats_forgotten_deletions() {
    let delete = CatalogCommand::DeleteQueue { name: "q".to_owned() };
    let up_to = CatalogVersion(4);
    let mut current = catalog(vec![delete, CatalogCommand::ForgetTombstones { up_to }]);
    repair(&mut current, 4, &[LANES, MESSAGES, QueueId(5)], &[MESSAGES]);
    assert_eq!(
        current.tombstones_up_to(current.version()),
        [(LANES, CatalogVersion(5))]
    );
    assert_eq!(current.changes_since(up_to).len(), 1);
    assert!(current.has_queue(MESSAGES));
}
