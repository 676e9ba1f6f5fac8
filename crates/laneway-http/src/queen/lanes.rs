//! `POST /api/v1/partitions/changed`

use std::borrow::Cow;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::ids::LaneId;
use laneway_node::{LaneListing, LanePage, WrittenLane, budget};
use laneway_wire::limits::{CHANGED_LANES_MAX, ENTRIES_MAX};
use laneway_wire::{ChangedEntry, ChangedLane, ChangedLanes, ChangedRequest, ChangedResponse};

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::names::check_names;
use crate::stamp;

/// What a cursor begins with; the lane to go on from follows.
const CURSOR: &str = "lane-";

/// An entry: what to list, or `None` when its cursor is none of ours.
type Listing = (String, Option<LaneListing>);

pub(crate) async fn changed(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let listings = parse(&received.bytes)?;
    for (queue, _) in &listings {
        gateway.principal().check_queue(queue)?;
    }
    let wanted = listings.iter().filter_map(|(_, listing)| listing.clone());
    let _memory = budget::reserve_for_listing().await?;
    let written = gateway.node.written_lanes(wanted.collect()).await?;
    let mut pages = written.pages.iter();
    let entries = listings.iter().map(|(queue, listing)| match listing {
        None => refused(queue, "BAD_CURSOR"),
        Some(_) => match pages.next().and_then(Option::as_ref) {
            None => refused(queue, "UNKNOWN_TOPIC_OR_PARTITION"),
            Some(found) => page(queue, found),
        },
    });
    let answer = ChangedResponse {
        safe_time: stamp::micros(written.complete_to),
        safe_time_degraded: false,
        entries: entries.collect(),
    };
    Ok(json::large_response(StatusCode::OK, &answer))
}

/// Reads and checks a body.
pub(crate) fn parse(body: &[u8]) -> Result<Vec<Listing>, ApiError> {
    let request: ChangedRequest<'_> = json::parse_limited(body, ENTRIES_MAX, ApiError::too_many_entries)?;
    let entries = request.entries.unwrap_or_default();
    entries.iter().map(|entry| listing(&entry.0)).collect()
}

fn listing(entry: &ChangedEntry<'_>) -> Result<Listing, ApiError> {
    let queue = &*entry.queue;
    check_names(queue, None, None)?;
    let since = entry.since.as_deref();
    let since = since.map(|text| stamp::parse_time("since", text, stamp::Purpose::Listing));
    let since = since.transpose().map_err(ApiError::bad_request)?;
    let from = match entry.after.as_deref().filter(|after| !after.is_empty()) {
        None => Some(LaneId(0)),
        Some(after) => after.strip_prefix(CURSOR).and_then(|lane| lane.parse().ok()),
    };
    let limit = entry.limit.map_or(CHANGED_LANES_MAX, |limit| {
        usize::try_from(limit.0).unwrap_or(1).clamp(1, CHANGED_LANES_MAX)
    });
    let listing = from.map(|from| LaneListing {
        queue: queue.into(),
        since,
        from,
        limit,
    });
    Ok((queue.to_owned(), listing))
}

fn refused<'a>(queue: &'a str, error: &'static str) -> ChangedLanes<'a> {
    ChangedLanes {
        queue: Cow::Borrowed(queue),
        partitions: Vec::new(),
        next: None,
        error: Some(Cow::Borrowed(error)),
    }
}

fn page<'a>(queue: &'a str, page: &'a LanePage) -> ChangedLanes<'a> {
    ChangedLanes {
        queue: Cow::Borrowed(queue),
        partitions: page.lanes.iter().map(lane).collect(),
        next: page.next.map(|next| format!("{CURSOR}{next}")),
        error: None,
    }
}

fn lane(lane: &WrittenLane) -> ChangedLane<'_> {
    ChangedLane {
        name: Cow::Borrowed(&lane.name),
        id: lane.lane.to_string(),
        last_offset: i64::try_from(lane.tail.0).unwrap_or(i64::MAX) - 1,
        log_start: lane.head.0,
        last_write_at: stamp::micros(lane.newest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_of_somebody_else_is_told_from_a_bad_body() {
        let from = |body: &str| {
            let listings = parse(body.as_bytes()).unwrap();
            listings[0].1.as_ref().map(|listing| listing.from.0)
        };
        assert_eq!(from(r#"{"entries":[{"queue":"q"}]}"#), Some(0));
        assert_eq!(from(r#"{"entries":[{"queue":"q","after":""}]}"#), Some(0));
        assert_eq!(from(r#"{"entries":[{"queue":"q","after":"lane-17"}]}"#), Some(17));
        for foreign in ["17", "p|17", "lane-", "lane-x"] {
            let body = format!(r#"{{"entries":[{{"queue":"q","after":"{foreign}"}}]}}"#);
            assert_eq!(from(&body), None, "{foreign}");
        }
        assert!(parse(b"{}").unwrap().is_empty());
        for bad in [
            r#"{"entries":[{"queue":"q","since":"yesterday"}]}"#,
            r#"{"entries":[{}]}"#,
            r#"{"entries":[{"queue":"q\u0001"}]}"#,
        ] {
            assert_eq!(parse(bad.as_bytes()).unwrap_err().parts().0, 400, "{bad}");
        }
    }
}
