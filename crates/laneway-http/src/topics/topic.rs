//! Managing topics, and publishing.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use laneway_node::messages::Attribute;
use laneway_topics::{Error, Publish, TopicDetails, TopicRef, TopicSettings};
use laneway_wire::queues::{QueueType, SendResponse, SendResult};
use laneway_wire::topics as wire;

use super::read;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::quoted;
use crate::queues::call::{Call, NoFields, PAGING};
use crate::{json, sns, stamp};

/// As for the names in `attributes`.
const NAME_BYTES_MAX: usize = 128;

pub(crate) async fn create(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let body: wire::TopicRequest = call.body()?;
    let name = body
        .name
        .as_deref()
        .ok_or_else(|| ApiError::bad_request("name is required"))?;
    call.caller().check_queue(name)?;
    let topic = TopicRef::new(call.caller().project(), name);
    check(&body, &topic)?;
    let create = call
        .gateway
        .topics()?
        .create_topic(&topic, |settings| edit(settings, &body));
    let (details, created) = Box::pin(create).await?;
    let status = if created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok(json::response(status, &to_wire(&call, details)))
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, PAGING).await?;
    let (caller, topics) = (call.caller(), call.gateway.topics()?);
    let page = topics
        .list_topics(caller.project(), &call.page()?, |name| caller.can_access(name))
        .await?;
    let mut response = wire::TopicPage::default();
    response.topics = page
        .items
        .into_iter()
        .map(|details| to_wire(&call, details))
        .collect();
    response.next_cursor = page.next_cursor;
    Ok(json::response(StatusCode::OK, &response))
}

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, topic) = read(gateway, request, &[]).await?;
    let details = call.gateway.topics()?.topic(&topic).await?;
    Ok(json::response(StatusCode::OK, &to_wire(&call, details)))
}

pub(crate) async fn update(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, topic) = read(gateway, request, &[]).await?;
    let body: wire::TopicRequest = call.body()?;
    check(&body, &topic)?;
    let update = call
        .gateway
        .topics()?
        .update_topic(&topic, |settings| edit(settings, &body));
    Ok(json::response(StatusCode::OK, &to_wire(&call, update.await?)))
}

pub(crate) async fn delete(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, topic) = read(gateway, request, &[]).await?;
    let NoFields {} = call.body()?;
    call.gateway.topics()?.delete_topic(&topic).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) async fn publish(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, topic) = read(gateway, request, &[]).await?;
    let body: wire::PublishRequest = call.body()?;
    let key = call.idempotency_key()?;
    let publisher = call.gateway.topics()?.publish_to(&topic).await?;
    let mut messages = Vec::new();
    let checked: Vec<_> = (body.messages.into_iter())
        .map(|message| from_wire(message).map(|message| messages.push(message)))
        .collect();
    let mut published = Vec::new().into_iter();
    // An empty request goes on, to be refused as a whole.
    if !messages.is_empty() || checked.is_empty() {
        // The request's own origin would make a retry through another node differ from the first try.
        published = publisher.publish(messages, "", key).await?.into_iter();
    }
    let results = checked.into_iter().map(|checked| {
        let result = checked.and_then(|()| published.next().expect("one result for each valid message"));
        let sent = result.as_ref().ok();
        SendResult {
            message_id: sent.map(|sent| sent.id.to_string()),
            seq: sent.map(|sent| sent.seq),
            duplicate: sent.map(|sent| sent.duplicate),
            error: result.err().map(|error| {
                let error = ApiError::from(error);
                call.gateway.failures.note("publish", &error.failure());
                error.detail()
            }),
        }
    });
    let messages = results.collect();
    Ok(json::response(StatusCode::CREATED, &SendResponse { messages }))
}

fn check(body: &wire::TopicRequest, topic: &TopicRef) -> Result<(), ApiError> {
    if body.name.as_ref().is_some_and(|name| *name != topic.name) {
        return Err(ApiError::bad_request("name cannot be changed"));
    }
    if body.kind.is_some_and(|kind| kind != kind_of(topic.is_fifo())) {
        return Err(ApiError::bad_request(
            "a topic has the type fifo exactly if its name ends in .fifo",
        ));
    }
    let attributes = body.sns_attributes.as_ref();
    attributes
        .map_or(Ok(()), sns::settings::check_topic_attributes)
        .map_err(ApiError::bad_request)
}

fn kind_of(is_fifo: bool) -> QueueType {
    if is_fifo {
        QueueType::Fifo
    } else {
        QueueType::Standard
    }
}

fn edit(settings: &mut TopicSettings, body: &wire::TopicRequest) {
    // Stating the default is no change.
    if let Some(bytes) = body
        .max_message_bytes
        .filter(|bytes| *bytes != settings.message_limit())
    {
        settings.message_bytes_max = Some(bytes);
    }
    if let Some(is_on) = body.content_based_deduplication {
        settings.content_based_dedup = is_on;
    }
    if let Some(scope) = body.dedup_scope {
        settings.dedup_per_group = scope == wire::TopicDedupScope::Group;
    }
    if let Some(tags) = &body.tags {
        settings.tags.clone_from(tags);
    }
    if let Some(attributes) = &body.sns_attributes {
        // `check` has accepted them.
        drop(sns::settings::set_topic(settings, attributes));
    }
}

fn from_wire(message: wire::PublishMessage) -> Result<Publish, Error> {
    let mut numbers = Vec::new();
    for (name, number) in message.number_attributes {
        // The engine leaves the names of typed attributes to the protocol that sends them.
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
        let problem = if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            "needs a name of 1 to 128 of A-Z, a-z, 0-9, '_', '-' and '.'"
        } else if message.attributes.contains_key(&name) {
            "is in both attributes and numberAttributes"
        } else if !number.is_in_range() {
            "must be 0, or have at most 38 significant digits and a magnitude from 1e-128 to 1e126"
        } else {
            numbers.push(Attribute {
                data_type: Some("Number".to_owned()),
                ..Attribute::text(name, number.as_str())
            });
            continue;
        };
        let name = quoted(&name);
        return Err(Error::InvalidAttribute(format!("attribute {name} {problem}")));
    }
    let texts = message.attributes.into_iter();
    let texts = texts.map(|(name, value)| Attribute::text(name, value));
    Ok(Publish {
        body: message.body,
        subject: message.subject,
        attributes: texts.chain(numbers).collect(),
        group_id: message.group_id,
        dedup_id: message.dedup_id,
        ..Publish::default()
    })
}

fn to_wire(
    call: &Call,
    TopicDetails {
        topic,
        confirmed,
        pending,
    }: TopicDetails,
) -> wire::Topic {
    let kind = kind_of(topic.is_fifo());
    let topics = call.gateway.topics().ok();
    let failed_copies_queue = topics.and_then(|topics| topics.failed_copies_queue(&topic.to_ref()));
    let mut shown = wire::Topic::new(topic.name, kind, stamp::millis(topic.created));
    shown.failed_copies_queue = failed_copies_queue;
    shown.max_message_bytes = topic.settings.message_limit();
    shown.content_based_deduplication = topic.settings.content_based_dedup;
    if topic.settings.dedup_per_group {
        shown.dedup_scope = wire::TopicDedupScope::Group;
    }
    shown.sns_attributes = sns::settings::of_topic(&topic.settings);
    shown.tags = topic.settings.tags;
    shown.subscriptions = confirmed + pending;
    shown
}
