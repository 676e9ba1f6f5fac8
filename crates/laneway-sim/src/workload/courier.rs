//! Couriers: they hand messages on, each claim in one transaction: it is acked and new messages are pushed
//! elsewhere, or nothing is.

use std::time::Duration;

use rand::Rng;
use serde_json::json;

use super::{
    Attempt, Broker, Claim, Client, Draft, Forwards, GroupPlan, LaneDrafts, QueuePlan, Transfer, lane_name,
};
use crate::oracle::history::{AckedItem, Reply};

/// Share of claims that are handed on only after their lease has run out, in percent: nothing may come of it.
const LATE_PERCENT: u32 = 8;

/// Hands on all that a pop delivered.
pub(super) async fn forward<B: Broker>(
    client: &mut Client<B>,
    plan: &QueuePlan,
    group: &GroupPlan,
    to: Forwards,
    claim: Claim,
    lease_ms: u64,
) {
    if client.chance(LATE_PERCENT) {
        tokio::time::sleep(Duration::from_millis(lease_ms + 200)).await;
    }
    let name = client.request_id();
    let count = claim.lanes.iter().map(|lane| lane.messages.len()).sum();
    let transfer = Transfer {
        queue: plan.name,
        group: group.name,
        acks: claim.complete_all(),
        to: to.queue,
        lanes: drafts(client, to, count, &name),
    };
    client.transaction = Some(name);
    let mut attempts = 0;
    while client.broker.may_work().await {
        let attempt = transact(client, &transfer).await;
        if !client.retries(&attempt, &mut attempts) {
            break;
        }
    }
    client.transaction = None;
}

fn drafts<B>(client: &mut Client<B>, to: Forwards, count: usize, name: &str) -> Vec<LaneDrafts> {
    let mut lanes: Vec<LaneDrafts> = Vec::new();
    for number in 1..=count {
        let lane = lane_name(client.rng.random_range(0..to.lanes));
        let draft = Draft {
            transaction_id: Some(format!("{name}-{number}")),
            // As it is written again in the body: the history knows payloads by a hash of their text.
            payload: json!({"number": number, "transfer": name}).to_string(),
        };
        match lanes.iter_mut().find(|drafts| drafts.lane == lane) {
            Some(drafts) => drafts.drafts.push(draft),
            None => lanes.push(LaneDrafts {
                lane,
                drafts: vec![draft],
            }),
        }
    }
    lanes
}

/// Records one operation for each lane that the attempt acks, and one for each that it pushes to.
async fn transact<B: Broker>(client: &mut Client<B>, transfer: &Transfer) -> Attempt<()> {
    let sent = client.broker.transact(transfer).await;
    for target in &transfer.acks {
        let done = AckedItem {
            success: true,
            error: None,
            // It is the whole batch.
            lease_released: true,
            dead_lettered: false,
            noop: false,
        };
        let op = target.op(transfer.queue, transfer.group);
        let _ = client.record(op, None, &sent, |_| {
            Ok(Reply::Acked(vec![done; target.items.len()]))
        });
    }
    let mut range = 0..0;
    for lane in &transfer.lanes {
        range = range.end..range.end + lane.drafts.len();
        let _ = client.record(lane.op(transfer.to), None, &sent, |items| {
            Ok(Reply::Pushed(items[range.clone()].to_vec()))
        });
    }
    sent.result.map(drop)
}
