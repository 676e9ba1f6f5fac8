//! Auto-ack: a pop claims and reads its messages, acks them, and then responds. It acks only what it can
//! return.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::command::{Ack, AckItem, AckStatus};
use laneway_core::ids::{LaneId, Offset};
use laneway_core::reply::{Acked, AckedItem, Refusal, Reply};
use laneway_replica::position::At;
use tokio::time::Instant;

use super::super::plain::PlainCommand;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::lanes::claim_guard::ClaimGuard;
use crate::lanes::{Lanes, PopReply};
use crate::routing::{after_another_attempt, refused, unexpected};

/// The pause before an ack is retried, after an unknown outcome or while a transaction blocks the lane.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The result of acking one lane of the response.
struct LaneResult {
    lane: LaneId,
    outcome: Result<Acked, RequestError>,
}

impl Lanes {
    /// Acks every lane of `reply` up to its last message. A lane whose ack certainly failed is left out of
    /// the reply, and is released if this claim still holds it.
    ///
    /// Errors: `OutcomeUnknown` if any lane's outcome is unknown. That lane's messages may then be settled
    /// without being delivered, and those of the other lanes are. Otherwise, if no lane is left, the first
    /// lane's error.
    ///
    /// Cancel safety: dropping the future may settle some lanes, and releases the others.
    pub(super) async fn auto_ack(&self, group: &str, reply: PopReply) -> Result<PopReply, RequestError> {
        let ends: BTreeMap<LaneId, Offset> = reply
            .lanes
            .iter()
            .filter_map(|lane| Some((lane.lane, lane.messages.last()?.offset)))
            .collect();
        let acks = reply.guards.iter().flat_map(|guard| {
            let ends = &ends;
            guard.lanes().iter().filter_map(move |lane| {
                let last = *ends.get(lane)?;
                Some(self.auto_ack_lane(guard, *lane, group, last))
            })
        });
        let results = join_all(acks).await;
        merge_results(reply, results)
    }

    async fn auto_ack_lane(&self, guard: &ClaimGuard, lane: LaneId, group: &str, last: Offset) -> LaneResult {
        let item = AckItem {
            status: AckStatus::Completed,
            candidates: vec![last],
            transaction_id: None,
            error: None,
        };
        let ack = Ack {
            request: None,
            lane,
            group: group.to_owned(),
            lease_id: Some(guard.lease_id()),
            items_hash: u128::from(last.0),
            items: vec![item],
        };
        let deadline = Instant::now() + Duration::from_millis(self.replicas.limits.outcome_wait_ms);
        let mut earlier = None;
        loop {
            let ack = PlainCommand::Ack(ack.clone());
            let (error, is_pending) = match self.router.at_slot(lane.slot(), ack).await {
                Ok(At {
                    answer: Reply::Refused(Refusal::BundlePending),
                    ..
                }) => (refused(Refusal::BundlePending), true),
                // The partition remembers its reply under the lease id, so a retry changes nothing and gets
                // the first result. It does not remember for ever, so a refusal after an unknown outcome
                // proves nothing.
                Ok(reply) => {
                    let outcome =
                        check_acked(reply.noted()).map_err(|error| after_another_attempt(earlier, error));
                    return LaneResult { lane, outcome };
                }
                Err(error) => (error, false),
            };
            let error = after_another_attempt(earlier, error);
            let is_retryable = is_pending || error.class == ErrorClass::OutcomeUnknown;
            if !is_retryable || Instant::now() >= deadline {
                let outcome = Err(error);
                return LaneResult { lane, outcome };
            }
            earlier = Some(error);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Builds the pop's reply from the ack result of each lane.
fn merge_results(mut reply: PopReply, results: Vec<LaneResult>) -> Result<PopReply, RequestError> {
    let mut failed: Option<RequestError> = None;
    let mut unknown: Option<RequestError> = None;
    for LaneResult { lane, outcome } in results {
        match outcome {
            Ok(acked) => {
                if acked.lease_released {
                    for guard in &mut reply.guards {
                        guard.disarm_lane(lane);
                    }
                }
            }
            Err(error) => {
                reply.lanes.retain(|popped| popped.lane != lane);
                let first_error = if error.class == ErrorClass::OutcomeUnknown {
                    &mut unknown
                } else {
                    &mut failed
                };
                first_error.get_or_insert(error);
            }
        }
    }
    // Dropping the guards releases the lanes that are not settled.
    reply.guards.clear();
    reply.lease_id = None;
    if let Some(error) = unknown {
        // A reply without that lane would imply that its messages will be delivered later.
        return Err(error);
    }
    match failed {
        Some(error) if reply.lanes.is_empty() => Err(error),
        Some(error) => {
            tracing::warn!(%error, "some claimed lanes could not be settled at delivery and are left out");
            Ok(reply)
        }
        None => Ok(reply),
    }
}

fn check_acked(reply: Reply) -> Result<Acked, RequestError> {
    match reply {
        Reply::Acked(acked) => match acked.items.first() {
            // `Noop`: an ack without a lease settled the message first, or retention deleted it after it was
            // read.
            Some(AckedItem::Done | AckedItem::Noop) => Ok(acked),
            _ => Err(RequestError::of(
                ErrorClass::Unavailable,
                ErrorCode::Retry,
                "the claimed messages were given to others, or deleted, before they could be settled; retry",
            )),
        },
        Reply::Refused(refusal) => Err(refused(refusal)),
        reply => Err(unexpected(&reply)),
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::Slot;

    use super::*;
    use crate::api::{Conflation, PoppedLane};

    fn lane(number: u32) -> LaneId {
        LaneId::new(Slot(7), number)
    }

    fn merged(outcomes: Vec<Result<Acked, ErrorClass>>) -> Result<usize, ErrorClass> {
        let numbered = (0..).zip(outcomes);
        let (mut lanes, mut results) = (Vec::new(), Vec::new());
        for (number, outcome) in numbered {
            let lane = lane(number);
            lanes.push(PoppedLane {
                queue: "q".into(),
                name: "a".into(),
                lane,
                attempt: 1,
                messages: Vec::new(),
            });
            let outcome = outcome.map_err(|class| RequestError::of(class, ErrorCode::Retry, "why"));
            results.push(LaneResult { lane, outcome });
        }
        let reply = PopReply {
            guards: Vec::new(),
            lease_id: None,
            lanes,
            conflation: Conflation::default(),
        };
        let merged = merge_results(reply, results);
        merged.map(|reply| reply.lanes.len()).map_err(|error| error.class)
    }

    fn done() -> Result<Acked, ErrorClass> {
        Ok(Acked {
            items: vec![AckedItem::Done],
            lease_released: true,
        })
    }

    #[test]
    fn unknown_outcome_of_one_lane_fails_the_pop() {
        let unknown = || Err(ErrorClass::OutcomeUnknown);
        let refused = || Err(ErrorClass::Unavailable);
        assert_eq!(merged(vec![done(), done()]), Ok(2));
        assert_eq!(merged(vec![refused(), done()]), Ok(1), "it was given back");
        assert_eq!(merged(vec![refused(), refused()]), Err(ErrorClass::Unavailable));
        assert_eq!(merged(vec![done(), unknown()]), Err(ErrorClass::OutcomeUnknown));
        assert_eq!(
            merged(vec![unknown(), refused(), done()]),
            Err(ErrorClass::OutcomeUnknown)
        );
    }
}
