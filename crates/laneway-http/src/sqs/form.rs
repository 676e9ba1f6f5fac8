//! Turns the Query protocol's flat keys, such as `Attribute.1.Name`, into the JSON protocol's tree.

use percent_encoding::percent_decode;
use serde_json::{Map, Value};
use url::form_urlencoded;

use super::error::{Code, Result, invalid};
use super::params::{Params, VALUES_MAX, too_many_values};
use super::service::Service;
use crate::names::quoted;

/// Segments of the longest key in the service models. A longer key is unknown, and so ignored.
const DEPTH_MAX: usize = 8;

/// Parses the pairs of all `forms` together.
pub(crate) fn parse(service: Service, forms: &[&[u8]]) -> Result<Params> {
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
    let structure = if service == Service::Sqs { flat } else { wrapped };
    Params::of("the form", structure(root)?)
}

/// The last value of a key, not decoded. It serves to choose the service before the form is parsed.
pub(crate) fn find<'a>(forms: &[&'a [u8]], key: &str) -> Option<&'a [u8]> {
    let pairs = forms
        .iter()
        .flat_map(|form| form.split(|byte| *byte == b'&'))
        .take(VALUES_MAX);
    pairs
        .filter_map(|pair| pair.strip_prefix(key.as_bytes())?.strip_prefix(b"="))
        .last()
}

fn member<'a>(parent: &'a mut Value, name: &str) -> &'a mut Value {
    if !parent.is_object() {
        *parent = Value::Null;
    }
    &mut parent[name]
}

/// For SQS: replaces numbered members by lists and maps under their plural names.
fn flat(value: Value) -> Result<Value> {
    let Value::Object(members) = value else {
        return Ok(value);
    };
    let convert = |(name, value): (String, Value)| {
        Ok(match name.as_str() {
            "AttributeName"
            | "MessageAttributeName"
            | "MessageSystemAttributeName"
            | "TagKey"
            | "AWSAccountId" => (name + "s", list(value, flat)?.into()),
            "ActionName" => ("Actions".to_owned(), list(value, flat)?.into()),
            "Attribute" | "MessageAttribute" | "MessageSystemAttribute" => {
                (name + "s", map(list(value, flat)?, "Name", "Value")?)
            }
            "Tag" => (name + "s", map(list(value, flat)?, "Key", "Value")?),
            _ if name.ends_with("BatchRequestEntry") => ("Entries".to_owned(), list(value, flat)?.into()),
            _ => (name, value),
        })
    };
    members.into_iter().map(convert).collect()
}

/// For SNS, which wraps numbered members, as in `Tags.member.1.Key` and `Attributes.entry.1.key`.
fn wrapped(value: Value) -> Result<Value> {
    let Value::Object(members) = value else {
        return Ok(value);
    };
    let convert = |(name, mut value): (String, Value)| {
        let wrapper = value.as_object_mut();
        let Some(items) =
            wrapper.and_then(|wrapper| wrapper.remove("member").or_else(|| wrapper.remove("entry")))
        else {
            return Ok((name, value));
        };
        let items = list(items, wrapped)?;
        Ok(match name.as_str() {
            "Attributes" => (name, map(items, "key", "value")?),
            "MessageAttributes" => (name, map(items, "Name", "Value")?),
            "Tags" => (name, map(items, "Key", "Value")?),
            "PublishBatchRequestEntries" => ("Entries".to_owned(), items.into()),
            _ => (name, items.into()),
        })
    };
    members.into_iter().map(convert).collect()
}

/// Items in the order of their numbers. A single item may omit its number.
fn list(value: Value, structure: fn(Value) -> Result<Value>) -> Result<Vec<Value>> {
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

fn map(entries: Vec<Value>, key_name: &str, value_name: &str) -> Result<Value> {
    let mut map = Map::new();
    for entry in entries {
        let mut entry = Params::of("a map entry", entry)?;
        let key = entry.take_text(key_name)?.unwrap_or_default();
        if map.contains_key(&key) {
            return Err(invalid(format!("{} is given twice", quoted(&key))));
        }
        map.insert(key, entry.0.remove(value_name).unwrap_or_else(|| "".into()));
    }
    Ok(map.into())
}
