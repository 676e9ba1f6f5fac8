//! ReceiveMessage.

use base64::prelude::{BASE64_STANDARD, Engine};
use laneway_core::messages::VISIBILITY_SECONDS_MAX;
use laneway_node::messages::{Attribute, Error, ErrorCode, ReceiveMode, ReceiveRequest, ReceivedMessage};
use serde_json::{Value, json};

use super::batch::ENTRIES_MAX;
use super::call::Call;
use super::content::{self, WAIT_SECONDS_MAX};
use super::error::Result;
use super::params::Params;
use super::protocol::Protocol;

/// As many as an SDK makes.
const TRIES_MAX: u32 = 3;

pub(super) async fn receive(call: &Call, mut params: Params) -> Result<Value> {
    let (name, queue) = call.cached_queue(&params).await?;
    let request = ReceiveRequest {
        messages_max: params
            .integer("MaxNumberOfMessages", 1..=ENTRIES_MAX)?
            .unwrap_or(1),
        wait_seconds: params.integer("WaitTimeSeconds", 0..=WAIT_SECONDS_MAX)?,
        visibility_seconds: params.integer("VisibilityTimeout", 0..=VISIBILITY_SECONDS_MAX)?,
        ..ReceiveRequest::default()
    };
    let view = View {
        call,
        is_fifo: queue.is_fifo(),
        system_names: [
            params.text_list("AttributeNames")?,
            params.text_list("MessageSystemAttributeNames")?,
        ]
        .concat(),
        attribute_patterns: params.text_list("MessageAttributeNames")?,
    };
    let attempt = if view.is_fifo {
        content::take_id(&mut params, "ReceiveRequestAttemptId")?
    } else {
        None
    };
    drop(params);
    let mode = attempt
        .as_deref()
        .map_or(ReceiveMode::Key(None), ReceiveMode::Attempt);
    let stop = || Box::pin(call.gateway.closing());
    let receive = || {
        call.messages()
            .receive_until(&name, request.clone(), mode, stop())
    };
    let received = repeat_if_unknown(receive).await?;
    let messages: Value = received
        .into_iter()
        .map(|delivered| view.message(delivered.received))
        .collect();
    Ok(Value::from_iter([("Messages", messages)]))
}

/// Repeats a receive whose leader died during the commit. An SDK would do that itself, but a 503 ends the
/// worker of Celery 5.7. The node releases whatever the lost receive has leased.
async fn repeat_if_unknown<T, F>(mut receive: impl FnMut() -> F) -> std::result::Result<T, Error>
where
    F: Future<Output = std::result::Result<T, Error>>,
{
    let mut tries = 0;
    loop {
        tries += 1;
        match receive().await {
            Err(error) if error.code == ErrorCode::OutcomeUnknown && tries < TRIES_MAX => {}
            other => return other,
        }
    }
}

/// What a receive shows of each message.
struct View<'a> {
    call: &'a Call,
    is_fifo: bool,
    system_names: Vec<String>,
    attribute_patterns: Vec<String>,
}

impl View<'_> {
    fn message(&self, received: ReceivedMessage) -> Value {
        let body = self.text(&received.message.body);
        let mut output = Value::from_iter([
            ("MessageId", received.message.id.to_string()),
            ("ReceiptHandle", received.receipt.to_string()),
            ("MD5OfBody", content::body_md5(body.as_bytes())),
            ("Body", body),
        ]);
        if !self.system_names.is_empty() {
            output["Attributes"] = self.system_attributes(&received);
        }
        let mut attributes = received.message.attributes;
        attributes.retain(|attribute| {
            self.attribute_patterns
                .iter()
                .any(|pattern| matches(pattern, &attribute.name))
        });
        if !attributes.is_empty() {
            output["MessageAttributes"] = attributes
                .iter_mut()
                .map(|attribute| (attribute.name.clone(), self.attribute(attribute)))
                .collect();
            output["MD5OfMessageAttributes"] = content::attributes_md5(&attributes).into();
        }
        output
    }

    /// Leaves the value as the client will see it, so that the digest matches.
    fn attribute(&self, attribute: &mut Attribute) -> Value {
        let (member, value) = if content::is_binary(attribute) {
            ("BinaryValue", BASE64_STANDARD.encode(&attribute.value))
        } else {
            let text = self.text(&attribute.value);
            attribute.value = text.clone().into();
            ("StringValue", text)
        };
        json!({"DataType": content::data_type(attribute), member: value})
    }

    fn system_attributes(&self, received: &ReceivedMessage) -> Value {
        let message = &received.message;
        let dead_letter = message.dead_letter.as_ref();
        let receives = message
            .receive_count
            .saturating_add(dead_letter.map_or(0, |info| info.receive_count));
        let sender = message
            .sender
            .as_ref()
            .unwrap_or(&self.call.gateway.config.sqs.account_id);
        let dedup_id = match dead_letter {
            Some(_) if self.is_fifo => Some(message.id.to_string()),
            _ => message.dedup_id.clone(),
        };
        let all = [
            ("SenderId", Some(sender.clone())),
            ("SentTimestamp", Some((message.sent.0 / 1000).to_string())),
            (
                "ApproximateFirstReceiveTimestamp",
                Some((received.first_received.0 / 1000).to_string()),
            ),
            ("ApproximateReceiveCount", Some(receives.to_string())),
            ("MessageGroupId", message.group_id.clone()),
            ("MessageDeduplicationId", dedup_id),
            ("SequenceNumber", self.is_fifo.then(|| message.seq.to_string())),
            (
                "DeadLetterQueueSourceArn",
                dead_letter.map(|info| self.call.arn(&info.source_name)),
            ),
            ("AWSTraceHeader", message.trace_header.clone()),
        ];
        let is_wanted = |name: &str| {
            self.system_names
                .iter()
                .any(|wanted| wanted == "All" || wanted == name)
        };
        all.into_iter().filter(|(name, _)| is_wanted(name)).collect()
    }

    /// Other APIs can store characters that XML cannot hold.
    fn text(&self, bytes: &[u8]) -> String {
        let text = String::from_utf8_lossy(bytes);
        match self.call.protocol {
            Protocol::Json => text.into_owned(),
            Protocol::Query => content::replace_forbidden(text).into_owned(),
        }
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    ["All", "*", name].contains(&pattern)
        || pattern
            .strip_suffix(".*")
            .is_some_and(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_receive_with_an_unknown_outcome_is_repeated() {
        use ErrorCode::{NoLeader, OutcomeUnknown};
        for (failures, expected) in [
            (&[OutcomeUnknown, OutcomeUnknown][..], Ok(())),
            (&[OutcomeUnknown; 3], Err(OutcomeUnknown)),
            (&[NoLeader], Err(NoLeader)),
        ] {
            let mut failures = failures.iter().map(|&code| Error {
                code,
                message: String::new(),
            });
            let received = repeat_if_unknown(|| std::future::ready(failures.next().map_or(Ok(()), Err)));
            assert_eq!(received.await.map_err(|error| error.code), expected);
        }
    }
}
