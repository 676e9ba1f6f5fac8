//! The rule of waking: a ready job reaches a waiting poll within a bound, also while another node with a poll
//! is frozen, and when the notices to that node are lost.

use std::time::Duration;

use futures_util::future::{join, join_all};
use laneway_node::messages::{DEFAULT_PROJECT, NewMessage, QueueRef, ReceiveRequest};
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use super::client::{Client, SimBroker};
use crate::sim::net::host_name;
use crate::workload::messages::MessageBroker;

/// From the response to the send. It is shorter than a round of proofs, which would find the job anyway.
const WAKE_MAX: Duration = Duration::from_millis(500);

/// By then every leader knows of the polls.
const SEND_AFTER: Duration = Duration::from_millis(1_500);
const POLL_SECONDS: u32 = 3;

/// Checks the rule on new queues. Call it after the other faults.
pub(super) async fn check_waking(connect: &impl Fn() -> Client) -> Result<(), String> {
    for loses_notices in [false, true] {
        check_one_job(connect, loses_notices).await?;
    }
    Ok(())
}

async fn check_one_job(connect: &impl Fn() -> Client, loses_notices: bool) -> Result<(), String> {
    let mut client = connect();
    let name = client.request_id();
    let broker = &mut client.broker;
    let before = leaders(broker).await;
    // A cluster that is still electing promises nothing.
    let Some(&Some(leader)) = before.first() else {
        return Ok(());
    };
    if broker.create_queue(&name, false, None).await.is_err() {
        return Ok(());
    }
    let queue = QueueRef::new(DEFAULT_PROJECT, name.as_str());
    let mut nodes = broker.nodes();
    nodes.retain(|node| *node != leader);
    let mut followers = nodes.clone();
    followers.retain(|node| !before.contains(&Some(*node)));
    let frozen = followers.choose(&mut broker.rng).copied();
    let polls = join_all(nodes.iter().map(|node| poll(connect(), *node, queue.clone())));
    let sending = async {
        sleep(SEND_AFTER).await;
        let others = broker.nodes().into_iter().filter(|node| Some(*node) != frozen);
        let links: Vec<_> = others.filter_map(|node| Some((node, frozen?))).collect();
        for &(node, frozen) in &links {
            turmoil::hold(host_name(node), host_name(frozen));
        }
        let sent = send(broker, leader, queue.clone()).await;
        sleep(WAKE_MAX).await;
        for &(node, frozen) in &links {
            if loses_notices {
                broker.shared.machines[0].streams.cut(node, frozen);
            }
            turmoil::release(host_name(node), host_name(frozen));
        }
        sent
    };
    let (received, sent) = join(polls, sending).await;
    let Some(sent) = sent else { return Ok(()) };
    if leaders(broker).await != before {
        return Ok(());
    }
    broker.shared.count("job for waiting polls");
    let first = received.into_iter().flatten().min();
    match first.map(|at| at.saturating_duration_since(sent)) {
        Some(wait) if wait <= WAKE_MAX => Ok(()),
        wait => Err(format!(
            "waking: with node {frozen:?} frozen, a job of node {leader} reached a waiting poll after {wait:?}"
        )),
    }
}

/// The leader of each partition, as the first node knows it.
async fn leaders(broker: &mut SimBroker) -> Vec<Option<u16>> {
    let first = broker.nodes()[0];
    let asked = broker.at_node(first, |node| async move { Ok(node.routing().leaders) });
    asked.await.and_then(Result::ok).unwrap_or_default()
}

/// Returns when the send was acknowledged.
async fn send(broker: &mut SimBroker, node: u16, queue: QueueRef) -> Option<Instant> {
    let sent = broker.at_node(node, move |node| async move {
        let message = NewMessage {
            body: "job".into(),
            ..NewMessage::default()
        };
        let sent = node.message_queues().send(&queue, vec![message], None).await;
        Ok(sent.is_ok_and(|results| results.iter().all(Result::is_ok)))
    });
    sent.await?.ok()?.then(Instant::now)
}

/// Returns when a message arrived.
async fn poll(mut client: Client, node: u16, queue: QueueRef) -> Option<Instant> {
    let received = client.broker.at_node(node, move |node| async move {
        let request = ReceiveRequest {
            messages_max: 1,
            wait_seconds: Some(POLL_SECONDS),
            visibility_seconds: Some(3_600),
            ..ReceiveRequest::default()
        };
        let received = node.message_queues().receive(&queue, request, None).await;
        Ok(received.is_ok_and(|messages| !messages.is_empty()))
    });
    received.await?.ok()?.then(Instant::now)
}
