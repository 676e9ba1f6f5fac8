//! Joins the histories of the source and the restored cluster, as if the source had crashed during the
//! backup.

use std::collections::BTreeMap;
use std::ops::Range;

use laneway_sim::oracle::history::{History, Op, Operation, Outcome, Reply};

/// Responses from before the backup began must all hold. So must later ones that name a log position within
/// the backup. Other requests in its time window get an unknown outcome, and those after it are dropped.
pub(super) fn as_of_backup(
    mut history: History,
    window: &Range<u64>,
    last_indexes: &BTreeMap<String, u64>,
) -> History {
    let is_included = |operation: &Operation| {
        let has_exact_position = match &operation.outcome {
            Outcome::Ok(Reply::Popped(popped)) => !popped.messages.is_empty(),
            outcome => matches!(
                outcome,
                Outcome::Ok(Reply::Pushed(_) | Reply::Acked(_) | Reply::DeadLetters(_))
            ),
        };
        let mut positions = operation.positions.iter();
        has_exact_position
            && positions.len() > 0
            && positions.all(|at| at.index <= last_indexes[&at.partition.to_string()])
    };
    history
        .operations
        .retain(|operation| operation.invoked < window.end);
    // The backup is one moment, which lies after the start of any claim that it holds.
    let claims = history
        .operations
        .iter()
        .filter(|operation| matches!(operation.op, Op::Pop { .. }) && is_included(operation));
    let certain_until = claims.map(|claim| claim.invoked).fold(window.start, u64::max);
    for operation in &mut history.operations {
        if operation.returned >= certain_until && !is_included(operation) {
            operation.outcome = Outcome::Unknown("concurrent with the backup".to_owned());
            operation.positions.clear();
        }
    }
    history
}

/// `later` has its own clock and client numbers.
pub(super) fn append(history: &mut History, later: History) {
    let earlier = || history.operations.iter();
    let time = earlier()
        .map(|operation| operation.returned + 1)
        .max()
        .unwrap_or(0);
    let client = earlier().map(|operation| operation.client + 1).max().unwrap_or(0);
    history
        .operations
        .extend(later.operations.into_iter().map(|operation| Operation {
            client: operation.client + client,
            invoked: operation.invoked + time,
            returned: operation.returned + time,
            ..operation
        }));
    history.digests = later.digests;
    history.leftovers = later.leftovers;
    history.leftovers.iter_mut().for_each(|left| left.at += time);
}
