//! Keeps one lane of a queue to itself, so that it stands still; the others must not notice.

use std::time::Duration;

use super::plan::LEASE_SECONDS_MAX;
use super::{Broker, Claim, Client, GroupPlan, Pop, QueuePlan, lane_name};
use crate::oracle::history::{Record, StuckLane};

/// Longest wait for the messages of other lanes.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// A lane that stood still for less than this is nothing to judge by, in microseconds.
const STUCK_US_MIN: u64 = 3_000_000;

/// Holds the first lane, as long as its lease can be had, until the load is over.
pub(super) async fn hold_a_lane<B: Broker>(mut client: Client<B>, plan: &QueuePlan, group: &GroupPlan) {
    let lane = lane_name(0);
    while client.broker.may_work().await {
        let pop = Pop {
            lane: Some(&lane),
            batch: 5,
            lease_seconds: Some(LEASE_SECONDS_MAX),
            ..Pop::of(plan, group)
        };
        match client.pop(&pop).await {
            Ok(claim) if !claim.lanes.is_empty() => hold(&mut client, plan, group, claim).await,
            _ => client.pause(20..=200).await,
        }
    }
}

async fn hold<B: Broker>(client: &mut Client<B>, plan: &QueuePlan, group: &GroupPlan, claim: Claim) {
    let from = client.broker.now();
    let mut until = from;
    while client.broker.may_work().await {
        client.pause(600..=900).await;
        let extended = client.extend(&claim.lease_id, LEASE_SECONDS_MAX, None).await;
        if !matches!(extended, Ok(1..)) {
            break;
        }
        until = client.broker.now();
    }
    if until - from >= STUCK_US_MIN {
        client.broker.record(Record::StuckLane(StuckLane {
            queue: plan.name.to_owned(),
            lane: claim.lanes[0].lane.clone(),
            group: Some(group.name.to_owned()),
            from,
            until,
            wait_us_max: u64::try_from(WAIT_MAX.as_micros()).unwrap_or(u64::MAX),
        }));
    }
    let _ = client
        .ack(plan.name, group.name, &claim.complete_all(), None)
        .await;
}
