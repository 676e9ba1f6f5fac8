//! A message for a message queue, as `/v1` and transactions take it.

use laneway_node::internal::{Controls, Due, Outgoing, Unique};
use laneway_node::messages::{Attribute, NewMessage};
use laneway_wire::queues as wire;

use crate::names::quoted;
use crate::stamp;

pub(crate) fn due(delay: Option<u32>, deliver_at: Option<&str>) -> Result<Option<Due>, String> {
    match (delay, deliver_at) {
        (Some(_), Some(_)) => Err("deliverAt and delay cannot be combined".to_owned()),
        (None, Some(text)) => stamp::parse(text).map(|time| Some(Due::At(time))).ok_or_else(|| {
            format!(
                "deliverAt must be an RFC 3339 time such as 2027-01-31T09:00:00Z, not {}",
                quoted(text)
            )
        }),
        (delay, None) => Ok(delay.map(Due::AfterSeconds)),
    }
}

pub(crate) fn new_message(message: wire::JobMessage) -> Result<Outgoing, String> {
    if message.on_duplicate.is_some() && message.unique_key.is_none() {
        return Err("onDuplicate needs a uniqueKey".to_owned());
    }
    let replaces = message.on_duplicate == Some(wire::OnDuplicate::Replace);
    let controls = Controls {
        due: due(message.delay, message.deliver_at.as_deref())?,
        priority: message.priority.unwrap_or(0),
        unique: message.unique_key.map(|key| Unique { key, replaces }),
        ttl_ms: message.ttl.map(|seconds| u64::from(seconds) * 1000),
        ..Controls::default()
    };
    let attributes = message.attributes.into_iter();
    let keep_seconds = message.keep;
    let message = NewMessage {
        body: message.body.into(),
        attributes: attributes
            .map(|(name, value)| Attribute::text(name, value))
            .collect(),
        group_id: message.group_id,
        dedup_id: message.dedup_id,
        ..NewMessage::default()
    };
    Ok(Outgoing {
        message,
        controls,
        keep_seconds,
    })
}
