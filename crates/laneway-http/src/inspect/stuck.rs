//! `/v1/lanes`: listing and freeing stuck lanes and blocked FIFO groups. Also deleting a message and retrying
//! a webhook.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::ids::Offset;
use laneway_node::budget::{reserve_for_listing, reserve_for_payloads};
use laneway_node::inspect::{Kind, Located, Scope, Selector};
use laneway_node::messages::ErrorCode;
use laneway_node::stuck::{HeadAction, HeadState, StuckFilter};
use laneway_wire::stuck as wire;

use super::{by_pattern, error_group, kind_name, page};
use crate::audit_note::unless_dry_run;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::quoted;
use crate::queues::call::{Call, NoFields};
use crate::{json, stamp};

/// How far paging reaches. Filters find the other lanes.
const SKIP_MAX: usize = 10_000;

const HEAD: [&str; 6] = ["kind", "queue", "lane", "consumerGroup", "offset", "messageId"];

const STATES: [(HeadState, &str); 7] = [
    (HeadState::Ready, "ready"),
    (HeadState::Leased, "leased"),
    (HeadState::Backoff, "backoff"),
    (HeadState::Delayed, "delayed"),
    (HeadState::Paused, "paused"),
    (HeadState::Exhausted, "exhausted"),
    (HeadState::Parked, "parked"),
];

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let parameters = ["kind", "queue", "state", "search", "group", "limit", "offset"];
    let call = Call::read(gateway, request, &parameters).await?;
    let skip = call.query.size("offset", 0..=SKIP_MAX)?.unwrap_or(0);
    let (scope, filter, limit) = (scope(&call)?, filter(&call)?, call.page()?.limit as usize);
    let _memory = reserve_for_listing().await?;
    let inspector = call.gateway.node.inspector();
    let found = inspector.stuck_lanes(scope, filter, skip, limit).await?;
    let mut body = wire::StuckLanes::default();
    body.total = found.total;
    body.lanes = found.lanes.into_iter().map(to_wire).collect();
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn parked(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let parameters = ["kind", "queue", "search", "group", "groupBy", "limit", "offset"];
    let call = Call::read(gateway, request, &parameters).await?;
    let (scope, filter) = (scope(&call)?, filter(&call)?);
    let _memory = reserve_for_listing().await?;
    let inspector = call.gateway.node.inspector();
    let found = inspector.parked_groups(scope, filter, by_pattern(&call)?).await?;
    let mut body = wire::ParkedGroups::default();
    (body.total, body.parked_lanes) = (found.groups.len(), found.lanes);
    body.ungrouped = found.lanes - found.groups.iter().map(|(.., group)| group.count).sum::<u64>();
    body.last_failed_at = found.last_parked.map(stamp::micros);
    body.groups = page(&call, found.groups)?.map(error_group).collect();
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn resume_all(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let parameters = ["kind", "queue", "search", "group", "until", "dryRun"];
    let call = read_strictly(gateway, request, &parameters).await?;
    let NoFields {} = call.body()?;
    let (scope, filter, inspector) = (scope(&call)?, filter(&call)?, call.gateway.node.inspector());
    let mut body = wire::ResumedLanes::default();
    body.dry_run = call.query.strict_flag("dryRun")?;
    body.resumed = if body.dry_run {
        inspector.parked_groups(scope, filter, false).await?.lanes
    } else {
        inspector.resume_parked(scope, filter).await?
    };
    Ok(unless_dry_run(
        body.dry_run,
        json::response(StatusCode::OK, &body),
    ))
}

pub(crate) async fn head(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = read_strictly(gateway, request, &HEAD).await?;
    let (scope, selector) = (scope(&call)?, selector(&call)?);
    let _memory = reserve_for_payloads().await?;
    let found = call.gateway.node.inspector().head(scope, selector).await?;
    let payload = found
        .head
        .message
        .as_ref()
        .and_then(|message| message.payload.as_ref());
    let mut body = wire::LaneHead::default();
    body.payload = payload.map(|payload| String::from_utf8_lossy(payload).into_owned());
    body.head = to_wire(found);
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn retry(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    act_without_body(gateway, request, HeadAction::Retry).await
}

pub(crate) async fn release(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    act_without_body(gateway, request, HeadAction::Release).await
}

pub(crate) async fn dead_letter(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    act_without_body(gateway, request, HeadAction::DeadLetter).await
}

pub(crate) async fn skip(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    act_without_body(gateway, request, HeadAction::Skip).await
}

pub(crate) async fn resume(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    act_without_body(gateway, request, HeadAction::Resume(None)).await
}

pub(crate) async fn resume_corrected(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = read_action(gateway, request).await?;
    let body: wire::CorrectedPayload = call.body()?;
    if !selector(&call)?.names_message() {
        return Err(ApiError::bad_request(
            "a corrected payload needs the head's offset or messageId",
        ));
    }
    act(&call, HeadAction::Resume(Some(body.payload.into()))).await
}

pub(crate) async fn delete(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let parameters = [
        "kind",
        "queue",
        "lane",
        "offset",
        "messageId",
        "withEarlier",
        "dryRun",
    ];
    let call = read_strictly(gateway, request, &parameters).await?;
    let NoFields {} = call.body()?;
    let (scope, selector) = (scope(&call)?, selector(&call)?);
    let (with_earlier, dry_run) = (
        call.query.strict_flag("withEarlier")?,
        call.query.strict_flag("dryRun")?,
    );
    let inspector = call.gateway.node.inspector();
    let deleted = inspector
        .delete_message(scope, selector, with_earlier, dry_run)
        .await?;
    let mut body = wire::DeletedMessages::default();
    (body.deleted, body.pending, body.dry_run) = (deleted.messages, deleted.pending, dry_run);
    Ok(unless_dry_run(dry_run, json::response(StatusCode::OK, &body)))
}

pub(crate) async fn retry_subscription(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let NoFields {} = call.body()?;
    let (queue, id) = (
        call.queue().await?,
        call.item_id(ErrorCode::SubscriptionNotFound)?,
    );
    call.messages().subscription(&queue, id).await?;
    let queue = call.messages().resolve(&queue).await?;
    let mut body = wire::SubscriptionRetry::default();
    body.messages = call.messages().retry_subscription(&queue, id).await?;
    Ok(json::response(StatusCode::OK, &body))
}

async fn act_without_body(
    gateway: Gateway,
    request: Request,
    action: HeadAction,
) -> Result<Response, ApiError> {
    let call = read_action(gateway, request).await?;
    let NoFields {} = call.body()?;
    act(&call, action).await
}

async fn act(call: &Call, action: HeadAction) -> Result<Response, ApiError> {
    let (scope, selector, dry_run) = (scope(call)?, selector(call)?, call.query.strict_flag("dryRun")?);
    let removes_head = matches!(action, HeadAction::Skip | HeadAction::DeadLetter);
    if removes_head && !dry_run && !selector.names_message() && call.idempotency_key()?.is_some() {
        return Err(ApiError::bad_request(
            "an Idempotency-Key does not make this request safe to retry: give the head's offset or messageId",
        ));
    }
    let inspector = call.gateway.node.inspector();
    let (found, done) = inspector.act_on_head(scope, selector, action, dry_run).await?;
    let mut body = wire::HeadResult::default();
    (body.done, body.dry_run, body.head) = (done, dry_run, to_wire(found));
    Ok(unless_dry_run(dry_run, json::response(StatusCode::OK, &body)))
}

async fn read_action(gateway: Gateway, request: Request) -> Result<Call, ApiError> {
    read_strictly(gateway, request, &[&HEAD[..], &["dryRun"]].concat()).await
}

/// Rejects a parameter without a value: ignoring it would select more than was meant. Queues and lanes may
/// have the empty name.
async fn read_strictly(gateway: Gateway, request: Request, parameters: &[&str]) -> Result<Call, ApiError> {
    let call = Call::read(gateway, request, parameters).await?;
    let is_empty = |name: &&str| !matches!(*name, "queue" | "lane") && call.query.text(name).is_none();
    if let Some(name) = call.query.names().find(is_empty) {
        return Err(ApiError::bad_request(format!(
            "{name} has no value; nothing was done"
        )));
    }
    Ok(call)
}

fn scope(call: &Call) -> Result<Scope<'_>, ApiError> {
    Some(super::scope(call)?)
        .filter(|scope| scope.kind != Some(Kind::Realm))
        .ok_or_else(|| ApiError::bad_request("kind must be lane or message"))
}

fn selector(call: &Call) -> Result<Selector<'_>, ApiError> {
    let query = &call.query;
    let has_lane = query.names().any(|name| name == "lane");
    Ok(Selector {
        lane: has_lane.then(|| query.text("lane").unwrap_or_default()),
        group: query.text("consumerGroup"),
        offset: query.integer("offset", 0..=u64::MAX)?.map(Offset),
        message_id: query.text("messageId"),
    })
}

