//! Matching a part of a job's arguments, as PostgreSQL's `@>` does for JSON.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fmt;

use serde::Deserializer;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// The text of a part, and the values in it. The latter bounds its depth, and the work for each job.
const PART_BYTES_MAX: usize = 1 << 10;
const PART_VALUES_MAX: usize = 32;

/// What a job's arguments must contain.
#[derive(Clone, Debug)]
pub struct ArgumentsPart(Part);

#[derive(Clone, Debug)]
enum Part {
    /// An object that has at least these members.
    Object(Vec<(String, Part)>),
    /// An array that has each of these items, in any order.
    Array(Vec<Part>),
    Scalar(Scalar),
}

#[derive(Clone, Debug, PartialEq)]
enum Scalar {
    Text(String),
    /// Its significant digits with their sign, and the power of ten. A float would confuse long ids.
    Number(String, i64),
    /// `true`, `false` or `null`.
    Literal(String),
}

/// How a part compares with a value. An object's result is the least of its members' results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Comparison {
    Differs,
    /// A member or an item is absent, and nothing differs. In truncated arguments, it may follow the cut.
    Lacks,
    Contains,
}

impl ArgumentsPart {
    /// The error completes a sentence about the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > PART_BYTES_MAX {
            return Err(format!("can have at most {PART_BYTES_MAX} bytes"));
        }
        let mut values = 0;
        let raw = serde_json::from_str(text).ok();
        match raw.and_then(|raw| Part::of(raw, &mut values)) {
            _ if values > PART_VALUES_MAX => Err(format!("can have at most {PART_VALUES_MAX} values")),
            // An empty part would select every job.
            Some(part) if values > 1 => Ok(Self(part)),
            _ => Err(r#"must be a JSON object or array that is not empty, such as {"order": 17}"#.to_owned()),
        }
    }

    /// Takes no memory in proportion to the number of values in the arguments.
    pub(super) fn is_in(&self, arguments: &[u8]) -> bool {
        self.compare(arguments) == Some(Comparison::Contains)
    }

    /// Like [`Self::is_in`] for truncated arguments. `None` if the answer depends on the rest.
    pub(super) fn is_in_start(&self, start: &[u8]) -> Option<bool> {
        if !b"{[".contains(start.trim_ascii_start().first()?) {
            return Some(false);
        }
        match self.compare(&close(start))? {
            Comparison::Differs => Some(false),
            Comparison::Lacks => None,
            Comparison::Contains => Some(true),
        }
    }

    /// `None` if the text is no JSON.
    fn compare(&self, json: &[u8]) -> Option<Comparison> {
        Some(self.0.compare(serde_json::from_slice(json).ok()?))
    }
}

impl Part {
    fn of(raw: &RawValue, values: &mut usize) -> Option<Self> {
        *values += 1;
        if *values > PART_VALUES_MAX {
            return None;
        }
        if let Some(members) = members(raw) {
            let parts = members
                .into_iter()
                .map(|(name, raw)| Some((name, Self::of(raw, values)?)));
            parts.collect::<Option<_>>().map(Self::Object)
        } else if let Some(items) = items(raw) {
            let parts = items.into_iter().map(|raw| Self::of(raw, values));
            parts.collect::<Option<_>>().map(Self::Array)
        } else {
            Scalar::of(raw).map(Self::Scalar)
        }
    }

    fn compare(&self, raw: &RawValue) -> Comparison {
        let mut json = serde_json::Deserializer::from_str(raw.get());
        let compared = match self {
            Self::Object(parts) if raw.get().starts_with('{') => {
                json.deserialize_map(WantedMembers(parts)).ok()
            }
            Self::Array(parts) if raw.get().starts_with('[') => json.deserialize_seq(WantedItems(parts)).ok(),
            Self::Scalar(wanted) if Scalar::of(raw).as_ref() == Some(wanted) => Some(Comparison::Contains),
            _ => None,
        };
        compared.unwrap_or(Comparison::Differs)
    }
}

/// Compares an object as it is parsed.
struct WantedMembers<'a>(&'a [(String, Part)]);

impl<'de> Visitor<'de> for WantedMembers<'_> {
    type Value = Comparison;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Comparison, A::Error> {
        let mut results = vec![Comparison::Lacks; self.0.len()];
        while let Some((name, raw)) = members.next_entry::<String, &RawValue>()? {
            if let Some(at) = self.0.iter().position(|(wanted, _)| *wanted == name) {
                results[at] = self.0[at].1.compare(raw);
            }
        }
        Ok(results.into_iter().min().unwrap_or(Comparison::Contains))
    }
}

/// Compares an array as it is parsed.
struct WantedItems<'a>(&'a [Part]);

impl<'de> Visitor<'de> for WantedItems<'_> {
    type Value = Comparison;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Comparison, A::Error> {
        let mut absent = Vec::from_iter(self.0);
        while let Some(raw) = items.next_element::<&RawValue>()? {
            let scalar = LazyCell::new(|| Scalar::of(raw));
            absent.retain(|part| match part {
                Part::Scalar(wanted) => scalar.as_ref() != Some(wanted),
                nested => nested.compare(raw) != Comparison::Contains,
            });
        }
        Ok(if absent.is_empty() {
            Comparison::Contains
        } else {
            Comparison::Lacks
        })
    }
}

