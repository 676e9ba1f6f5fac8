use super::*;
use crate::partition::tests::split::fork;
use crate::reply::Refusal;
use crate::slots::{Split, SplitReply};

const TASK: ResourceId = ResourceId(77);

impl Driver {
    fn exhaust(&mut self, count: usize) {
        self.send("", &vec![0; count]);
        for _ in 0..2 {
            self.receive(SOURCE, 100);
            self.pass(30);
        }
    }

    pub(super) fn start_redrive(&mut self) {
        let redrive = ActiveRedrive {
            id: TASK,
            destination: None,
            destination_slot: None,
            as_new_messages: false,
            stopping: false,
        };
        self.change(DLQ, |queue| queue.redrive = Some(redrive));
    }

    fn progress(&self) -> &RedriveProgress {
        self.tables().redrive(DLQ, TASK).unwrap().1
    }

    /// Holds the next messages and returns their import.
    pub(super) fn hold(&mut self, count: usize) -> Import {
        let through = self
            .tables()
            .redrive_backlog(DLQ, TASK)
            .take(count)
            .last()
            .unwrap()
            .position;
        self.run(
            DLQ,
            Operation::Hold {
                redrive: TASK,
                through,
            },
        );
        let copies = self.progress().held.iter().map(|&from| RedriveCopy {
            from,
            queue: SOURCE,
            slot: Slot(7),
            group: String::new(),
            age: self.tables().record(from).unwrap().age,
            block: Block::default(),
        });
        Import {
            redrive: TASK,
            from: PartitionId(0),
            batch: self.progress().batch,
            messages: copies.collect(),
        }
    }

    pub(super) fn complete(&mut self, import: &Import) {
        let MessageReply::Imported(result) = self.run(DLQ, Operation::Import(import.clone())) else {
            panic!("rejected")
        };
        self.run(
            DLQ,
            Operation::FinishBatch(FinishBatch {
                redrive: TASK,
                batch: import.batch,
                result,
            }),
        );
    }
}

#[test]
fn exhausted_message_moves_once_and_expires_by_its_age() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.exhaust(3);
    assert_eq!(driver.receive(SOURCE, 10), []);
    let planned = driver.plan_dead_letters();
    driver.pass(345_599);
    driver.run(SOURCE, planned.clone());
    driver.run(SOURCE, planned);
    driver.run(DLQ, Operation::Expire(Vec::new()));
    assert_eq!(
        (driver.counts(SOURCE), driver.counts(DLQ)),
        ([0, 0, 0], [3, 0, 0])
    );
    assert_eq!(driver.tables().dead_lettered(SOURCE), 3);
    driver.pass(1);
    driver.run(DLQ, Operation::Expire(Vec::new()));
    assert_eq!(driver.counts(DLQ), [0, 0, 0]);
}

#[test]
fn sent_dead_letters_are_redriven_to_the_source_that_their_group_names() {
    let mut driver = Driver::new(QueueType::Fifo);
    let group = crate::messages::controls::dead_letter_group(SOURCE, "a:b");
    assert_eq!(group, "\0from1:a:b", "the log stores this form");
    let lane = SendLane {
        slot: Slot(7),
        group,
        items: vec![SendItem::default(); 2],
        block: Block::default(),
    };
    assert_eq!(lane.name().group, "a:b");
    let send = SendBatch {
        version: driver.next_version(),
        idempotency: None,
        lanes: vec![lane],
    };
    driver.run(DLQ, Operation::Send(send));
    assert_eq!(driver.tables().dead_lettered(SOURCE), 2);
    driver.start_redrive();
    let import = driver.hold(2);
    driver.complete(&import);
    assert_eq!(
        (driver.counts(SOURCE), driver.counts(DLQ)),
        ([2, 0, 0], [0, 0, 0])
    );
}

#[test]
fn missing_dead_letter_queue_loses_nothing() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.exhaust(1);
    let planned = driver.plan_dead_letters();
    driver.delete(DLQ);
    assert_eq!(
        driver.run(SOURCE, planned),
        MessageReply::Rejected(Rejection::Outdated)
    );
    driver.change(SOURCE, |queue| queue.settings.dead_letter = None);
    assert_eq!(driver.receive(SOURCE, 1)[0].receive_count, 3);
}

#[test]
fn lowered_limit_applies_at_the_next_receive_and_the_group_continues() {
    let mut driver = Driver::new(QueueType::Fifo);
    driver.send("a", &[0, 0]);
    driver.receive(SOURCE, 1);
    driver.pass(30);
    driver.change(SOURCE, |queue| queue.settings.dead_letter = policy(1));
    assert_eq!(driver.receive(SOURCE, 10), []);
    driver.dead_letter();
    assert_eq!(offsets(&driver.receive(SOURCE, 10)), [1]);
}

#[test]
fn fifo_dead_letters_keep_their_order() {
    let mut driver = Driver::new(QueueType::Fifo);
    driver.change(SOURCE, |queue| queue.settings.dead_letter = policy(1));
    driver.send("a", &[0, 0]);
    let leased = driver.receive(SOURCE, 2);
    driver.settle(&leased[1..], NACK).unwrap();
    assert!(!driver.tables().has_dead_letters_due(SOURCE));
    driver.settle(&leased[..1], NACK).unwrap();
    let stale = driver.plan_dead_letters();
    driver.settle_in(
        SOURCE,
        &leased[..1],
        &SettleAction::Visibility { seconds: 5 },
        true,
    );
    driver.run(SOURCE, stale);
    assert_eq!(driver.counts(DLQ), [0, 0, 0]);
    driver.pass(5);
    driver.dead_letter();
    let moved = driver
        .tables()
        .peek_moved(DLQ, (Age::default(), Position::MIN), None, 10);
    assert_eq!(
        moved
            .keys()
            .map(|(age, at)| (age.rank.0, at.offset.0))
            .collect::<Vec<_>>(),
        [(0, 0), (1, 1)]
    );
}

