//! Tells data requests from the others, and finds their queue and acks. It validates nothing: whatever it
//! cannot read is left to the route.

use axum::body::Body;
use axum::extract::Request;
use axum::http::header;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use laneway_node::dev::RequestKind::{self, Ack, Read, Receive, Send, Write};
use laneway_node::messages::{DEFAULT_PROJECT, QueueRef};
use laneway_node::{DataAck, DataRequest};
use laneway_wire::AckStatus;
use laneway_wire::limits::PROJECT_HEADER;
use serde_json::Value;

use crate::gateway::Gateway;
use crate::gateway::body::Received;
use crate::names::decode;
use crate::queen::binary;
use crate::server::dispatch::error_response;
use crate::sqs::service::Service;
use crate::sqs::{Protocol, batch, form};

/// A larger body is not searched for its queue and acks, because parsing it is not charged.
const SEARCHED_BYTES_MAX: usize = 1 << 20;

/// The fields that hold the items of a request.
const LISTS: [&str; 7] = [
    "items",
    "operations",
    "acknowledgments",
    "receipts",
    "ack",
    "results",
    "messages",
];

type Inspected = (Request, Option<DataRequest>, Option<(Protocol, Service)>);

/// Reads the body of what may be a data request, and returns the request whole again.
pub(super) async fn read(gateway: &Gateway, request: Request) -> Result<Inspected, Box<Response>> {
    if let Some(protocol) = Protocol::of(&request) {
        let (parts, body) = request.into_parts();
        let body = gateway.bodies.read_verbatim(&parts.headers, body).await;
        let body = body
            .map_err(|error| protocol.failure(Service::Sqs, &error.into()))?
            .bytes;
        let protocol = protocol.for_body(&parts, &body);
        let (data, service) = of_aws(protocol, &parts, &body).unzip();
        let aws = service.map(|service| (protocol, service));
        return Ok((Request::from_parts(parts, body.into()), data, aws));
    }
    let Some((kind, queue)) = classify(request.method().as_str(), request.uri().path()) else {
        return Ok((request, None, None));
    };
    let (mut parts, body) = request.into_parts();
    let received = gateway.bodies.read(&parts.headers, body, kind == Ack).await;
    let mut received = received.map_err(|error| error_response(error, parts.uri.path()))?;
    // It has been decompressed.
    parts.headers.remove(header::CONTENT_ENCODING);
    parts.headers.remove(header::CONTENT_LENGTH);
    let body = Body::from(received.bytes.clone());
    let data = of_route(gateway, &parts, &mut received, kind, queue);
    Ok((Request::from_parts(parts, body), Some(data), None))
}

/// The kind of a data request, and the queue or topic in its path.
fn classify(method: &str, path: &str) -> Option<(RequestKind, Option<String>)> {
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let (kind, queue) = match (method, &segments[..]) {
        ("POST", ["api", "v1", "push"] | ["v1", "workflows", ..]) => (Send, None),
        ("POST", ["v1", "queues" | "topics", queue, "messages"] | ["v1", "queues", queue, "jobs"]) => {
            (Send, Some(queue))
        }
        ("GET" | "POST", ["api", "v1", "pop", "queue", queue, ..] | ["v1", "queues", queue, "receive"]) => {
            (Receive, Some(queue))
        }
        ("GET", ["api", "v1", "pop", ..]) => (Receive, None),
        ("POST", ["api", "v1", "ack" | "transaction", ..]) => (Ack, None),
        ("POST", ["v1", "queues", queue, "ack"]) => (Ack, Some(queue)),
        (
            "POST",
            [
                "v1",
                "queues",
                queue,
                "start" | "nack" | "dead-letter" | "release" | "sleep" | "visibility" | "append",
            ],
        )
        | ("PATCH" | "DELETE", ["v1", "queues", queue, "messages", _]) => (Write, Some(queue)),
        ("POST", ["api", "v1", "fetch"])
        | ("GET", ["api", "v1", "kv" | "timers", ..] | ["v1", "jobs" | "workflows", _, ..])
        | ("GET", ["v1", "queues", _, "unique-job"])
        | ("POST", ["api", "v1", "kv", "wait"] | ["v1", "queues", _, "watch" | "memos"]) => (Read, None),
        ("POST" | "PUT" | "DELETE", ["api", "v1", "kv" | "locks" | "timers" | "lease", ..])
        | ("POST", ["streams", "v1", ..] | ["v1", "jobs", _, "cancel" | "wake"]) => (Write, None),
        _ => return None,
    };
    Some((kind, queue.and_then(|queue| decode(queue).ok())))
}

