//! "Retry now" for a failing webhook: ends the backoff of its queue's messages, and its breaker's pause.

use std::collections::BTreeSet;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::{DeliveryState, MessageReply, Operation, Position};
use laneway_core::parking::MessageAction;
use laneway_core::partition::MessageTables;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::status::Deliveries;
use crate::api::RequestError;
use crate::messages::head::rejected;
use crate::messages::leader::Leader;
use crate::messages::{Messages, Queue, ResourceId};
use crate::routing::AtLeader;
use crate::stuck::{Stepped, in_steps};

/// Lanes and messages visited in one step.
const ITEMS_PER_STEP: usize = 1_024;

impl Deliveries {
    /// The subscriptions whose pause an operator has ended since the last call.
    pub fn take_retry_requests(&self) -> BTreeSet<ResourceId> {
        std::mem::take(&mut self.retry_requests.lock())
    }
}

impl Messages {
    /// Returns how many messages were in backoff.
    pub async fn retry_subscription(&self, queue: &Queue, id: ResourceId) -> Result<u64, RequestError> {
        let router = &*self.router;
        let queue_id = queue.queue_id();
        let messages = Box::pin(in_steps(router, &move |from| EndBackoff(queue_id, from))).await?;
        let partition = self.delivering_partition(queue, id);
        Box::pin(router.at_group_with(self, router.leader_deadline(), partition, EndPause(id))).await?;
        Ok(messages)
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct EndBackoff(QueueId, Position);

impl EndBackoff {
    /// The next messages in backoff, and where to go on.
    fn find(self, tables: &MessageTables) -> (Vec<Position>, Option<Position>) {
        let (Self(queue, from), mut found, mut visited) = (self, Vec::new(), 0);
        for lane in tables.lane_ids_from(queue, from.lane) {
            let start = from.max(Position::start_of(lane));
            if visited >= ITEMS_PER_STEP {
                return (found, Some(start));
            }
            visited += 1;
            for message in tables.tracked_from(start) {
                if visited > ITEMS_PER_STEP {
                    return (found, Some(message.position));
                }
                visited += 1;
                if message.receive_count() > 0 && matches!(message.state(), DeliveryState::Delayed(_)) {
                    found.push(message.position);
                }
            }
        }
        (found, None)
    }
}

impl AtLeader for EndBackoff {
    const WRITES: bool = true;
    type Answer = Stepped;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Stepped, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let (found, next) = leader.query(move |tables, _| self.find(tables)).await?;
        if found.is_empty() {
            return Ok((0, next));
        }
        let actions = found.into_iter().map(|position| (position, MessageAction::Retry));
        match leader
            .run(self.0, Operation::Intervene(actions.collect()))
            .await?
        {
            MessageReply::Intervened(results) => Ok((results.len() as u64, next)),
            other => Err(rejected(&other)),
        }
    }
}

/// Tells the node that delivers for a subscription.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct EndPause(ResourceId);

impl AtLeader<Messages> for EndPause {
    const WRITES: bool = false;
    type Answer = ();

    async fn run(self, messages: &Messages, _: PartitionId) -> Result<(), RequestError> {
        messages.deliveries.retry_requests.lock().insert(self.0);
        Ok(())
    }
}