#[test]
fn repeated_redrive_steps_move_each_message_once() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.exhaust(5);
    driver.dead_letter();
    driver.start_redrive();
    driver.exhaust(2);
    driver.dead_letter();
    driver.receive(DLQ, 1);
    let first = driver.hold(3);
    assert_eq!(driver.hold(1), first);
    driver.complete(&first);
    let second = driver.hold(100);
    driver.complete(&first);
    driver.complete(&second);
    driver.complete(&second);
    assert_eq!(
        driver.run(DLQ, Operation::Import(first)),
        MessageReply::Rejected(Rejection::Outdated)
    );
    assert_eq!(
        driver.progress().counts,
        RedriveCounts {
            total: 5,
            moved: 4,
            skipped: 1,
            expired: 0,
            remaining: 0
        }
    );
    assert_eq!(
        (driver.counts(SOURCE), driver.counts(DLQ)),
        ([4, 0, 0], [2, 1, 0])
    );
}

#[test]
fn redrive_expires_old_messages_and_keeps_those_without_a_source() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.exhaust(3);
    driver.dead_letter();
    driver.change(SOURCE, |queue| queue.settings.retention_seconds = 60);
    driver.pass(61);
    driver.start_redrive();
    let too_old = driver.hold(1);
    driver.complete(&too_old);
    let orphaned = driver.hold(1);
    driver.delete(SOURCE);
    driver.complete(&orphaned);
    assert_eq!(driver.hold(1).messages, []);
    assert_eq!(
        driver.progress().counts,
        RedriveCounts {
            total: 3,
            moved: 0,
            skipped: 2,
            expired: 1,
            remaining: 0
        }
    );
    assert_eq!(driver.counts(DLQ), [2, 0, 0]);
}

#[test]
fn a_redrive_continues_in_the_child_of_a_split() {
    let split = Split {
        initial: 1,
        child: PartitionId(1),
    };
    let mut parent = Driver::new(QueueType::Standard);
    parent.exhaust(5);
    parent.dead_letter();
    parent.start_redrive();
    let first = parent.hold(2);
    assert_eq!(
        parent.machine.apply(Command::Split(split)).reply,
        Reply::Split(SplitReply::RedriveBatchHeld)
    );
    parent.complete(&first);
    let leased = parent.receive(SOURCE, 1);

    let mut child = Driver {
        lane_visits: 0,
        machine: fork(&mut parent.machine, split),
        changes: Vec::new(),
        nonce: parent.nonce,
    };
    let stale = Command::Messages(MessageCommand::on(DLQ, Operation::Import(first.clone())));
    assert_eq!(
        parent.machine.apply(stale).reply,
        Reply::Refused(Refusal::WrongPartition)
    );
    child.complete(&first);
    child.settle(&leased, SettleAction::Ack).unwrap();
    let rest = child.hold(100);
    child.complete(&rest);
    assert_eq!(
        (child.counts(SOURCE), child.counts(DLQ), parent.counts(DLQ)),
        ([4, 0, 0], [0; 3], [0; 3])
    );
    let mut counts = parent.progress().counts;
    counts += child.progress().counts;
    assert_eq!((counts.total, counts.moved, counts.remaining), (5, 5, 0));
}

#[test]
fn source_that_went_back_in_time_does_not_reuse_a_batch_number() {
    let hold_after = |seconds, count: usize| {
        let mut driver = Driver::new(QueueType::Standard);
        driver.exhaust(5);
        driver.dead_letter();
        driver.start_redrive();
        driver.pass(seconds);
        let last = driver.tables().redrive_backlog(DLQ, TASK).nth(count - 1);
        let through = last.unwrap().position;
        let redrive = TASK;
        driver.run(DLQ, Operation::HoldV2 { redrive, through });
        // The batch is held already, so this only builds its import.
        (driver.hold(1), driver)
    };
    let (lost, mut destination) = hold_after(1, 1);
    destination.complete(&lost);
    let (again, _) = hold_after(3, 3);
    let imported = Imported {
        moved: 3,
        ..Imported::default()
    };
    assert_eq!(
        destination.run(DLQ, Operation::Import(again)),
        MessageReply::Imported(imported)
    );
}

#[test]
fn held_batch_is_released_for_a_lost_split() {
    let split = Split {
        initial: 1,
        child: PartitionId(1),
    };
    let mut driver = Driver::new(QueueType::Standard);
    driver.exhaust(5);
    driver.dead_letter();
    driver.start_redrive();
    driver.hold(2);
    assert_eq!(driver.tables().release_batch(DLQ, Some(TASK)), None);
    let unblock = crate::command::RecoveryCommand::UnblockSplit(split);
    driver.machine.apply(Command::Recovery(unblock));
    assert_eq!(driver.counts(DLQ), [5, 0, 0]);
    assert_eq!(driver.progress().counts.skipped, 2);
}
