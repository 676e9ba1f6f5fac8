//! Reads TOML, YAML or JSON into one JSON value, and finds the lines of its parts.
//!
//! The YAML parser also reads JSON, where it rejects the duplicate keys of which `serde_json` would keep the
//! last.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use laneway_client::wire::input::is_alias;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::{Budget, MessageFormatter, Options, UserMessageFormatter};

use crate::config::decode;

const FILE_BYTES_MAX: usize = 16 << 20;

/// YAML's values, counted with its aliases expanded. The parser also limits their text to 64 MiB and their
/// depth to 64.
const VALUES_MAX: usize = 1_000_000;

pub(super) struct Document {
    pub(super) root: Value,
    /// Where the paths in the document start.
    pub(super) directory: PathBuf,
    name: String,
    text: String,
    is_toml: bool,
}

impl Document {
    pub(super) fn load(path: &Path) -> Result<Self> {
        let (name, text) = if path == Path::new("-") {
            ("standard input".to_owned(), read_text(io::stdin()))
        } else {
            let file = File::open(path).map_err(anyhow::Error::from);
            (path.display().to_string(), file.and_then(read_text))
        };
        let text = text.with_context(|| format!("cannot read {name}"))?;
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
        let is_toml = match extension.to_str() {
            Some("toml") => true,
            Some("yaml" | "yml" | "json") => false,
            _ => looks_like_toml(&text),
        };
        let mut document = Self {
            root: Value::Null,
            directory: path.parent().unwrap_or(path).to_owned(),
            name,
            text,
            is_toml,
        };
        let parsed = document.parse(std::marker::PhantomData::<Value>);
        document.root = parsed.map_err(|(line, message)| {
            let text = line.and_then(|line| document.text.lines().nth(line.checked_sub(1)?));
            let place = document.at_line(line);
            match hint(text.unwrap_or_default()) {
                "" => document.explain(anyhow!("{place}: {message}")),
                hint => anyhow!("{place}: {message}{hint}"),
            }
        })?;
        // YAML's parser has made it part of a value, such as a queue's name.
        if let Some(mistake) = json_mistake(&document.text) {
            bail!("{}: {mistake}", document.name);
        }
        Ok(document)
    }

    /// Adds the likely cause to an error in the document, if there is one that is hard to see.
    pub(super) fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        match hidden_cause(&self.text) {
            Some(cause) => anyhow!("{error:#} ({cause})"),
            None => error,
        }
    }

    /// The file and the line of a path of keys and list indexes, or of as much of it as exists.
    pub(super) fn place<'a>(&'a self, path: impl IntoIterator<Item = &'a str>) -> String {
        let (mut value, mut steps) = (&self.root, Vec::new());
        for step in path {
            let next = match value {
                Value::Array(items) => step
                    .parse()
                    .ok()
                    .and_then(|at: usize| Some((step, items.get(at)?))),
                Value::Object(fields) => {
                    let mut fields = fields.iter().map(|(key, value)| (key.as_str(), value));
                    fields.find(|(key, _)| *key == step || is_alias(key, step))
                }
                _ => None,
            };
            let Some((step, inner)) = next else { break };
            steps.push(step);
            value = inner;
        }
        self.at_line(self.parse(Seek(&steps)).err().and_then(|(line, _)| line))
    }

    fn at_line(&self, line: Option<usize>) -> String {
        line.map_or_else(|| self.name.clone(), |line| format!("{}, line {line}", self.name))
    }

    /// An error has its line and a message. The parsers' excerpts are left out, because they could show a
    /// secret.
    fn parse<'de, S: DeserializeSeed<'de>>(&'de self, seed: S) -> Result<S::Value, (Option<usize>, String)> {
        if self.is_toml {
            let parsed = toml::Deserializer::parse(&self.text).and_then(|toml| seed.deserialize(toml));
            return parsed.map_err(|error| {
                let before = error.span().and_then(|span| self.text.get(..span.start));
                let line = before.map(|before| before.matches('\n').count() + 1);
                (line, error.message().replace('\n', ", "))
            });
        }
        let (mut options, mut budget) = (Options::default(), Budget::default());
        (budget.max_nodes, budget.max_events) = (VALUES_MAX, 2 * VALUES_MAX);
        // Many queues may share one anchor.
        budget.enforce_alias_anchor_ratio = false;
        (options.budget, options.with_snippet) = (Some(budget), false);
        // A queue can be named `no` or `007`.
        (options.strict_booleans, options.leading_zero_numbers_as_strings) = (true, true);
        options.reject_unsupported_tags = true;
        let parsed = serde_saphyr::with_deserializer_from_str_with_options(&self.text, options, |yaml| {
            seed.deserialize(yaml)
        });
        parsed.map_err(|error| {
            let line = error.location().and_then(|at| usize::try_from(at.line()).ok());
            (line, UserMessageFormatter.format_message(&error).into_owned())
        })
    }
}

