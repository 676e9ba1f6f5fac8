//! A row of the table, and the message that it becomes.

use std::time::{Duration, UNIX_EPOCH};

use laneway_client::wire::queues::JobMessage;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};

/// The most that one round reads, and so also the largest row.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;

/// The first second that RFC 3339 cannot write.
const YEAR_10000_SECONDS: f64 = 253_402_300_800.0;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueName {
    pub(crate) kind: String,
    pub(crate) name: String,
}

impl QueueName {
    pub(crate) fn is_lane(&self) -> bool {
        self.kind == "lane"
    }
}

#[derive(Debug, Default)]
pub(crate) struct Row {
    pub(crate) id: i64,
    pub(crate) uid: String,
    /// Since 1970.
    pub(crate) created_seconds: f64,
    pub(crate) key: Option<String>,
    /// `None` if the row is too large to read.
    pub(crate) body: Option<String>,
    pub(crate) options: Option<String>,
}

/// A row as an item of a send or push.
#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) id: i64,
    pub(crate) json: Box<RawValue>,
    /// A push takes the trace context as a header of the request.
    pub(crate) traceparent: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LaneOptions {
    headers: Option<Value>,
    transaction_id: Option<String>,
    traceparent: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PushItem<'a> {
    queue: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<String>,
    payload: &'a RawValue,
    transaction_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<Value>,
}

impl Row {
    /// The error is for the row's `error` column.
    pub(crate) fn encode(mut self, queue: &QueueName) -> Result<Item, String> {
        let Some(body) = self.body.take() else {
            return Err(format!("the row has more than {BATCH_BYTES_MAX} bytes"));
        };
        let options: Option<Map<String, Value>> =
            serde_json::from_str(self.options.as_deref().unwrap_or("null"))
                .map_err(|_| "options must be a JSON object")?;
        let (id, options) = (self.id, options.unwrap_or_default());
        let (json, traceparent) = match queue.kind.as_str() {
            "message" => (to_raw_value(&self.message(body, options)?), None),
            "lane" => {
                let options: LaneOptions = parse(options)?;
                let item = PushItem {
                    queue: &queue.name,
                    partition: self.key,
                    payload: serde_json::from_str(&body)
                        .map_err(|error| format!("the body for a lane queue must be JSON: {error}"))?,
                    transaction_id: options
                        .transaction_id
                        .filter(|id| !id.is_empty())
                        .unwrap_or(self.uid),
                    headers: options.headers,
                };
                // The broker ignores a malformed context, but one that is no valid header would fail the
                // request.
                let is_valid =
                    |text: &String| text.len() <= 128 && text.bytes().all(|byte| byte.is_ascii_graphic());
                (to_raw_value(&item), options.traceparent.filter(is_valid))
            }
            _ => return Err("kind must be message or lane".to_owned()),
        };
        let json = json.map_err(|error| error.to_string())?;
        Ok(Item {
            id,
            json,
            traceparent,
        })
    }

    fn message(self, body: String, mut options: Map<String, Value>) -> Result<JobMessage, String> {
        if options.contains_key("groupId") || options.insert("body".to_owned(), body.into()).is_some() {
            return Err("options cannot have body or groupId: use the columns body and key".to_owned());
        }
        let mut message: JobMessage = parse(options)?;
        message.group_id = self.key;
        // The broker takes only one of them.
        if message.unique_key.is_none() && message.job_id.is_none() {
            message.dedup_id.get_or_insert(self.uid);
        }
        if let (Some(delay @ 1..), None) = (message.delay, &message.deliver_at) {
            let due = Duration::try_from_secs_f64(self.created_seconds + f64::from(delay)).ok();
            let due = due
                .filter(|due| due.as_secs_f64() < YEAR_10000_SECONDS)
                .ok_or("created_at is out of range")?;
            message.deliver_at = Some(humantime::format_rfc3339_micros(UNIX_EPOCH + due).to_string());
            message.delay = None;
        }
        Ok(message)
    }
}

fn parse<T: DeserializeOwned>(options: Map<String, Value>) -> Result<T, String> {
    serde_path_to_error::deserialize(Value::Object(options))
        .map_err(|error| format!("invalid options: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(kind: &str, body: &str, options: &str) -> Result<String, String> {
        let row = Row {
            uid: "u".to_owned(),
            created_seconds: 60.5,
            body: Some(body.to_owned()),
            options: Some(options.to_owned()),
            ..Row::default()
        };
        let (kind, name) = (kind.to_owned(), "q".to_owned());
        row.encode(&QueueName { kind, name })
            .map(|item| item.json.to_string())
    }

    #[test]
    fn options_become_fields_of_the_send() {
        let check =
            |kind, options, expected: &str| assert_eq!(encode(kind, "1.0", options).unwrap(), expected);
        check("message", "null", r#"{"body":"1.0","dedupId":"u"}"#);
        check("message", r#"{"dedupId":"d"}"#, r#"{"body":"1.0","dedupId":"d"}"#);
        check(
            "message",
            r#"{"uniqueKey":"k"}"#,
            r#"{"body":"1.0","uniqueKey":"k"}"#,
        );
        check(
            "message",
            r#"{"delay":"1h"}"#,
            r#"{"body":"1.0","deliverAt":"1970-01-01T01:01:00.500000Z","dedupId":"u"}"#,
        );
        check(
            "lane",
            r#"{"transactionId":""}"#,
            r#"{"queue":"q","payload":1.0,"transactionId":"u"}"#,
        );
    }

    #[test]
    fn bad_rows_say_what_is_wrong() {
        for (kind, body, options, expected) in [
            ("message", "", "[]", "JSON object"),
            ("message", "", r#"{"priority":"high"}"#, "priority"),
            ("message", "", r#"{"groupId":"g"}"#, "use the columns"),
            ("lane", "1", r#"{"delay":1}"#, "unknown field `delay`"),
            ("lane", "1}", "{}", "must be JSON"),
            ("topic", "1", "{}", "kind must be"),
        ] {
            let error = encode(kind, body, options).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
