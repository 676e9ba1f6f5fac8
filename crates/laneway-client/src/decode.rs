//! Decodes the user's values from JSON. The text of a failure is stored without encryption, and serde's
//! errors quote the value, so these name only the field and the types.

use serde::Deserialize;
use serde::de::Error as _;
use serde_json::{Deserializer, Error, Result};

/// How serde begins to describe what it found. The value follows.
const KINDS: [&str; 9] = [
    "boolean",
    "integer",
    "floating point",
    "character",
    "string",
    "null",
    "sequence",
    "map",
    "unit variant",
];

/// serde's messages that hold nothing of the value.
const WITHOUT_VALUE: [&str; 4] = [
    "missing field `",
    "duplicate field `",
    "invalid length ",
    "data did not match any variant of untagged enum ",
];

pub(crate) fn from_json<'a, T: Deserialize<'a>>(json: &'a str) -> Result<T> {
    serde_json::from_str(json).map_err(|error| {
        // A syntax error has only a position.
        if !error.is_data() {
            return error;
        }
        // Tracking the path is slower, so only a failure pays for it.
        let tracked = serde_path_to_error::deserialize::<_, T>(&mut Deserializer::from_str(json));
        let field = tracked.err().map(|error| error.path().to_string());
        let problem = without_value(&error.to_string());
        Error::custom(match field.filter(|field| field != ".") {
            Some(field) => format!("{field}: {problem}"),
            None => problem,
        })
    })
}

/// Keeps only the known parts of a message, because a type's own error can quote anything.
fn without_value(message: &str) -> String {
    if WITHOUT_VALUE.iter().any(|start| message.starts_with(start)) {
        return message.to_owned();
    }
    // The value comes first, and can contain any of these words.
    let expected = match message.rsplit_once(", expected ") {
        Some((_, rest)) if !rest.contains("`, there are no ") => format!(", expected {rest}"),
        _ => String::new(),
    };
    for problem in ["invalid type: ", "invalid value: "] {
        if let Some(found) = message.strip_prefix(problem) {
            let kind = KINDS.into_iter().find(|kind| found.starts_with(kind));
            return format!("{problem}{}{expected}", kind.unwrap_or("another kind"));
        }
    }
    let unknown = ["unknown variant", "unknown field"];
    match unknown.into_iter().find(|problem| message.starts_with(problem)) {
        Some(problem) => format!("{problem}{expected}"),
        None => "its type rejects the value".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use crate::jobs::named::decode_arguments;

    #[derive(Debug, PartialEq, Deserialize)]
    enum Plan {
        Free,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(try_from = "String")]
    struct Card;

    impl TryFrom<String> for Card {
        type Error = String;

        fn try_from(text: String) -> Result<Self, String> {
            Err(format!("{text} is no card"))
        }
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Order {
        pins: Vec<u8>,
        plan: Option<Plan>,
        card: Option<Card>,
    }

    #[test]
    fn a_decoding_error_names_the_field_and_not_the_value() {
        for (json, expected) in [
            (
                r#"{"pins":[1,"a, expected secret"]}"#,
                "pins[1]: invalid type: string, expected u8",
            ),
            (
                r#"{"pins":[4711]}"#,
                "pins[0]: invalid value: integer, expected u8",
            ),
            (r#"{"plan":"secret"}"#, "plan: unknown variant, expected `Free`"),
            (r#"{"card":"secret"}"#, "card: its type rejects the value"),
            (r#""secret""#, "invalid type: string, expected struct Order"),
            ("{}", "missing field `pins`"),
            ("secret", "expected value"),
        ] {
            let error = decode_arguments::<Order>(json).unwrap_err().to_string();
            assert_eq!(error.split(" at line ").next(), Some(expected));
        }
    }
}
