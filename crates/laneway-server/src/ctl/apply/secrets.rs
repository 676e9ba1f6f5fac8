//! A webhook's secret and header values, which a file names as `{env = "VARIABLE"}` or `{file = "PATH"}`.
//!
//! The broker never returns them. In the fields that are compared and printed, [`HIDDEN`] stands for each.

use std::fs::File;
use std::path::Path;

use laneway_webhook::SecretHeaders;
use serde::Deserialize;
use serde_json::Value;

use super::definitions::Fields;
use super::document::read_text;
use crate::config::values;

pub(super) const HIDDEN: &str = "***";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Source {
    Env(String),
    File(String),
}

/// The sources by their dotted fields.
pub(super) struct Secrets(Vec<(String, Source)>);

impl Secrets {
    /// Takes the sources out of the fields.
    pub(super) fn take(fields: &mut Fields) -> Result<Self, String> {
        match fields.get_mut("headers") {
            Some(Value::Object(headers)) if headers.is_empty() => fields["headers"] = Value::Null,
            Some(Value::Object(headers)) => {
                let count = headers.len();
                let given = std::mem::take(headers).into_iter();
                headers.extend(given.map(|(name, value)| (name.to_ascii_lowercase(), value)));
                if headers.len() < count {
                    return Err("headers has a name twice".to_owned());
                }
            }
            None | Some(Value::Null) => {}
            Some(_) => return Err("headers must map names to the sources of their values".to_owned()),
        }
        let take = |(field, value): (String, &mut Value)| match Source::deserialize(std::mem::replace(
            value,
            HIDDEN.into(),
        )) {
            Ok(source) => Ok((field, source)),
            // The parser's message would quote the value.
            Err(_) => Err(format!(
                "{field} must have the one field env or file, which says where its value is"
            )),
        };
        slots(fields)
            .into_iter()
            .map(take)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Puts the values into the fields of a request. Relative paths start at `directory`.
    pub(super) fn reveal(&self, fields: &mut Fields, directory: &Path) -> Result<(), String> {
        for (field, slot) in slots(fields) {
            let Some((_, source)) = self.0.iter().find(|(name, _)| *name == field) else {
                let (name, _) = field.split_once('.').unwrap_or((&field, ""));
                return Err(format!(
                    "{name} is missing: this change replaces the webhook, so give it again, or set it to false"
                ));
            };
            let text = source
                .read(directory)
                .map_err(|problem| format!("{field}: {problem}"))?;
            match text.trim_end_matches(['\r', '\n']) {
                "" => return Err(format!("{field} is empty")),
                text if field == "secret" && text.len() > 1024 => {
                    return Err("secret is over 1024 bytes".to_owned());
                }
                text => *slot = text.into(),
            }
        }
        let headers = fields
            .get("headers")
            .and_then(|headers| Deserialize::deserialize(headers).ok());
        SecretHeaders::new(headers.unwrap_or_default())
            .map(drop)
            .map_err(|problem| format!("headers: {problem}"))
    }
}

impl Source {
    fn read(&self, directory: &Path) -> Result<String, String> {
        match self {
            Self::Env(name) => std::env::var(name).map_err(|_| format!("the variable {name:?} is not set")),
            Self::File(path) => {
                let path = values::path(directory, path)?;
                let text = File::open(&path).map_err(anyhow::Error::from).and_then(read_text);
                text.map_err(|error| format!("cannot read {}: {error}", path.display()))
            }
        }
    }
}

/// The places of a webhook's secrets, with their dotted fields.
pub(super) fn slots(fields: &mut Fields) -> Vec<(String, &mut Value)> {
    let mut slots = Vec::new();
    for (field, value) in fields {
        match (field.as_str(), value) {
            (_, Value::Null) => {}
            ("secret", value) => slots.push((field.clone(), value)),
            ("headers", Value::Object(headers)) => {
                slots.extend(
                    headers
                        .iter_mut()
                        .map(|(name, value)| (format!("headers.{name}"), value)),
                );
            }
            _ => {}
        }
    }
    slots
}
