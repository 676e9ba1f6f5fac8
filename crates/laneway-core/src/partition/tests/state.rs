//! The state store. The simulation's model checks its rules on random commands.

use super::*;
use crate::state::*;

fn kv(name: &str) -> Key {
    Key::new(Kind::Kv, "ns", name)
}

fn operation(key: &Key, action: Action) -> Operation {
    Operation {
        key: key.clone(),
        action,
        required: false,
    }
}

fn put(ttl_seconds: Option<u64>) -> Action {
    Action::Put {
        value: NewValue::Frame(Block::default()),
        ttl_seconds,
        expect: None,
    }
}

fn acquire(owner: &str) -> Action {
    Action::Acquire {
        owner: Some(owner.to_owned()),
        ttl_seconds: 10,
        limit: 1,
    }
}

fn part(operations: Vec<Operation>) -> StatePart {
    StatePart {
        operations,
        ..StatePart::default()
    }
}

fn whole(state: StatePart) -> Command {
    let lanes = LaneWork::Whole(WithNacks {
        command: Bundle::default(),
        contexts: Vec::new(),
    });
    Command::State(StateCommand::Transact(Box::new(Transaction {
        lanes,
        state,
        frames: Block::default(),
    })))
}

fn prepare(id: u128, state: StatePart) -> Command {
    let command = PrepareBundle {
        id: BundleId(id),
        decider: PARTITION,
        bundle: Bundle::default(),
        payload: bytes::Bytes::new(),
        keys: Vec::new(),
    };
    let lanes = LaneWork::Prepare(WithNacks {
        command,
        contexts: Vec::new(),
    });
    Command::State(StateCommand::Transact(Box::new(Transaction {
        lanes,
        state,
        frames: Block::default(),
    })))
}

fn finish(id: u128, commit: bool) -> Command {
    Command::FinishBundle(FinishBundle {
        id: BundleId(id),
        commit,
        others: Vec::new(),
        block: Block::default(),
    })
}

fn rejected(rejection: Rejection) -> Reply {
    Reply::State(StateReply::Rejected(rejection))
}

impl Driver {
    #[track_caller]
    fn evaluated(&mut self, command: Command) -> (Vec<OpResult>, Vec<u64>) {
        match self.apply(command) {
            Reply::State(StateReply::Evaluated { results, settled, .. }) => (results, settled),
            reply => panic!("{reply:?}"),
        }
    }

    /// The verdict, and the version of the record or 0.
    #[track_caller]
    fn run(&mut self, key: &Key, action: Action) -> (Verdict, u64) {
        let result = self
            .evaluated(whole(part(vec![operation(key, action)])))
            .0
            .remove(0);
        (
            result.verdict,
            result.records.first().map_or(0, |record| record.id.version),
        )
    }

    fn claim_idle(&mut self, lease: u128, lane: LaneId) -> ClaimStatus {
        let claim = IdleClaim {
            lease_id: LeaseId(lease),
            queue: QUEUE,
            group: GROUP.to_owned(),
            lanes: vec![lane],
            lease_ms: 1000,
        };
        match self.apply(Command::State(StateCommand::Claim(claim))) {
            Reply::State(StateReply::Claimed(_, lanes)) => lanes[0].0,
            reply => panic!("{reply:?}"),
        }
    }
}

fn settle(lane: LaneId, lease: u128, extent: Extent) -> StatePart {
    let moves = vec![CursorMove::Settle {
        lane,
        group: GROUP.to_owned(),
        lease: LeaseId(lease),
        extent,
    }];
    StatePart {
        moves,
        ..StatePart::default()
    }
}

#[test]
fn decimals_are_exact_or_refused() {
    for (text, shown) in [
        ("0", "0"),
        ("-0.50", "-0.5"),
        ("1e2", "100"),
        ("25E-3", "0.025"),
        ("100.0", "100"),
        ("1000e-21", "0.000000000000000001"),
        ("-18446744073709551616", "-18446744073709551616"),
    ] {
        assert_eq!(Decimal::parse(text).unwrap().to_string(), shown);
    }
    for text in [
        "",
        "null",
        "true",
        "\"1\"",
        "[1]",
        "1e21",
        "1e-19",
        "1e99999999999",
        "0.1234567890123456789",
    ] {
        assert_eq!(Decimal::parse(text), None, "{text}");
    }
    let sum = Decimal::parse("0.1")
        .unwrap()
        .checked_add(Decimal::parse("0.2").unwrap());
    assert_eq!(sum, Decimal::parse("0.3"));
}

#[test]
fn slots_of_keys_are_golden() {
    let stream = StreamScope {
        query: 1,
        generation: 2,
        lane: LaneId::new(Slot(77), 5),
    };
    let keys = [
        kv("a"),
        Key::new(Kind::Timer, "ns", "a"),
        Key::permit("l", Some(0)),
        Key::permit("l", Some(9)),
        Key::permit("l", None),
        stream.key("a"),
    ];
    assert_eq!(keys.map(|key| key.slot().0), [522, 652, 58, 58, 58, 77]);
}

