//! What a subscriber gets: the message itself, or the JSON envelope of Amazon SNS.

use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use laneway_node::messages::{Attribute, Error, NewMessage};
use serde_json::{Map, Value, json};

use crate::record::{Delivery, Notification};
use crate::topics::Topics;
use crate::types::{TopicRef, is_fifo};

/// Parsers need the field also in an envelope that is not signed.
pub(crate) const NO_SIGNATURE: &str = "dW5zaWduZWQ=";

/// Who gets an envelope, and the project of its topic.
#[derive(Clone, Copy)]
enum Receiver<'a> {
    Queue(&'a str),
    Url(&'a str),
}

impl Topics {
    /// The message for a subscribed queue or a dead-letter queue, without its group.
    pub(crate) async fn for_queue(
        &self,
        project: &str,
        delivery: Delivery<'_>,
        raw: bool,
    ) -> Result<NewMessage, Error> {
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
            let build = || Box::pin(self.envelope_start(Receiver::Queue(project), notification, text));
            copy.body = finish_envelope(
                delivery,
                notification.envelope_start.get_or_try_init(build).await?,
            );
        }
        Ok(copy)
    }

    /// The headers and body of a POST.
    pub(crate) async fn for_url(
        &self,
        project: &str,
        delivery: Delivery<'_>,
        url: &str,
    ) -> Result<(Vec<(&'static str, String)>, Bytes), Error> {
        let Delivery { notification, target } = delivery;
        let (record, message) = (&notification.record, &notification.record.message);
        let mut headers = vec![
            ("x-amz-sns-message-id", notification.stamp.id.to_string()),
            ("x-amz-sns-topic-arn", self.topic_arn(&record.topic)),
        ];
        if let Some(token) = &record.token {
            headers.push(("x-amz-sns-message-type", "SubscriptionConfirmation".to_owned()));
            return Ok((headers, self.confirmation(project, notification, token).await?));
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
            return Ok((headers, text.clone().into()));
        }
        let start = self
            .envelope_start(Receiver::Url(project), notification, text)
            .await?;
        Ok((headers, finish_envelope(delivery, &start)))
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
        }
        fields
    }

    /// An RSA signature costs far more than a copy. So a queue gets one only if SNS is in use: the message
    /// was published through its API, which gives it an origin, or the topic has a `SignatureVersion`.
    async fn add_signature(
        &self,
        receiver: Receiver<'_>,
        notification: &Notification,
        fields: &mut Value,
    ) -> Result<(), Error> {
        let (record, origin) = (&notification.record, self.origin(notification));
        if is_fifo(&record.topic) {
            return Ok(());
        }
        let (Receiver::Queue(project) | Receiver::Url(project)) = receiver;
        let version = self.signature_version(&TopicRef::new(project, &record.topic));
        // A queue gets copies only from the topics of its own project.
        let named_project = matches!(receiver, Receiver::Url(_)).then_some(project);
        if named_project.is_some() || version.is_some() || !record.origin.is_empty() {
            let is_version_2 = version.as_deref() == Some("2");
            return self.sign(fields, named_project, is_version_2, origin).await;
        }
        fields["SignatureVersion"] = "1".into();
        fields["Signature"] = NO_SIGNATURE.into();
        fields["SigningCertURL"] = format!("{origin}/unsigned.pem").into();
        Ok(())
    }

    /// The envelope up to the place in `UnsubscribeURL` where the subscription's id goes.
    async fn envelope_start(
        &self,
        receiver: Receiver<'_>,
        notification: &Notification,
        text: &str,
    ) -> Result<Vec<u8>, Error> {
        let message = &notification.record.message;
        let mut fields = self.common_fields(notification, "Notification", text);
        if let Some(subject) = &message.subject {
            fields["Subject"] = subject.as_str().into();
        }
        self.add_signature(receiver, notification, &mut fields).await?;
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
        Ok(start)
    }

    async fn confirmation(
        &self,
        project: &str,
        notification: &Notification,
        token: &str,
    ) -> Result<Bytes, Error> {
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
        self.add_signature(Receiver::Url(project), notification, &mut fields)
            .await?;
        Ok(fields.to_string().into())
    }
}

fn finish_envelope(delivery: Delivery<'_>, start: &[u8]) -> Bytes {
    let id = delivery.target.subscription.to_string();
    [start, id.as_bytes(), br#""}"#].concat().into()
}

fn attribute(attribute: &Attribute) -> (String, Value) {
    let kind = attribute.data_type.as_deref().unwrap_or("String");
    (
        attribute.name.clone(),
        json!({ "Type": kind, "Value": attribute_text(attribute) }),
    )
}

/// A binary value is in Base64.
pub(crate) fn attribute_text(attribute: &Attribute) -> String {
    if attribute
        .data_type
        .as_ref()
        .is_some_and(|kind| kind.starts_with("Binary"))
    {
        STANDARD.encode(&attribute.value)
    } else {
        String::from_utf8_lossy(&attribute.value).into_owned()
    }
}