fn of_route(
    gateway: &Gateway,
    parts: &Parts,
    received: &mut Received,
    kind: RequestKind,
    mut queue: Option<String>,
) -> DataRequest {
    let project = parts
        .headers
        .get(PROJECT_HEADER)
        .and_then(|name| name.to_str().ok());
    let named = |queue: &str| QueueRef::new(project.unwrap_or(DEFAULT_PROJECT), queue.trim());
    let is_message_queue = parts.uri.path().contains("/v1/queues/");
    let message_queue = queue.as_deref().filter(|_| is_message_queue).map(named);
    let mut text = received.bytes.clone();
    if binary::is_binary(&parts.headers, &received.bytes) {
        let read = if kind == Ack {
            binary::transaction
        } else {
            binary::push
        };
        if let Ok(body) = read(&gateway.bodies, received, None) {
            (text, queue) = (body.head, body.items.first().map(|item| item.queue.to_string()));
        }
    }
    let text = Some(text).filter(|text| text.len() <= SEARCHED_BYTES_MAX);
    let body: Value = text
        .and_then(|text| laneway_node::bounded_json::parse(&text).ok())
        .unwrap_or_default();
    let items: Vec<&Value> = items_of(&body).flat_map(items_of).collect();
    let first = |fields: &[&str]| {
        let mut values = items
            .iter()
            .flat_map(|item| fields.iter().map(|field| &item[*field]));
        values.find_map(Value::as_str).map(str::to_owned)
    };
    let ack = |item: &Value| match item.as_str().or_else(|| item["receipt"].as_str()) {
        Some(receipt) => Some(DataAck::Message {
            queue: item["queue"]
                .as_str()
                .map(named)
                .or_else(|| message_queue.clone())?,
            receipt: receipt.parse().ok()?,
            is_lenient: false,
        }),
        None => lane_ack(item, &body),
    };
    let acks = items_of(&body).filter(|_| matches!(kind, Ack | Receive));
    DataRequest {
        kind,
        queue: queue.or_else(|| first(&["queue"])),
        message: first(&["transactionId", "dedupId", "jobId"]),
        acks: acks.filter_map(ack).collect(),
        message_queue,
    }
}

/// A value, and the items of its lists.
fn items_of(value: &Value) -> impl Iterator<Item = &Value> {
    let lists = LISTS.into_iter().filter_map(move |field| value[field].as_array());
    std::iter::once(value).chain(lists.flatten())
}

/// `None` for a failure, and for an ack without a lease, which nothing can reject.
fn lane_ack(item: &Value, body: &Value) -> Option<DataAck> {
    let text = |value: &Value| match value {
        Value::Number(number) => Some(number.to_string()),
        _ => value.as_str().map(str::to_owned),
    };
    if AckStatus::from_word(item["status"].as_str()) != AckStatus::Completed {
        return None;
    }
    let lease = text(&item["leaseId"]).or_else(|| text(&body["requiredLeases"][0]))?;
    let group = text(&item["consumerGroup"]).or_else(|| text(&body["consumerGroup"]));
    Some(DataAck::Lane {
        lane: text(&item["partitionId"])?.parse().ok()?,
        lease: lease.parse().ok()?,
        group: group.unwrap_or_default(),
        transaction_id: text(&item["transactionId"])?,
    })
}

fn of_aws(protocol: Protocol, parts: &Parts, body: &Bytes) -> Option<(DataRequest, Service)> {
    let action = form::find(
        &[parts.uri.query().unwrap_or_default().as_bytes(), body],
        "Action",
    );
    let (service, field) = match action {
        Some(b"Publish" | b"PublishBatch") if protocol == Protocol::Query => (Service::Sns, "TopicArn"),
        _ => (Service::Sqs, "QueueUrl"),
    };
    let (action, mut params) = protocol.decode(service, parts, body).ok()?;
    let kind = match action.trim_end_matches("Batch") {
        "SendMessage" | "Publish" => Send,
        "ReceiveMessage" => Receive,
        "DeleteMessage" => Ack,
        "ChangeMessageVisibility" => Write,
        _ => return None,
    };
    let address = params
        .take_text(field)
        .ok()?
        .unwrap_or_else(|| parts.uri.path().to_owned());
    let name = address.rsplit(['/', ':']).find(|name| !name.is_empty())?;
    let queue = QueueRef::new(DEFAULT_PROJECT, &format!("name:{name}"));
    let entries = batch::entries(&mut params).map_or_else(|_| vec![params], |(_, entries)| entries);
    let acks = entries.iter().filter(|_| kind == Ack).filter_map(|entry| {
        Some(DataAck::Message {
            queue: queue.clone(),
            receipt: entry.required("ReceiptHandle").ok()?.parse().ok()?,
            is_lenient: true,
        })
    });
    let data = DataRequest {
        kind,
        queue: Some(name.to_owned()),
        message: entries[0]
            .required("MessageDeduplicationId")
            .ok()
            .map(str::to_owned),
        acks: acks.collect(),
        message_queue: (service == Service::Sqs).then_some(queue),
    };
    Some((data, service))
}
