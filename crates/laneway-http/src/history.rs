//! What the routes of charts and counts share: the window, its gaps, and who may read an error.

use laneway_node::access::{Permission, Principal};
use laneway_node::messages::{Failures, Gap, WallTime, Window};
use laneway_wire::inspect::HistoryGap;

use crate::error::ApiError;
use crate::query::Query;
use crate::stamp;

pub(crate) fn window(query: &Query) -> Result<Option<Window>, ApiError> {
    match query.text("window").map(str::to_lowercase).as_deref() {
        None => Ok(None),
        Some("hour") => Ok(Some(Window::Hour)),
        Some("day") => Ok(Some(Window::Day)),
        Some(_) => Err(ApiError::bad_request("window must be hour or day")),
    }
}

/// Where a chart lacks samples for more than twice their longest distance. `times` are in ascending order.
/// There was nothing to sample before its first queue was `created`.
pub(crate) fn missing_samples(
    times: impl Iterator<Item = WallTime>,
    window: Window,
    created: Option<WallTime>,
    now: WallTime,
) -> Vec<Gap> {
    let (mut gaps, mut from) = (Vec::new(), window.start(now).max(created.unwrap_or(now)));
    for to in times.chain([now]) {
        let is_coarse = from < Window::Hour.start(now);
        if from.plus_seconds(if is_coarse { 1_800 } else { 600 }) < to {
            gaps.push(Gap { from, to });
        }
        from = from.max(to);
    }
    gaps
}

/// Sorts the gaps, and joins those that overlap.
pub(crate) fn gaps(mut gaps: Vec<Gap>) -> Vec<HistoryGap> {
    gaps.sort();
    gaps.dedup_by(|next, last| {
        let overlaps = next.from <= last.to;
        if overlaps {
            last.to = last.to.max(next.to);
        }
        overlaps
    });
    let to_wire = |gap: Gap| {
        let mut shown = HistoryGap::default();
        (shown.from, shown.to) = (stamp::millis(gap.from), stamp::millis(gap.to));
        shown
    };
    gaps.into_iter().map(to_wire).collect()
}

/// Errors are the users' data, so they need the same permission as a listing of jobs.
pub(crate) fn frequent_error(failures: &Failures, caller: &Principal) -> Option<String> {
    caller.check(Permission::Peek).ok()?;
    Some(failures.most_frequent()?.text.clone())
}