fn filter(call: &Call) -> Result<StuckFilter, ApiError> {
    let state = |word: &str| {
        let found = STATES
            .into_iter()
            .find(|(_, name)| name.eq_ignore_ascii_case(word));
        found.map(|(state, _)| state)
    };
    let states = STATES.map(|(_, name)| name).join(", ");
    Ok(StuckFilter {
        state: parse(call, "state", &format!("one of {states}"), state)?,
        search: call.query.text("search").map(str::to_lowercase),
        group: parse(call, "group", "the id of an error group", |id| {
            u64::from_str_radix(id, 16).ok()
        })?,
        until: call.query.time("until", stamp::Purpose::Action)?,
    })
}

fn parse<T>(
    call: &Call,
    name: &str,
    expected: &str,
    parser: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, ApiError> {
    let invalid = |text| ApiError::bad_request(format!("{name} must be {expected}, not {}", quoted(text)));
    let text = call.query.text(name);
    text.map(|text| parser(text).ok_or_else(|| invalid(text)))
        .transpose()
}

fn to_wire(Located { kind, queue, head }: Located) -> wire::StuckLane {
    let state = STATES.into_iter().find(|(state, _)| *state == head.state);
    let mut lane = wire::StuckLane::default();
    (lane.kind, lane.queue) = (kind_name(kind).to_owned(), queue);
    (lane.lane, lane.consumer_group) = (head.name, head.group);
    lane.state = state.map(|(_, name)| name.to_owned()).unwrap_or_default();
    (lane.offset, lane.backlog, lane.attempts) = (head.offset.0, head.backlog, head.attempts);
    let message = head
        .message
        .map(|message| (message.id, stamp::millis(message.sent)));
    (lane.message_id, lane.sent_at) = message.unzip();
    (lane.error, lane.failed_at) = (head.error, head.failed.map(stamp::micros));
    lane.available_at = head.available.map(stamp::millis);
    lane.lease_expires_at = head.lease_expires.map(stamp::millis);
    lane.corrected = head.corrected;
    lane
}
