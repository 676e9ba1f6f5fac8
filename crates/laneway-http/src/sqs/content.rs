//! What a message may hold: its characters, typed attributes and size, and their MD5 digests.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine};
use laneway_node::messages::Attribute;
use md5::{Digest, Md5};
use serde_json::Value;

use super::error::{Code, Result, invalid};
use super::params::Params;
use crate::names::quoted;

/// Of one message, and of a whole batch.
pub(crate) const MESSAGE_BYTES_MAX: u32 = 1 << 20;
pub(super) const DELAY_SECONDS_MAX: u32 = 900;
pub(super) const WAIT_SECONDS_MAX: u32 = 20;

pub(crate) const GROUP_ID: &str = "MessageGroupId";
pub(crate) const DEDUP_ID: &str = "MessageDeduplicationId";

const TYPE_CHARS_MAX: usize = 256;
const ID_BYTES_MAX: usize = 128;

/// SQS allows the characters that XML 1.0 can hold.
fn is_forbidden(c: char) -> bool {
    c < ' ' && !matches!(c, '\t' | '\n' | '\r') || matches!(c, '\u{fffe}' | '\u{ffff}')
}

pub(crate) fn is_allowed_text(text: &str) -> bool {
    !text.contains(is_forbidden)
}

pub(super) fn replace_forbidden(text: Cow<'_, str>) -> Cow<'_, str> {
    if is_allowed_text(&text) {
        text
    } else {
        text.replace(is_forbidden, "\u{fffd}").into()
    }
}

/// A group, deduplication or receive attempt id.
pub(crate) fn take_id(params: &mut Params, name: &str) -> Result<Option<String>> {
    match params.take_text(name)? {
        Some(id)
            if !(1..=ID_BYTES_MAX).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_graphic()) =>
        {
            Err(invalid(format!(
                "{name} must be 1 to {ID_BYTES_MAX} printable ASCII characters without spaces"
            )))
        }
        id => Ok(id),
    }
}

/// `body` is the name of the parameter that holds an entry's body.
pub(crate) fn check_size(entries: &[Params], body: &str, bytes_max: u32, code: Code) -> Result<()> {
    let bytes: usize = entries.iter().map(|entry| declared_bytes(entry, body)).sum();
    if bytes > bytes_max as usize {
        return Err(code.with(format!(
            "bodies and attributes have {bytes} bytes, and the limit is {bytes_max}"
        )));
    }
    Ok(())
}

/// The size of a message that has not been validated yet.
pub(super) fn declared_bytes(Params(message): &Params, body: &str) -> usize {
    let length = |value: &Value| value.as_str().map_or(0, str::len);
    let attributes = message
        .get("MessageAttributes")
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let attributes = attributes.map(|(name, value)| {
        let base64 = value["BinaryValue"]
            .as_str()
            .unwrap_or_default()
            .trim_end_matches('=');
        name.len() + length(&value["DataType"]) + length(&value["StringValue"]) + base64.len() * 3 / 4
    });
    message.get(body).map_or(0, length) + attributes.sum::<usize>()
}

/// The engine checks their number and the length of their names.
pub(crate) fn take_attributes(params: &mut Params, name: &str) -> Result<Vec<Attribute>> {
    params
        .map(name)?
        .into_iter()
        .map(|(name, value)| parse_attribute(name, value))
        .collect()
}

fn parse_attribute(name: String, value: Value) -> Result<Attribute> {
    let needs = |what: &str| invalid(format!("message attribute {} needs {what}", quoted(&name)));
    if !is_attribute_name(&name) {
        return Err(needs(
            "a name of letters, digits, '_', '-' and single inner dots that does not begin with aws. or amazon.",
        ));
    }
    let mut fields = Params::of("a message attribute", value)?;
    let data_type = fields.take_text("DataType")?.unwrap_or_default();
    if data_type.chars().nth(TYPE_CHARS_MAX).is_some() || !is_allowed_text(&data_type) {
        return Err(needs(&format!(
            "a DataType of at most {TYPE_CHARS_MAX} printable characters"
        )));
    }
    let mut take = |field| {
        fields
            .take_text(field)
            .map(|text| text.filter(|text| !text.is_empty()))
    };
    let value = match (
        data_type.split('.').next(),
        take("StringValue")?,
        take("BinaryValue")?,
    ) {
        (Some("String"), Some(text), None) if is_allowed_text(&text) => text.into_bytes(),
        (Some("Number"), Some(text), None) if text.parse().is_ok_and(f64::is_finite) => text.into_bytes(),
        (Some("Binary"), None, Some(text)) => BASE64_STANDARD
            .decode(text)
            .map_err(|_| needs("a BinaryValue in base64"))?,
        (Some("String"), ..) => return Err(needs("one non-empty StringValue without control characters")),
        (Some("Number"), ..) => return Err(needs("one StringValue that is a number")),
        (Some("Binary"), ..) => return Err(needs("one non-empty BinaryValue")),
        _ => return Err(needs("the DataType String, Number or Binary")),
    };
    Ok(Attribute {
        name,
        data_type: Some(data_type),
        value: value.into(),
    })
}

fn is_attribute_name(name: &str) -> bool {
    let is_word =
        |word: &str| !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "_-".contains(c));
    let is_reserved =
        |(first, _): (&str, &str)| first.eq_ignore_ascii_case("aws") || first.eq_ignore_ascii_case("amazon");
    name.split('.').all(is_word) && !name.split_once('.').is_some_and(is_reserved)
}

/// Attributes sent through other APIs have no type, and are strings.
pub(super) fn data_type(attribute: &Attribute) -> &str {
    attribute.data_type.as_deref().unwrap_or("String")
}

pub(super) fn is_binary(attribute: &Attribute) -> bool {
    data_type(attribute).starts_with("Binary")
}

pub(super) fn body_md5(body: &[u8]) -> String {
    hex::encode(Md5::digest(body))
}

pub(super) fn attributes_md5(attributes: &[Attribute]) -> Option<String> {
    fn length_prefixed(md5: &mut Md5, bytes: &[u8]) {
        md5.update(
            u32::try_from(bytes.len())
                .expect("requests are limited to a few MiB")
                .to_be_bytes(),
        );
        md5.update(bytes);
    }
    let mut sorted: Vec<_> = attributes.iter().collect();
    sorted.sort_by_key(|attribute| &attribute.name);
    let mut md5 = Md5::new();
    for attribute in sorted {
        length_prefixed(&mut md5, attribute.name.as_bytes());
        length_prefixed(&mut md5, data_type(attribute).as_bytes());
        md5.update([if is_binary(attribute) { 2 } else { 1 }]);
        length_prefixed(&mut md5, &attribute.value);
    }
    (!attributes.is_empty()).then(|| hex::encode(md5.finalize()))
}
