//! Transactions over two partitions. They run in the test's own task, so a failed assertion of the commit
//! protocol fails the test at once.

use std::time::Duration;

use laneway_core::ids::{BundleId, PartitionId};
use laneway_core::reply::BundleEnd;
use laneway_core::state::{Action, Key, Kind, NewValue, Operation};
use tokio::time::timeout;

use super::commit::{abort_part, commit_part};
use super::request::{Aborted, Committed, Fetch, StateOp, StateRequest};
use super::state_part::StateTransact;
use crate::Node;
use crate::api::{ErrorCode, RequestError, TransactRequest};
use crate::routing::AtLeader;
use crate::test_util::{TestCluster, until};

const COORDINATOR: PartitionId = PartitionId(0);
const PARTICIPANT: PartitionId = PartitionId(1);

async fn start() -> TestCluster {
    TestCluster::start_of(1, |options| options.partitions = 2).await
}

/// Creates a key in this partition whose name begins with `letter`. Fails if the key exists.
fn create(node: &Node, partition: PartitionId, letter: char) -> Operation {
    let mut keys = (0..100).map(|number| Key::new(Kind::Kv, "ns", &format!("{letter}{number}")));
    let key = keys.find(|key| node.inner.router.partition_of_slot(key.slot()) == partition);
    Operation {
        key: key.unwrap(),
        action: Action::Put {
            value: NewValue::Number(Default::default()),
            ttl_seconds: None,
            expect: Some(0),
        },
        required: true,
    }
}

async fn create_both(node: &Node, at_coordinator: char, at_participant: char) -> Result<Committed, Aborted> {
    let op = |partition, letter| StateOp::new(create(node, partition, letter), &[], Fetch::Nothing);
    let state = StateRequest {
        operations: vec![op(COORDINATOR, at_coordinator), op(PARTICIPANT, at_participant)],
        ..StateRequest::default()
    };
    let lanes = TransactRequest::default();
    node.state().transact(&lanes, &state).await.unwrap().outcome
}

/// Like [`create_both`], but stops before the decision.
async fn prepare_both(node: &Node, at_coordinator: char, at_participant: char) -> BundleId {
    let transactions = &*node.inner.transactions;
    let id = transactions.new_transaction_id();
    for (partition, letter) in [(COORDINATOR, at_coordinator), (PARTICIPANT, at_participant)] {
        let mut part = StateTransact::of_operations(vec![create(node, partition, letter)]);
        part.lanes.prepare = Some((id, COORDINATOR));
        let (_, found) = Box::pin(part.run(transactions, partition)).await.unwrap();
        found.unwrap();
    }
    id
}

/// The first letters of the listed keys.
async fn list(node: &Node, prefix: &str, after: Option<&str>) -> Result<String, RequestError> {
    let prefix = Key::new(Kind::Kv, "ns", prefix);
    let page = node.state().list(prefix, after, 10, Fetch::Nothing).await?;
    Ok(page.rows.iter().map(|(name, _)| &name[..1]).collect())
}

#[tokio::test(start_paused = true)]
async fn two_phase_commit_applies_every_part_or_none() {
    let cluster = start().await;
    let node = cluster.node(0);
    create_both(node, 'a', 'b').await.unwrap();
    let outcome = create_both(node, 'c', 'b').await;
    assert!(matches!(outcome, Err(Aborted::Precondition(1, _))), "{outcome:?}");
    let outcome = create_both(node, 'a', 'd').await;
    assert!(matches!(outcome, Err(Aborted::Precondition(0, _))), "{outcome:?}");
    for id in [COORDINATOR, PARTICIPANT] {
        let partition = node.inner.replicas.own_partition(id).unwrap();
        until(async || *partition.open_bundles.borrow() == 0).await;
    }
    assert_eq!(list(node, "", None).await.unwrap(), "ab");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn listing_waits_for_a_decided_transaction_but_not_for_a_later_one() {
    let cluster = start().await;
    let node = cluster.node(0);
    let decided = prepare_both(node, 'a', 'b').await;
    let end = commit_part(&node.inner.router, decided, COORDINATOR, &[PARTICIPANT]).await;
    assert!(matches!(end.unwrap().answer, BundleEnd::Committed(_)));
    let mut listing = Box::pin(list(node, "", None));
    timeout(Duration::from_millis(100), &mut listing)
        .await
        .unwrap_err();

    // The later one stays prepared, while the partitions finish the abandoned one.
    let later = prepare_both(node, 'c', 'd').await;
    let running = node.inner.transactions.running.enter(later);
    assert_eq!(listing.await.unwrap(), "ab");
    drop(running);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn listing_times_out_only_if_one_of_its_keys_stays_in_doubt() {
    let cluster = start().await;
    let node = cluster.node(0);
    let id = prepare_both(node, 'a', 'b').await;
    let running = node.inner.transactions.running.enter(id);
    assert_eq!(list(node, "a", None).await.unwrap(), "");
    assert_eq!(list(node, "", Some("c")).await.unwrap(), "");
    let error = list(node, "b", None).await.unwrap_err();
    assert!(error.is(ErrorCode::Retry), "{error}");
    abort_part(&node.inner.router, id, PARTICIPANT).await.unwrap();
    assert_eq!(list(node, "b", None).await.unwrap(), "");
    drop(running);
    cluster.stop().await;
}
