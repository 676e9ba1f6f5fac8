//! Writes the JSON protocol's tree as the Query protocol's XML.

use std::io;

use quick_xml::escape::escape;
use quick_xml::events::BytesText;
use serde_json::{Value, json};

use super::content::replace_forbidden;
use super::service::Service;

type Writer = quick_xml::Writer<Vec<u8>>;

/// The element `<action>Response` with these children. Null ones are omitted.
pub(super) fn document(service: Service, action: &str, children: [(&str, Value); 2]) -> Vec<u8> {
    let mut writer = Writer::new(br#"<?xml version="1.0" encoding="UTF-8"?>"#.to_vec());
    writer
        .create_element(format!("{action}Response"))
        .with_attribute(("xmlns", service.namespace()))
        .write_inner_content(|writer| {
            children.iter().try_for_each(|(name, value)| match service {
                Service::Sqs => element(writer, action, name, value),
                Service::Sns | Service::Sts => wrapped_element(writer, name, value),
            })
        })
        .expect("writing to memory cannot fail");
    writer.into_inner()
}

fn element(writer: &mut Writer, action: &str, name: &str, value: &Value) -> io::Result<()> {
    match value {
        Value::Null => Ok(()),
        Value::String(value) => text(writer, name, value),
        Value::Bool(_) | Value::Number(_) => text(writer, name, &value.to_string()),
        Value::Array(items) => {
            let item_name = match name {
                "QueueUrls" | "queueUrls" => "QueueUrl",
                "Messages" => "Message",
                "Failed" => "BatchResultErrorEntry",
                _ => &format!("{action}ResultEntry"),
            };
            items
                .iter()
                .try_for_each(|item| element(writer, action, item_name, item))
        }
        // Users choose these keys, so they are written as text and never as element names.
        Value::Object(entries) if matches!(name, "Attributes" | "MessageAttributes" | "Tags") => {
            for (key, value) in entries {
                writer
                    .create_element(name.trim_end_matches('s'))
                    .write_inner_content(|writer| {
                        text(writer, if name == "Tags" { "Key" } else { "Name" }, key)?;
                        element(writer, action, "Value", value)
                    })?;
            }
            Ok(())
        }
        Value::Object(members) => writer
            .create_element(name)
            .write_inner_content(|writer| {
                members
                    .iter()
                    .try_for_each(|(name, value)| element(writer, action, name, value))
            })
            .map(drop),
    }
}

/// SNS wraps each item of a list in `member`, and each of a map in `entry`.
fn wrapped_element(writer: &mut Writer, name: &str, value: &Value) -> io::Result<()> {
    let children = |writer: &mut Writer| match value {
        Value::Array(items) => items
            .iter()
            .try_for_each(|item| wrapped_element(writer, "member", item)),
        Value::Object(entries) if name == "Attributes" => {
            let mut entries = entries.iter().filter(|(_, value)| !value.is_null());
            entries.try_for_each(|(key, value)| {
                wrapped_element(writer, "entry", &json!({"key": key, "value": value}))
            })
        }
        _ => {
            let mut members = value.as_object().into_iter().flatten();
            members.try_for_each(|(name, value)| wrapped_element(writer, name, value))
        }
    };
    match value {
        Value::Array(_) | Value::Object(_) => writer
            .create_element(name)
            .write_inner_content(children)
            .map(drop),
        scalar => element(writer, "", name, scalar),
    }
}

fn text(writer: &mut Writer, name: &str, value: &str) -> io::Result<()> {
    // Some SDKs' parsers know CR only in Amazon's hexadecimal spelling.
    let escaped = escape(replace_forbidden(value.into())).replace("&#13;", "&#xD;");
    writer
        .create_element(name)
        .write_text_content(BytesText::from_escaped(escaped))
        .map(drop)
}
