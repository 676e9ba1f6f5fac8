use tokio::time::advance;

use super::*;

const QUEUE: QueueId = QueueId(7);
const PLACE: Place = (QUEUE, PartitionId(2));
const QUERY: Query = (Consumer::Messages, Some(QUEUE));

fn watch(polls: u8) -> Watch {
    let demand = Demand {
        polls,
        has_priorities: true,
    };
    Watch {
        base: None,
        version: 1,
        changes: vec![(QUERY, Some(demand))],
        replicas: Vec::new(),
    }
}

/// Nodes 1 to 8 have two polls each.
fn turns() -> Turns {
    let mut turns = Turns::default();
    for node in 1..=8 {
        turns.watch(node, watch(2)).unwrap();
    }
    turns
}

/// Delivers all notices, and returns the nodes that heard of messages.
fn woken(turns: &mut Turns) -> Vec<u16> {
    let mut is_woken = |node: &u16| {
        turns.next_notice(*node).is_some_and(|notice| {
            turns.notice_answered(*node, &notice, &[2]);
            notice.counts.iter().any(|(_, count)| *count > 0)
        })
    };
    (1..=8).filter(&mut is_woken).collect()
}

#[tokio::test(start_paused = true)]
async fn local_polls_go_first_and_then_as_many_nodes_as_the_rest_needs() {
    let mut turns = turns();
    for (count, local_polls, nodes) in [
        (1, 1, vec![]),
        (1, 0, vec![1]),
        (2, 1, vec![2]),
        (5, 0, vec![3, 4, 5]),
        (17, 0, Vec::from_iter(1..=8)),
    ] {
        turns.offer(PLACE, count, local_polls);
        assert_eq!(woken(&mut turns), nodes);
        turns.offer(PLACE, 0, 0);
    }
    assert!(turns.offers.is_empty() && turns.pending.is_empty());
}

#[tokio::test(start_paused = true)]
async fn commit_of_an_early_offer_wakes_only_the_nodes_that_further_messages_need() {
    assert!(!Turns::default().offer_early(PLACE), "no node has a poll");
    for (count, nodes) in [(0, vec![]), (1, vec![]), (2, vec![1, 2])] {
        let mut turns = turns();
        assert!(turns.offer_early(PLACE));
        assert!(!turns.offer_early(PLACE));
        assert_eq!(woken(&mut turns), [1]);
        turns.offer(PLACE, count, 0);
        assert_eq!(woken(&mut turns), nodes);
        assert_eq!(turns.offers.is_empty(), count == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn offer_that_stays_reaches_twice_as_many_nodes_each_time() {
    let mut turns = turns();
    turns.offer(PLACE, 1, 1);
    for nodes in [1..=1, 2..=2, 3..=4, 5..=8, 1..=8] {
        advance(WIDEN_AFTER).await;
        turns.expire();
        assert_eq!(woken(&mut turns), Vec::from_iter(nodes));
    }
    assert_eq!(turns.expire().1, None);
}

#[tokio::test(start_paused = true)]
async fn turn_passes_over_a_node_without_polls_and_a_silent_one() {
    let mut turns = turns();
    turns.offer(PLACE, 1, 0);
    let declined = turns.next_notice(1).unwrap();
    turns.notice_answered(1, &declined, &[0]);
    let lost = turns.next_notice(2).unwrap();
    turns.notice_failed(2, lost);
    turns.withdraw(PLACE);
    advance(REPORT_AFTER).await;
    turns.last_turn = 0;
    turns.offer(PLACE, 1, 0);
    assert!(
        turns
            .watch(
                2,
                Watch {
                    base: Some(1),
                    ..watch(2)
                }
            )
            .unwrap()
            .is_behind
    );
    assert_eq!(woken(&mut turns), [2, 3], "the lost notice is sent again");
}

#[tokio::test(start_paused = true)]
async fn only_messages_that_wait_are_reported() {
    let mut turns = turns();
    turns.offer(PLACE, 1, 1);
    turns.offer(PLACE, 0, 0);
    advance(REPORT_AFTER).await;
    turns.offer(PLACE, 1, 1);
    turns.expire();
    assert!((1..=8).all(|node| turns.next_notice(node).is_none()));
    advance(REPORT_AFTER).await;
    turns.expire();
    assert!((1..=8).all(|node| turns.next_notice(node).unwrap().reports == [PLACE]));
    assert_eq!(turns.watch(9, watch(0)).unwrap().notice.reports, [PLACE]);
    assert_eq!(Vec::from_iter(turns.reported(QUEUE)), [PLACE.1]);
}

#[tokio::test(start_paused = true)]
async fn follower_hears_only_of_the_counts_that_it_holds_back() {
    let mut turns = Turns::default();
    let replicas = vec![PLACE.1];
    turns.watch(1, Watch { replicas, ..watch(0) }).unwrap();
    for (count, is_told) in [(FEW + 1, false), (FEW, true), (0, false)] {
        turns.offer(PLACE, count, 0);
        assert_eq!(turns.next_notice(1).is_some(), is_told);
    }
}

#[tokio::test(start_paused = true)]
async fn changes_apply_only_to_their_own_version() {
    let mut turns = turns();
    let removal = |base| Watch {
        base: Some(base),
        version: 2,
        changes: vec![(QUERY, None)],
        replicas: Vec::new(),
    };
    assert!(turns.watch(1, removal(3)).is_none());
    assert!(turns.watch(1, removal(1)).is_some());
    let lengths = [1, 2, 3].map(|version| turns.queries(1, version).map(|it| it.len()));
    assert_eq!(lengths, [Some(1), Some(0), None]);
    advance(WATCH_TTL).await;
    assert!(turns.watch(2, removal(1)).is_none());
}
