//! No message starves another.

use super::*;
use crate::messages::controls::{ControlOp, LaneChoice};
use crate::messages::jobs::Recipient;

impl Driver {
    fn without_dead_letters() -> Self {
        let mut driver = Self::new(QueueType::Standard);
        driver.change(SOURCE, |queue| queue.settings.dead_letter = None);
        driver
    }

    fn receive_fairly(&mut self, messages_max: u32, lanes: LaneChoice) -> Vec<Leased> {
        self.pass(1);
        let receive = ControlOp::ReceiveFair(
            self.receive_request(messages_max),
            None,
            Recipient::default(),
            lanes,
        );
        match self.run(SOURCE, Operation::Control(receive)) {
            MessageReply::Received(received) => received.messages,
            other => panic!("{other:?}"),
        }
    }

    /// The offsets of `count` single receives. Those below `failing` are settled with `failure`.
    fn consume(&mut self, count: usize, failing: u64, failure: &SettleAction) -> Vec<u64> {
        let next = |_| {
            let leased = self.receive_fairly(1, LaneChoice::IN_TURN);
            let offset = offsets(&leased)[0];
            let action = if offset < failing {
                failure.clone()
            } else {
                SettleAction::Ack
            };
            self.settle(&leased, action).unwrap();
            offset
        };
        (0..count).map(next).collect()
    }
}

#[test]
fn message_that_keeps_returning_gets_one_receive_in_four() {
    let expire = SettleAction::Visibility { seconds: 1 };
    for failure in [
        NACK,
        SettleAction::Release,
        SettleAction::Visibility { seconds: 0 },
        expire,
    ] {
        // Another lane also has a turn of its own.
        for (group, expected) in [
            ("", [1, 2, 3, 0, 4, 5, 6, 0, 7, 0, 0]),
            ("another lane", [1, 2, 3, 0, 4, 5, 6, 7, 0, 0, 0]),
        ] {
            let mut driver = Driver::without_dead_letters();
            driver.send("", &[0]);
            assert_eq!(driver.consume(3, 1, &failure), [0, 0, 0]);
            // The lease expires, so the first lane is ready before the other in every case.
            driver.pass(1);
            driver.send(group, &[0; 7]);
            let order = driver.consume(11, 1, &failure);
            assert_eq!(order, expected, "{failure:?} {group:?}");
        }
    }
}

#[test]
fn repeaters_of_several_pages_take_turns() {
    let mut driver = Driver::without_dead_letters();
    driver.send("", &[0; 40]);
    driver.consume(160, 40, &NACK);
    let mut round = driver.consume(40, 40, &NACK);
    round.sort_unstable();
    assert_eq!(round, Vec::from_iter(0..40));
}

#[test]
fn message_that_resends_itself_with_a_delay_alternates_with_the_backlog() {
    let mut driver = Driver::without_dead_letters();
    driver.send("", &[0; 5]);
    let mut order = Vec::new();
    for _ in 0..6 {
        driver.send("", &[1]);
        order.extend(driver.consume(1, 0, &NACK));
    }
    assert_eq!(order, [0, 5, 1, 6, 2, 7]);
}

#[test]
fn fair_receive_of_retries_rotates_them_and_takes_no_new_message() {
    let mut driver = Driver::without_dead_letters();
    driver.send("", &[0; 3]);
    let failed = driver.receive_fairly(2, LaneChoice::IN_TURN);
    driver.settle(&failed, NACK).unwrap();
    let mut order = Vec::new();
    for messages_max in [1, 1, 1, 1, 1, 9] {
        let lanes = LaneChoice::Retries(vec![failed[0].receipt.position.lane]);
        let leased = driver.receive_fairly(messages_max, lanes);
        driver.settle(&leased, NACK).unwrap();
        order.extend(offsets(&leased));
    }
    assert_eq!(order, [0, 0, 1, 1, 0, 1, 0]);
}

#[test]
fn receive_of_all_retries_takes_released_messages_and_passes_delayed_ones() {
    let mut driver = Driver::without_dead_letters();
    driver.send("", &[5, 0, 0, 0]);
    let leased = driver.receive_fairly(2, LaneChoice::IN_TURN);
    driver.settle(&leased[..1], SettleAction::Release).unwrap();
    driver.settle(&leased[1..], NACK).unwrap();
    driver.pass(5);
    let lane = leased[0].receipt.position.lane;
    assert!(
        driver
            .receive_fairly(9, LaneChoice::Retries(vec![lane]))
            .is_empty()
    );
    assert!(driver.machine.messages().has_any_retry_due(SOURCE, lane));
    let retries = driver.receive_fairly(9, LaneChoice::AllRetries(vec![lane]));
    assert_eq!(offsets(&retries), [1, 2]);
    assert!(!driver.machine.messages().has_any_retry_due(SOURCE, lane));
}

#[test]
fn redelivered_message_keeps_its_visibility_limit() {
    let mut driver = Driver::without_dead_letters();
    driver.send("", &[0]);
    driver.consume(3, 1, &NACK);
    let leased = driver.receive_fairly(1, LaneChoice::IN_TURN);
    driver.pass(1);
    let extend = SettleAction::Visibility {
        seconds: VISIBILITY_SECONDS_MAX,
    };
    assert_eq!(
        driver.settle(&leased, extend),
        Err(ReceiptError::PastVisibilityLimit)
    );
}

#[test]
fn receive_of_an_earlier_release_applies_as_it_did() {
    let mut driver = Driver::without_dead_letters();
    driver.send("", &[0; 2]);
    for _ in 0..6 {
        let leased = driver.receive(SOURCE, 1);
        assert_eq!(offsets(&leased), [0]);
        let record = driver.tables().record(leased[0].receipt.position).unwrap();
        assert_eq!(record.last_received, driver.machine.stamps().lease);
        driver.settle(&leased, NACK).unwrap();
    }
}
