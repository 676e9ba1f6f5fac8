//! Turns API responses into template values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use minijinja::Value;
use serde_json::value::RawValue;

#[derive(Debug)]
pub struct ApiResponse {
    pub status: u16,
    pub body: Vec<u8>,
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    pub(crate) status: u16,
    pub(crate) message: String,
}

type Responses = BTreeMap<String, Result<Value, Failure>>;

/// The API calls of one render. Each target is requested once.
pub(crate) struct Api<F> {
    request: F,
    responses: Mutex<Responses>,
}

impl<F: Fn(&str) -> Option<ApiResponse>> Api<F> {
    pub(crate) fn new(request: F) -> Self {
        Self {
            request,
            responses: Mutex::default(),
        }
    }

    pub(crate) fn get(&self, target: &str) -> Result<Value, Failure> {
        self.responses()
            .entry(target.to_owned())
            .or_insert_with(|| read((self.request)(target)))
            .clone()
    }

    /// The partitions that some response so far has left out: by number, and then the catalog.
    pub(crate) fn missing_partitions(&self) -> Vec<String> {
        let mut names = BTreeSet::new();
        for response in self.responses().values().flatten() {
            for name in list(response, "missingPartitions") {
                let name = name.to_string();
                names.insert((name.len(), name));
            }
        }
        names.into_iter().map(|(_, name)| name).collect()
    }

    /// The `damage` that some response so far has skipped.
    pub(crate) fn damage(&self) -> Option<Value> {
        let responses = self.responses();
        let mut all = responses
            .values()
            .flatten()
            .flat_map(|response| response.get_attr("damage"));
        all.find(|damage| !list(damage, "partitions").is_empty())
    }

    pub(crate) fn is_catalog_down(&self) -> bool {
        let status = self.get("/api/v1/raft/status").unwrap_or_default();
        let catalog = list(&status, "groups").into_iter().next().unwrap_or_default();
        catalog
            .get_attr("trouble")
            .is_ok_and(|text| text.as_str().is_some())
    }

    fn responses(&self) -> MutexGuard<'_, Responses> {
        self.responses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The items of a field, or none if it is absent.
pub(crate) fn list(object: &Value, field: &str) -> Vec<Value> {
    let items = object.get_attr(field).and_then(|items| items.try_iter());
    items.map(Iterator::collect).unwrap_or_default()
}

fn read(response: Option<ApiResponse>) -> Result<Value, Failure> {
    let failure = |status, message: &str| Failure {
        status,
        message: message.to_owned(),
    };
    let ApiResponse { status, body } =
        response.ok_or_else(|| failure(503, "the request did not complete"))?;
    if status >= 400 {
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        // The state store's routes put a code in `error`, and explain it in `detail`.
        let message = [&body["detail"], &body["error"], &body["error"]["message"]]
            .into_iter()
            .find_map(serde_json::Value::as_str);
        return Err(failure(status, message.unwrap_or("the request failed")));
    }
    serde_json::from_slice(&body)
        .and_then(|raw| convert(raw, DEPTH_MAX))
        .map_err(|error| failure(500, &error.to_string()))
}

/// Deeper than any response's own structure. It bounds the recursion into a user's value in any other field.
const DEPTH_MAX: usize = 32;

/// Payloads, KV values, topic filters and the results and progress of jobs stay JSON text, because parsing
/// would round their numbers and reject deep nesting. So does whatever lies more than `levels` deep.
fn convert(raw: &RawValue, levels: usize) -> serde_json::Result<Value> {
    let text = raw.get();
    match text.as_bytes().first() {
        Some(b'[' | b'{') if levels == 0 => Ok(text.into()),
        Some(b'[') => serde_json::from_str::<Vec<&RawValue>>(text)?
            .into_iter()
            .map(|item| convert(item, levels - 1))
            .collect(),
        Some(b'{') => {
            let mut fields = Vec::new();
            let object: BTreeMap<String, &RawValue> = serde_json::from_str(text)?;
            let is_kv_row = object.contains_key("key") && object.contains_key("version");
            let has_filter = object.contains_key("filterScope");
            let is_job = object.contains_key("messageId") && object.contains_key("endedAt");
            for (name, raw) in object {
                let is_payload = name == "payload"
                    || name == "data"
                    || (is_kv_row && name == "value")
                    || (has_filter && name == "filter")
                    || (is_job && (name == "result" || name == "progress"));
                fields.push((
                    name,
                    if is_payload {
                        raw.get().into()
                    } else {
                        convert(raw, levels - 1)?
                    },
                ));
            }
            Ok(Value::from_pairs(fields))
        }
        _ => serde_json::from_str(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_partitions_of_all_responses_are_merged() {
        let api = Api::new(|body: &str| {
            Some(ApiResponse {
                status: 200,
                body: body.into(),
            })
        });
        api.get("{}").unwrap();
        api.get(r#"{"missingPartitions":["10","catalog"]}"#).unwrap();
        api.get(r#"{"missingPartitions":["2","10"]}"#).unwrap();
        assert_eq!(api.missing_partitions(), ["2", "10", "catalog"]);
    }

    #[test]
    fn deep_value_in_any_field_does_not_overflow_the_stack() {
        let body = format!(r#"{{"a":1,"b":{}{}}}"#, "[".repeat(20_000), "]".repeat(20_000)).into();
        let value = read(Some(ApiResponse { status: 200, body })).unwrap();
        assert_eq!(value.get_attr("a").unwrap(), Value::from(1));
    }

    #[test]
    fn payloads_are_not_parsed() {
        let payload = format!("{}1.10000000000000000001{}", "[".repeat(500), "]".repeat(500));
        let body = format!(r#"{{"payload":{payload}}}"#).into();
        let value = read(Some(ApiResponse { status: 200, body })).unwrap();
        assert_eq!(value.get_attr("payload").unwrap().as_str(), Some(&*payload));

        let body = format!(r#"{{"messageId":"m","endedAt":null,"result":{payload}}}"#).into();
        let job = read(Some(ApiResponse { status: 200, body })).unwrap();
        assert_eq!(job.get_attr("result").unwrap().as_str(), Some(&*payload));
    }
}
