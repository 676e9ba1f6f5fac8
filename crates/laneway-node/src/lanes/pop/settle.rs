//! Auto-ack: what was claimed and read is settled, then answered. Nothing is settled that cannot be answered.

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

/// Between two attempts to learn whether a lane is settled.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// What became of one lane of the answer.
struct Settled {
    lane: LaneId,
    outcome: Result<Acked, RequestError>,
}

impl Lanes {
    /// Settles every lane of `reply` up to its last message and leaves out the lanes that it surely did not settle: theirs
    /// is given back, or was never this claim's any more.
    ///
    /// Errors: `OutcomeUnknown` when that of any lane is unknown, as its messages may be settled without having been delivered,
    /// and those of the others are; else, when no lane is left, what one of them met. Cancel safety: dropping the future may settle, and gives back what it does not.
    pub(super) async fn settle(&self, group: &str, reply: PopReply) -> Result<PopReply, RequestError> {
        let ends: BTreeMap<LaneId, Offset> = reply
            .lanes
            .iter()
            .filter_map(|lane| Some((lane.lane, lane.messages.last()?.offset)))
            .collect();
        let acks = reply.guards.iter().flat_map(|guard| {
            let ends = &ends;
            guard.lanes().iter().filter_map(move |lane| {
                let last = *ends.get(lane)?;
                Some(self.settle_lane(guard, *lane, group, last))
            })
        });
        let settled = join_all(acks).await;
        conclude(reply, settled)
    }

    async fn settle_lane(&self, guard: &ClaimGuard, lane: LaneId, group: &str, last: Offset) -> Settled {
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
        let by = Instant::now() + Duration::from_millis(self.replicas.limits.outcome_wait_ms);
        let mut earlier = None;
        loop {
            let ack = PlainCommand::Ack(ack.clone());
            let (error, is_pending) = match self.router.at_slot(lane.slot(), ack).await {
                Ok(At {
                    answer: Reply::Refused(Refusal::BundlePending),
                    ..
                }) => (refused(Refusal::BundlePending), true),
                // The answer is kept under the lease: a repeat changes nothing and tells. But not for ever, so that a refusal after an attempt
                // of which nothing was heard proves nothing.
                Ok(settled) => {
                    let outcome =
                        accepted(settled.noted()).map_err(|error| after_another_attempt(earlier, error));
                    return Settled { lane, outcome };
                }
                Err(error) => (error, false),
            };
            let error = after_another_attempt(earlier, error);
            let may_be_learnt = is_pending || error.class == ErrorClass::OutcomeUnknown;
            if !may_be_learnt || Instant::now() >= by {
                let outcome = Err(error);
                return Settled { lane, outcome };
            }
            earlier = Some(error);
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }
}

/// The answer to a pop of which each lane was tried to settle.
fn conclude(mut reply: PopReply, settled: Vec<Settled>) -> Result<PopReply, RequestError> {
    let mut left_out: Option<RequestError> = None;
    let mut unknown: Option<RequestError> = None;
    for Settled { lane, outcome } in settled {
        match outcome {
            Ok(acked) => {
                if acked.lease_released {
                    for guard in &mut reply.guards {
                        guard.keep_lane(lane);
                    }
                }
            }
            Err(error) => {
                reply.lanes.retain(|popped| popped.lane != lane);
                let kind = if error.class == ErrorClass::OutcomeUnknown {
                    &mut unknown
                } else {
                    &mut left_out
                };
                kind.get_or_insert(error);
            }
        }
    }
    // What is not settled by now is given back.
    reply.guards.clear();
    reply.lease_id = None;
    if let Some(error) = unknown {
        // An answer without that lane would say that its messages are still to come.
        return Err(error);
    }
    match left_out {
        Some(error) if reply.lanes.is_empty() => Err(error),
        Some(error) => {
            tracing::warn!(%error, "some claimed lanes could not be settled at delivery and are left out");
            Ok(reply)
        }
        None => Ok(reply),
    }
}

fn accepted(reply: Reply) -> Result<Acked, RequestError> {
    match reply {
        Reply::Acked(acked) => match acked.items.first() {
            // Settled before by an ack that names no lease, or deleted by retention after it was read.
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

    fn concluded(outcomes: Vec<Result<Acked, ErrorClass>>) -> Result<usize, ErrorClass> {
        let numbered = (0..).zip(outcomes);
        let (mut lanes, mut settled) = (Vec::new(), Vec::new());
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
            settled.push(Settled { lane, outcome });
        }
        let reply = PopReply {
            guards: Vec::new(),
            lease_id: None,
            lanes,
            conflation: Conflation::default(),
        };
        let concluded = conclude(reply, settled);
        concluded
            .map(|reply| reply.lanes.len())
            .map_err(|error| error.class)
    }

    fn done() -> Result<Acked, ErrorClass> {
        Ok(Acked {
            items: vec![AckedItem::Done],
            lease_released: true,
        })
    }

    #[test]
    fn lane_that_may_be_settled_is_never_left_out_in_silence() {
        let unknown = || Err(ErrorClass::OutcomeUnknown);
        let refused = || Err(ErrorClass::Unavailable);
        assert_eq!(concluded(vec![done(), done()]), Ok(2));
        assert_eq!(concluded(vec![refused(), done()]), Ok(1), "it was given back");
        assert_eq!(
            concluded(vec![refused(), refused()]),
            Err(ErrorClass::Unavailable)
        );
        assert_eq!(
            concluded(vec![done(), unknown()]),
            Err(ErrorClass::OutcomeUnknown)
        );
        assert_eq!(
            concluded(vec![unknown(), refused(), done()]),
            Err(ErrorClass::OutcomeUnknown)
        );
    }
}