#[test]
fn failed_required_operation_changes_nothing() {
    let mut driver = Driver::new();
    let guard = Operation {
        required: true,
        ..operation(&kv("guard"), Action::Check { expect: 7 })
    };
    driver.apply_idle(whole(part(vec![operation(&kv("a"), put(None)), guard.clone()])));
    driver.apply_idle(prepare(1, part(vec![operation(&kv("a"), put(None)), guard])));
}

#[test]
fn resent_increment_counts_once() {
    let mut driver = Driver::new();
    let incr = Action::Incr {
        delta: Decimal::parse("1").unwrap(),
        min: None,
        max: None,
        ttl_seconds: None,
    };
    let command = whole(StatePart {
        request: request("r", 1),
        ..part(vec![operation(&kv("n"), incr)])
    });
    let first = driver.apply(command.clone());
    assert_eq!(driver.apply_idle(command), first);
}

#[test]
fn first_attempt_cannot_undo_the_refusal_of_its_resend() {
    let (mut driver, lock) = (Driver::new(), Key::permit("l", None));
    driver.run(&lock, acquire("other"));
    let attempt = |is_resend| {
        whole(StatePart {
            request: request("r", 1),
            is_resend,
            ..part(vec![operation(&lock, acquire("me"))])
        })
    };
    let refusal = driver.apply(attempt(true));
    driver.wait_ms(10_000);
    assert_eq!(driver.apply_idle(attempt(false)), refusal);
}

#[test]
fn prepared_write_holds_its_key_and_prepared_reads_share_theirs() {
    let (mut driver, written, read) = (Driver::new(), kv("written"), kv("read"));
    driver.evaluated(prepare(
        1,
        part(vec![
            operation(&written, put(None)),
            operation(&read, Action::Get),
        ]),
    ));
    driver.evaluated(prepare(
        2,
        part(vec![operation(&read, Action::Check { expect: 0 })]),
    ));
    for (key, action) in [(&written, Action::Get), (&written, put(None)), (&read, put(None))] {
        let reply = driver.apply_idle(whole(part(vec![operation(key, action)])));
        assert_eq!(reply, rejected(Rejection::Held(key.clone())));
    }
    driver.apply(finish(1, true));
    assert_ne!(driver.run(&written, Action::Get).1, 0);
    assert_eq!(
        driver.apply(whole(part(vec![operation(&read, put(None))]))),
        rejected(Rejection::Held(read.clone()))
    );
    driver.apply(finish(2, false));
    assert_eq!(driver.run(&read, put(None)).0, Verdict::Applied);
}

#[test]
fn permit_expires_by_lease_time_alone() {
    let (mut driver, lock) = (Driver::new(), Key::permit("l", None));
    let (_, first) = driver.run(&lock, acquire("a"));
    driver.wall_us += 3_600_000_000;
    driver.wait_ms(9_999);
    assert_eq!(driver.run(&lock, acquire("b")), (Verdict::Exists, first));
    driver.wait_ms(1);
    let (verdict, second) = driver.run(&lock, acquire("b"));
    assert!(verdict == Verdict::Applied && second > first);
}

#[test]
fn tokens_rise_after_a_restore_has_lost_their_counter() {
    let (mut lost, mut restored, lock) = (Driver::new(), Driver::new(), Key::permit("l", None));
    let mut token = lost.run(&lock, acquire("a")).1;
    for _ in 0..5_000 {
        token = lost
            .run(
                &Key::permit("l", Some(0)),
                Action::Renew {
                    owner: None,
                    ttl_seconds: 10,
                    token,
                },
            )
            .1;
    }
    restored.wall_us = lost.wall_us + 2;
    assert!(restored.run(&lock, acquire("b")).1 > token);
}

#[test]
fn read_of_an_uncommitted_expiry_goes_through_the_log() {
    let mut driver = Driver::new();
    driver.run(&kv("a"), put(Some(1)));
    let (read, mut now) = (
        part(vec![operation(&kv("a"), Action::Get)]),
        driver.machine.stamps(),
    );
    assert!(
        driver
            .machine
            .read_state(&read, &Default::default(), now)
            .is_some()
    );
    now.wall = now.wall.plus_seconds(1);
    assert_eq!(driver.machine.read_state(&read, &Default::default(), now), None);
    driver.wait_ms(1_000);
    driver.apply(Command::Tick);
    assert_eq!(driver.machine.state_counts(), Default::default());
}

#[test]
fn values_are_pinned_only_among_mostly_dead_ones() {
    let mut driver = Driver::new();
    let slot = kv("0").slot();
    let keys: Vec<Key> = (0..)
        .map(|number| kv(&number.to_string()))
        .filter(|key| key.slot() == slot)
        .take(3)
        .collect();
    for key in [&keys[0], &keys[1], &keys[2], &keys[2], &keys[2], &keys[2]] {
        driver.run(key, put(None));
    }
    assert_eq!(driver.machine.pins().count(), 0);
    driver.run(&keys[2], put(None));
    let lane = value_lane(slot);
    assert_eq!(
        driver.machine.pins().collect::<Vec<_>>(),
        [(lane, Offset(0)), (lane, Offset(1))]
    );
    assert_eq!(
        driver.changes.last(),
        Some(&StoreChange::HeadMoved {
            lane,
            head: Offset(6)
        })
    );
    driver.run(&keys[0], Action::Delete { expect: None });
    assert_eq!(
        driver.changes,
        [StoreChange::Unpinned {
            lane,
            offset: Offset(0)
        }]
    );
}

