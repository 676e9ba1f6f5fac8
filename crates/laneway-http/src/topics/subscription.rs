//! Managing the subscriptions of a topic.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use laneway_node::messages::{ErrorCode, QueueKey, QueueRef};
use laneway_topics::{Endpoint, Error, RetryPolicy, Subscription, SubscriptionSettings, SubscriptionStatus};
use laneway_wire::Given;
use laneway_wire::topics as wire;

use super::read;
use crate::access::subscriptions::{check_subscription, permissions, visible_url};
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::{Segments, check_names, quoted};
use crate::queues::call::{Call, NoFields, PAGING};
use crate::{json, sns, stamp};

pub(crate) async fn create(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, topic) = read(gateway, request, &[]).await?;
    let body: wire::TopicSubscriptionRequest = call.body()?;
    let endpoint =
        endpoint(&body)?.ok_or_else(|| ApiError::bad_request("queue or url is required, or laneQueue"))?;
    check_change(&call, &topic.name, &endpoint, &body)?;
    require_queue(&call, "queue", body.queue.clone()).await?;
    require_queue(&call, "deadLetterQueue", body.dead_letter_queue.clone().value()).await?;
    let topics = call.gateway.topics()?;
    let confirm_at = (body.pending == Some(true)).then(|| call.origin());
    let subscribe = topics.subscribe(&topic, endpoint, confirm_at.as_deref(), |settings| {
        edit(settings, &body)
    });
    let (subscription, created) = Box::pin(subscribe).await?;
    let status = if created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok(json::response(
        status,
        &describe(&call, vec![subscription]).await?[0],
    ))
}

/// The permissions that this body asks for.
pub(crate) fn permissions_of(body: &[u8]) -> Option<Vec<laneway_node::access::Permission>> {
    let body: wire::TopicSubscriptionRequest = json::parse(body).ok()?;
    Some(permissions(body.url.is_some()).to_vec())
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, topic) = read(gateway, request, PAGING).await?;
    let topics = call.gateway.topics()?;
    let page = topics
        .list_subscriptions(&topic.project, Some(&topic.name), &call.page()?, |_| true)
        .await?;
    let mut response = wire::TopicSubscriptionPage::default();
    response.subscriptions = describe(&call, page.items).await?;
    response.next_cursor = page.next_cursor;
    Ok(json::response(StatusCode::OK, &response))
}

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, found) = find(gateway, request).await?;
    Ok(json::response(
        StatusCode::OK,
        &describe(&call, vec![found]).await?[0],
    ))
}

pub(crate) async fn update(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, found) = find(gateway, request).await?;
    let mut body: wire::TopicSubscriptionRequest = call.body()?;
    check_change(&call, &found.topic.name, &found.endpoint, &body)?;
    if endpoint(&body)?.is_some_and(|given| given != found.endpoint) {
        return Err(ApiError::bad_request(
            "laneQueue, queue and url cannot be changed",
        ));
    }
    if body.pending.is_some_and(|given| given != found.is_pending()) {
        return Err(ApiError::bad_request("pending cannot be changed"));
    }
    // The URL may hold a token.
    body.url = None;
    let note = AuditNote::Body(serde_json::to_string(&body).unwrap_or_default());
    require_queue(&call, "deadLetterQueue", body.dead_letter_queue.clone().value()).await?;
    let topics = call.gateway.topics()?;
    let update = topics.update_subscription(&found.topic.project, found.id, |settings| edit(settings, &body));
    let updated = Box::pin(update).await?;
    let shown = describe(&call, vec![updated]).await?;
    Ok(note.on(json::response(StatusCode::OK, &shown[0])))
}

pub(crate) async fn delete(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, found) = find(gateway, request).await?;
    let NoFields {} = call.body()?;
    check_subscription(call.caller(), &found.topic.name, &found.endpoint, None)?;
    call.gateway
        .topics()?
        .unsubscribe(&found.topic.project, found.id)
        .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Receives the request, and finds the subscription in its path.
async fn find(gateway: Gateway, request: Request) -> Result<(Call, Subscription), ApiError> {
    let uri = request.uri().clone();
    let (call, topic) = read(gateway, request, &[]).await?;
    let topics = call.gateway.topics()?;
    topics.topic(&topic).await?;
    let id = Segments::of(uri.path()).get(4)?.parse();
    let id = id.map_err(|_| Error::SubscriptionNotFound)?;
    let found = topics.subscription(&topic.project, id).await?;
    if found.topic != topic {
        return Err(Error::SubscriptionNotFound.into());
    }
    Ok((call, found))
}

fn endpoint(body: &wire::TopicSubscriptionRequest) -> Result<Option<Endpoint>, ApiError> {
    match (body.queue.clone(), body.url.clone(), body.lane_queue.clone()) {
        (Some(_), Some(_), _) => Err(ApiError::bad_request("give queue or url, not both")),
        (queue, url, None) => Ok(queue.map(Endpoint::Queue).or_else(|| url.map(Endpoint::Url))),
        (None, None, Some(name)) => {
            check_names(&name, None, None)?;
            Ok(Some(Endpoint::LaneQueue(name)))
        }
        _ => Err(ApiError::bad_request(
            "laneQueue cannot be combined with queue or url",
        )),
    }
}

