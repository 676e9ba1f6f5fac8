//! Moves a group on purpose, now and then: one lane or all, to the end or back to a time.

use rand::Rng;

use super::{Broker, Client, Failure, GroupPlan, QueuePlan, lane_name};
use crate::oracle::history::SeekTo;

/// How far back, at most, in milliseconds.
const BACK_MS_MAX: u64 = 10_000;

/// How far ahead, at most, in milliseconds: messages may be pushed at that time while the seek is on its way.
const NOW_MS_MAX: u64 = 40;

/// Seeks until the load is over.
pub(super) async fn seek_now_and_then<B: Broker>(mut client: Client<B>, plan: &QueuePlan, group: &GroupPlan) {
    client.pause(1000..=3000).await;
    while client.broker.may_work().await {
        let lane = client
            .chance(70)
            .then(|| lane_name(client.rng.random_range(0..plan.lanes)));
        let now_ms = client.broker.wall_ms();
        let to = match client.rng.random_range(0..10) {
            0..3 => SeekTo::End,
            3..5 => SeekTo::Time((now_ms + client.rng.random_range(0..NOW_MS_MAX)) * 1000),
            _ => SeekTo::Time((now_ms - client.rng.random_range(0..BACK_MS_MAX)) * 1000),
        };
        let request_id = client.request_id();
        // One that may still come would excuse whatever the group misses: its client does not give up.
        while let Err(Failure::Unknown(_)) | Err(Failure::NotSent) = client
            .seek(plan.name, group.name, lane.as_deref(), to, &request_id)
            .await
        {
            client.broker.may_work().await;
            client.pause(20..=200).await;
        }
        client.pause(B::PROFILE.seek_pause_ms).await;
    }
}
