//! A queue takes memory only in the partitions where it has messages.

use super::*;
use crate::memory::QUEUE_POINTER_BYTES;
use crate::partition::QueuePool;
use crate::rows::Row;

/// Loads a checkpoint of `machine` into a new one, as a start does.
fn reopened(machine: &mut PartitionMachine, pool: &QueuePool) -> PartitionMachine {
    let mut copy = empty_machine();
    copy.use_queue_pool(pool);
    machine.begin_checkpoint(true);
    loop {
        let step = machine.checkpoint_step(1);
        for (key, mut row) in step.rows {
            if let Some(Row::Messages(MessageRow::Queue(state))) = &mut row {
                // Decoding makes a copy.
                state.queue = Arc::new(Queue::clone(&state.queue));
            }
            copy.load_row(key, row);
        }
        if step.done {
            break;
        }
    }
    copy.finish_load().unwrap();
    assert_eq!(copy.digest(), machine.digest());
    copy
}

fn share_settings(a: &PartitionMachine, b: &PartitionMachine, queue: QueueId) -> bool {
    Arc::ptr_eq(
        a.messages().queue(queue).unwrap(),
        b.messages().queue(queue).unwrap(),
    )
}

#[test]
fn queue_has_indexes_only_while_it_has_lanes() {
    let mut driver = Driver::new(QueueType::Standard);
    assert!(driver.receive(SOURCE, 1).is_empty());
    assert_eq!(driver.machine.measure_memory(), 2 * QUEUE_POINTER_BYTES);
    for ends_by_purge in [false, true] {
        driver.send("", &[0]);
        assert_eq!(driver.tables().queues_with_lanes().count(), 1);
        assert!(driver.machine.measure_memory() > 2048);
        if ends_by_purge {
            driver.run(SOURCE, Operation::Purge);
        } else {
            let leased = driver.receive(SOURCE, 1);
            driver.settle(&leased, SettleAction::Ack).unwrap();
        }
        driver.apply(MessageCommand::Trim);
        driver.pass(86_400);
        assert_eq!(driver.tables().queues_with_lanes().count(), 0);
        assert!(driver.machine.measure_memory() < 300);
        driver.machine.check_gauge();
    }
}

#[test]
fn machines_of_a_node_share_settings_and_keep_their_own_counters() {
    let (pool, mut original) = (QueuePool::default(), Driver::new(QueueType::Standard));
    original.send("", &[0]);
    let [mut a, mut b] = [(); 2].map(|()| Driver {
        machine: reopened(&mut original.machine, &pool),
        ..Driver::new(QueueType::Standard)
    });
    assert!(!share_settings(&a.machine, &original.machine, DLQ));
    assert!(
        [SOURCE, DLQ]
            .iter()
            .all(|id| share_settings(&a.machine, &b.machine, *id))
    );

    let untouched = b.machine.digest();
    a.run(DLQ, Operation::Purge);
    a.change(SOURCE, |queue| queue.settings.paused = true);
    assert_eq!(b.machine.digest(), untouched);
    b.change(SOURCE, |queue| queue.settings.paused = true);
    assert!(share_settings(&a.machine, &b.machine, SOURCE));
    assert_eq!(b.tables().queues[&SOURCE].tail_max, Offset(1));
}

#[test]
fn other_settings_under_the_same_version_are_not_shared() {
    let (pool, mut original) = (QueuePool::default(), Driver::new(QueueType::Standard));
    let standard = reopened(&mut original.machine, &pool);
    let fifo = reopened(&mut Driver::new(QueueType::Fifo).machine, &pool);
    let is_fifo = |machine: &PartitionMachine| machine.messages().queue(SOURCE).unwrap().is_fifo();
    assert_eq!([&standard, &fifo].map(is_fifo), [false, true]);
}

#[test]
fn pool_forgets_old_versions() {
    let mut driver = Driver::new(QueueType::Standard);
    for seconds in 0..1_000 {
        driver.change(SOURCE, |queue| queue.settings.visibility_seconds = seconds);
    }
    assert!(driver.tables().queues.pool.len() < 100);
}
