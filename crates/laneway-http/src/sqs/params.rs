//! Typed access to a request's parameters. Methods that return owned values remove them, so bodies are not
//! copied.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use laneway_node::bounded_json;
use serde_json::{Map, Value};

use super::error::{Code, Error, Result, invalid, missing};

/// Values in one request. A full batch has about 500.
pub(super) const VALUES_MAX: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct Params(pub(crate) Map<String, Value>);

impl Params {
    pub(crate) fn from_json(body: &[u8]) -> Result<Self> {
        if body.len() > VALUES_MAX && count_values(body) > VALUES_MAX {
            return Err(too_many_values());
        }
        let value = bounded_json::parse(body).map_err(|error| {
            let message = format!("invalid JSON: {error}");
            // serde_json reports an unpaired surrogate only through its text.
            if message.contains("hex escape") {
                Code::InvalidMessageContents.with(message)
            } else {
                invalid(message)
            }
        })?;
        Self::of("the input", value)
    }

    pub(super) fn of(name: &str, value: Value) -> Result<Self> {
        match value {
            Value::Object(members) => Ok(Self(members)),
            _ => Err(invalid(format!("{name} must be an object"))),
        }
    }

    pub(crate) fn text(&self, name: &str) -> Result<Option<&str>> {
        let value = self.0.get(name).filter(|value| !value.is_null());
        value
            .map(|value| value.as_str().ok_or_else(|| not_text(name)))
            .transpose()
    }

    /// Text that must be present and not empty.
    pub(crate) fn required(&self, name: &str) -> Result<&str> {
        self.text(name)?
            .filter(|text| !text.is_empty())
            .ok_or_else(|| missing(name))
    }

    pub(crate) fn take_text(&mut self, name: &str) -> Result<Option<String>> {
        let value = self.0.remove(name).filter(|value| !value.is_null());
        value.map(|value| into_text(name, value)).transpose()
    }

    pub(crate) fn integer(&self, name: &str, range: RangeInclusive<u32>) -> Result<Option<u32>> {
        let number = match self.0.get(name) {
            None | Some(Value::Null) => return Ok(None),
            Some(Value::String(text)) => text.parse().ok(),
            Some(other) => other.as_u64().and_then(|number| u32::try_from(number).ok()),
        };
        match number {
            Some(number) if range.contains(&number) => Ok(Some(number)),
            _ => Err(invalid(out_of_range(name, &range))),
        }
    }

    pub(super) fn list(&mut self, name: &str) -> Result<Vec<Value>> {
        match self.take_collection(name) {
            None => Ok(Vec::new()),
            Some(Value::Array(items)) => Ok(items),
            Some(_) => Err(invalid(format!("{name} must be a list"))),
        }
    }

    pub(crate) fn text_list(&mut self, name: &str) -> Result<Vec<String>> {
        self.list(name)?
            .into_iter()
            .map(|item| into_text(name, item))
            .collect()
    }

    pub(crate) fn map(&mut self, name: &str) -> Result<Map<String, Value>> {
        let map = self.take_collection(name).map(|value| Self::of(name, value));
        Ok(map.transpose()?.unwrap_or_default().0)
    }

    /// Numbers and booleans count as their text, because untyped SDKs pass them through.
    pub(crate) fn text_map(&mut self, name: &str) -> Result<BTreeMap<String, String>> {
        let entries = self.map(name)?.into_iter().map(|(key, value)| match value {
            Value::Number(_) | Value::Bool(_) => Ok((key, value.to_string())),
            _ => Ok((key, into_text(name, value)?)),
        });
        entries.collect()
    }

    /// The Query protocol writes an empty collection as a bare key.
    fn take_collection(&mut self, name: &str) -> Option<Value> {
        self.0
            .remove(name)
            .filter(|value| !value.is_null() && value != "")
    }
}

/// Whether `text` is 1 to 80 of `A-Z a-z 0-9 _ -`, as queue names, batch entry ids and permission labels are.
pub(super) fn is_identifier(text: &str) -> bool {
    (1..=80).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

pub(crate) fn out_of_range(name: &str, range: &RangeInclusive<u32>) -> String {
    format!(
        "{name} must be an integer from {} to {}",
        range.start(),
        range.end()
    )
}

pub(super) fn too_many_values() -> Error {
    invalid(format!("a request can have at most {VALUES_MAX} values"))
}

fn not_text(name: &str) -> Error {
    invalid(format!("expected a string in {name}"))
}

fn into_text(name: &str, value: Value) -> Result<String> {
    match value {
        Value::String(text) => Ok(text),
        _ => Err(not_text(name)),
    }
}

/// Counted before parsing, because a tree of tiny values takes many times the memory of its text.
fn count_values(json: &[u8]) -> usize {
    let (mut bytes, mut in_string, mut count) = (json.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => in_string = !in_string,
            b',' | b'[' | b'{' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}
