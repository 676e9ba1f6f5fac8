//! The gateway's side of one partition's share, in a transaction that uses the state store or message queues.

use std::time::Duration;

use bytes::BytesMut;
use laneway_core::command::{Block, RequestKey};
use laneway_core::internal::state::{
    Action, Kind, MessageFailure, MessagePart, Rejection, StatePart, StateReply,
};
use laneway_core::messages::Rejection::{KeyPending, Outdated, QueueGone};
use laneway_core::reply::{Refusal, Reply};
use tokio::time::Instant;

use super::{AttemptError, Grouped, PartReply, Share, TransactPart};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::routing::{RetryDeadline, Route, RouteError, refused, unexpected};
use crate::state::State;
use crate::state::leader::{Answer, MessageTransact, StateTransact};
use crate::state::{Aborted, StateResult};

impl State {
    pub(super) async fn send_with_state(
        &self,
        route: Route,
        lanes: TransactPart,
        grouped: &Grouped<'_>,
        share: &Share,
    ) -> Result<PartReply, AttemptError> {
        let (state, request) = (grouped.state, request_for(route, lanes, grouped, share));
        let is_final = request.lanes.prepare.is_none() && !request.is_read();
        let (reply, found) = if is_final && !only_postpones(&request.state) {
            self.send_once(route, request).await?
        } else {
            self.send_to_leader(route, request)
                .await
                .map_err(|error| error.map(changed_nothing))?
        };
        let (results, settled, bundled) = match reply.noted() {
            Reply::State(StateReply::Evaluated {
                results,
                settled,
                bundled,
                ..
            }) => (results, settled, bundled),
            Reply::State(StateReply::Rejected(rejection)) => {
                return Err(rejected(route, grouped, share, rejection));
            }
            Reply::Refused(refusal) => return Err(AttemptError::Refused(route, refusal)),
            reply => return Err(unexpected(&reply).into()),
        };
        let is_applied = is_final && bundled.is_some();
        let mut found = found
            .map_err(|error| if is_applied { values_lost(&error) } else { error })?
            .into_iter();
        let mut collected = Vec::with_capacity(results.len());
        for (result, &index) in results.into_iter().zip(&share.operations) {
            let found = found.by_ref().take(result.records.len()).collect();
            let result = StateResult {
                verdict: result.verdict,
                found,
            };
            if state.operations[index].operation.required && !result.verdict.is_applied() {
                return Err(AttemptError::State(Aborted::Precondition(index, result)));
            }
            collected.push(result);
        }
        Ok(PartReply {
            bundled,
            results: collected,
            settled,
        })
    }

    /// Has the request applied at most once, and resends it under the same key until its outcome is known.
    /// Clients resend after any 503, which would repeat an increment.
    async fn send_once(&self, route: Route, mut request: StateTransact) -> Result<Answer, RouteError> {
        let limits = &self.lanes.replicas.limits;
        request.state.request = Some(RequestKey::of_gateway(rand::random()).with_answer_kept());
        // A resend must arrive while the first reply is still kept.
        let deadline =
            Instant::now() + Duration::from_millis(limits.push_again_ms().min(limits.kept_answer_ms / 2));
        let unknown = match self.send_to_leader(route, request.clone()).await {
            Err(RouteError::Failed(error)) if error.class == ErrorClass::OutcomeUnknown => error,
            result => return result,
        };
        request.state.is_resend = true;
        let mut retry = RetryDeadline::new(limits).no_longer_than(deadline);
        while retry.wait().await {
            // A split copies the kept reply to both halves, but the operations may now need both.
            let table = self.lanes.router.slots();
            let slots = request
                .state
                .operations
                .iter()
                .map(|operation| operation.key.slot())
                .chain(request.messages.iter().flat_map(MessagePart::slots));
            let route = slots.map(|slot| table.route(slot)).next().unwrap_or(route);
            match self.send_to_leader(route, request.clone()).await {
                Ok(answer) if matches!(answer.0.answer, Reply::State(StateReply::Evaluated { .. })) => {
                    return Ok(answer);
                }
                // A rejection is not kept, so the first attempt could still be applied after it.
                Ok(_) | Err(_) => {}
            }
        }
        Err(unknown.into())
    }