#[test]
fn ack_by_count_must_name_its_last_message() {
    let mut driver = Driver::new();
    let lane = driver.push("a", 4);
    driver.claim_lane(1, lane);
    let next_two = || {
        whole(settle(
            lane,
            1,
            Extent::Next {
                count: 2,
                last: vec![Offset(1)],
            },
        ))
    };
    assert_eq!(driver.evaluated(next_two()).1, [2]);
    assert_eq!(driver.apply_idle(next_two()), rejected(Rejection::Move(0)));
    assert_eq!(
        driver.apply_idle(whole(settle(lane, 2, Extent::Batch))),
        rejected(Rejection::Move(0))
    );
    assert!(driver.is_leased(lane));
    // A prepared ack keeps its lease from expiring.
    assert_eq!(
        driver.evaluated(prepare(9, settle(lane, 1, Extent::Batch))).1,
        [2]
    );
    driver.wait_ms(1_000_000);
    driver.apply(finish(9, true));
    assert_eq!((driver.state(lane).0, driver.is_leased(lane)), (4, false));
}

#[test]
fn only_a_lane_that_was_read_to_its_end_can_be_claimed() {
    let mut driver = Driver::new();
    let lane = driver.push("a", 1);
    assert_eq!(driver.claim_idle(5, lane), ClaimStatus::Missing);
    driver.claim_lane(1, lane);
    assert_eq!(driver.claim_idle(5, lane), ClaimStatus::Busy);
    driver.evaluated(whole(settle(lane, 1, Extent::Nothing)));
    assert_eq!(driver.claim_idle(5, lane), ClaimStatus::Backlog);
    driver.claim_lane(2, lane);
    driver.evaluated(whole(settle(lane, 2, Extent::Batch)));
    assert_eq!(driver.claim_idle(5, lane), ClaimStatus::Claimed);
    driver.push("a", 1);
    assert!(!driver.claimable());
    assert_eq!(driver.evaluated(whole(settle(lane, 5, Extent::Batch))).1, [0]);
    assert!(driver.claimable());
}

#[test]
fn stream_state_keeps_its_lane_and_goes_with_its_generation_or_queue() {
    let mut driver = Driver::new();
    let lane = driver.push("a", 1);
    driver.apply(Command::Trim(Trim {
        queue: QUEUE,
        completed_only: false,
        lanes: vec![(lane, Offset(1))],
    }));
    assert!(driver.machine.is_reclaimable(lane));
    let key = |query, generation| {
        StreamScope {
            query,
            generation,
            lane,
        }
        .key("k\0\u{1f}")
    };
    for key in [key(1, 1), key(1, 2), key(2, 1)] {
        driver.run(&key, put(None));
    }
    assert!(!driver.machine.is_reclaimable(lane));
    driver.apply(Command::State(StateCommand::DropStreamState {
        query: 1,
        generation: 2,
    }));
    assert_eq!(
        [key(1, 1), key(1, 2), key(2, 1)].map(|key| driver.run(&key, Action::Get).1 > 0),
        [false, true, true]
    );
    driver.evaluated(prepare(1, part(vec![operation(&key(3, 1), put(None))])));
    driver.delete_queue(QUEUE);
    driver.apply(Command::Sweep(Sweep { rows_max: 10 }));
    driver.apply(finish(1, true));
    assert_eq!(driver.machine.state_counts(), Default::default());
    assert_eq!(
        driver.apply(whole(part(vec![operation(&key(1, 2), Action::Get)]))),
        rejected(Rejection::LaneUnknown)
    );
}

#[test]
fn permits_beyond_a_lower_limit_count_against_it() {
    let (mut driver, lock) = (Driver::new(), Key::permit("l", None));
    let acquire = |owner: &str, limit| Action::AcquireCounted {
        owner: Some(owner.to_owned()),
        ttl_seconds: 10,
        limit,
    };
    let release = |driver: &mut Driver, number| {
        driver.run(&Key::permit("l", Some(number)), Action::Delete { expect: None });
    };
    for owner in ["a", "b", "c", "d"] {
        assert_eq!(driver.run(&lock, acquire(owner, 4)).0, Verdict::Applied);
    }
    release(&mut driver, 0);
    release(&mut driver, 1);
    let verdicts = ["e", "f", "c"].map(|owner| driver.run(&lock, acquire(owner, 2)).0);
    assert_eq!(verdicts, [Verdict::Exists, Verdict::Exists, Verdict::Repeated]);
    release(&mut driver, 2);
    let verdicts = ["e", "f"].map(|owner| driver.run(&lock, acquire(owner, 2)).0);
    assert_eq!(verdicts, [Verdict::Applied, Verdict::Exists]);
}
