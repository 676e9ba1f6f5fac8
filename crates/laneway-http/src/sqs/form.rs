//! Turns the Query protocol's flat keys, such as `Attribute.1.Name`, into the JSON protocol's tree.

use percent_encoding::percent_decode;
use serde_json::{Map, Value};
use url::form_urlencoded;

use super::error::{Code, Result, invalid};
use super::params::{Params, VALUES_MAX, too_many_values};
use crate::names::quoted;

/// Segments of the longest key in the service model. A longer key is unknown, and so ignored.
const DEPTH_MAX: usize = 7;

/// Parses the pairs of all `forms` together.
pub(super) fn parse(forms: &[&[u8]]) -> Result<Params> {
    let mut root = Value::Object(Map::new());
    for (count, pair) in forms
        .iter()
        .flat_map(|form| form.split(|byte| *byte == b'&'))
        .enumerate()
    {
        if count > VALUES_MAX {
            return Err(too_many_values());
        }
        let Some((key, value)) = form_urlencoded::parse(pair).next() else {
            continue;
        };
        // The form decoder replaces invalid UTF-8, which would corrupt a message silently.
        if value.contains(char::REPLACEMENT_CHARACTER) && percent_decode(pair).decode_utf8().is_err() {
            let code = if key.ends_with("MessageBody") {
                Code::InvalidMessageContents
            } else {
                Code::InvalidParameterValue
            };
            return Err(code.with(format!("the value of {} is not UTF-8", quoted(&key))));
        }
        if key.split('.').nth(DEPTH_MAX).is_none() {
            *key.split('.').fold(&mut root, member) = value.into();
        }
    }
    Params::of("the form", structure(root)?)
}

fn member<'a>(parent: &'a mut Value, name: &str) -> &'a mut Value {
    if !parent.is_object() {
        *parent = Value::Null;
    }
    &mut parent[name]
}

/// Replaces numbered members by lists and maps under their plural names.
fn structure(value: Value) -> Result<Value> {
    let Value::Object(members) = value else {
        return Ok(value);
    };
    let convert = |(name, value): (String, Value)| {
        Ok(match name.as_str() {
            "AttributeName"
            | "MessageAttributeName"
            | "MessageSystemAttributeName"
            | "TagKey"
            | "AWSAccountId" => (name + "s", list(value)?.into()),
            "ActionName" => ("Actions".to_owned(), list(value)?.into()),
            "Attribute" | "MessageAttribute" | "MessageSystemAttribute" => (name + "s", map(value, "Name")?),
            "Tag" => (name + "s", map(value, "Key")?),
            _ if name.ends_with("BatchRequestEntry") => ("Entries".to_owned(), list(value)?.into()),
            _ => (name, value),
        })
    };
    members.into_iter().map(convert).collect()
}

/// Items in the order of their numbers. A single item may omit its number.
fn list(value: Value) -> Result<Vec<Value>> {
    let mut items: Vec<_> = match value {
        Value::String(text) if text.is_empty() => Vec::new(),
        Value::Object(items) if items.keys().any(|key| key.parse::<u64>().is_ok()) => {
            items.into_iter().collect()
        }
        single => return Ok(vec![structure(single)?]),
    };
    items.sort_by_cached_key(|(number, _)| number.parse::<u64>().ok());
    items.into_iter().map(|(_, item)| structure(item)).collect()
}

fn map(value: Value, key_name: &str) -> Result<Value> {
    let mut map = Map::new();
    for entry in list(value)? {
        let mut entry = Params::of("a map entry", entry)?;
        let key = entry.take_text(key_name)?.unwrap_or_default();
        if map.contains_key(&key) {
            return Err(invalid(format!("{} is given twice", quoted(&key))));
        }
        map.insert(key, entry.0.remove("Value").unwrap_or_else(|| "".into()));
    }
    Ok(map.into())
}
