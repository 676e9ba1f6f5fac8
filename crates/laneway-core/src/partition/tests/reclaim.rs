use super::*;

/// Deletes the lane's messages and tries to reclaim it. Returns whether it is gone.
fn empty_and_reclaim(driver: &mut Driver, lane: LaneId) -> bool {
    driver.apply(Command::Trim(Trim {
        queue: QUEUE,
        completed_only: false,
        lanes: vec![(lane, Offset(OFFSET_MAX))],
    }));
    driver.apply(Command::ReclaimLanes(ReclaimLanes { lanes: vec![lane] }));
    driver.machine.lane(lane).is_none()
}

#[test]
fn recreated_lane_continues_its_offsets_for_every_group() {
    let mut driver = Driver::with_limits(Limits {
        lanes_max: 1,
        ..Limits::default()
    });
    let old = driver.push("a", 5);
    driver.register("late", GroupStart::Registration);
    assert!(empty_and_reclaim(&mut driver, old));
    assert_eq!(driver.machine.queue_counts(QUEUE).lanes, 0);
    let new = driver.push("a", 2);
    assert_ne!(new, old);
    assert_eq!(driver.machine.lane_start(new), Offset(5));
    assert_eq!(driver.machine.deliverable_messages(new, "late"), 2);
    assert_eq!(driver.claim(1, 1, 10), [("a".to_owned(), 5, 7, 1)]);

    driver.delete_queue(QUEUE);
    driver.apply(Command::Sweep(Sweep { rows_max: 10 }));
    let tables = &driver.machine.tables;
    assert!(tables.offset_floors.is_empty() && tables.lane_starts.is_empty());
}

#[test]
fn lane_with_a_message_a_lease_or_a_dead_letter_stays() {
    let mut driver = Driver::new();
    let (leased, failed) = (driver.push("a", 1), driver.push("b", 1));
    assert!(!driver.machine.is_reclaimable(leased));
    driver.claim(1, 2, 10);
    driver.ack(failed, Some(1), &[(AckStatus::DeadLetter, 0)]);
    assert!(!empty_and_reclaim(&mut driver, leased));
    driver.wait_ms(10_000);
    assert!(empty_and_reclaim(&mut driver, leased));
    assert!(!empty_and_reclaim(&mut driver, failed));
    let id = DeadLetterId::new(PARTITION, 0);
    driver.apply(Command::DeleteDeadLetter(DeleteDeadLetter { request: None, id }));
    assert!(empty_and_reclaim(&mut driver, failed));
}
