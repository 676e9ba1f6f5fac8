//! The headers of a delivery.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use laneway_core::time::WallTime;
use laneway_node::messages::Message;
use laneway_node::spans::TRACEPARENT;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use ring::hmac;

/// Bytes outside ASCII are always escaped too.
const ESCAPED_IN_VALUES: &AsciiSet = &CONTROLS.add(b'%');
const ESCAPED_IN_PADDED_VALUES: &AsciiSet = &ESCAPED_IN_VALUES.add(b' ');
const ESCAPED_IN_NAMES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

pub(crate) fn for_message(
    queue: &str,
    message: &Message,
    key: Option<&hmac::Key>,
    prefix: &str,
) -> HeaderMap {
    let mut map = HeaderMap::new();
    append(&mut map, "content-type", content_type(&message.body));
    // The client would omit it for an empty body, which some servers reject.
    append(&mut map, "content-length", message.body.len().to_string());
    append(&mut map, "laneway-message-id", message.id.to_string());
    append(&mut map, "laneway-queue", queue);
    append(
        &mut map,
        "laneway-receive-count",
        message.receive_count.to_string(),
    );
    append(&mut map, "laneway-sent-at", rfc3339(message.sent));
    if let Some(group) = &message.group_id {
        append(&mut map, "laneway-group-id", group);
    }
    if let Some(parent) = message.trace_parent() {
        append(&mut map, TRACEPARENT, parent.to_string());
    }
    if let Some(key) = key {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        append(
            &mut map,
            "laneway-signature",
            signature(key, now.as_secs(), &message.body),
        );
    }
    for attribute in &message.attributes {
        append(
            &mut map,
            &format!("laneway-attr-{}", attribute.name),
            &attribute.value,
        );
    }
    if let Some(info) = &message.dead_letter {
        let name = |name| format!("laneway-attr-{prefix}{name}");
        append(&mut map, &name("sourceQueue"), info.source.to_string());
        append(&mut map, &name("deadLetteredAt"), rfc3339(info.at));
        append(&mut map, &name("deadLetterReason"), &info.reason);
    }
    map
}

/// Percent-encodes what a header cannot carry, so any value arrives whole and none can end its line.
fn append(map: &mut HeaderMap, name: &str, value: impl AsRef<[u8]>) {
    let value = value.as_ref();
    // Receivers strip the spaces around a value.
    let is_padded = value.starts_with(b" ") || value.ends_with(b" ");
    let escaped = if is_padded {
        ESCAPED_IN_PADDED_VALUES
    } else {
        ESCAPED_IN_VALUES
    };
    let name = percent_encode(name.as_bytes(), ESCAPED_IN_NAMES).to_string();
    map.append(
        HeaderName::try_from(name).expect("attribute names are short, and escaped to token characters"),
        HeaderValue::try_from(percent_encode(value, escaped).to_string()).expect("it is printable ASCII"),
    );
}

pub(crate) fn signature(key: &hmac::Key, unix_seconds: u64, body: &[u8]) -> String {
    let mut context = hmac::Context::with_key(key);
    context.update(format!("{unix_seconds}.").as_bytes());
    context.update(body);
    format!("t={unix_seconds},v1={}", hex::encode(context.sign()))
}

/// Web frameworks parse a JSON body only when it is labelled as one.
fn content_type(body: &[u8]) -> &'static str {
    let is_json = |text: &str| {
        text.trim_start().starts_with(['{', '['])
            && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
    };
    match str::from_utf8(body) {
        Ok(text) if is_json(text) => "application/json",
        Ok(_) => "text/plain; charset=utf-8",
        Err(_) => "application/octet-stream",
    }
}

fn rfc3339(time: WallTime) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_micros(time.0)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_openssl() {
        // printf 1700000000.hello | openssl dgst -sha256 -hmac secret
        let expected = "t=1700000000,v1=47b1df0ab12338b2685470b0d2b37033add7c3b2bc8172f313e77413f1bb78c8";
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"secret");
        assert_eq!(signature(&key, 1_700_000_000, b"hello"), expected);
    }

    #[test]
    fn every_byte_survives_in_a_value() {
        for byte in 0..=u8::MAX {
            let (mut map, value) = (HeaderMap::new(), [byte, b'4', b'1', byte]);
            append(&mut map, "a", value);
            let text = map["a"].to_str().unwrap().trim();
            assert_eq!(
                percent_encoding::percent_decode_str(text).collect::<Vec<_>>(),
                value
            );
        }
    }
}
