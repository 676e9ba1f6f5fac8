use laneway_core::messages::limits::Rate;

use super::*;

const FIVE: Limit = Limit {
    rate: None,
    in_flight_max: Some(5),
};

fn ledger(limit: Limit) -> Ledger {
    Ledger::new(
        CatalogVersion(1),
        limit,
        7,
        [PartitionId(0), PartitionId(1)].into_iter(),
    )
}

fn status(ledger: &Ledger, in_flight: u64, top_priority: Option<u8>) -> Status {
    Status {
        fence: ledger.token,
        in_flight,
        visible: 100,
        top_priority,
        debt_us: 0,
    }
}

fn survey(ledger: &mut Ledger, statuses: [(u64, Option<u8>); 2]) {
    for (question, (in_flight, top)) in ledger.begin_survey(Instant::now()).into_iter().zip(statuses) {
        ledger.report(question, status(ledger, in_flight, top), Instant::now());
    }
}

fn grant(ledger: &mut Ledger) -> (u16, u32, Grant) {
    let verdict = ledger.decide(Wanted::up_to(100), Instant::now());
    let Verdict::Grant(partition, count, grant) = verdict else {
        panic!("{verdict:?}")
    };
    ledger.reserve(partition, count);
    (partition.0, count, grant)
}

#[test]
fn grants_nothing_until_every_partition_is_fenced() {
    let mut ledger = ledger(FIVE);
    let questions = ledger.begin_survey(Instant::now());
    ledger.report(questions[0], status(&ledger, 0, Some(0)), Instant::now());
    assert_eq!(
        ledger.decide(Wanted::up_to(1), Instant::now()),
        Verdict::Unfenced(PartitionId(1))
    );
    survey(&mut ledger, [(0, Some(0)), (3, None)]);
    assert_eq!(grant(&mut ledger).1, 2);
    assert_eq!(ledger.decide(Wanted::up_to(1), Instant::now()), Verdict::InFlight);
}

#[test]
fn survey_that_misses_a_grant_frees_nothing() {
    let mut ledger = ledger(FIVE);
    survey(&mut ledger, [(0, Some(0)), (0, None)]);
    grant(&mut ledger);
    let questions = ledger.begin_survey(Instant::now());
    ledger.complete(PartitionId(0), 5, Some(5), Instant::now());
    ledger.report(questions[0], status(&ledger, 0, Some(0)), Instant::now());
    assert_eq!(ledger.decide(Wanted::up_to(1), Instant::now()), Verdict::InFlight);
}

#[test]
fn lost_grant_counts_until_its_partition_is_fenced_again() {
    let mut ledger = ledger(FIVE);
    survey(&mut ledger, [(0, Some(0)), (0, None)]);
    let (_, count, lost) = grant(&mut ledger);
    ledger.complete(PartitionId(0), count, None, Instant::now());
    let questions = ledger.begin_survey(Instant::now());
    assert!(questions[0].fence > lost.token && questions[1].fence.is_none());
    ledger.report(questions[1], status(&ledger, 0, Some(0)), Instant::now());
    assert_eq!(ledger.decide(Wanted::up_to(1), Instant::now()), Verdict::InFlight);
    survey(&mut ledger, [(1, None), (0, Some(0))]);
    assert_eq!(grant(&mut ledger).1, 4);
}

#[test]
fn successor_inherits_the_debt_and_ends_its_predecessor() {
    let rate = Some(Rate::new(10, 3600));
    let (mut old, mut new) = (
        ledger(Limit {
            rate,
            in_flight_max: None,
        }),
        ledger(Limit {
            rate,
            in_flight_max: None,
        }),
    );
    survey(&mut old, [(0, Some(0)), (0, None)]);
    let (_, count, Grant { debt_us, .. }) = grant(&mut old);
    let inherited = Status {
        debt_us,
        ..status(&new, 0, Some(0))
    };
    for question in new.begin_survey(Instant::now()) {
        new.report(question, inherited, Instant::now());
        old.report(question, inherited, Instant::now());
    }
    assert!(
        matches!(new.decide(Wanted::up_to(1), Instant::now()), Verdict::Rate(wait) if wait.as_secs() > 300)
    );
    assert_eq!((count, old.superseded_by), (10, Some(7)));
}

#[test]
fn highest_priority_goes_first_and_stops_at_the_next_partitions() {
    let mut ledger = ledger(Limit::default());
    survey(&mut ledger, [(0, Some(4)), (0, Some(9))]);
    let (partition, _, grant) = grant(&mut ledger);
    assert_eq!((partition, grant.priority_min, grant.token), (1, 4, None));
}

