use super::*;
use crate::messages::controls::ControlOp;
use crate::messages::jobs::Recipient;

#[test]
fn receipt_names_one_delivery() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0]);
    let first = driver.receive(SOURCE, 1);
    driver.pass(29);
    assert_eq!(driver.receive(SOURCE, 1), []);
    driver.pass(1);
    assert_eq!(
        driver.settle(&first, SettleAction::Visibility { seconds: 9 }),
        Err(ReceiptError::Expired)
    );
    let second = driver.receive(SOURCE, 1);
    assert_eq!(
        (second[0].receive_count, second[0].first_received),
        (2, first[0].first_received)
    );
    assert_eq!(
        driver.settle(&first, SettleAction::Ack),
        Err(ReceiptError::Superseded)
    );
    assert_eq!(
        driver.settle_in(DLQ, &second, &SettleAction::Ack, true),
        [Err(ReceiptError::Gone)]
    );
    assert_eq!(driver.settle(&second, SettleAction::Ack), Ok(()));
    driver.apply(MessageCommand::Trim);
    assert_eq!(driver.settle(&second, SettleAction::Ack), Ok(()));
    assert_eq!(driver.settle(&second, NACK), Err(ReceiptError::Gone));
    assert_eq!(driver.settle(&first, SettleAction::Ack), Err(ReceiptError::Gone));
}

#[test]
fn receipt_text_round_trips_and_rejects_other_text() {
    let receipt = Receipt {
        position: Position::end_of(LaneId(9)),
        nonce: 5,
    };
    let offset = receipt.position.offset.0;
    assert_eq!(receipt.to_string(), format!("{:016x}{:016x}{offset:016x}", 5, 9));
    assert_eq!(receipt.to_string().parse(), Ok(receipt));
    for text in [
        String::new(),
        "é".repeat(24),
        format!("+{}", "0".repeat(47)),
        "0".repeat(49),
    ] {
        assert!(text.parse::<Receipt>().is_err(), "{text}");
    }
}

#[test]
fn lenient_ack_accepts_an_expired_receipt() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0]);
    let leased = driver.receive(SOURCE, 1);
    driver.pass(31);
    assert_eq!(
        driver.settle_in(SOURCE, &leased, &SettleAction::Ack, true),
        [Ok(())]
    );
    assert_eq!(driver.counts(SOURCE), [0, 0, 0]);
}

#[test]
fn release_does_not_count_and_visibility_is_capped() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0]);
    for _ in 0..5 {
        let leased = driver.receive(SOURCE, 1);
        assert_eq!(leased[0].receive_count, 1);
        driver.pass(1);
        assert_eq!(
            driver.settle(&leased, SettleAction::Visibility { seconds: 43_200 }),
            Err(ReceiptError::PastVisibilityLimit)
        );
        driver
            .settle(&leased, SettleAction::Visibility { seconds: 43_199 })
            .unwrap();
        driver.pass(43_198);
        driver.settle(&leased, SettleAction::Release).unwrap();
    }
}

#[test]
fn nack_and_expiry_follow_the_backoff() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.change(SOURCE, |queue| {
        queue.settings.dead_letter = None;
        queue.settings.retry = Some(RetryPolicy {
            delay_seconds: 2,
            backoff: Backoff::Exponential,
            delay_seconds_max: 10,
        });
    });
    driver.send("", &[0]);
    for (delay, nack) in [(2, true), (4, false), (8, true), (10, false)] {
        let leased = driver.receive(SOURCE, 1);
        if nack {
            driver.settle(&leased, NACK).unwrap()
        } else {
            driver.pass(30)
        }
        driver.pass(delay - 1);
        assert_eq!(driver.counts(SOURCE), [0, 0, 1]);
        driver.pass(1);
        assert_eq!(driver.counts(SOURCE), [1, 0, 0]);
    }
}

#[test]
fn delayed_message_blocks_only_later_ones_of_its_fifo_group() {
    for (queue_type, at_once) in [(QueueType::Standard, vec![0, 2]), (QueueType::Fifo, vec![0])] {
        let mut driver = Driver::new(queue_type);
        driver.send("", &[0, 5, 0]);
        assert_eq!(offsets(&driver.receive(SOURCE, 10)), at_once);
    }
}

#[test]
fn fifo_group_yields_its_visible_head() {
    let mut driver = Driver::new(QueueType::Fifo);
    driver.send("a", &[0; 4]);
    driver.send("b", &[0]);
    let batch = driver.receive(SOURCE, 3);
    assert_eq!(offsets(&driver.receive(SOURCE, 10)), [4]);
    driver.settle(&batch[2..], NACK).unwrap();
    assert_eq!(driver.receive(SOURCE, 10), []);
    driver.settle(&batch[..1], SettleAction::Release).unwrap();
    assert_eq!(offsets(&driver.receive(SOURCE, 10)), [0]);
    driver.pass(30);
    assert_eq!(offsets(&driver.receive(SOURCE, 4)), [0, 1, 2, 3]);
}

