//! Push, pop, ack, retry, dead letters.

use std::time::Duration;

use laneway_core::catalog::{Patch, SettingsPatch};
use laneway_core::command::AckStatus;
use laneway_core::reply::AckedItem;
use laneway_core::settings::GroupStart;
use laneway_node::{
    AckOutcome, DeadLetterFilter, DeadLetterRef, ErrorClass, GroupDepth, Node, PopLanes, PopRequest,
    PopSource, PushReply, PushRequest, QUEUE_MODE_GROUP, RequestId, TransactOutcome, TransactRequest,
};

use crate::support::{
    SOON, ack, ack_item, configure, item, options, payloads, pop, pop_request, push, start,
};
use crate::test_util::{advance, eventually, lone_node, until};

#[tokio::test(start_paused = true)]
async fn pushed_messages_are_popped_in_order_and_acked_once() {
    let node = lone_node(|_| ()).await;
    let items = (0..5)
        .map(|n| item("orders", "eu", &format!("t{n}"), &format!("{{\"n\":{n}}}")))
        .collect();
    let replies = push(&node, items).await;
    assert!(replies.iter().all(|reply| matches!(reply, PushReply::Queued(_))));
    let again = push(&node, vec![item("orders", "eu", "t3", "1")]).await;
    assert!(matches!(&again[0], PushReply::Duplicate(position) if position.offset.0 == 3));

    let popped = pop(&node, "orders").await;
    assert_eq!(payloads(&popped).len(), 5);
    assert_eq!(payloads(&pop(&node, "orders").await).len(), 0);
    let lane = popped.lanes[0].lane;
    let done = ack(&node, ack_item(lane, "t4", AckStatus::Completed, popped.lease_id)).await;
    assert_eq!(done.outcome, AckOutcome::Applied(AckedItem::Done));
    assert!(done.lease_released);
    assert_eq!(payloads(&pop(&node, "orders").await).len(), 0);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn spent_budget_files_a_dead_letter_that_can_be_replayed() {
    let node = lone_node(|_| ()).await;
    configure(
        &node,
        "q",
        SettingsPatch {
            retry_limit: Patch::Set(1),
            ..SettingsPatch::keep()
        },
    )
    .await;
    push(
        &node,
        vec![item("q", "Default", "a", "1"), item("q", "Default", "b", "2")],
    )
    .await;
    for round in 0..2 {
        let popped = pop(&node, "q").await;
        let lane = &popped.lanes[0];
        assert_eq!(lane.attempt, round + 1);
        let reply = ack(
            &node,
            ack_item(lane.lane, "a", AckStatus::Failed, popped.lease_id),
        )
        .await;
        assert!(reply.lease_released);
        let wanted = if round == 0 {
            AckedItem::Done
        } else {
            AckedItem::DeadLettered
        };
        assert_eq!(reply.outcome, AckOutcome::Applied(wanted));
    }
    let filter = DeadLetterFilter {
        queue: Some("q".into()),
        group: None,
        limit: 100,
        skip: 0,
    };
    let dead = node.dead_letters(filter.clone()).await.unwrap();
    assert_eq!(dead.len(), 1);
    assert_eq!(dead[0].row.reason, "boom");
    assert_eq!(&dead[0].message.payload[..], b"1");

    let which = DeadLetterRef::Message(dead[0].row.lane, "a".into());
    let moved = node.replay(None, which.clone()).await.unwrap().unwrap();
    assert_eq!(moved.offset.0, 2);
    assert!(node.replay(None, which).await.unwrap().is_none());
    assert!(node.dead_letters(filter).await.unwrap().is_empty());
    let popped = pop(&node, "q").await;
    assert_eq!(payloads(&popped), ["2", "1"]);
    assert_eq!(popped.lanes[0].messages[1].transaction_id, moved.transaction_id);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn waiting_pop_wakes_on_push_and_on_expiry() {
    let node = lone_node(|_| ()).await;
    let mut request = pop_request("late");
    request.wait = Some(SOON);
    request.lease_ms = Some(300);
    let waiting = tokio::spawn({
        let (node, request) = (node.clone(), request.clone());
        async move { node.pop(request).await }
    });
    until(async || node.status().await.parked_pops > 0).await;
    push(&node, vec![item("late", "Default", "", "7")]).await;
    let mut first = waiting.await.unwrap().unwrap();
    first.delivered();
    assert_eq!(payloads(&first), ["7"]);

    let second = node.pop(request).await.unwrap();
    assert_eq!(payloads(&second), ["7"]);
    assert_eq!(second.lanes[0].attempt, 2);
    drop(second);
    // Given back, not delivered: nobody has to wait for its deadline.
    let third = eventually(async || Some(pop(&node, "late").await).filter(|reply| !reply.lanes.is_empty()));
    let third = tokio::time::timeout(Duration::from_secs(5), third);
    assert_eq!(third.await.unwrap().lanes[0].attempt, 2);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn deleted_queue_takes_its_messages_along() {
    let node = lone_node(|_| ()).await;
    push(&node, vec![item("q", "a", "x", "1")]).await;
    assert!(node.delete_queue("q").await.unwrap());
    assert!(!node.delete_queue("q").await.unwrap());
    assert!(node.queue("q").await.unwrap().is_none());
    let reply = push(&node, vec![item("q", "a", "x", "2")]).await;
    assert!(matches!(&reply[0], PushReply::Queued(position) if position.offset.0 == 0));
    assert_eq!(payloads(&pop(&node, "q").await), ["2"]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn many_new_queues_and_groups_share_entries() {
    let node = lone_node(|_| ()).await;
    let items = (0..600)
        .map(|n| item(&format!("q{n}"), "Default", "", &n.to_string()))
        .collect();
    assert_eq!(push(&node, items).await.len(), 600);
    let pops: Vec<_> = (0..600)
        .map(|n| {
            let node = node.clone();
            tokio::spawn(async move { pop(&node, &format!("q{n}")).await })
        })
        .collect();
    for (n, popped) in pops.into_iter().enumerate() {
        assert_eq!(payloads(&popped.await.unwrap()), [n.to_string()]);
    }
    let status = node.status().await;
    let catalog = status
        .groups
        .iter()
        .find(|group| group.partition.to_string() == "catalog")
        .unwrap();
    assert!(
        catalog.applied_index < 600,
        "one entry each: {}",
        catalog.applied_index
    );
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn one_lease_spans_lanes_of_several_partitions() {
    let node = lone_node(|_| ()).await;
    let items = (0..12)
        .map(|n| item("q", &format!("lane{n}"), "", &n.to_string()))
        .collect();
    push(&node, items).await;
    let mut request = pop_request("q");
    request.lanes = PopLanes::UpTo(64);
    request.lease_ms = Some(60_000);
    let mut popped = node.pop(request.clone()).await.unwrap();
    popped.delivered();
    assert_eq!(popped.lanes.len(), 12);
    let lease = popped.lease_id.unwrap();
    assert_eq!(node.extend(None, lease, 90_000).await.unwrap().renewed, 12);
    let lane = &popped.lanes[7];
    let id = &lane.messages[0].transaction_id;
    assert!(
        ack(&node, ack_item(lane.lane, id, AckStatus::Completed, Some(lease)))
            .await
            .lease_released
    );
    assert_eq!(node.extend(None, lease, 90_000).await.unwrap().renewed, 11);
    assert!(node.pop(request).await.unwrap().lanes.is_empty());
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn pushes_refused_for_their_transaction_ids_are_taken_once_old_ones_expire() {
    let node = lone_node(|options| {
        options.partitions = 1;
        options.limits.dedup_bytes_max = 4_000;
        // Rows are kept for as long as a push may be sent again.
        options.limits.leader_wait_ms = 300;
        options.limits.outcome_wait_ms = 400;
        options.storage.checkpoint_ms_max = 100;
    })
    .await;
    let short = SettingsPatch {
        dedup_window_seconds: Patch::Set(1),
        ..SettingsPatch::default()
    };
    configure(&node, "q", short).await;
    let push = |round: u32| {
        node.push(PushRequest {
            request_id: None,
            items: vec![item("q", "a", &format!("t{round}"), "1")],
        })
    };
    let mut round = 0;
    let refusal = loop {
        assert!(round < 10_000);
        match push(round).await {
            Ok(_) => round += 1,
            Err(refusal) if refusal.class == ErrorClass::OutcomeUnknown => {}
            Err(refusal) => break refusal,
        }
    };
    assert!(refusal.message.contains("dedup_bytes_max"), "{refusal}");
    let deadline = tokio::time::Instant::now() + SOON;
    while let Err(refusal) = push(round).await {
        assert!(tokio::time::Instant::now() < deadline, "{refusal}");
        advance(20).await;
    }
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn ack_without_a_lease_means_the_first_unsettled_message_of_its_id() {
    let node = lone_node(|_| ()).await;
    let window = |seconds| SettingsPatch {
        dedup_window_seconds: Patch::Set(seconds),
        ..SettingsPatch::default()
    };
    configure(&node, "q", window(1)).await;
    push(&node, vec![item("q", "l", "k", "1")]).await;
    advance(1_200).await;
    push(
        &node,
        vec![item("q", "l", "other", "2"), item("q", "l", "k", "3")],
    )
    .await;
    let only_one = || PopRequest {
        batch: 1,
        lease_ms: Some(50),
        ..pop_request("q")
    };
    let mut claim = node.pop(only_one()).await.unwrap();
    claim.delivered();
    let lane = claim.lanes[0].lane;
    advance(150).await;
    let done = ack(&node, ack_item(lane, "k", AckStatus::Completed, None)).await;
    assert_eq!(done.outcome, AckOutcome::Applied(AckedItem::Done));
    assert_eq!(
        payloads(&pop(&node, "q").await),
        ["2", "3"],
        "the second of that id was not meant"
    );

    // The row of an id does not know of those that were stored while nothing was remembered.
    configure(&node, "r", window(3_600)).await;
    push(&node, vec![item("r", "l", "k", "1")]).await;
    let claim = pop(&node, "r").await;
    let lane = claim.lanes[0].lane;
    ack(&node, ack_item(lane, "k", AckStatus::Completed, claim.lease_id)).await;
    configure(&node, "r", window(0)).await;
    push(&node, vec![item("r", "l", "k", "2")]).await;
    let done = ack(&node, ack_item(lane, "k", AckStatus::Completed, None)).await;
    assert_eq!(done.outcome, AckOutcome::Applied(AckedItem::Done));
    assert!(pop(&node, "r").await.lanes.is_empty());
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn low_disk_refuses_what_adds_to_it_and_lets_the_backlog_be_worked_off() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    let items = ["t0", "t1", "t2"].map(|id| item("q", "l", id, "1"));
    push(&node, items.to_vec()).await;
    let claim = pop(&node, "q").await;
    let lane = claim.lanes[0].lane;
    ack(&node, ack_item(lane, "t0", AckStatus::DeadLetter, claim.lease_id)).await;
    node.shutdown().await;

    let mut low = options(dir.path());
    low.limits.disk_free_bytes_min = u64::MAX;
    let (node, _) = Node::start(low).await.unwrap();
    let more = PushRequest {
        request_id: None,
        items: vec![item("q", "l", "t3", "1")],
    };
    assert_eq!(node.push(more).await.unwrap_err().class, ErrorClass::StorageFull);
    let dead = DeadLetterRef::Message(lane, "t0".into());
    let replayed = node.replay(None, dead.clone()).await;
    assert_eq!(replayed.unwrap_err().class, ErrorClass::StorageFull);
    let claim = pop(&node, "q").await;
    assert_eq!(payloads(&claim).len(), 2);
    let done = ack(&node, ack_item(lane, "t2", AckStatus::Completed, claim.lease_id)).await;
    assert!(done.lease_released, "{done:?}");
    assert_eq!(node.delete_dead_letters(None, dead).await.unwrap(), 1);
    assert!(node.delete_queue("q").await.unwrap());
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn push_with_more_than_its_partition_takes_at_once_is_stored_in_turns() {
    let node = lone_node(|options| {
        options.partitions = 1;
        options.limits.in_flight_bytes_max = 4_000;
    })
    .await;
    let payload = format!("\"{}\"", "x".repeat(1_500));
    let lanes: Vec<String> = (0..40).map(|lane| format!("l{lane}")).collect();
    let items = lanes.iter().map(|lane| item("q", lane, lane, &payload));
    let replies = push(&node, items.collect()).await;
    assert!(
        replies.iter().all(|reply| matches!(reply, PushReply::Queued(_))),
        "{replies:?}"
    );
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn partly_stored_push_fails_as_a_whole_only_if_it_can_be_repeated() {
    let node = lone_node(|options| {
        options.partitions = 1;
        options.limits.lanes_max = 1;
    })
    .await;
    push(&node, vec![item("q", "a", "t0", "0")]).await;

    let mut items = vec![
        item("q", "c", "t1", "1"),
        item("q", "a", "t2", "2"),
        item("q", "a", "t0", "0"),
    ];
    let with_ids = PushRequest {
        request_id: None,
        items: items.clone(),
    };
    let error = node.push(with_ids).await.unwrap_err();
    assert_eq!(error.class, ErrorClass::OutcomeUnknown);
    assert!(error.message.contains("lanes_max"), "{error}");

    items[0].transaction_id = "".into();
    let replies = push(&node, items.clone()).await;
    let PushReply::Refused(error) = &replies[0] else {
        panic!("{replies:?}");
    };
    assert_eq!(
        (error.class, error.code),
        (ErrorClass::Overloaded, "limit_reached")
    );
    assert!(error.message.contains("lanes_max"), "{error}");
    assert!(matches!(&replies[1], PushReply::Duplicate(position) if position.offset.0 == 1));
    assert!(matches!(&replies[2], PushReply::Duplicate(position) if position.offset.0 == 0));

    let nothing_stored = PushRequest {
        request_id: None,
        items: vec![item("q", "c", "t1", "1"), item("q", "d", "t3", "3")],
    };
    let error = node.push(nothing_stored).await.unwrap_err();
    assert_eq!(error.class, ErrorClass::Overloaded);
    assert_eq!(payloads(&pop(&node, "q").await), ["0", "2"]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn pop_that_waits_gets_the_first_messages_of_the_queue_that_takes_its_queues_place() {
    let node = lone_node(|_| ()).await;
    push(&node, vec![item("q", "a", "", "0")]).await;
    let sources = [
        PopSource::Queue("q".into()),
        PopSource::Lane("q".into(), "a".into()),
    ];
    for (group, source) in ["g", "h"].into_iter().zip(sources) {
        let only_new = PopRequest {
            source,
            group: group.into(),
            start: GroupStart::Registration,
            wait: Some(SOON),
            ..pop_request("q")
        };
        let waiting = tokio::spawn({
            let node = node.clone();
            async move { payloads(&node.pop(only_new).await.unwrap()) }
        });
        until(async || node.status().await.parked_pops > 0).await;
        node.delete_queue("q").await.unwrap();
        push(&node, vec![item("q", "a", "", "1")]).await;
        assert_eq!(waiting.await.unwrap(), ["1"]);
    }
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn depth_counts_lanes_that_are_not_listed() {
    const LANES: u64 = 10_050;
    let node = lone_node(|options| {
        options.partitions = 1;
        // They are many commands at once for a build without optimizations.
        options.limits.leader_wait_ms = 60_000;
    })
    .await;
    let items = (0..LANES).map(|n| item("q", &n.to_string(), "", "1"));
    push(&node, items.collect()).await;
    let popped = pop(&node, "q").await;
    assert_eq!(popped.lanes.len(), 1);
    let group = node.group_on("q", QUEUE_MODE_GROUP).await.unwrap().unwrap();
    assert_eq!(group.lanes.len(), 10_000);
    let left = LANES - 1;
    let depth = GroupDepth {
        pending: left,
        leased: 1,
        ready: left,
        lanes_pending: left,
        lanes_ready: left,
    };
    assert_eq!(group.depth, depth);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn transaction_under_a_lease_that_one_lane_lost_changes_nothing() {
    let node = lone_node(|_| ()).await;
    let items = (0..12).map(|n| item("q", &format!("lane{n}"), "", &n.to_string()));
    push(&node, items.collect()).await;
    let mut request = pop_request("q");
    request.lanes = PopLanes::UpTo(64);
    request.lease_ms = Some(60_000);
    let mut popped = node.pop(request.clone()).await.unwrap();
    popped.delivered();
    let lease = popped.lease_id.unwrap();
    let lost = &popped.lanes[0];
    let id = &lost.messages[0].transaction_id;
    ack(&node, ack_item(lost.lane, id, AckStatus::Retry, Some(lease))).await;
    let mut other = node.pop(request).await.unwrap();
    other.delivered();
    assert_eq!(other.lanes[0].lane, lost.lane);
    let work = |acks| TransactRequest {
        leases: vec![Ok(lease)],
        acks,
        pushes: vec![item("done", "a", "", "1")],
    };
    let without_lease = ack_item(lost.lane, id, AckStatus::Completed, None);
    let outcome = node.transact(work(vec![without_lease])).await.unwrap().outcome;
    assert!(matches!(outcome, TransactOutcome::RolledBack(_)), "{outcome:?}");
    // The lease lives on in other partitions.
    let outcome = node.transact(work(Vec::new())).await.unwrap().outcome;
    assert!(
        matches!(outcome, TransactOutcome::Committed { .. }),
        "{outcome:?}"
    );
    for lane in &popped.lanes[1..] {
        let id = &lane.messages[0].transaction_id;
        ack(&node, ack_item(lane.lane, id, AckStatus::Completed, Some(lease))).await;
    }
    let outcome = node.transact(work(Vec::new())).await.unwrap().outcome;
    assert!(matches!(outcome, TransactOutcome::RolledBack(_)), "{outcome:?}");
    assert_eq!(payloads(&pop(&node, "done").await), ["1"]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn push_whose_kept_answer_is_gone_is_not_stored_twice() {
    let node = lone_node(|options| {
        options.limits.kept_answers_max = 1;
        options.partitions = 1;
    })
    .await;
    let push = |id: &str| {
        node.push(PushRequest {
            request_id: Some(RequestId(id.into())),
            items: vec![item("q", "a", "", "1")],
        })
    };
    let first = push("first").await.unwrap();
    push("second").await.unwrap();
    let again = push("first").await.unwrap();
    assert_eq!(format!("{again:?}"), format!("{first:?}"));
    assert_eq!(payloads(&pop(&node, "q").await).len(), 2);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn end_of_the_wait_is_not_the_end_of_the_pop() {
    let node = lone_node(|_| ()).await;
    push(&node, vec![item("q", "a", "t0", "0")]).await;
    let mut request = pop_request("q");
    request.wait = Some(SOON * 10);
    request.auto_ack = true;
    let reply = node.pop_until(request.clone(), async {}).await.unwrap();
    assert_eq!(payloads(&reply), ["0"]);
    let none = tokio::time::timeout(SOON, node.pop_until(request, async {})).await;
    assert!(none.unwrap().unwrap().lanes.is_empty());
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_peers_is_ready_when_it_has_started() {
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let (node, _) = Node::start(options(dir.path())).await.unwrap();
        assert_eq!(node.readiness().reasons, Vec::<String>::new());
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn old_entries_leave_the_cache_and_are_still_delivered() {
    for stays_busy in [false, true] {
        let node = lone_node(|_| ()).await;
        let payload = "1".repeat(500_000);
        push(&node, vec![item("q", "a", "t", &payload)]).await;
        assert!(node.wal().stats().cached_bytes >= 500_000);
        let deadline = tokio::time::Instant::now() + 3 * SOON;
        let mut later = 0;
        while node.wal().stats().cached_bytes >= 500_000 {
            assert!(tokio::time::Instant::now() < deadline, "the cache stays");
            if stays_busy {
                later += 1;
                push(&node, vec![item("q", "a", &format!("t{later}"), "2")]).await;
            }
            advance(100).await;
        }
        let mut expected = vec![payload];
        expected.resize(1 + later, "2".to_owned());
        assert_eq!(payloads(&pop(&node, "q").await), expected);
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn process_above_its_watermark_keeps_no_applied_entries_in_the_cache() {
    for (process_mib, stays_cached) in [(100, true), (300, false)] {
        let node = lone_node(|_| ()).await;
        let payload = "1".repeat(500_000);
        push(&node, vec![item("q", "a", "t", &payload)]).await;
        node.memory().record_sample(process_mib << 20, 200 << 20);
        advance(1_500).await;
        assert_eq!(node.wal().stats().cached_bytes >= 500_000, stays_cached);
        assert_eq!(payloads(&pop(&node, "q").await), [payload]);
        node.shutdown().await;
    }
}
