//! `POST /api/v1/push`

use std::borrow::Cow;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use laneway_node::{PushItem, PushReply, PushRequest, RequestId};
use laneway_wire::input::with_extensions;
use laneway_wire::limits::LANE_DEFAULT;
use laneway_wire::state::Extensions;
use laneway_wire::{Object, PushResult, PushStatus};
use serde::ser::SerializeSeq;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::spans::TracedPush;
use super::{binary, headers};
use crate::access::scope;
use crate::error::ApiError;
use crate::gateway::body::Received;
use crate::gateway::{Gateway, peak};
use crate::names::{check_names, check_transaction_id, request_id};
use crate::{json, kinds};

/// Text of a result, roughly: two ids, a queue name, the rest.
const RESULT_BYTES: usize = 256;

const LARGE_RESPONSE_BYTES: usize = 4 << 20;

pub(crate) async fn push(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (parts, mut received) = gateway.receive(request).await?;
    let reading = gateway.bodies.parse_reserved(&mut received, |received| {
        let (request, counts) = read(&gateway, &parts.headers, received)?;
        let peak = peak::push(&gateway.node, received.bytes.len(), &request.items);
        Ok::<_, ApiError>(((request, counts), peak))
    });
    let (mut request, counts) = reading.await?;
    scope::check_pushes(gateway.principal(), &request.items)?;
    let queues = request.items.iter().map(|item| &*item.queue);
    kinds::reject_message_queues(&gateway, &parts, queues).await?;
    let traced = TracedPush::start(&gateway, &parts.headers, &mut request.items);
    // The node frees the body once it has copied the payloads.
    received.bytes = Bytes::new();
    let count = request.items.len();
    let names_items = !counts || traced.is_some();
    let items = request.items.iter().filter(|_| names_items);
    let items: Vec<_> = items.map(without_payload).collect();
    let replies = if count == 0 {
        Vec::new()
    } else {
        gateway.node.push(request).await?
    };
    if replies.len() != count {
        return Err(ApiError::internal(
            "the push returned the wrong number of results",
        ));
    }
    if let Some(traced) = traced {
        traced.finish(&items, &replies);
    }
    for reply in &replies {
        if let PushReply::Refused(error) = reply {
            gateway
                .failures
                .note("push", &ApiError::from(error.clone()).failure());
        }
    }
    if counts {
        return Ok(json::response(StatusCode::CREATED, &PushCounts::of(&replies)));
    }
    let results = Results {
        items: &items,
        replies: &replies,
    };
    if items
        .iter()
        .map(|item| RESULT_BYTES + item.transaction_id.len())
        .sum::<usize>()
        > LARGE_RESPONSE_BYTES
    {
        return Ok(json::large_response(StatusCode::CREATED, &results));
    }
    Ok(json::response_of_size(
        StatusCode::CREATED,
        &results,
        items.len() * RESULT_BYTES,
    ))
}

/// Reads a body of either form. Also returns whether it asks for counts in place of results.
fn read(
    gateway: &Gateway,
    head: &HeaderMap,
    received: &mut Received,
) -> Result<(PushRequest, bool), ApiError> {
    let request_id = request_id(head)?;
    let producer = producer(gateway);
    if binary::is_binary(head, &received.bytes) {
        let binary::Body { items, counts, .. } = binary::push(&gateway.bodies, received, producer)?;
        return Ok((PushRequest { request_id, items }, counts));
    }
    let request = parse(
        request_id,
        producer,
        &received.bytes,
        binary::messages_max(&gateway.bodies),
    )?;
    binary::charge_messages(&gateway.bodies, received, request.items.len() as u64)?;
    Ok((request, false))
}

fn without_payload(item: &PushItem) -> PushItem {
    PushItem {
        queue: Arc::clone(&item.queue),
        lane: Arc::clone(&item.lane),
        transaction_id: Arc::clone(&item.transaction_id),
        trace_id: item.trace_id,
        producer: None,
        payload: Bytes::new(),
    }
}

/// Who sends the messages of a request.
pub(crate) fn producer(gateway: &Gateway) -> Option<Arc<str>> {
    let subject = gateway.principal().subject()?;
    PushItem::producer_named(&subject)
}

/// The short answer.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct PushCounts {
    count: usize,
    queued: usize,
    duplicate: usize,
    error: usize,
}

impl PushCounts {
    fn of(replies: &[PushReply]) -> Self {
        let mut counts = Self {
            count: replies.len(),
            ..Self::default()
        };
        for reply in replies {
            match reply {
                PushReply::Queued(_) => counts.queued += 1,
                PushReply::Duplicate(_) => counts.duplicate += 1,
                PushReply::Refused(_) => counts.error += 1,
            }
        }
        counts
    }
}

/// The answer: one result for each item, made while it is written.
struct Results<'a> {
    items: &'a [PushItem],
    replies: &'a [PushReply],
}