pub(super) fn read_text(input: impl Read) -> Result<String> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() <= FILE_BYTES_MAX, "it is over 16 MiB");
    let text = decode(&bytes).filter(|text| !text.contains('\0'));
    text.context("it is not text in UTF-8, or in UTF-16 with a byte order mark")
}

/// Names two causes of syntax errors that the parsers' messages do not.
fn hint(line: &str) -> &'static str {
    if line.contains('\u{a0}') {
        " (the line contains a no-break space)"
    } else if line.contains("cron: *") || line.contains("cron: @") {
        " (put the cron expression in quotes)"
    } else {
        ""
    }
}

/// A comment or a no-break space in text that is JSON up to there.
fn json_mistake(text: &str) -> Option<String> {
    let error = serde_json::from_str::<IgnoredAny>(text).err()?;
    let line = text.lines().nth(error.line().saturating_sub(1))?;
    let rest = line.get(error.column().saturating_sub(1)..)?;
    let mistake = if rest.starts_with("//") || rest.starts_with("/*") {
        "a comment"
    } else {
        rest.starts_with('\u{a0}').then_some("a no-break space")?
    };
    Some(format!(
        "line {} has {mistake}, which JSON does not allow",
        error.line()
    ))
}

/// The first place where YAML's parser takes a mistake for text. The error then comes on another line, or
/// only when the values are checked.
fn hidden_cause(text: &str) -> Option<String> {
    if let Some(mistake) = json_mistake(text) {
        return Some(mistake);
    }
    let at = text.lines().position(|line| {
        // One inside a value or a comment is harmless.
        line.split_once('\u{a0}').is_some_and(|(before, after)| {
            let before = before.trim_matches([' ', '-']);
            let is_at_colon = before.ends_with(':') || after.starts_with(':');
            before.is_empty()
                || (is_at_colon && !before.contains([' ', '#']))
                || (before.contains('{') && before.ends_with([',', ':', '{']))
        })
    })?;
    Some(format!(
        "line {} has a no-break space in place of a space",
        at + 1
    ))
}

/// Whether the first line that says anything is a `[table]` or a `key = value`.
fn looks_like_toml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    let mark = first.and_then(|line| line.matches(['[', '=', '{', ':']).next());
    matches!(mark, Some("[" | "="))
}

/// Follows a path and fails at its end, so that the parser reports the position.
struct Seek<'a>(&'a [&'a str]);

impl<'de> DeserializeSeed<'de> for Seek<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seek<'_> {
    /// For a key, whether the path goes on in its value.
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the rest of the path")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<bool, E> {
        match self.0 {
            [step, rest @ ..] if *step != key || !rest.is_empty() => Ok(*step == key),
            _ => Err(E::custom("found")),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<bool, A::Error> {
        while let Some(is_on_path) = map.next_key_seed(Seek(self.0))? {
            if is_on_path {
                return map.next_value_seed(Seek(&self.0[1..]));
            }
            map.next_value::<IgnoredAny>()?;
        }
        Err(Error::custom("found"))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<bool, A::Error> {
        if let [index, rest @ ..] = self.0 {
            for _ in 0..index.parse().unwrap_or(0_usize) {
                items.next_element::<IgnoredAny>()?;
            }
            items.next_element_seed(Seek(rest))?;
        }
        Err(Error::custom("found"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_in_json_does_not_become_part_of_a_name() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (gap, cause) in [(" /* c */ ", "a comment"), ("\u{a0}", "a no-break space")] {
            std::fs::write(&file, format!(r#"{{"laneQueues":[{{"name":{gap}"a"}}]}}"#)).unwrap();
            let error = Document::load(file.path()).err().unwrap().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn comments_and_no_break_spaces_are_found_outside_values() {
        for (text, cause) in [
            ("// c\n{}", "line 1 has a comment"),
            ("{\n /* c */ \"queues\": []}", "line 2 has a comment"),
            ("[\n\"é\", // c\n1]", "line 2 has a comment"),
            ("{}\n// c", "line 2 has a comment"),
            ("queues:\n\u{a0}- name: a", "line 2 has a no-break space"),
            ("queues:\n  -\u{a0}name: a", "line 2 has a no-break space"),
            ("queues:\n  - name:\u{a0}a", "line 2 has a no-break space"),
            ("queues:\n  - name\u{a0}: a", "line 2 has a no-break space"),
            ("- {name: a,\u{a0}delay: 5}", "line 1 has a no-break space"),
        ] {
            assert!(hidden_cause(text).unwrap().starts_with(cause), "{text}");
        }
        for text in [
            "",
            "{\"url\": \"http://a\",}",
            "url: http://a",
            "a: b\u{a0}c",
            "#a:\u{a0}b",
        ] {
            assert_eq!(hidden_cause(text), None, "{text}");
        }
    }
}
