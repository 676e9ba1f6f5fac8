//! `POST /api/v1/fetch/offsets`, `POST /api/v1/consumer-groups/positions`

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::time::WallTime;
use laneway_node::budget;
use laneway_node::lanes::{LaneKey, Wanted};
use laneway_wire::Object;
use laneway_wire::limits::ENTRIES_MAX;
use laneway_wire::offsets::{
    FoundOffset, FoundPosition, GROUP_POSITIONS_MAX, OffsetsRequest, OffsetsResponse, PositionsRequest,
    PositionsResponse,
};

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::{check_group, checked_lane};
use crate::{json, stamp};

pub(crate) async fn by_time(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let body: OffsetsRequest = json::parse_limited(&received.bytes, ENTRIES_MAX, ApiError::too_many_entries)?;
    let (mut lookups, mut names) = (Vec::new(), Vec::new());
    for entry in body.entries {
        let lane = checked_lane(&entry.queue, entry.partition.as_deref())?.to_owned();
        gateway.principal().check_queue(&entry.queue)?;
        let time = match entry.timestamp.parse::<u64>() {
            Ok(ms) => WallTime(ms.saturating_mul(1_000)),
            Err(_) => stamp::parse_time("timestamp", &entry.timestamp, stamp::Purpose::Listing)
                .map_err(ApiError::bad_request)?,
        };
        lookups.push((key(&entry.queue, &lane), Wanted::PushedSince(time)));
        names.push((entry.queue, lane));
    }
    let _memory = budget::reserve_for_listing().await?;
    let located = gateway.node.locate(&lookups, "finding offsets by time").await?;
    let entries = names.into_iter().zip(located).map(|((queue, partition), found)| {
        let is_unknown = found.is_none() && gateway.node.known_queue(&queue).is_none();
        let found = found.as_ref();
        FoundOffset {
            queue,
            partition,
            offset: found.and_then(|it| it.offset).map(|offset| offset.0),
            ts: found.and_then(|it| it.pushed).map(stamp::micros),
            high_watermark: found.map_or(0, |it| it.tail.0),
            log_start_offset: found.map_or(0, |it| it.head.0),
            error: is_unknown.then_some("UNKNOWN_TOPIC_OR_PARTITION"),
        }
    });
    let entries = entries.collect();
    Ok(json::large_response(StatusCode::OK, &OffsetsResponse { entries }))
}

pub(crate) async fn positions(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let _memory = budget::reserve_for_listing().await?;
    let PositionsRequest {
        consumer_group,
        entries,
    } = json::parse_limited(&received.bytes, GROUP_POSITIONS_MAX, ApiError::too_many_entries)?;
    check_group(&consumer_group)?;
    let mut names = match entries {
        Some(_) => Vec::new(),
        None => lanes_of(&gateway, &consumer_group).await?,
    };
    for Object(entry) in entries.into_iter().flatten() {
        let lane = checked_lane(&entry.queue, entry.partition.as_deref())?.to_owned();
        gateway.principal().check_queue(&entry.queue)?;
        names.push((entry.queue, lane));
    }
    let cursor = Wanted::Cursor(consumer_group.as_str().into());
    let lookups = Vec::from_iter(
        names
            .iter()
            .map(|(queue, lane)| (key(queue, lane), cursor.clone())),
    );
    let located = gateway
        .node
        .locate(&lookups, "reading a group's positions")
        .await?;
    let entries = names
        .into_iter()
        .zip(located)
        .map(|((queue, partition), found)| FoundPosition {
            queue,
            partition,
            offset: found.and_then(|it| it.offset).map(|offset| offset.0),
        });
    let response = PositionsResponse {
        consumer_group,
        entries: entries.collect(),
    };
    Ok(json::large_response(StatusCode::OK, &response))
}

/// The queue and name of each lane that the group reads and the caller may see.
async fn lanes_of(gateway: &Gateway, group: &str) -> Result<Vec<(String, String)>, ApiError> {
    let mut names = Vec::new();
    for info in gateway.node.groups(Some(group), true).await? {
        if !gateway.principal().can_access(&info.queue) {
            continue;
        }
        let is_complete = info.lanes.len() as u64 >= info.lane_count;
        names.extend(info.lanes.into_iter().map(|lane| (info.queue.clone(), lane.name)));
        if !is_complete || names.len() > GROUP_POSITIONS_MAX {
            return Err(ApiError::bad_request(format!(
                "the group reads more than {GROUP_POSITIONS_MAX} lanes: name them in entries, which POST /api/v1/partitions/changed lists"
            )));
        }
    }
    Ok(names)
}

fn key(queue: &str, lane: &str) -> LaneKey {
    LaneKey::Name(queue.into(), lane.into())
}
