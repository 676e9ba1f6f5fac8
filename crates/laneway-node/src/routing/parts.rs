//! Sends the parts of a request, such as one push for each lane, in one call to each partition's leader.

use std::collections::BTreeMap;

use laneway_core::ids::Slot;

use super::join::join_all;
use super::{AtLeader, Route, Router, Verb};
use crate::api::{ErrorClass, ErrorCode, RequestError};

/// The most parts of one call, and the most bytes of their payloads. A peer starts calls of that size in the
/// order of their arrival, which keeps a pop behind the acks that came with it.
const CALL_PARTS_MAX: usize = 128;
const CALL_BYTES_MAX: usize = 32 << 10;

/// The response to one part.
pub(crate) type PartResult<P> = Result<<P as AtLeader>::Answer, RequestError>;

/// A request for one slot that can share a call with others.
pub(crate) trait Part: AtLeader {
    /// Runs the parts in order. Each succeeds or fails by itself.
    type Call: AtLeader<Answer = Vec<PartResult<Self>>>;

    fn slot(&self) -> Slot;

    fn payload_bytes(&self) -> usize;

    fn call<'a>(parts: impl ExactSizeIterator<Item = &'a Self>) -> Self::Call;
}

/// Fails a whole call if no leader accepted any of its parts, so that the router looks for the leader again.
pub(crate) fn unless_leaderless<T>(
    results: Vec<Result<T, RequestError>>,
) -> Result<Vec<Result<T, RequestError>>, RequestError> {
    match results.first() {
        Some(Err(error)) if results.iter().all(is_leaderless) => Err(error.clone()),
        _ => Ok(results),
    }
}

fn is_leaderless<T>(result: &Result<T, RequestError>) -> bool {
    result.as_ref().is_err_and(RequestError::is_no_leader)
}

impl Router {
    /// [`Self::at_slot`] for all `parts` at once. The results are in their order.
    pub(crate) async fn at_slots<P: Part>(&self, mut parts: Vec<P>) -> Vec<PartResult<P>> {
        if parts.len() == 1
            && let Some(part) = parts.pop()
        {
            return vec![self.at_slot(part.slot(), part).await];
        }
        Box::pin(async move {
            let (calls, mut sending) = (self.calls_for(&parts), Vec::new());
            for (route, indexes) in &calls {
                sending.push(self.call_parts(*route, &parts, indexes));
            }
            let results = join_all(sending).await.into_iter().flatten();
            let indexes = calls.iter().flat_map(|(_, indexes)| indexes.iter().copied());
            let mut results: Vec<_> = indexes.zip(results).collect();
            results.sort_unstable_by_key(|(index, _)| *index);
            results.into_iter().map(|(_, result)| result).collect()
        })
        .await
    }

    /// Each call's route, and the indexes of its parts.
    fn calls_for<P: Part>(&self, parts: &[P]) -> Vec<(Route, Vec<usize>)> {
        let can_share = self.feature_level() >= P::Call::LEVEL;
        let parts_max = if can_share { CALL_PARTS_MAX } else { 1 };
        let (table, mut calls) = (self.slots(), Vec::<(Route, Vec<usize>)>::new());
        // For each route, the call that is being filled and its bytes.
        let mut open = BTreeMap::new();
        for (index, part) in parts.iter().enumerate() {
            let route = table.route(part.slot());
            let (call, bytes) = open.entry(route).or_insert((calls.len(), 0));
            *bytes += part.payload_bytes();
            match calls.get_mut(*call) {
                Some((_, indexes)) if indexes.len() < parts_max && *bytes <= CALL_BYTES_MAX => {
                    indexes.push(index);
                }
                _ => {
                    (*call, *bytes) = (calls.len(), part.payload_bytes());
                    calls.push((route, vec![index]));
                }
            }
        }
        calls
    }

    async fn call_parts<P: Part>(&self, route: Route, parts: &[P], indexes: &[usize]) -> Vec<PartResult<P>> {
        let mut results: Vec<Option<PartResult<P>>> = indexes.iter().map(|_| None).collect();
        if indexes.len() > 1 {
            let call = P::call(indexes.iter().map(|index| &parts[*index]));
            match Box::pin(self.at_route(route, call)).await {
                Ok(answers) if answers.len() == indexes.len() => {
                    let unless_undone = |answer| Some(answer).filter(|answer| !is_leaderless(answer));
                    results = answers.into_iter().map(unless_undone).collect();
                }
                Ok(_) => results.fill_with(|| Some(Err(miscounted()))),
                Err(error) if self.await_new_route(&error).await => {}
                Err(error) => results.fill_with(|| Some(Err(error.error().clone()))),
            }
        }
        // Nothing was done for these: they are alone, or met a split or a change of leader.
        let mut alone = Vec::new();
        for (result, index) in results.iter_mut().zip(indexes) {
            if result.is_none() {
                let part = parts[*index].clone();
                alone.push(async move { *result = Some(self.at_slot(part.slot(), part).await) });
            }
        }
        join_all(alone).await;
        results.into_iter().flatten().collect()
    }
}

fn miscounted() -> RequestError {
    let message = "internal error: the leader returned the wrong number of results";
    RequestError::of(ErrorClass::Internal, ErrorCode::Internal, message)
}
