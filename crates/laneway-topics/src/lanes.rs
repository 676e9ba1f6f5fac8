//! Delivery to lane queues. A message's group is the lane, and its id is the transaction id, so a repeat
//! stores nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use laneway_node::lanes::Annotations;
use laneway_node::messages::{Attribute, DEFAULT_PROJECT, Error, ErrorCode};
use laneway_node::{PushItem, bounded_json};

use crate::envelope::attribute_text;
use crate::error::Error as TopicError;
use crate::record::Delivery;
use crate::topics::Topics;
use crate::types::TopicRef;

/// The lane of a message without a group, and the limits on headers, as in a push.
const DEFAULT_LANE: &str = "Default";
const HEADERS_MAX: usize = 64;
const HEADERS_BYTES_MAX: usize = 8 << 10;

impl Topics {
    pub(crate) async fn check_lane_queue(&self, topic: &TopicRef, name: &str) -> crate::error::Result<()> {
        if topic.project != DEFAULT_PROJECT {
            return Err(TopicError::invalid("only the default project has lane queues"));
        }
        match self.0.node.require_lane_queue(name).await {
            Err(error) if error.code == ErrorCode::QueueNotFound => Err(TopicError::invalid(format!(
                "laneQueue {name:?} is not the name of a lane queue; create it first, or give a message queue as queue"
            ))),
            found => Ok(found?),
        }
    }

    /// Pushes one batch and returns a result for each copy.
    pub(crate) async fn push_copies(
        &self,
        queue: &str,
        deliveries: &[Delivery<'_>],
    ) -> Result<Vec<Result<(), Error>>, Error> {
        let mut items = Vec::new();
        for delivery in deliveries {
            let copy = self
                .for_queue(DEFAULT_PROJECT, *delivery, delivery.target.raw)
                .await?;
            items.push(item(queue, *delivery, &copy.body, &copy.attributes));
        }
        let encrypts = deliveries.iter().any(|one| one.notification.record.is_encrypted);
        self.0.node.push_copies(queue, items, encrypts).await
    }
}

fn item(
    queue: &str,
    delivery: Delivery<'_>,
    body: &Bytes,
    attributes: &[Attribute],
) -> Result<PushItem, Error> {
    let (message, id) = (
        &delivery.notification.record.message,
        delivery.notification.stamp.id,
    );
    let lane = message.group_id.as_deref().unwrap_or(DEFAULT_LANE);
    if lane.contains(char::is_control) {
        let text = "the group has a control character, which a lane's name cannot have";
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    let headers = BTreeMap::from_iter(attributes.iter().map(|one| (&one.name, attribute_text(one))));
    let json = serde_json::to_string(&headers).expect("text is JSON");
    if headers.len() > HEADERS_MAX || json.len() > HEADERS_BYTES_MAX {
        let text = format!(
            "a lane message can have {HEADERS_MAX} attributes, with {HEADERS_BYTES_MAX} bytes together"
        );
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    let mut item = PushItem {
        queue: queue.into(),
        lane: lane.into(),
        transaction_id: id.to_string().into(),
        trace_id: None,
        producer: None,
        payload: payload(body),
    };
    item.set_annotations(Annotations {
        id: None,
        headers: (!headers.is_empty()).then_some(json.as_str()),
        producer: message.sender.as_deref(),
    });
    Ok(item)
}

/// A lane holds JSON, so any other text becomes a JSON string.
fn payload(body: &Bytes) -> Bytes {
    if bounded_json::parse_payload(body).is_ok() {
        return body.slice_ref(body.trim_ascii());
    }
    let text = String::from_utf8_lossy(body);
    serde_json::to_vec(&text).expect("text is JSON").into()
}