#[test]
fn oldest_message_goes_first_unless_its_partition_is_deferred() {
    let mut ledger = ledger(Limit::default());
    let now = Instant::now();
    survey(&mut ledger, [(0, Some(4)), (0, Some(4))]);
    ledger.report_stamps(PartitionId(0), [2, 3, 6].map(WallTime).into());
    ledger.report_stamps(PartitionId(1), [1, 4, 5].map(WallTime).into());
    let next = |ledger: &mut Ledger, now| {
        let (partition, ..) = ledger.choose(Wanted::up_to(1), now).unwrap();
        ledger.reserve(partition, 1);
        partition.0
    };
    assert_eq!([now; 4].map(|now| next(&mut ledger, now)), [1, 0, 0, 1]);
    let later = now + Duration::from_secs(1);
    ledger.defer(PartitionId(1), later);
    assert_eq!([now, later].map(|now| next(&mut ledger, now)), [0, 1]);
}

/// A ledger that follows one which recorded these shares.
fn successor(limit: Limit, shares: [u64; 2]) -> Ledger {
    let mut ledger = ledger(limit);
    ledger.is_claimed = true;
    ledger.inherit(Some(9), |id| Some(shares[usize::from(id.0)]));
    ledger
}

/// A survey to which only partition 0 responds.
fn survey_first(ledger: &mut Ledger, in_flight: u64, now: Instant) {
    let question = ledger.begin_survey(now)[0];
    ledger.report(question, status(ledger, in_flight, Some(0)), now);
}

#[test]
fn unfenced_partition_keeps_its_share_and_the_other_delivers_the_rest() {
    let mut ledger = successor(FIVE, [3, 3]);
    survey_first(&mut ledger, 0, Instant::now());
    let (partition, count, grant) = grant(&mut ledger);
    assert_eq!((partition, count, grant.token.unwrap().epoch), (0, 2, 10));
    assert_eq!(ledger.decide(Wanted::up_to(1), Instant::now()), Verdict::InFlight);
    assert_eq!(ledger.lowered_shares(), None);
}

#[test]
fn share_is_raised_before_it_is_exceeded_and_lowered_once_unused() {
    let mut ledger = successor(FIVE, [3, 3]);
    survey(&mut ledger, [(0, Some(0)), (0, None)]);
    let verdict = ledger.decide(Wanted::up_to(100), Instant::now());
    assert_eq!(verdict, Verdict::Borrow(vec![5, 3]));
    ledger.set_shares(&[5, 3], u64::max);
    assert_eq!(grant(&mut ledger).1, 5);
    ledger.complete(PartitionId(0), 5, Some(5), Instant::now());
    survey(&mut ledger, [(0, None), (0, None)]);
    assert_eq!(ledger.lowered_shares(), None, "it was used since the last look");
    assert_eq!(ledger.lowered_shares(), Some(vec![3, 3]));
}

#[test]
fn even_backlog_fills_the_limit_without_borrowing() {
    let mut ledger = successor(FIVE, [3, 3]);
    survey(&mut ledger, [(0, Some(0)), (0, Some(0))]);
    assert_eq!([grant(&mut ledger).1, grant(&mut ledger).1], [3, 2]);
    assert!(!ledger.has_borrowed());
}

#[test]
fn bucket_counts_as_emptied_until_every_partition_has_reported_its_debt() {
    let limit = Limit {
        rate: Some(Rate::new(10, 100)),
        in_flight_max: None,
    };
    let (mut ledger, now) = (successor(limit, [0, 0]), Instant::now());
    survey_first(&mut ledger, 0, now);
    let after = |seconds| ledger.decide(Wanted::up_to(100), now + Duration::from_secs(seconds));
    assert!(matches!(after(0), Verdict::Rate(_)));
    assert!(matches!(after(35), Verdict::Grant(PartitionId(0), 3, _)));
    survey(&mut ledger, [(0, Some(0)), (0, None)]);
    assert_eq!(grant(&mut ledger).1, 10);
}

#[test]
fn only_a_send_that_outranks_the_survey_ends_it() {
    let mut ledger = ledger(FIVE);
    survey(&mut ledger, [(0, Some(3)), (0, None)]);
    ledger.notice_sent(3);
    assert!(ledger.surveyed.is_some());
    ledger.notice_sent(4);
    assert!(ledger.surveyed.is_none());
}