impl Serialize for Results<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut results = serializer.serialize_seq(Some(self.items.len()))?;
        for (index, (item, reply)) in self.items.iter().zip(self.replies).enumerate() {
            let message_id = match reply {
                PushReply::Queued(pushed) | PushReply::Duplicate(pushed) => Some(pushed.message_id.text()),
                PushReply::Refused(_) => None,
            };
            let message_id = message_id.as_deref().unwrap_or_default();
            results.serialize_element(&result(index, item, reply, message_id))?;
        }
        results.end()
    }
}

/// Reads and checks a body. Payloads and transaction ids stay where they are: slices of it.
pub(crate) fn parse(
    request_id: Option<RequestId>,
    producer: Option<Arc<str>>,
    body: &Bytes,
    items_max: usize,
) -> Result<PushRequest, ApiError> {
    let (request, has_headers) =
        with_extensions(|| json::parse_limited(body, items_max, ApiError::too_many_items));
    let request: laneway_wire::PushRequest<'_> = request?;
    let mut items = Vec::with_capacity(request.items.len());
    let mut lanes = Lanes::of(producer);
    for (index, item) in request.items.iter().enumerate() {
        let place = || format!("items[{index}]");
        let (lane, id) = (item.partition.as_deref(), item.transaction_id.as_deref());
        items.push(lanes.item(body, place, &item.queue, lane, id, item.payload)?);
    }
    if has_headers {
        let extensions: Extensions<'_> = json::parse(body)?;
        for (at, (item, Object(given))) in items
            .iter_mut()
            .zip(extensions.items.iter().flatten())
            .enumerate()
        {
            headers::attach(item, given.headers).map_err(|error| error.at("item", at))?;
        }
    }
    Ok(PushRequest { request_id, items })
}

/// Queue and lane names, each pair checked and allocated once as long as it does not change.
#[derive(Default)]
pub(crate) struct Lanes {
    last: Option<(Arc<str>, Arc<str>)>,
    no_id: Arc<str>,
    producer: Option<Arc<str>>,
}

impl Lanes {
    /// For messages of `producer`.
    pub(crate) fn of(producer: Option<Arc<str>>) -> Self {
        Self {
            producer,
            ..Self::default()
        }
    }

    /// Checks one message; `payload` must lie in `body`.
    pub(crate) fn item(
        &mut self,
        body: &Bytes,
        place: impl FnOnce() -> String,
        queue: &str,
        lane: Option<&str>,
        transaction_id: Option<&str>,
        payload: &RawValue,
    ) -> Result<PushItem, ApiError> {
        let lane = lane.filter(|lane| !lane.is_empty()).unwrap_or(LANE_DEFAULT);
        let (queue, lane) = self.names(queue, lane)?;
        let transaction_id = match transaction_id {
            None | Some("") => Arc::clone(&self.no_id),
            Some(id) => {
                check_transaction_id(|| format!("{}.transactionId", place()), id)?;
                Arc::from(id)
            }
        };
        Ok(PushItem {
            queue,
            lane,
            transaction_id,
            trace_id: None,
            producer: self.producer.clone(),
            payload: body.slice_ref(payload.get().as_bytes()),
        })
    }

    fn names(&mut self, queue: &str, lane: &str) -> Result<(Arc<str>, Arc<str>), ApiError> {
        let same = |last: &&(Arc<str>, Arc<str>)| *last.0 == *queue && *last.1 == *lane;
        if let Some(last) = self.last.as_ref().filter(same) {
            return Ok(last.clone());
        }
        check_names(queue, Some(lane), None)?;
        let known = self
            .last
            .take()
            .map(|(known, _)| known)
            .filter(|known| **known == *queue);
        let queue = known.unwrap_or_else(|| queue.into());
        Ok(self.last.insert((queue, lane.into())).clone())
    }
}