#[test]
fn backlog_has_no_rows_and_a_stuck_message_pins_only_itself() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0; 100]);
    assert!(driver.tables().pages.is_empty());
    let leased = driver.receive(SOURCE, 100);
    let Position { lane, offset } = leased[0].receipt.position;
    driver.settle(&leased[1..], SettleAction::Ack).unwrap();
    driver.changes.clear();
    driver.apply(MessageCommand::Trim);
    assert_eq!(driver.machine.pins().collect::<Vec<_>>(), [(lane, offset)]);
    driver.settle(&leased[..1], SettleAction::Ack).unwrap();
    driver.apply(MessageCommand::Trim);
    let expected = [
        StoreChange::Pinned { lane, offset },
        StoreChange::HeadMoved {
            lane,
            head: Offset(100),
        },
        StoreChange::Unpinned { lane, offset },
        StoreChange::LaneDropped { lane },
    ];
    assert_eq!(driver.changes, expected);
    driver.send("", &[0]);
    assert_eq!(offsets(&driver.receive(SOURCE, 1)), [100]);
}

#[test]
fn purge_removes_messages_in_every_state() {
    let mut driver = Driver::new(QueueType::Fifo);
    driver.send("a", &[0, 0, 9]);
    let leased = driver.receive(SOURCE, 1);
    let purge = MessageCommand::Queue {
        queue: SOURCE,
        replay_key: Some(1),
        operation: Operation::Purge,
    };
    assert_eq!(driver.apply(purge.clone()), MessageReply::Purged(3));
    assert_eq!(driver.settle(&leased, NACK), Err(ReceiptError::Gone));
    driver.send("a", &[0]);
    driver.pass(599);
    assert_eq!(driver.apply(purge.clone()), MessageReply::Purged(3));
    assert_eq!(offsets(&driver.receive(SOURCE, 10)), [3]);
    driver.pass(1);
    assert_eq!(driver.apply(purge), MessageReply::Purged(1));
}

#[test]
fn retention_deletes_a_prefix_in_any_state() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0, 0, 9, 0, 0, 9]);
    let lane = driver.receive(SOURCE, 1)[0].receipt.position.lane;
    driver.expire(lane, Offset(4));
    assert_eq!(driver.counts(SOURCE), [1, 0, 1]);
    assert_eq!(offsets(&driver.receive(SOURCE, 10)), [4]);
}

#[test]
fn limits_and_pause_stop_deliveries() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.machine.limits.lanes_max = 1;
    driver.send("a", &[0; 5]);
    assert_eq!(
        driver.send("b", &[0]),
        MessageReply::Rejected(Rejection::LanesFull)
    );
    let limited = Operation::Receive(Receive {
        in_flight_max: 2,
        ..driver.receive_request(10)
    });
    driver.run(SOURCE, limited.clone());
    assert_eq!(
        driver.run(SOURCE, limited),
        MessageReply::Rejected(Rejection::InFlightFull)
    );
    driver.change(SOURCE, |queue| queue.settings.paused = true);
    assert_eq!(driver.receive(SOURCE, 10), []);
    assert_eq!(driver.counts(SOURCE), [3, 2, 0]);
}

#[test]
fn lane_queue_queries_see_nothing() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0]);
    let lane = driver.receive(SOURCE, 1)[0].receipt.position.lane;
    assert_eq!(lane.slot(), Slot(7));
    assert!(lane.to_string().parse::<LaneId>().is_err());
    assert!(driver.machine.lane(lane).is_none() && driver.machine.queue(SOURCE).is_none());
}

#[test]
fn receive_of_retries_leaves_the_new_messages_of_their_lane() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0; 3]);
    let failed = driver.receive(SOURCE, 1);
    driver.settle(&failed, NACK).unwrap();
    let lanes = vec![failed[0].receipt.position.lane];
    let retries = ControlOp::ReceiveRetries(driver.receive_request(9), None, Recipient::default(), lanes);
    driver.run(SOURCE, Operation::Control(retries));
    assert_eq!(offsets(&driver.receive(SOURCE, 9)), [1, 2]);
}

#[test]
fn fair_receive_of_retries_leaves_messages_that_were_only_delayed() {
    for queue_type in [QueueType::Standard, QueueType::Fifo] {
        let mut driver = Driver::new(queue_type);
        driver.send("", &[1; 3]);
        driver.pass(2);
        let failed = driver.receive(SOURCE, 1);
        driver.settle(&failed, NACK).unwrap();
        let lane = failed[0].receipt.position.lane;
        assert!(driver.machine.has_retry_due(SOURCE, lane, None));
        let lanes = crate::messages::controls::LaneChoice::Retries(vec![lane]);
        let retries = ControlOp::ReceiveFair(driver.receive_request(9), None, Recipient::default(), lanes);
        driver.run(SOURCE, Operation::Control(retries));
        assert_eq!(driver.counts(SOURCE), [2, 1, 0]);
        assert!(!driver.machine.has_retry_due(SOURCE, lane, None));
    }
}
