//! Job controls. Every command also checks that the indexes follow from the rows.

use super::*;
use crate::messages::controls::*;
use crate::messages::limits::{Limit, Rate};
use crate::messages::metadata::Flag;

const ACK: SettleAction = SettleAction::Ack;

fn unique(on_duplicate: OnDuplicate) -> ControlItem {
    ControlItem {
        seed: 9,
        unique: Some(on_duplicate),
        ..ControlItem::default()
    }
}

fn later(seconds: u32) -> ControlItem {
    ControlItem {
        seed: seconds.into(),
        due: Some(Due::AfterSeconds(seconds)),
        ..ControlItem::default()
    }
}

impl Driver {
    fn control(&mut self, operation: ControlOp) -> MessageReply {
        self.run(SOURCE, Operation::Control(operation))
    }

    fn send_job(&mut self, job: ControlItem) -> Sent {
        let lane = SendLane {
            slot: Slot(7),
            group: job.due.map_or("", |_| SCHEDULED_GROUP).into(),
            items: vec![SendItem::default()],
            block: Block::default(),
        };
        let send = SendBatch {
            version: self.next_version(),
            idempotency: None,
            lanes: vec![lane],
        };
        match self.control(ControlOp::Send(send, vec![job])) {
            MessageReply::Sent(sent) => sent[0],
            other => panic!("{other:?}"),
        }
    }

    fn requeue(&mut self, from: Position, to: RequeueTo) -> MessageReply {
        let (tag, sent, block) = (from.offset.0, WallTime(0), Block::default());
        self.control(ControlOp::Requeue(vec![Requeue {
            from,
            tag,
            sent,
            to,
            block,
        }]))
    }

    /// Returns the offsets that the released messages had.
    fn release_due(&mut self) -> Vec<u64> {
        let due = self
            .tables()
            .messages_due(SOURCE, self.machine.stamps().wall, 100);
        for from in &due {
            self.requeue(*from, RequeueTo::Ready(String::new()));
        }
        due.iter().map(|from| from.offset.0).collect()
    }

    pub(super) fn patch(&mut self, edit: impl FnOnce(&mut QueuePatch)) {
        let mut patch = QueuePatch::default();
        edit(&mut patch);
        self.change(SOURCE, |queue| {
            queue.settings.metadata = patch
                .metadata
                .into_iter()
                .filter_map(|(key, value)| Some((key, value?)))
                .collect();
        });
    }

