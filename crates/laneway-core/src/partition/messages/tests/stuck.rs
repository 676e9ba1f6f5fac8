use super::*;

#[test]
fn group_is_stuck_from_its_first_failure_until_it_is_settled() {
    let mut driver = Driver::new(QueueType::Fifo);
    let stuck = |driver: &Driver| driver.tables().stuck_lanes(SOURCE);
    driver.send("a", &[0, 0, 0]);
    let leased = driver.receive(SOURCE, 2);
    assert_eq!(stuck(&driver), 0, "a first delivery");
    driver.settle(&leased, SettleAction::Release).unwrap();
    assert_eq!(stuck(&driver), 0, "a release is no failure");
    driver.receive(SOURCE, 2);
    driver.pass(31);
    assert_eq!(stuck(&driver), 1, "two messages of one group timed out");
    let leased = driver.receive(SOURCE, 2);
    assert_eq!(stuck(&driver), 1, "during the second delivery");
    driver.settle(&leased[..1], SettleAction::Ack).unwrap();
    driver.settle(&leased[1..], NACK).unwrap();
    assert_eq!(stuck(&driver), 1, "exhausted");
    driver.dead_letter();
    assert_eq!((stuck(&driver), driver.tables().stuck_lanes(DLQ)), (0, 0));
}

#[test]
fn standard_queue_counts_each_stuck_message() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0, 0, 0, 60]);
    let leased = driver.receive(SOURCE, 3);
    driver.settle(&leased[1..], NACK).unwrap();
    assert_eq!(driver.tables().stuck_lanes(SOURCE), 2);
    driver.run(SOURCE, Operation::Purge);
    assert_eq!(driver.tables().stuck_lanes(SOURCE), 0);
}

#[test]
fn stuck_group_is_found_behind_any_number_of_older_lanes() {
    let mut driver = Driver::new(QueueType::Fifo);
    for group in 0..20 {
        driver.send(&group.to_string(), &[0]);
    }
    let leased = driver.receive(SOURCE, 20);
    driver.settle(&leased[19..], NACK).unwrap();
    let heads = driver.tables().oldest_heads(SOURCE, 2);
    let found: Vec<_> = heads.map(|(_, head)| head.position).collect();
    assert_eq!(found, [19, 0, 1].map(|at| leased[at].receipt.position));
}
