//! Handlers of the routes that span lane queues, message queues and tyo-mq realms.

pub(crate) mod dead_letters;
pub(crate) mod history;
pub(crate) mod lookup;
pub(crate) mod overview;
pub(crate) mod realms;
mod retention;
pub(crate) mod routing;
pub(crate) mod stuck;
pub(crate) mod tasks;
pub(crate) mod workers;

use laneway_node::Unsettled;
use laneway_node::inspect::{Depth, Kind, Scope};
use laneway_node::triage::ErrorGroup;
use laneway_wire::inspect as wire;

use crate::error::ApiError;
use crate::queue_kind::kind_name;
use crate::queues::call::Call;
use crate::stamp;

fn by_pattern(call: &Call) -> Result<bool, ApiError> {
    match call.query.text("groupBy").map(str::to_lowercase).as_deref() {
        None | Some("error") => Ok(false),
        Some("pattern") => Ok(true),
        Some(_) => Err(ApiError::bad_request("groupBy must be error or pattern")),
    }
}

/// An error group of dead letters or parked lanes, from its queue's kind and name and its key.
fn error_group((kind, queue, key, group): (Kind, String, u64, ErrorGroup)) -> wire::ErrorGroup {
    wire::ErrorGroup {
        id: format!("{key:016x}"),
        kind: kind_name(kind).to_owned(),
        queue,
        origin: group.origin,
        error: group.error,
        count: group.count,
        first_failed_at: stamp::micros(group.first),
        last_failed_at: stamp::micros(group.last),
    }
}

/// The queues that the parameters `kind` and `queue` select.
fn scope(call: &Call) -> Result<Scope<'_>, ApiError> {
    let kind = call.query.text("kind").map(|text| {
        let mut kinds = [Kind::Lane, Kind::Message, Kind::Realm].into_iter();
        kinds
            .find(|kind| kind_name(*kind).eq_ignore_ascii_case(text))
            .ok_or_else(|| ApiError::bad_request("kind must be lane, message or realm"))
    });
    // A lane queue may have the empty name.
    let is_named = call.query.names().any(|name| name == "queue");
    let name = is_named.then(|| call.query.text("queue").unwrap_or_default());
    if let Some(name) = name {
        call.caller().check_queue(name)?;
    }
    Ok(Scope {
        caller: call.caller(),
        kind: kind.transpose()?,
        name,
    })
}

/// The rows that the parameters `limit` and `offset` select.
fn page<T>(call: &Call, rows: Vec<T>) -> Result<impl Iterator<Item = T>, ApiError> {
    let offset = call.query.size("offset", 0..=u32::MAX as usize)?.unwrap_or(0);
    Ok(rows.into_iter().skip(offset).take(call.page()?.limit as usize))
}

fn load(depth: Depth) -> wire::Load {
    wire::Load {
        backlog: depth.backlog,
        in_flight: depth.in_flight,
        dead_letters: depth.dead_letters,
        oldest_age_ms: depth.oldest_age_ms,
    }
}

fn unsettled(figures: Unsettled) -> wire::Unsettled {
    let mut body = wire::Unsettled::default();
    body.oldest_unsettled_age_ms = Some(figures.oldest_age_ms);
    body.stuck_lanes = Some(figures.stuck_lanes);
    body
}
