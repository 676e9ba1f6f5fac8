//! Requests whose partition is split after they were routed.

use laneway_core::ids::{PartitionId, Slot};

use super::*;
use crate::api;
use crate::routing::{Confirm, RouteError};
use crate::test_util::grow;

#[tokio::test(start_paused = true)]
async fn split_outdates_a_route_but_not_a_call_to_the_group() {
    let fixture = Fixture::start().await;
    let router = &fixture.api().router;
    let old = router.slots().route(Slot(0));
    grow(&fixture.node, 2).await;

    let rejected = router.at_route(old, Confirm).await.unwrap_err();
    assert!(
        matches!(rejected, RouteError::Outdated { version: 1, .. }),
        "{rejected:?}"
    );
    assert!(rejected.error().is(api::ErrorCode::Retry));
    assert!(router.await_new_route(&rejected).await);
    router
        .at_route(router.slots().route(Slot(0)), Confirm)
        .await
        .unwrap();
    router.at_group(PartitionId(0), Confirm).await.unwrap();
    fixture.node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn undelivered_messages_are_released_in_both_halves_of_a_split() {
    const SENT: usize = 40;
    let fixture = Fixture::start().await;
    let new = NewQueue {
        name: "spread".into(),
        settings: QueuePatch {
            visibility_seconds: Some(9_000),
            ..QueuePatch::default()
        },
        ..NewQueue::default()
    };
    fixture.api().create_queue(new, None).await.unwrap();
    let name = QueueRef::new("", "spread");
    // The keys scatter the sends over the slots.
    for key in 0..SENT {
        let message = NewMessage {
            body: "m".into(),
            ..NewMessage::default()
        };
        let key = key.to_string();
        fixture
            .api()
            .send(&name, vec![message], Some(&key))
            .await
            .unwrap();
    }
    let receive_all = async || {
        let mut receipts = Vec::new();
        loop {
            let batch = fixture.receive("spread", 10).await;
            if batch.is_empty() {
                return receipts;
            }
            receipts.extend(batch.iter().map(|received| received.receipt));
        }
    };
    let receipts = receive_all().await;
    assert_eq!(receipts.len(), SENT);

    grow(&fixture.node, 2).await;
    let queue = fixture.api().queue(&name).await.unwrap();
    fixture.api().release_undelivered(&queue, receipts, false).await;
    assert_eq!(receive_all().await.len(), SENT);
    fixture.node.shutdown().await;
}
