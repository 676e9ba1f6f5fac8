//! Looks after the dead letters of one queue: replays some, deletes a few, leaves the rest.

use rand::Rng;

use super::{Broker, Client, QueuePlan};
use crate::oracle::history::{DeadLetterSeen, Op, Reply};

/// Most rows handled after one listing.
const ROWS_MAX: usize = 6;

/// Works until the load is over.
pub(super) async fn tend_dead_letters<B: Broker>(mut client: Client<B>, plan: &QueuePlan) {
    while client.broker.may_work().await {
        if let Ok(rows) = client.list_dead_letters(plan.name, false).await {
            for _ in 0..ROWS_MAX.min(rows.len()) {
                let row = &rows[client.rng.random_range(0..rows.len())];
                handle(&mut client, row).await;
            }
        }
        client.pause(B::PROFILE.listing_pause_ms).await;
    }
}

/// One row may be handled twice: the second time it is gone.
async fn handle<B: Broker>(client: &mut Client<B>, row: &DeadLetterSeen) {
    let replay = client.chance(75);
    let request_id = client.request_id();
    let mut attempts = 0;
    while client.broker.may_work().await {
        let dead_letter_id = row.id.clone();
        let attempt = if replay {
            let sent = client.broker.replay(row, &request_id).await;
            let op = Op::Replay { dead_letter_id };
            client.record(op, Some(&request_id), &sent, |to| Ok(Reply::Replayed(to.clone())))
        } else {
            let sent = client.broker.delete_dead_letter(row, &request_id).await;
            let op = Op::DeleteDeadLetter { dead_letter_id };
            client.record(op, Some(&request_id), &sent, |()| Ok(Reply::DeadLetterDeleted))
        };
        if !client.retries(&attempt, &mut attempts) {
            return;
        }
    }
}
