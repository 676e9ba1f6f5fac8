//! Producers: small and large messages, one lane or several at once, repeats of what may have been lost and
//! of what was not.

use rand::Rng;

use super::payload::json_payload;
use super::{Broker, Client, Draft, LaneDrafts, QueuePlan, lane_name};

/// Most lanes of one push.
const LANES_MAX: u32 = 3;

/// Most messages for one lane in one push.
const MESSAGES_MAX: u32 = 5;

/// Share of messages that failing groups fail again and again, in percent.
const POISON_PERCENT: u32 = 2;

/// Pushes until the load is over.
pub(super) async fn produce<B: Broker>(mut client: Client<B>, plan: &QueuePlan) {
    let mut number = 0;
    let mut stored: Vec<Vec<LaneDrafts>> = Vec::new();
    while client.broker.may_work().await {
        let lanes = if plan.transaction_ids && !stored.is_empty() && client.chance(plan.repeats_percent) {
            stored.swap_remove(client.rng.random_range(0..stored.len()))
        } else {
            drafts(&mut client, plan, &mut number)
        };
        if push_until_known(&mut client, plan, &lanes).await {
            stored.truncate(B::PROFILE.pushes_remembered - 1);
            stored.push(lanes);
        }
        client.pause(B::PROFILE.push_pause_ms).await;
    }
}

/// Repeats an attempt of unknown outcome, by the request id or by the transaction ids; true when it surely
/// was stored.
async fn push_until_known<B: Broker>(client: &mut Client<B>, plan: &QueuePlan, lanes: &[LaneDrafts]) -> bool {
    let named = !plan.transaction_ids || client.chance(50);
    let mut request_id = named.then(|| client.request_id());
    let mut attempts = 0;
    while client.broker.may_work().await {
        let attempt = client.push(plan.name, lanes, request_id.as_deref()).await;
        if !client.retries(&attempt, &mut attempts) {
            return attempt.is_ok();
        }
        if plan.transaction_ids && client.chance(30) {
            request_id = None;
        }
    }
    false
}

fn drafts<B: Broker>(client: &mut Client<B>, plan: &QueuePlan, number: &mut u64) -> Vec<LaneDrafts> {
    let lanes = if client.chance(80) {
        1
    } else {
        client.rng.random_range(1..=LANES_MAX.min(plan.lanes))
    };
    let first = client.rng.random_range(0..plan.lanes);
    let mut made = Vec::new();
    for turn in 0..lanes {
        let count = client.rng.random_range(1..=MESSAGES_MAX);
        let drafts = (0..count).map(|_| draft(client, plan, number)).collect();
        made.push(LaneDrafts {
            lane: lane_name((first + turn) % plan.lanes),
            drafts,
        });
    }
    made
}

fn draft<B: Broker>(client: &mut Client<B>, plan: &QueuePlan, number: &mut u64) -> Draft {
    *number += 1;
    let poison = client.chance(POISON_PERCENT);
    let bytes = (B::PROFILE.payload_bytes)(&mut client.rng);
    Draft {
        transaction_id: plan
            .transaction_ids
            .then(|| format!("c{}-{number}", client.number())),
        payload: json_payload(client.number(), *number, poison, bytes),
    }
}
