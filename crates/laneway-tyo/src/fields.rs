//! An event's payload. Values stay raw JSON, so messages keep their big numbers and lone surrogates.

use std::collections::BTreeMap;
use std::fmt;

use laneway_node::bounded_json;
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde::{Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::error::{Error, Result};

const NAME_BYTES_MAX: usize = 512;
/// A parsed field takes ten times its shortest text. The fields inside a message do not count.
const FIELDS_MAX: usize = 65_536;

pub(crate) type Json = Box<RawValue>;

pub(crate) fn to_json(value: &impl Serialize) -> Json {
    serde_json::value::to_raw_value(value).expect("all maps have string keys")
}

pub(crate) fn check_bounds(text: &str) -> Result<()> {
    bounded_json::check_request(text).map_err(|error| Error::invalid(format!("Invalid payload: {error}")))
}

/// Getters take a field's aliases and treat null as absent.
#[derive(Debug, Default)]
pub(crate) struct Fields(pub(crate) BTreeMap<String, Json>);

impl<'de> Visitor<'de> for &mut Fields {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> std::result::Result<(), A::Error> {
        while self.0.len() <= FIELDS_MAX
            && let Some((key, value)) = map.next_entry()?
        {
            self.0.insert(key, value);
        }
        Ok(())
    }
}

impl Fields {
    /// Accepts an object, or a string that holds one.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let inner = serde_json::from_str::<String>(text);
        let text = inner.as_deref().unwrap_or(text);
        check_bounds(text)?;
        Self::parse_stored(text)
    }

    /// Skips the bounds on input, which must not hold up a message that was accepted.
    pub(crate) fn parse_stored(text: &str) -> Result<Self> {
        let mut json = serde_json::Deserializer::from_str(text);
        let mut fields = Self::default();
        match json.deserialize_map(&mut fields).and_then(|()| json.end()) {
            _ if fields.0.len() > FIELDS_MAX => Err(Error::new(
                413,
                format!("The payload exceeds {FIELDS_MAX} fields"),
            )),
            Ok(()) => Ok(fields),
            Err(_) => Err(Error::invalid("The payload must be a JSON object")),
        }
    }

    pub(crate) fn raw(&self, keys: &[&str]) -> Option<&RawValue> {
        keys.iter()
            .filter_map(|key| self.0.get(*key))
            .map(AsRef::as_ref)
            .find(|value: &&RawValue| value.get() != "null")
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, keys: &[&str], expected: &str) -> Result<Option<T>> {
        let Some(text) = self.raw(keys).map(RawValue::get) else {
            return Ok(None);
        };
        bounded_json::check(text.as_bytes())
            .map_err(|error| Error::invalid(format!("Invalid {}: {error}", keys[0])))?;
        serde_json::from_str(text)
            .map(Some)
            .map_err(|_| Error::invalid(format!("{} must be {expected}", keys[0])))
    }

    pub(crate) fn name(&self, keys: &[&str]) -> Result<Option<String>> {
        match self.get::<String>(keys, "a string")? {
            Some(name) if name.len() > NAME_BYTES_MAX => Err(Error::invalid(format!(
                "{} exceeds {NAME_BYTES_MAX} bytes",
                keys[0]
            ))),
            // Names become keys in the statistics.
            Some(name) if bounded_json::is_reserved(&name) => {
                Err(Error::invalid(format!("{} is a reserved name", keys[0])))
            }
            name => Ok(name.filter(|name| !name.is_empty())),
        }
    }

    pub(crate) fn required(&self, keys: &[&str]) -> Result<String> {
        self.name(keys)?
            .ok_or_else(|| Error::invalid(format!("{} is required", keys[0])))
    }

    /// Whether the field holds this word, in any letter case.
    pub(crate) fn is(&self, keys: &[&str], word: &str) -> bool {
        self.raw(keys)
            .is_some_and(|value| value.get().trim_matches('"').eq_ignore_ascii_case(word))
    }

    /// Whether any of the fields is true.
    pub(crate) fn flag(&self, keys: &[&str]) -> bool {
        keys.iter()
            .any(|key| self.is(&[key], "true") || self.is(&[key], "1"))
    }

    pub(crate) fn object(&self, key: &str) -> Result<Self> {
        Ok(Self(self.get(&[key], "an object")?.unwrap_or_default()))
    }

    /// A number of seconds, or a text such as `"300ms"`. `None` for anything else.
    pub(crate) fn seconds(&self, keys: &[&str]) -> Option<f64> {
        let text = self
            .raw(keys)?
            .get()
            .trim_matches('"')
            .trim()
            .to_ascii_lowercase();
        let units = [
            ("ms", 0.001),
            ("s", 1.0),
            ("m", 60.0),
            ("h", 3_600.0),
            ("d", 86_400.0),
            ("", 1.0),
        ];
        units
            .iter()
            .find_map(|(unit, scale)| Some(text.strip_suffix(unit)?.trim().parse::<f64>().ok()? * scale))
    }
}
