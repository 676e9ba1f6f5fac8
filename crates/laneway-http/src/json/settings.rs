//! The bodies that set a queue or its controls. Release 0.3 let some of their fields be repeated and took the
//! last value, so that still works.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserializer, Serializer};
use serde_json::value::RawValue;

const REPEATABLE: [&str; 4] = ["onExhausted", "limits", "deadLetterOnExpiry", "encryptionEnabled"];

/// More than any such body has fields, in all their spellings.
const MEMBERS_MAX: usize = 64;

/// The body with only the last value of each repeatable field. An invalid body is left for the parser to
/// report.
pub(crate) fn without_repeats(body: &[u8]) -> Cow<'_, [u8]> {
    let (mut reader, mut members) = (serde_json::Deserializer::from_slice(body), Members::default());
    if reader.deserialize_map(&mut members).is_err() || reader.end().is_err() || !members.has_repeats {
        return Cow::Borrowed(body);
    }
    let mut text = Vec::new();
    serde_json::Serializer::new(&mut text)
        .collect_map(members.kept)
        .expect("plain data is written to memory");
    Cow::Owned(text)
}

#[derive(Default)]
struct Members<'de> {
    kept: Vec<(String, &'de RawValue)>,
    has_repeats: bool,
}

impl<'de> Visitor<'de> for &mut Members<'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<String, &'de RawValue>()? {
            let earlier = self.kept.iter().position(|(other, _)| *other == name);
            if let Some(at) = earlier.filter(|_| REPEATABLE.contains(&name.as_str())) {
                (self.kept[at].1, self.has_repeats) = (value, true);
            } else if self.kept.len() < MEMBERS_MAX {
                self.kept.push((name, value));
            } else {
                return Err(A::Error::custom("too many members"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeatable_fields_lose_their_earlier_values() {
        let repeated = br#"{"limits":1,"name":"a","limits":{"x": 2},"name":"b"}"#;
        assert_eq!(
            &*without_repeats(repeated),
            br#"{"limits":{"x": 2},"name":"a","name":"b"}"#
        );
        for body in [
            r#"{ "name": 1, "name": 2 }"#,
            r#"{"limits":1,"limits":2} x"#,
            "[]",
        ] {
            assert_eq!(&*without_repeats(body.as_bytes()), body.as_bytes());
        }
    }
}