    fn granted(&mut self, epoch: u64, priority_min: u8) -> Result<Vec<u64>, Rejection> {
        let token = Some(FencingToken {
            epoch,
            ..FencingToken::default()
        });
        let grant = Grant {
            version: self.next_version(),
            token,
            priority_min,
            debt_us: 0,
        };
        let receive = self.receive_request(100);
        match self.control(ControlOp::Receive(receive, grant)) {
            MessageReply::Received(received) => Ok(offsets(&received.messages)),
            MessageReply::Rejected(rejection) => Err(rejection),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn scheduled_messages_outlast_retention_and_come_by_due_time() {
    let mut driver = Driver::new(QueueType::Fifo);
    for seconds in [900_000, 800_000, 900_000] {
        driver.send_job(later(seconds));
    }
    let lane = driver.tables().lanes_by_age(SOURCE, None).next().unwrap().0;
    driver.pass(799_999);
    driver.expire(lane, Offset(3));
    let early = driver.requeue(
        Position {
            lane,
            offset: Offset(1),
        },
        RequeueTo::Ready(String::new()),
    );
    assert_eq!(early, MessageReply::Changed(vec![Err(Unchanged::Gone)]));
    assert_eq!(
        (driver.counts(SOURCE), driver.tables().next_deadline()),
        ([0, 0, 3], None)
    );
    driver.pass(100_002);
    assert_eq!(driver.release_due(), [1, 0, 2]);
    assert_eq!(
        (driver.counts(SOURCE), driver.tables().next_due()),
        ([3, 0, 0], None)
    );
}

#[test]
fn released_message_is_found_by_its_tag_until_it_is_gone() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send_job(later(1));
    driver.pass(1);
    driver.release_due();
    let at = driver.tables().find_tag(SOURCE, 0).unwrap();
    let leased = driver.receive(SOURCE, 1);
    assert_eq!(
        driver.control(ControlOp::Cancel(at)),
        MessageReply::Changed(vec![Err(Unchanged::InFlight)])
    );
    driver.settle(&leased, NACK).unwrap();
    driver.control(ControlOp::Cancel(at));
    assert_eq!(
        (driver.tables().find_tag(SOURCE, 0), driver.counts(SOURCE)),
        (None, [0; 3])
    );
}

#[test]
fn one_successor_waits_behind_a_unique_message_in_flight() {
    let mut driver = Driver::new(QueueType::Standard);
    let first = driver.send_job(unique(OnDuplicate::Ignore));
    for on_duplicate in [OnDuplicate::Ignore, OnDuplicate::Replace] {
        let again = driver.send_job(unique(on_duplicate));
        assert_eq!((again.duplicate, again.wall), (true, first.wall));
    }
    let leased = driver.receive(SOURCE, 9);
    assert_eq!(offsets(&leased), [1]);
    let duplicates = [(); 3].map(|()| driver.send_job(unique(OnDuplicate::Replace)).duplicate);
    assert_eq!(duplicates, [false, true, true]);
    driver.pass(1);
    assert_eq!((driver.release_due(), driver.counts(SOURCE)), (vec![], [0, 1, 1]));
    driver.settle(&leased, ACK).unwrap();
    assert_eq!(driver.release_due().len(), 1);
    assert!(driver.send_job(unique(OnDuplicate::Ignore)).duplicate);
    driver.run(SOURCE, Operation::Purge);
    assert!(!driver.send_job(unique(OnDuplicate::Ignore)).duplicate);
}

#[test]
fn expired_message_is_never_delivered_but_one_in_flight_may_finish() {
    for (moves, on_retention) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut driver = Driver::new(QueueType::Standard);
        driver.patch(|patch| {
            patch.set_flag(Flag::DeadLetterOnExpiry, moves);
            patch.set_flag(Flag::DeadLetterOnRetention, on_retention);
        });
        for seed in 0..3 {
            driver.send_job(ControlItem {
                seed,
                ttl_ms: Some(5000),
                ..ControlItem::default()
            });
        }
        let leased = driver.receive(SOURCE, 2);
        driver.pass(5);
        driver.control(ControlOp::Expire);
        driver.settle(&leased[..1], ACK).unwrap();
        driver.settle(&leased[1..], NACK).unwrap();
        assert_eq!(driver.receive(SOURCE, 9), []);
        driver.dead_letter();
        assert_eq!(
            (driver.counts(SOURCE), driver.counts(DLQ)[0]),
            ([0; 3], if moves { 2 } else { 0 })
        );
        assert_eq!(
            (
                driver.tables().control_state(SOURCE).expired,
                driver.tables().next_due()
            ),
            (2, None)
        );
    }
}

#[test]
fn receive_needs_the_latest_dispatchers_grant_and_keeps_to_its_priority() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.patch(|patch| patch.set_flag(Flag::Priorities, true));
    for priority in [0, 9, 4] {
        driver.send(&lane_group(priority, ""), &[0]);
    }
    let plain = driver.receive_request(1);
    assert_eq!(
        driver.run(SOURCE, Operation::Receive(plain)),
        MessageReply::Rejected(Rejection::Outdated)
    );
    for epoch in [2, 1] {
        driver.control(ControlOp::Fence(FencingToken {
            epoch,
            ..FencingToken::default()
        }));
    }
    assert_eq!(driver.granted(1, 0), Err(Rejection::Outdated));
    assert_eq!(driver.granted(2, 4), Ok(vec![1, 2]));
    assert_eq!(driver.granted(2, 1), Ok(vec![]));
    assert_eq!(driver.granted(2, 0), Ok(vec![0]));
}

#[test]
fn key_at_its_limit_delays_no_other() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("busy", &[0; 4]);
    driver.send(&lane_group(1, "busy"), &[0]);
    let before = driver.receive(SOURCE, 1);
    let rate = Some(Rate::new(2, 20));
    driver.patch(|patch| {
        patch.set_limits(
            Limit::default(),
            Some(Limit {
                rate,
                in_flight_max: Some(2),
            }),
        )
    });
    driver.send("quiet", &[0]);
    let leased = driver.receive(SOURCE, 9);
    assert_eq!((offsets(&before), offsets(&leased)), (vec![4], vec![0, 5]));
    driver.settle(&[before, leased].concat(), ACK).unwrap();
    assert_eq!(driver.tables().held_by_key(SOURCE, None), [true, false]);
    let mut counts = Vec::new();
    for seconds in [1, 1, 9] {
        driver.pass(seconds);
        counts.push(driver.receive(SOURCE, 9).len());
    }
    assert_eq!(counts, [1, 0, 1]);
}