    async fn send_to_leader(&self, route: Route, mut request: StateTransact) -> Result<Answer, RouteError> {
        let router = &self.lanes.router;
        let (deadline, messages) = (router.leader_deadline(), std::mem::take(&mut request.messages));
        if messages.is_empty() {
            return router.at_route_with(self, deadline, route, request).await;
        }
        Box::pin(router.at_route_with(self, deadline, route, MessageTransact(request, messages))).await
    }
}

/// Postponing a timer twice does no harm. A reply kept for each attempt would take several times the timer's
/// memory.
fn only_postpones(state: &StatePart) -> bool {
    let mut actions = state.operations.iter().map(|operation| &operation.action);
    !state.operations.is_empty() && actions.all(|action| matches!(action, Action::Postpone { .. }))
}

fn request_for(route: Route, lanes: TransactPart, grouped: &Grouped<'_>, share: &Share) -> StateTransact {
    let state = grouped.state;
    let (mut frames, mut operations) = (BytesMut::new(), Vec::with_capacity(share.operations.len()));
    let length = |bytes: usize| u32::try_from(bytes).expect("a request body is far below 4 GiB");
    let ops = share.operations.iter().map(|at| &state.operations[*at]);
    for op in ops.clone() {
        let mut operation = op.operation.clone();
        if let Some(block) = operation.action.frame_mut() {
            *block = Block {
                at: length(frames.len()),
                bytes: length(op.frame.len()),
            };
            frames.extend_from_slice(&op.frame);
        }
        operations.push(operation);
    }
    let mut messages = Vec::new();
    if let Some(share) = grouped.messages.shares.get(&route) {
        messages.clone_from(&share.parts);
        messages
            .iter_mut()
            .for_each(|part| part.shift(length(frames.len())));
        frames.extend_from_slice(&share.frames);
    }
    let (moves, transaction_ids) = share.moves.iter().map(|at| state.moves[*at].clone()).unzip();
    StateTransact {
        lanes,
        state: StatePart {
            operations,
            moves,
            drops_duplicates: state.drops_duplicates,
            ..StatePart::default()
        },
        frames: frames.freeze(),
        fetches: ops.map(|op| op.fetch).collect(),
        transaction_ids,
        room: state.room,
        in_order: grouped.in_order || share.has_last_keys,
        messages,
    }
}

fn rejected(route: Route, grouped: &Grouped<'_>, share: &Share, rejection: Rejection) -> AttemptError {
    match rejection {
        Rejection::Held(_)
        | Rejection::LaneHeld
        | Rejection::Messages(_, MessageFailure::Queue(KeyPending)) => {
            AttemptError::Refused(route, Refusal::BundlePending)
        }
        // The next attempt looks its queues up again.
        Rejection::Messages(_, MessageFailure::Queue(QueueGone | Outdated)) => {
            AttemptError::Refused(route, Refusal::QueueGone)
        }
        Rejection::Messages(part, failure) => match grouped.messages.shares.get(&route) {
            Some(share) => share.error(part, failure).into(),
            None => refused(Refusal::PlanOutdated).into(),
        },
        Rejection::LaneUnknown => AttemptError::State(Aborted::LaneUnknown),
        Rejection::Move(at) => match share.moves.get(at as usize) {
            Some(index) => AttemptError::State(Aborted::Move(*index)),
            None => refused(Refusal::PlanOutdated).into(),
        },
        Rejection::Full(key) => {
            let what = match key.kind() {
                Kind::Kv => format!("keys in namespace {:?}", key.scope()),
                Kind::Timer => format!("timers of queue {:?}", key.scope()),
                Kind::Stream => "state of this stream".to_owned(),
            };
            let message = format!(
                "partition {} has no room for more {what}; nothing was done: delete some, or add partitions",
                route.partition()
            );
            RequestError::of(ErrorClass::Overloaded, ErrorCode::LimitReached, message).into()
        }
    }
}

/// The outcome of a read or a prepare does not matter if its response is lost.
fn changed_nothing(error: RequestError) -> RequestError {
    if error.class != ErrorClass::OutcomeUnknown {
        return error;
    }
    let message = "a partition did not respond in time; nothing was done: retry";
    RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, message)
}

fn values_lost(error: &RequestError) -> RequestError {
    let message = format!("the request was applied, but the values of its results cannot be read: {error}");
    RequestError::of(ErrorClass::OutcomeUnknown, ErrorCode::OutcomeUnknown, message)
}
