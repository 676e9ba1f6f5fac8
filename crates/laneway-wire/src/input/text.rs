//! Free text, such as an error message.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, Unexpected, Visitor};

use crate::value::Text;

/// A string in which each unpaired surrogate becomes U+FFFD. JavaScript, Java and C# leave one when they cut
/// a text in the middle of an emoji.
///
/// Not for names, ids or payloads: two different ids would become one, and a payload would change.
pub(crate) struct FreeText(String);

impl From<FreeText> for String {
    fn from(text: FreeText) -> Self {
        text.0
    }
}

impl From<FreeText> for Text<'_> {
    fn from(text: FreeText) -> Self {
        Self(Cow::Owned(text.0))
    }
}

impl<'de> Deserialize<'de> for FreeText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // serde_json allows unpaired surrogates only in a string that is read as bytes, and gives them as
        // WTF-8.
        deserializer.deserialize_bytes(FreeTextVisitor).map(Self)
    }
}

struct FreeTextVisitor;

impl Visitor<'_> for FreeTextVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<String, E> {
        let mut bytes = bytes.to_vec();
        for at in 0..bytes.len() {
            if let [0xED, 0xA0..=0xBF, _, ..] = bytes[at..] {
                bytes[at..at + 3].copy_from_slice("\u{fffd}".as_bytes());
            }
        }
        String::from_utf8(bytes).map_err(|_| E::invalid_value(Unexpected::Other("invalid UTF-8"), &self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unpaired_surrogate_becomes_one_replacement_character() {
        for (json, expected) in [
            (r#""cut \ud83d""#, "cut \u{fffd}"),
            (r#""\ude00 rest""#, "\u{fffd} rest"),
            (r#""\ud83d\n\ud83dx\ud83d\u0041""#, "\u{fffd}\n\u{fffd}x\u{fffd}A"),
            (r#""\ud83d\ud83d\ude00""#, "\u{fffd}😀"),
            (r#""\\ud83d \ud7ff 한 😀""#, "\\ud83d \u{d7ff} 한 😀"),
        ] {
            assert_eq!(serde_json::from_str::<FreeText>(json).unwrap().0, expected);
        }
        for json in ["1", "[104]", "{}"] {
            assert!(serde_json::from_str::<FreeText>(json).is_err(), "{json}");
        }
    }
}
