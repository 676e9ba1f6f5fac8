//! Moving dead letters that are older than their destination's retention.

use laneway_core::ids::PartitionId;
use laneway_core::messages::OnExpired;

use super::*;
use crate::api::triage::{Action, LetterId};
use crate::dead_letters::Kind;
use crate::dead_letters::messages::ResolveLetters;
use crate::routing::AtLeader;

impl Fixture {
    /// Leaves two old dead letters and a young one in `dlq`. Then `q` keeps messages for 300 s, and `dlq` for
    /// a day.
    async fn with_old_dead_letters(dead_letter_resets_age: bool) -> (Self, Vec<Message>) {
        let fixture = Self::start().await;
        for (name, seconds) in [("dlq", 86_400), ("q", 300)] {
            let patch = QueuePatch {
                retention_seconds: Some(seconds),
                dead_letter_resets_age: Some(dead_letter_resets_age),
                ..QueuePatch::default()
            };
            fixture
                .api()
                .update_queue(&QueueRef::new("", name), patch)
                .await
                .unwrap();
        }
        let mut messages = Vec::new();
        for (total, seconds) in [(1, 0), (2, 400), (3, 100)] {
            fixture.send(NewMessage::default(), None).await;
            let received = fixture.receive("q", 1).await.remove(0);
            let nack = SettleAction::Nack {
                delay_seconds: None,
                error: None,
            };
            let request = SettleRequest {
                receipts: vec![(received.receipt.to_string(), nack)],
                lenient: false,
                extras: Vec::new(),
            };
            fixture
                .api()
                .settle(&QueueRef::new("", "q"), request, None)
                .await
                .unwrap();
            fixture.await_totals([total, 0]).await;
            fixture.skip(seconds);
            messages.push(received.message);
        }
        (fixture, messages)
    }

    /// Returns the messages moved, skipped and expired.
    async fn redrive(&self, on_expired: OnExpired, dry_run: bool) -> [u64; 3] {
        let (dlq, new) = (
            QueueRef::new("", "dlq"),
            NewRedrive {
                dry_run,
                ..NewRedrive::default()
            },
        );
        let id = self
            .api()
            .start_redrive(&dlq, new, on_expired, None)
            .await
            .unwrap()
            .id;
        let read = async || self.api().redrive(&dlq, id).await.unwrap();
        until(async || read().await.finished.is_some()).await;
        let counts = read().await.counts;
        [
            if dry_run { counts.remaining } else { counts.moved },
            counts.skipped,
            counts.expired,
        ]
    }
}

/// Ids and send times, oldest first. A standard queue delivers in any order.
fn identities<'a>(messages: impl IntoIterator<Item = &'a Message>) -> Vec<(MessageId, WallTime)> {
    let mut all: Vec<_> = messages
        .into_iter()
        .map(|message| (message.id, message.sent))
        .collect();
    all.sort_by_key(|(_, sent)| *sent);
    all
}

#[tokio::test(start_paused = true)]
async fn dry_run_predicts_what_each_policy_does_with_expired_messages() {
    for resets_age in [false, true] {
        for (policy, counts, moved, left) in [
            (OnExpired::Drop, [1, 0, 2], 2..3, 0..0),
            (OnExpired::Skip, [1, 2, 0], 2..3, 0..2),
            (OnExpired::Renew, [3, 0, 0], 0..3, 0..0),
        ] {
            let (fixture, sent) = Fixture::with_old_dead_letters(resets_age).await;
            for dry_run in [true, false] {
                assert_eq!(
                    fixture.redrive(policy, dry_run).await,
                    counts,
                    "{policy:?} {resets_age} {dry_run}"
                );
            }
            for (name, expected) in [("q", moved), ("dlq", left)] {
                let received = fixture.receive(name, 10).await;
                let found = identities(received.iter().map(|received| &received.message));
                assert_eq!(
                    found,
                    identities(&sent[expected]),
                    "{policy:?} {resets_age} {name}"
                );
            }
            fixture.node.shutdown().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn renew_restarts_the_retention_of_expired_messages_only() {
    let (fixture, _) = Fixture::with_old_dead_letters(false).await;
    fixture.redrive(OnExpired::Renew, false).await;
    fixture.skip(201);
    fixture.await_totals([0, 2]).await;
    fixture.skip(100);
    fixture.await_totals([0, 0]).await;
    fixture.node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn single_replay_restarts_retention() {
    let (fixture, sent) = Fixture::with_old_dead_letters(false).await;
    let dlq = fixture.api().queue(&QueueRef::new("", "dlq")).await.unwrap();
    let page = fixture
        .api()
        .inspect(&dlq, None, &PageRequest::default())
        .await
        .unwrap();
    let oldest = page.items[0].0.position;
    let replay = ResolveLetters {
        queue: (Kind::Message, dlq.queue_id()).into(),
        ids: vec![LetterId {
            lane: oldest.lane,
            number: oldest.offset.0,
        }],
        action: Action::Replay,
    };
    assert_eq!(
        replay
            .run(fixture.node.dead_letter_service(), PartitionId(0))
            .await,
        Ok(Ok(1))
    );
    fixture.skip(200);
    let received = fixture.receive("q", 10).await;
    assert_eq!(
        identities(received.iter().map(|received| &received.message)),
        identities(&sent[..1])
    );
    fixture.node.shutdown().await;
}