#[test]
fn exceptions_bind_one_group_and_keep_the_buckets_of_others() {
    let mut driver = Driver::new(QueueType::Standard);
    let hourly = |count| Limit {
        rate: Some(Rate::new(count, 3_600)),
        in_flight_max: None,
    };
    let mut all = QueuePatch::default();
    all.set_limits(Limit::default(), Some(hourly(1)));
    for group in ["paused", "plain", "large"] {
        driver.send(group, &[0; 5]);
    }
    let mut received_with = |all: &QueuePatch| {
        driver.patch(|patch| patch.clone_from(all));
        driver.receive(SOURCE, 20).len()
    };
    all.set_group_pause("paused", Some(WallTime(u64::MAX)));
    assert_eq!(received_with(&all), 2);
    all.set_group_limit("large", hourly(3));
    assert_eq!(received_with(&all), 3);
    all.set_group_pause("paused", None);
    assert_eq!(received_with(&all), 1);
}

#[test]
fn key_gets_its_burst_and_then_the_rate() {
    for (burst, expected) in [(None, [10, 1, 1]), (Some(3), [3, 1, 1]), (Some(0), [1, 1, 1])] {
        let mut driver = Driver::new(QueueType::Standard);
        let limit = Limit {
            rate: Some(Rate::new(10, 100).with_burst(burst)),
            in_flight_max: None,
        };
        driver.patch(|patch| patch.set_limits(Limit::default(), Some(limit)));
        driver.send("key", &[0; 20]);
        let counts = [0, 11, 11].map(|seconds| {
            driver.pass(seconds);
            driver.receive(SOURCE, 20).len()
        });
        assert_eq!(counts, expected, "{burst:?}");
    }
}

#[test]
fn source_sends_each_sequence_number_once_and_deleting_the_queue_leaves_no_rows() {
    let mut driver = Driver::new(QueueType::Standard);
    let rate = Some(Rate::new(1, 9_000));
    driver.patch(|patch| {
        patch.set_limits(
            Limit::default(),
            Some(Limit {
                rate,
                in_flight_max: None,
            }),
        )
    });
    driver.send("key", &[0]);
    driver.receive(SOURCE, 1);
    driver.send_job(ControlItem {
        ttl_ms: Some(1),
        ..later(9)
    });
    driver.control(ControlOp::Fence(FencingToken::default()));
    let duplicates = [5, 5, 4, 6].map(|sequence| {
        let once = Some(Once { source: 1, sequence });
        driver
            .send_job(ControlItem {
                once,
                ..ControlItem::default()
            })
            .duplicate
    });
    assert_eq!(duplicates, [false, true, true, false]);
    driver.delete(SOURCE);
    driver.delete(DLQ);
    driver.apply(MessageCommand::Trim);
    assert_eq!(
        driver.tables().keys_after(None).count(),
        1,
        "only the lane counter stays"
    );
}

#[test]
fn replacement_runs_at_its_own_time_while_its_predecessor_backs_off() {
    let mut driver = Driver::new(QueueType::Standard);
    let supersede = |driver: &mut Driver| {
        let is_due = driver
            .tables()
            .has_superseded(SOURCE, driver.machine.stamps().wall);
        driver.control(ControlOp::Supersede);
        (is_due, driver.release_due().len(), driver.counts(SOURCE))
    };
    driver.send_job(unique(OnDuplicate::Replace));
    let running = driver.receive(SOURCE, 1);
    driver.send_job(unique(OnDuplicate::Replace));
    assert_eq!(supersede(&mut driver), (false, 0, [0, 1, 1]), "in flight");
    driver.send_job(ControlItem {
        due: Some(Due::AfterSeconds(10)),
        ..unique(OnDuplicate::Replace)
    });
    let backoff = SettleAction::Nack {
        delay_seconds: Some(3_600),
        error: None,
    };
    driver.settle(&running, backoff).unwrap();
    driver.pass(9);
    assert_eq!(supersede(&mut driver), (false, 0, [0, 0, 2]), "not due");
    driver.pass(1);
    assert_eq!(supersede(&mut driver), (true, 1, [1, 0, 0]));
    assert_eq!(driver.receive(SOURCE, 9)[0].receive_count, 1);
}

#[test]
fn message_is_counted_once_while_it_falls_due() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[1]);
    driver.send_job(later(1));
    assert_eq!(driver.counts(SOURCE), [0, 0, 2]);
    driver.pass(1);
    assert_eq!(driver.counts(SOURCE), [1, 0, 1]);
    driver.release_due();
    assert_eq!(driver.counts(SOURCE), [2, 0, 0]);
}
