use std::fmt::Debug;

use laneway_raft::FeatureLevel;

use super::*;
use crate::messages::outgoing::Outgoing;
use crate::messages::receive::ReceiveMode;
use crate::messages::{NewQueue, QueueRef, ReceiveRequest};
use crate::node::verbs::tests::from_hex;
use crate::routing::call::downcast;
use crate::routing::{Verb, wire};
use crate::test_util::{TestCluster, until};
use crate::{Node, NodeSettings};

/// The recorded calls with this verb, and their responses.
fn recorded(verb: u8) -> Vec<(Bytes, Bytes)> {
    let lines = include_str!("calls.golden").lines();
    let pairs = lines
        .filter(|line| !line.starts_with('#'))
        .map(|line| line.split_once(' ').unwrap());
    let all = pairs.map(|(call, response)| (from_hex(call), from_hex(response)));
    let found: Vec<_> = all.filter(|(call, _)| call[0] == verb).collect();
    assert!(!found.is_empty(), "verb {verb} has no golden line");
    found
}

/// Checks that `Old` reads and writes the recorded bytes, and returns the requests that they stand for.
fn served<H, Old: AtLeader<H>, New: From<Old>>() -> Vec<New> {
    let check = |(call, response): (Bytes, Bytes)| {
        let (_, group, routed_by, body) = wire::open_request(call.clone()).unwrap();
        let request: Old = wire::decode_request(body).unwrap();
        assert_eq!(
            wire::encode_routed(group, routed_by, request.clone()).concat(),
            call
        );
        if !response.is_empty() {
            let answer = wire::decode_answer::<Old, H>(response.clone()).unwrap();
            assert_eq!(wire::encode_answer::<Old, H>(answer).concat(), response);
        }
        request.into()
    };
    recorded(Old::NUMBER).into_iter().map(check).collect()
}

/// Checks that the recorded requests are sent as `Old` again, and returns their converted responses.
fn sent<H, Old: AtLeader<H>, New: AtLeader<H> + From<Old> + Debug>() -> Vec<New::Answer> {
    let mut answers = Vec::new();
    for (request, (_, response)) in served::<H, Old, New>().into_iter().zip(recorded(Old::NUMBER)) {
        let downgraded = New::DOWNGRADE.unwrap()(request.clone(), Target::Group(PartitionId(1)));
        let (verb, .., body) = wire::open_request(downgraded.request.concat().into()).unwrap();
        assert_eq!(verb, Old::NUMBER);
        let again = New::from(wire::decode_request::<Old, H>(body).unwrap());
        assert_eq!(format!("{again:?}"), format!("{request:?}"));
        if !response.is_empty() {
            answers.push(downcast((downgraded.upgrade)(response).unwrap().unwrap()));
        }
    }
    answers
}

#[test]
fn leases_keep_their_recorded_bytes() {
    let plain: Vec<LeaseRequest> = served::<_, PlainLease, _>();
    assert!(
        plain
            .iter()
            .all(|it| it.grant.is_none() && it.worker == Recipient::default())
    );
    assert!(served::<_, GrantedLease, LeaseRequest>()[0].grant.is_some());
    assert_eq!(
        served::<_, LeaseBy, LeaseRequest>()[0].worker,
        Recipient::named("host:7".into())
    );
}

#[test]
fn job_is_read_from_each_recorded_type_of_attribute() {
    let mut found = Vec::new();
    for (_, batch) in sent::<_, LeaseFor, LeaseRequest>() {
        let batch = batch.unwrap();
        assert_eq!(detach_jobs(attach_jobs(batch.clone())), Ok(batch.clone()));
        for Delivered { job, .. } in batch.into_iter().flatten() {
            let job = job.unwrap();
            found.push((job.retry.attempts_max, job.sleeps, job.expiries, job.lengths));
        }
    }
    let expected = [
        (None, 0, 0, [0, 0]),
        (Some(9), 0, 0, [0, 0]),
        (Some(9), 1, 0, [0, 0]),
        (Some(9), 1, 1, [0, 0]),
        (Some(9), 1, 0, [0, 1]),
    ];
    assert_eq!(found, expected);
}