fn result<'a>(index: usize, item: &'a PushItem, reply: &'a PushReply, message_id: &'a str) -> PushResult<'a> {
    let (status, offset, refusal) = match reply {
        PushReply::Queued(pushed) => (PushStatus::Queued, Some(pushed.offset.0), None),
        PushReply::Duplicate(pushed) => (PushStatus::Duplicate, Some(pushed.offset.0), None),
        PushReply::Refused(error) => (PushStatus::Error, None, Some(error)),
    };
    let given = &*item.transaction_id;
    PushResult {
        index,
        message_id: Cow::Borrowed(message_id),
        transaction_id: Cow::Borrowed(if given.is_empty() { message_id } else { given }),
        queue_name: Cow::Borrowed(&item.queue),
        status,
        offset,
        error: refusal.map(|error| Cow::Borrowed(&*error.message)),
        code: refusal.map(|error| Cow::Borrowed(error.code)),
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::{LaneId, MessageId, Offset};
    use laneway_core::time::WallTime;
    use laneway_node::{ErrorClass, Pushed, RequestError};

    use super::*;

    fn read(body: &str) -> Result<PushRequest, ApiError> {
        parse(None, None, &Bytes::copy_from_slice(body.as_bytes()), 100)
    }

    #[test]
    fn payloads_keep_their_very_bytes() {
        let body = r#"{"items":[
            {"queue":"q","payload": {"a" : 1e2,"b":"\u00e9\/","a":0.10} ,"traceId":"x","producerSub":"y"},
            {"queue":"q","partition":null,"payload":null,"transactionId":null},
            {"queue":"","partition":"","payload":12345678901234567890.123,"transactionId":""},
            {"queue":"a\/b","partition":"p\u0020q","payload":"s","transactionId":"t\n1"}],"x":{}}"#;
        let request = read(body).unwrap();
        let payloads: Vec<&[u8]> = request.items.iter().map(|item| &*item.payload).collect();
        let expected: [&[u8]; 4] = [
            br#"{"a" : 1e2,"b":"\u00e9\/","a":0.10}"#,
            b"null",
            b"12345678901234567890.123",
            b"\"s\"",
        ];
        assert_eq!(payloads, expected);
        let names: Vec<(&str, &str, &str)> = request
            .items
            .iter()
            .map(|item| (&*item.queue, &*item.lane, &*item.transaction_id))
            .collect();
        assert_eq!(
            names,
            [
                ("q", "Default", ""),
                ("q", "Default", ""),
                ("", "Default", ""),
                ("a/b", "p q", "t\n1")
            ]
        );
    }

    #[test]
    fn bad_items_refuse_the_whole_call() {
        let check = |body: &str, status: u16, code: &str, part: &str| {
            let error = read(body).unwrap_err();
            assert_eq!((error.parts().0, error.parts().1), (status, code), "{body}");
            assert!(error.parts().2.contains(part), "{}", error.parts().2);
        };
        check("{}", 400, "bad_body", "items");
        check(
            r#"{"items":[{"queue":"q\u0000","payload":1}]}"#,
            400,
            "bad_request",
            "U+0000",
        );
        check(
            r#"{"items":[{"queue":"q","partition":"\t","payload":1}]}"#,
            400,
            "bad_request",
            "partition",
        );
        let long = "x".repeat(412);
        check(
            &format!(r#"{{"items":[{{"queue":"{long}","payload":1}}]}}"#),
            413,
            "name_too_long",
            "411",
        );
        let long = "x".repeat(65_536);
        let body = format!(
            r#"{{"items":[{{"queue":"q","payload":1}},{{"queue":"q","payload":1,"transactionId":"{long}"}}]}}"#
        );
        check(&body, 413, "name_too_long", "items[1].transactionId");
        let long = "x".repeat(65_535);
        read(&format!(
            r#"{{"items":[{{"queue":"q","payload":1,"transactionId":"{long}"}}]}}"#
        ))
        .unwrap();
        let lane = "p".repeat(250);
        read(&format!(
            r#"{{"items":[{{"queue":"q","payload":1,"partition":"{lane}"}}]}}"#
        ))
        .unwrap();
    }

    #[test]
    fn answer_is_golden() {
        let lane = LaneId(17);
        let pushed = |offset| Pushed {
            message_id: MessageId::new(WallTime(1_785_414_896_789_012), lane, Offset(offset)),
            lane,
            offset: Offset(offset),
        };
        let replies = [
            PushReply::Queued(pushed(41)),
            PushReply::Duplicate(pushed(3)),
            PushReply::Refused(RequestError::new(
                ErrorClass::Overloaded,
                "overloaded",
                "no room for \"lane\"",
            )),
        ];
        let item = |id: &str| PushItem {
            queue: "orders".into(),
            lane: "eu".into(),
            transaction_id: id.into(),
            trace_id: None,
            producer: None,
            payload: Bytes::new(),
        };
        let items = [item(""), item("order-1"), item("order-2")];
        let results = Results {
            items: &items,
            replies: &replies,
        };
        assert_eq!(
            serde_json::to_string(&results).unwrap(),
            concat!(
                r#"[{"index":0,"message_id":"019fb305-4c95-7000-8000-110000000029","#,
                r#""transaction_id":"019fb305-4c95-7000-8000-110000000029","queueName":"orders","status":"queued","offset":41},"#,
                r#"{"index":1,"message_id":"019fb305-4c95-7000-8000-110000000003","transaction_id":"order-1","#,
                r#""queueName":"orders","status":"duplicate","offset":3},"#,
                r#"{"index":2,"message_id":"","transaction_id":"order-2","queueName":"orders","status":"error","#,
                r#""error":"no room for \"lane\"","code":"overloaded"}]"#
            )
        );
    }
}
