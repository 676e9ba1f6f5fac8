//! Turns API responses into template values.

use std::collections::BTreeMap;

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

pub(crate) fn read(response: Option<ApiResponse>) -> Result<Value, Failure> {
    let failure = |status, message: &str| Failure {
        status,
        message: message.to_owned(),
    };
    let ApiResponse { status, body } =
        response.ok_or_else(|| failure(503, "the request did not complete"))?;
    if status >= 400 {
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = body["error"]
            .as_str()
            .or_else(|| body["error"]["message"].as_str());
        return Err(failure(status, message.unwrap_or("the request failed")));
    }
    serde_json::from_slice(&body)
        .and_then(convert)
        .map_err(|error| failure(500, &error.to_string()))
}

/// Payloads stay JSON text, because parsing would round their numbers and reject deep nesting.
fn convert(raw: &RawValue) -> serde_json::Result<Value> {
    let text = raw.get();
    match text.as_bytes().first() {
        Some(b'[') => serde_json::from_str::<Vec<&RawValue>>(text)?
            .into_iter()
            .map(convert)
            .collect(),
        Some(b'{') => {
            let mut fields = Vec::new();
            for (name, raw) in serde_json::from_str::<BTreeMap<String, &RawValue>>(text)? {
                let is_payload = name == "payload" || name == "data";
                fields.push((
                    name,
                    if is_payload {
                        raw.get().into()
                    } else {
                        convert(raw)?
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
    fn payloads_are_not_parsed() {
        let payload = format!("{}1.10000000000000000001{}", "[".repeat(500), "]".repeat(500));
        let body = format!(r#"{{"payload":{payload}}}"#).into();
        let value = read(Some(ApiResponse { status: 200, body })).unwrap();
        assert_eq!(value.get_attr("payload").unwrap().as_str(), Some(&*payload));
    }
}