impl Scalar {
    fn of(raw: &RawValue) -> Option<Self> {
        let text = raw.get();
        match text.as_bytes().first()? {
            b'{' | b'[' => None,
            b'"' => serde_json::from_str(text).ok().map(Self::Text),
            b't' | b'f' | b'n' => Some(Self::Literal(text.to_owned())),
            _ => Self::number(text),
        }
    }

    fn number(text: &str) -> Option<Self> {
        let (sign, text) = text.split_at(text.starts_with('-').into());
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        let digits = all.trim_matches('0');
        if digits.is_empty() {
            return Some(Self::Number(String::new(), 0));
        }
        let point = i64::try_from(whole.len()).ok()? - i64::try_from(all.find(|it| it != '0')?).ok()?;
        let power = exponent.parse::<i64>().ok()?.checked_add(point)?;
        Some(Self::Number([sign, digits].concat(), power))
    }
}

fn members(raw: &RawValue) -> Option<BTreeMap<String, &RawValue>> {
    let text = Some(raw.get()).filter(|text| text.starts_with('{'))?;
    serde_json::from_str(text).ok()
}

fn items(raw: &RawValue) -> Option<Vec<&RawValue>> {
    let text = Some(raw.get()).filter(|text| text.starts_with('['))?;
    serde_json::from_str(text).ok()
}

/// Makes JSON of the start of some: cuts it at its last comma, because the value after that may be partial,
/// and closes the brackets that are open there.
fn close(start: &[u8]) -> Vec<u8> {
    let (mut in_string, mut is_escaped) = (false, false);
    let mut structure = Vec::from_iter(start.iter().enumerate().filter(|(_, byte)| {
        in_string ^= **byte == b'"' && !is_escaped;
        is_escaped = **byte == b'\\' && !is_escaped;
        !in_string && b",{}[]".contains(byte)
    }));
    structure.truncate(
        structure
            .iter()
            .rposition(|(_, byte)| **byte == b',')
            .map_or(0, |at| at + 1),
    );
    let mut closers = Vec::new();
    for (_, byte) in &structure {
        match byte {
            b'{' => closers.push(b'}'),
            b'[' => closers.push(b']'),
            b',' => {}
            _ => drop(closers.pop()),
        }
    }
    closers.reverse();
    [&start[..structure.last().map_or(0, |(at, _)| *at)], &closers].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(part: &str, arguments: &str) -> bool {
        ArgumentsPart::parse(part).unwrap().is_in(arguments.as_bytes())
    }

    #[test]
    fn part_matches_by_value_at_its_own_depth() {
        let arguments = r#" {"order": 170, "zero": -0.0, "id": 340282366920938463463374607431768211455,
            "user": {"name": "Zo\u00eb", "tags": ["a", {"b": null, "c": 0.5}]}}"#;
        for (part, expected) in [
            (r#"{"order":170}"#, true),
            (r#"{"order":1.70e2,"zero":0}"#, true),
            (r#"{"user":{"name":"Zoë","tags":[{"c":5e-1},"a"]}}"#, true),
            (r#"{"id":340282366920938463463374607431768211455}"#, true),
            (r#"{"id":340282366920938463463374607431768211454}"#, false),
            (r#"{"order":17}"#, false),
            (r#"{"order":-170}"#, false),
            (r#"{"order":"170"}"#, false),
            (r#"{"order":170,"absent":null}"#, false),
            (r#"{"name":"Zoë"}"#, false),
            (r#"{"user":{"tags":"a"}}"#, false),
            (r#"{"user":{"tags":["a","b"]}}"#, false),
            ("[170]", false),
        ] {
            assert_eq!(matches(part, arguments), expected, "{part}");
        }
        assert!(!matches("[1]", "[1] is no JSON"));
    }

    #[test]
    fn start_decides_as_the_whole_does_once_it_has_the_value() {
        let arguments = r#"{"a":[{"q":"\\\",]"},[3]],"order":175,"text":"x, y"}"#;
        for end in 0..arguments.len() {
            let start = &arguments[..end];
            let decide = |part| ArgumentsPart::parse(part).unwrap().is_in_start(start.as_bytes());
            let has_order = start.contains("175,");
            assert_eq!(decide(r#"{"order":17}"#), has_order.then_some(false), "{start}");
            assert_eq!(decide(r#"{"order":175}"#), has_order.then_some(true), "{start}");
            assert_eq!(decide(r#"{"a":[{}]}"#), start.contains("},").then_some(true));
            assert_eq!(decide(r#"{"text":"x, y"}"#), None);
        }
    }

    #[test]
    fn empty_and_large_parts_are_refused() {
        let deep = "[".repeat(500) + &"]".repeat(500);
        let long = format!(r#"["{}"]"#, "x".repeat(PART_BYTES_MAX));
        for (text, why) in [
            ("{}", "not empty"),
            ("17", "JSON object"),
            ("{order: 17}", "JSON object"),
            (&deep, "32 values"),
            (&long, "1024 bytes"),
        ] {
            assert!(ArgumentsPart::parse(text).unwrap_err().contains(why), "{text}");
        }
    }
}
