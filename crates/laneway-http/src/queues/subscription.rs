//! Managing webhook subscriptions.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use laneway_node::access::Permission;
use laneway_node::messages::{DeliveryStatus, Error, ErrorCode, QueueRef, ResourceId, Subscription};
use laneway_webhook::{SecretHeaders, SecretSummary, SubscribeRequest, redact_url};
use laneway_wire::queues as wire;

use super::call::{Call, NoFields, PAGING};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::{json, stamp};

pub(crate) async fn create(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let body: wire::SubscriptionSpec = call.body()?;
    let queue = call.queue().await?;
    let new = SubscribeRequest {
        url: body.url,
        in_flight_max: body.max_in_flight,
        timeout_seconds: body.timeout,
        secret: body.secret,
    };
    let (node, policy) = (&call.gateway.node, &call.gateway.config.webhook_addresses);
    let headers = SecretHeaders::new(body.headers.unwrap_or_default())
        .map_err(|message| Error::new(ErrorCode::InvalidRequest, message))?;
    let (paused, key) = (body.paused == Some(true), call.idempotency_key()?);
    let created = laneway_webhook::subscribe(node, policy, &queue, new, headers, paused, key).await?;
    let details = to_wire(&call, created, Some(DeliveryStatus::default()));
    Ok(json::response(StatusCode::CREATED, &details))
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, PAGING).await?;
    let queue = call.queue().await?;
    let page = call.messages().list_subscriptions(&queue, &call.page()?).await?;
    let mut response = wire::SubscriptionDetailsPage::default();
    response.subscriptions = describe(&call, &queue, page.items).await?;
    response.next_cursor = page.next_cursor;
    Ok(json::response(StatusCode::OK, &response))
}

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let (queue, id) = target(&call).await?;
    let subscription = call.messages().subscription(&queue, id).await?;
    let details = describe(&call, &queue, vec![subscription]).await?;
    Ok(json::response(StatusCode::OK, &details[0]))
}

pub(crate) async fn update(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let body: wire::SubscriptionPatch = call.body()?;
    let (queue, id) = target(&call).await?;
    let subscription = match body.paused {
        Some(paused) => call.messages().pause_subscription(&queue, id, paused).await?,
        None => call.messages().subscription(&queue, id).await?,
    };
    let details = describe(&call, &queue, vec![subscription]).await?;
    Ok(json::response(StatusCode::OK, &details[0]))
}

pub(crate) async fn delete(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let NoFields {} = call.body()?;
    let (queue, id) = target(&call).await?;
    call.messages().delete_subscription(&queue, id).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn target(call: &Call) -> Result<(QueueRef, ResourceId), ApiError> {
    Ok((
        call.queue().await?,
        call.item_id(ErrorCode::SubscriptionNotFound)?,
    ))
}

/// Adds what the delivering nodes know to each subscription.
async fn describe(
    call: &Call,
    queue: &QueueRef,
    subscriptions: Vec<Subscription>,
) -> Result<Vec<wire::SubscriptionDetails>, ApiError> {
    let queue = call.messages().resolve(queue).await?;
    let ids = subscriptions
        .iter()
        .map(|subscription| (&*queue, subscription.id))
        .collect();
    let mut statuses = call.messages().delivery_statuses(ids).await;
    let described = subscriptions.into_iter().map(|subscription| {
        let status = statuses.remove(&subscription.id);
        to_wire(call, subscription, status)
    });
    Ok(described.collect())
}

fn to_wire(
    call: &Call,
    subscription: Subscription,
    status: Option<DeliveryStatus>,
) -> wire::SubscriptionDetails {
    let config = subscription.config;
    let secrets = SecretSummary::of(config.sealed_secret.as_deref());
    let may_manage = call.caller().check(Permission::SubscriptionsManage).is_ok();
    let mut details = wire::SubscriptionDetails::new(wire::Subscription {
        id: subscription.id.to_string(),
        queue_id: subscription.queue.to_string(),
        url: if may_manage {
            config.url
        } else {
            redact_url(&config.url)
        },
        max_in_flight: config.in_flight_max,
        timeout: config.timeout_seconds,
        signed: secrets.signed,
        paused: subscription.paused,
        created_at: stamp::millis(subscription.created),
    });
    details.header_names = secrets.header_names;
    details.state = match &status {
        _ if subscription.paused => wire::SubscriptionState::Paused,
        None => wire::SubscriptionState::Unknown,
        Some(status) if status.is_failing() => wire::SubscriptionState::Failing,
        Some(status) if status.is_untried() => wire::SubscriptionState::Untried,
        Some(_) => wire::SubscriptionState::Active,
    };
    let status = status.unwrap_or_default();
    details.consecutive_failures = status.consecutive_failures;
    details.last_status = status.last_status;
    (details.last_error_at, details.last_error) = status
        .last_error
        .map(|(at, error)| (stamp::millis(at), error))
        .unzip();
    details.last_success_at = status.last_success.map(stamp::millis);
    details
}
