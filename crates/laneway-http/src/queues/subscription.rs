//! Managing webhook subscriptions.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use laneway_node::messages::{ErrorCode, QueueRef, ResourceId, Subscription};
use laneway_webhook::{SubscribeRequest, subscribe};
use laneway_wire::queues as wire;

use super::call::{Call, NoFields, PAGING};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::{json, stamp};

pub(crate) async fn create(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let body: wire::SubscriptionRequest = call.body()?;
    let queue = call.queue().await?;
    let new = SubscribeRequest {
        url: body.url,
        in_flight_max: body.max_in_flight,
        timeout_seconds: body.timeout,
        secret: body.secret,
    };
    let policy = &call.gateway.settings.webhook_addresses;
    let created = subscribe(&call.gateway.node, policy, &queue, new, call.idempotency_key()?).await?;
    Ok(json::response(StatusCode::CREATED, &to_wire(created)))
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, PAGING).await?;
    let queue = call.queue().await?;
    let page = call.messages().list_subscriptions(&queue, &call.page()?).await?;
    let page = wire::SubscriptionPage {
        subscriptions: page.items.into_iter().map(to_wire).collect(),
        next_cursor: page.next_cursor,
    };
    Ok(json::response(StatusCode::OK, &page))
}

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let (queue, id) = target(&call).await?;
    let subscription = call.messages().subscription(&queue, id).await?;
    Ok(json::response(StatusCode::OK, &to_wire(subscription)))
}

pub(crate) async fn update(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let body: wire::SubscriptionPatch = call.body()?;
    let (queue, id) = target(&call).await?;
    let subscription = match body.paused {
        Some(paused) => call.messages().pause_subscription(&queue, id, paused).await?,
        None => call.messages().subscription(&queue, id).await?,
    };
    Ok(json::response(StatusCode::OK, &to_wire(subscription)))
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

fn to_wire(subscription: Subscription) -> wire::Subscription {
    wire::Subscription {
        id: subscription.id.to_string(),
        queue_id: subscription.queue.to_string(),
        url: subscription.config.url,
        max_in_flight: subscription.config.in_flight_max,
        timeout: subscription.config.timeout_seconds,
        signed: subscription.config.sealed_secret.is_some(),
        paused: subscription.paused,
        created_at: stamp::millis(subscription.created),
    }
}
