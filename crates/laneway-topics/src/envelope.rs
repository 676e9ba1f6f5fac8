//! What a subscriber gets: the message itself, or the JSON envelope of Amazon SNS.

use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use laneway_node::messages::{Attribute, NewMessage};
use serde_json::{Map, Value, json};

use crate::record::{Delivery, Notification};
use crate::topics::Topics;
use crate::types::is_fifo;

/// Verifiers trust only Amazon's certificates, so a real signature would be of no use. Parsers need the field.
const SIGNATURE: &str = "dW5zaWduZWQ=";

impl Topics {
    /// The message for a subscribed queue or a dead-letter queue.
    pub(crate) fn for_queue(&self, delivery: Delivery<'_>, raw: bool, is_fifo_queue: bool) -> NewMessage {
        let notification = delivery.notification;
        let message = &notification.record.message;
        let text = message.queue_body.as_ref().unwrap_or(&message.body);
        let mut copy = NewMessage {
            sender: message.sender.clone(),
            trace_header: message.trace_header.clone(),
            ..NewMessage::default()
        };
        if raw {
            copy.body = notification.raw_body.get_or_init(|| text.clone().into()).clone();
            copy.attributes.clone_from(&message.attributes);
        } else {
            let build = || self.envelope_start(notification, text);
            copy.body = finish_envelope(delivery, notification.envelope_start.get_or_init(build));
        }
        if is_fifo_queue && is_fifo(&notification.record.topic) {
            copy.group_id.clone_from(&message.group_id);
            copy.dedup_id.clone_from(&message.dedup_id);
        } else {
            copy.tenant.clone_from(&message.group_id);
        }
        copy
    }

    /// The headers and body of a POST.
    pub(crate) fn for_url(&self, delivery: Delivery<'_>, url: &str) -> (Vec<(&'static str, String)>, Bytes) {
        let Delivery { notification, target } = delivery;
        let (record, message) = (&notification.record, &notification.record.message);
        let mut headers = vec![
            ("x-amz-sns-message-id", notification.stamp.id.to_string()),
            ("x-amz-sns-topic-arn", self.topic_arn(&record.topic)),
        ];
        if let Some(token) = &record.token {
            headers.push(("x-amz-sns-message-type", "SubscriptionConfirmation".to_owned()));
            return (headers, self.confirmation(notification, token));
        }
        let arn = self.subscription_arn(&record.topic, target.subscription);
        headers.push(("x-amz-sns-message-type", "Notification".to_owned()));
        headers.push(("x-amz-sns-subscription-arn", arn));
        let is_https = url
            .get(..6)
            .is_some_and(|start| start.eq_ignore_ascii_case("https:"));
        let own = if is_https {
            &message.https_body
        } else {
            &message.http_body
        };
        let text = own.as_ref().unwrap_or(&message.body);
        if target.raw {
            headers.push(("x-amz-sns-rawdelivery", "true".to_owned()));
            return (headers, text.clone().into());
        }
        let start = self.envelope_start(notification, text);
        (headers, finish_envelope(delivery, &start))
    }

    fn origin<'a>(&'a self, notification: &'a Notification) -> &'a str {
        match notification.record.origin.as_str() {
            "" => &self.0.options.origin,
            origin => origin,
        }
    }

    fn common_fields(&self, notification: &Notification, kind: &str, text: &str) -> Value {
        let (topic, stamp) = (&notification.record.topic, notification.stamp);
        let published = SystemTime::UNIX_EPOCH + Duration::from_micros(stamp.published.0);
        let mut fields = json!({
            "Type": kind,
            "MessageId": stamp.id.to_string(),
            "TopicArn": self.topic_arn(topic),
            "Message": text,
            "Timestamp": humantime::format_rfc3339_millis(published).to_string(),
        });
        if is_fifo(topic) {
            fields["SequenceNumber"] = stamp.seq.to_string().into();
        } else {
            fields["SignatureVersion"] = "1".into();
            fields["Signature"] = SIGNATURE.into();
            fields["SigningCertURL"] = format!("{}/unsigned.pem", self.origin(notification)).into();
        }
        fields
    }

    /// The envelope up to the place in `UnsubscribeURL` where the subscription's id goes.
    fn envelope_start(&self, notification: &Notification, text: &str) -> Vec<u8> {
        let message = &notification.record.message;
        let mut fields = self.common_fields(notification, "Notification", text);
        if let Some(subject) = &message.subject {
            fields["Subject"] = subject.as_str().into();
        }
        if !message.attributes.is_empty() {
            let attributes: Map<_, _> = message.attributes.iter().map(attribute).collect();
            fields["MessageAttributes"] = attributes.into();
        }
        let (origin, arn) = (
            self.origin(notification),
            self.topic_arn(&notification.record.topic),
        );
        let url = format!("{origin}/?Action=Unsubscribe&SubscriptionArn={arn}:");
        let mut start = serde_json::to_vec(&fields).expect("JSON serializes");
        // Each pop reopens what was just closed: first the object, then the URL's string.
        start.pop();
        start.extend_from_slice(br#","UnsubscribeURL":"#);
        serde_json::to_writer(&mut start, &url).expect("a string serializes");
        start.pop();
        start
    }

    fn confirmation(&self, notification: &Notification, token: &str) -> Bytes {
        let (origin, arn) = (
            self.origin(notification),
            self.topic_arn(&notification.record.topic),
        );
        let text = format!(
            "To confirm the subscription to the topic {arn}, visit the SubscribeURL of this message."
        );
        let mut fields = self.common_fields(notification, "SubscriptionConfirmation", &text);
        fields["Token"] = token.into();
        fields["SubscribeURL"] =
            format!("{origin}/?Action=ConfirmSubscription&TopicArn={arn}&Token={token}").into();
        fields.to_string().into()
    }
}

fn finish_envelope(delivery: Delivery<'_>, start: &[u8]) -> Bytes {
    let id = delivery.target.subscription.to_string();
    [start, id.as_bytes(), br#""}"#].concat().into()
}

fn attribute(attribute: &Attribute) -> (String, Value) {
    let kind = attribute.data_type.as_deref().unwrap_or("String");
    let value = if kind.starts_with("Binary") {
        STANDARD.encode(&attribute.value)
    } else {
        String::from_utf8_lossy(&attribute.value).into_owned()
    };
    (attribute.name.clone(), json!({ "Type": kind, "Value": value }))
}
