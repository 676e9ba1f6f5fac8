//! The attributes of SNS that affect delivery. Its adapter stores them in the metadata, as they were given.

use std::collections::BTreeMap;

use laneway_node::bounded_json;
use serde_json::Value;

use crate::topics::Topics;
use crate::types::{Subscription, TopicRef};

const DELIVERY_POLICY: &str = "sns.DeliveryPolicy";
const SIGNATURE_VERSION: &str = "sns.SignatureVersion";

const DEFAULT_CONTENT_TYPE: &str = "text/plain; charset=UTF-8";

impl Topics {
    /// `None` unless it was set.
    pub(crate) fn signature_version(&self, topic: &TopicRef) -> Option<String> {
        let directory = self.directory();
        directory
            .topic(topic)?
            .value
            .settings
            .metadata
            .get(SIGNATURE_VERSION)
            .cloned()
    }

    /// The `Content-Type` of the POSTs to a subscription's URL.
    pub(crate) fn content_type(&self, subscription: &Subscription) -> String {
        let of_topic = || {
            let topic = self.directory().topic(&subscription.topic)?.clone().value;
            content_type(&topic.settings.metadata, "/http/defaultRequestPolicy")
        };
        content_type(&subscription.settings.metadata, "/requestPolicy")
            .or_else(of_topic)
            .unwrap_or_else(|| DEFAULT_CONTENT_TYPE.to_owned())
    }
}

/// Whether the text can be sent as a `Content-Type`.
pub fn is_content_type(text: &str) -> bool {
    text.len() <= 256 && text.contains('/') && text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
}

fn content_type(metadata: &BTreeMap<String, String>, pointer: &str) -> Option<String> {
    let policy: Value = bounded_json::parse(metadata.get(DELIVERY_POLICY)?.as_bytes()).ok()?;
    let text = policy.pointer(pointer)?.get("headerContentType")?.as_str()?;
    // Release 0.3 stored any value.
    is_content_type(text).then(|| text.to_owned())
}