fn check_change(
    call: &Call,
    topic: &str,
    endpoint: &Endpoint,
    body: &wire::TopicSubscriptionRequest,
) -> Result<(), ApiError> {
    let dead_letter_queue = body.dead_letter_queue.clone().value();
    check_subscription(call.caller(), topic, endpoint, dead_letter_queue.as_deref())?;
    let is_queue = !matches!(endpoint, Endpoint::Url(_));
    if is_queue && matches!(body.retry, Given::Value(_)) {
        return Err(ApiError::bad_request("retry applies only to a url"));
    }
    if is_queue && body.pending == Some(true) {
        return Err(ApiError::bad_request("pending applies only to a url"));
    }
    let attributes = body.sns_attributes.as_ref();
    attributes
        .map_or(Ok(()), sns::settings::check_subscription_attributes)
        .map_err(ApiError::bad_request)
}

/// SNS accepts a queue that does not exist. Here a mistyped name must not make every copy undeliverable.
async fn require_queue(call: &Call, field: &str, name: Option<String>) -> Result<(), ApiError> {
    let Some(name) = name else { return Ok(()) };
    let mut problem = format!("{field} {} is not the name of a message queue", quoted(&name));
    if field == "queue" && call.caller().in_default_project() && call.gateway.node.has_lane_queue(&name) {
        problem += " but of a lane queue: give it as laneQueue. In a library pass the lane queue object, and in ctl add --lane-queue";
    }
    let queue = QueueRef {
        project: call.caller().project().to_owned(),
        key: QueueKey::Name(name),
    };
    match call.messages().resolve(&queue).await {
        Err(error) if error.code == ErrorCode::QueueNotFound => Err(ApiError::bad_request(problem)),
        found => Ok(found.map(drop)?),
    }
}

fn edit(settings: &mut SubscriptionSettings, body: &wire::TopicSubscriptionRequest) {
    settings.raw = body.raw.unwrap_or(settings.raw);
    if let Some(scope) = body.filter_scope {
        settings.filters_body = scope == wire::FilterScope::Body;
    }
    let filter = body.filter.clone().value();
    // The same policy may be stored with other spacing.
    if !body.filter.is_absent() && filter != filter_of(settings) {
        settings.filter = filter.map(|filter| serde_json::Value::Object(filter).to_string());
    }
    if !body.dead_letter_queue.is_absent() {
        settings.dead_letter_queue = body.dead_letter_queue.clone().value();
    }
    if let Some(attributes) = &body.sns_attributes {
        // `check_change` has accepted them.
        drop(sns::settings::set_subscription(settings, attributes));
    }
    if !body.retry.is_absent() {
        settings.retry = body.retry.clone().value().map(|given| {
            let default = RetryPolicy::default();
            let delay_seconds_min = given.delay.unwrap_or(default.delay_seconds_min);
            RetryPolicy {
                retries: given.retries.unwrap_or(default.retries),
                delay_seconds_min,
                delay_seconds_max: given.max_delay.unwrap_or(delay_seconds_min),
            }
        });
    }
}

fn filter_of(settings: &SubscriptionSettings) -> Option<wire::Filter> {
    serde_json::from_str(settings.filter.as_ref()?).ok()
}

async fn describe(call: &Call, all: Vec<Subscription>) -> Result<Vec<wire::TopicSubscription>, ApiError> {
    let statuses = call.gateway.topics()?.statuses(&all).await;
    let described = all.into_iter().zip(statuses);
    Ok(described
        .map(|(one, status)| to_wire(call, one, status))
        .collect())
}

fn to_wire(call: &Call, subscription: Subscription, status: SubscriptionStatus) -> wire::TopicSubscription {
    let mut shown = wire::TopicSubscription::default();
    shown.pending = subscription.is_pending();
    shown.id = subscription.id.to_string();
    shown.topic = subscription.topic.name;
    match subscription.endpoint {
        Endpoint::Queue(name) => shown.queue = Some(name),
        Endpoint::LaneQueue(name) => shown.lane_queue = Some(name),
        Endpoint::Url(url) => shown.url = Some(visible_url(call.caller(), &url)),
    }
    let settings = subscription.settings;
    shown.raw = settings.raw;
    shown.drops_failed_copies = settings.drops_failed_copies();
    shown.sns_attributes = sns::settings::of_subscription(&settings);
    shown.filter = filter_of(&settings);
    if settings.filters_body {
        shown.filter_scope = wire::FilterScope::Body;
    }
    shown.dead_letter_queue = settings.dead_letter_queue;
    shown.retry = settings.retry.map(|policy| {
        let mut retry = wire::TopicRetryPolicy::default();
        retry.retries = Some(policy.retries);
        retry.delay = Some(policy.delay_seconds_min);
        retry.max_delay = Some(policy.delay_seconds_max);
        retry
    });
    shown.backlog = status.backlog;
    let last_error = status.last_error.map(|(at, error)| (stamp::millis(at), error));
    (shown.last_error_at, shown.last_error) = last_error.unzip();
    shown.created_at = stamp::millis(subscription.created);
    shown
}
