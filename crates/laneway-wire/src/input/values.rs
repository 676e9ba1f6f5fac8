//! Alternative spellings of booleans, durations and names.
//!
//! Each type here parses one kind of value and converts into the type of the field ([`optional`],
//! [`required`]).

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use serde::Deserialize;
use serde::de::{Deserializer, Error, IntoDeserializer, Unexpected, Visitor};

use crate::value::{Int, LaneName, Text};

/// Parses `true`, `yes`, `1`, `false`, `no` or `0` in any letter case.
pub fn boolean(word: &str) -> Option<bool> {
    match word.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "1" => Some(true),
        "false" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// Parses a duration such as `30s` or `1h 30m` into a number of `unit`s, rounded up. A bare integer is that
/// number.
pub fn duration(text: &str, unit: Duration) -> Option<i64> {
    let text = text.trim();
    text.parse().ok().or_else(|| {
        // humantime reads `M` as months, but whoever writes `5M` may mean minutes.
        let mut units = text.split(|char: char| !char.is_alphabetic());
        if units.any(|unit| unit == "M") {
            return None;
        }
        let nanos = humantime::parse_duration(&text.to_ascii_lowercase())
            .ok()?
            .as_nanos();
        Some(i64::try_from(nanos.div_ceil(unit.as_nanos())).unwrap_or(i64::MAX))
    })
}

pub(crate) fn required<'de, Via: Deserialize<'de> + Into<T>, T, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Via::deserialize(deserializer).map(Via::into)
}

pub(crate) fn optional<'de, Via: Deserialize<'de> + Into<T>, T, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::<Via>::deserialize(deserializer)?.map(Via::into))
}

/// A string, without the carriage return that a line of a CRLF file leaves at its end.
#[derive(Deserialize)]
#[serde(transparent)]
pub(crate) struct Name<'a>(#[serde(borrow)] Text<'a>);

impl<'a> From<Name<'a>> for Text<'a> {
    fn from(Name(text): Name<'a>) -> Self {
        match text.strip_suffix('\r') {
            Some(name) => name.to_owned().into(),
            None => text,
        }
    }
}

/// A [`Name`], or an integer that stands for its digits.
#[derive(Deserialize)]
#[serde(transparent)]
pub(crate) struct Id<'a>(#[serde(borrow)] LaneName<'a>);

impl<'a> From<Id<'a>> for Text<'a> {
    fn from(Id(LaneName(name)): Id<'a>) -> Self {
        Name(Text(name)).into()
    }
}

impl<'a> From<Id<'a>> for LaneName<'a> {
    fn from(id: Id<'a>) -> Self {
        Self(Text::from(id).0)
    }
}

impl From<Id<'_>> for String {
    fn from(id: Id<'_>) -> Self {
        Cow::into_owned(Text::from(id).0)
    }
}

/// A JSON boolean, or a string or number that [`boolean`] accepts.
pub(crate) struct Flag(bool);

impl From<Flag> for bool {
    fn from(flag: Flag) -> Self {
        flag.0
    }
}

impl<'de> Deserialize<'de> for Flag {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(FlagVisitor).map(Self)
    }
}

struct FlagVisitor;

impl Visitor<'_> for FlagVisitor {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a boolean: true, false, yes, no, 1 or 0")
    }

    fn visit_bool<E>(self, flag: bool) -> Result<bool, E> {
        Ok(flag)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<bool, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_str<E: Error>(self, word: &str) -> Result<bool, E> {
        boolean(word).ok_or_else(|| E::invalid_value(Unexpected::Other(word), &self))
    }
}

/// An integer number of units, or a string that [`duration`] accepts. With `FRACTIONS`, any number, rounded
/// up.
pub(crate) struct Units<const UNIT_MS: u64, const FRACTIONS: bool>(Int);

pub(crate) type Millis = Units<1, false>;
pub(crate) type Seconds = Units<1000, false>;
pub(crate) type RoundedSeconds = Units<1000, true>;

impl<const UNIT_MS: u64, const FRACTIONS: bool> From<Units<UNIT_MS, FRACTIONS>> for Int {
    fn from(units: Units<UNIT_MS, FRACTIONS>) -> Self {
        units.0
    }
}

impl<'de, const UNIT_MS: u64, const FRACTIONS: bool> Deserialize<'de> for Units<UNIT_MS, FRACTIONS> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let visitor = DurationVisitor {
            unit: Duration::from_millis(UNIT_MS),
            fractions: FRACTIONS,
        };
        deserializer.deserialize_any(visitor).map(Self)
    }
}

struct DurationVisitor {
    unit: Duration,
    fractions: bool,
}

impl Visitor<'_> for DurationVisitor {
    type Value = Int;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an integer, or a duration such as \"30s\" with the unit ms, s, m, h or d")
    }

    fn visit_i64<E>(self, number: i64) -> Result<Int, E> {
        Ok(Int(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Int, E> {
        Int::deserialize(number.into_deserializer())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Int, E> {
        let number = if self.fractions { number.ceil() } else { number };
        Int::deserialize(number.into_deserializer())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Int, E> {
        duration(text, self.unit)
            .map(Int)
            .ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }
}