#[test]
fn job_is_written_as_it_was_recorded() {
    let mut compared = 0;
    for (_, response) in recorded(LeaseFor::NUMBER) {
        let (_, batch) = wire::decode_answer::<LeaseFor, _>(response).unwrap().unwrap();
        let batch = batch.unwrap();
        let mut attributes = batch.iter().flatten().flat_map(|it| &it.message.attributes);
        if attributes.any(|it| it.data_type.as_deref() == Some("9")) {
            assert_eq!(attach_jobs(detach_jobs(batch.clone()).unwrap()), batch);
            compared += 1;
        }
    }
    assert_eq!(compared, 1);
}

#[test]
fn dispatches_keep_their_recorded_bytes() {
    assert_eq!(
        served::<_, PlainDispatch, Dispatch>()[0].worker,
        Recipient::default()
    );
    assert_eq!(
        served::<_, DispatchBy, Dispatch>()[0].worker,
        Recipient::named("host:7".into())
    );
    for answers in [
        sent::<_, DispatchFor, Dispatch>(),
        sent::<_, DispatchAmong, Dispatch>(),
    ] {
        let (batch, _) = answers[0].clone().unwrap();
        assert!(batch.unwrap()[0].job.is_some());
    }
}

#[test]
fn listings_and_reads_keep_their_recorded_bytes() {
    sent::<_, ListAllJobs, ListJobs>();
    sent::<_, ListOpenJobs, ListJobs>();
    sent::<_, ListTenantJobs, ListJobs>();
    sent::<_, ListWithArguments, ListJobs>();
    sent::<_, ReadLargeJob, ReadJob>();
    assert!(sent::<_, ReadFullJob, ReadJob>()[0].is_some());
}

async fn receive_with_key(node: &Node, key: usize) -> Vec<Delivered> {
    let request = ReceiveRequest {
        visibility_seconds: Some(9_000),
        ..ReceiveRequest::default()
    };
    let (queue, key) = (QueueRef::new("", "q"), key.to_string());
    let (mode, stop) = (ReceiveMode::Key(Some(&key)), Box::pin(std::future::pending()));
    let received = node.message_queues().receive_until(&queue, request, mode, stop);
    received.await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn receive_that_is_repeated_after_a_finalize_gets_the_same_job() {
    let mut cluster = TestCluster::new(3, |options| options.partitions = 1);
    for at in 0..3 {
        let mut settings = NodeSettings::default();
        settings.feature_level_max = FeatureLevel::FLOOR;
        let node = cluster.try_start_with(at, cluster.options(at), settings).await;
        cluster.nodes[at] = Some(node.unwrap());
    }
    cluster.ready().await;
    let api = cluster.node(0).message_queues();
    let new = NewQueue {
        name: "q".into(),
        ..NewQueue::default()
    };
    api.create_queue(new, None).await.unwrap();
    let job = Outgoing {
        keep_seconds: Some(600),
        ..Outgoing::default()
    };
    api.send(&QueueRef::new("", "q"), vec![job; 6], None)
        .await
        .unwrap();
    let mut first = Vec::new();
    for at in 0..3 {
        first.push(receive_with_key(cluster.node(at), at).await);
        assert!(first[at][0].job.is_some());
    }

    for at in 0..3 {
        cluster.stop_node(at).await;
        cluster.start_node(at).await;
        cluster.ready().await;
    }
    for at in 0..3 {
        until(async || cluster.node(at).finalize_upgrade().await == Ok(FeatureLevel::LATEST)).await;
        for (key, delivered) in first.iter().enumerate() {
            assert_eq!(&receive_with_key(cluster.node(at), key).await, delivered);
        }
    }
}
