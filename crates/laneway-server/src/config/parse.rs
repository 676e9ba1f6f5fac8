//! From a file to its raw structs, with errors that name the line and the key.

use std::ops::Range;
use std::path::Path;
use std::{fs, io};

use encoding_rs::{Encoding, UTF_8};
use serde::Serialize;
use toml::de::{DeTable, DeValue};

use super::ConfigError;
use super::raw::{RawClusterFile, RawNodeFile};
use super::values::Unit;

/// Largest configuration or key file, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Parses a node file.
pub(crate) fn node_file(path: &Path, text: &str) -> Result<RawNodeFile, ConfigError> {
    let text = &normalize(path, text)?;
    reject_arrays_as_tables(path, text)?;
    toml::from_str(text).map_err(|error| match toml::from_str::<RawClusterFile>(text) {
        Ok(_) => ConfigError::OtherFile {
            path: path.to_path_buf(),
            is: "cluster file",
            wanted: "node file",
            which: "such as node-1.toml",
        },
        Err(_) => parse_error(path, text, &error, |key| {
            locate::<RawNodeFile>(key)
                .or_else(|| locate::<RawClusterFile>(key).map(|_| "in the cluster file".to_owned()))
        }),
    })
}

/// Rejects an array in place of a table of the node file. Serde would assign its items to keys by position.
fn reject_arrays_as_tables(path: &Path, text: &str) -> Result<(), ConfigError> {
    // The caller reports syntax errors.
    let Ok(file) = DeTable::parse(text) else {
        return Ok(());
    };
    let defaults = defaults::<RawNodeFile>();
    for (key, value) in file.get_ref() {
        let key: &str = key.get_ref();
        // An empty array sets nothing, and earlier releases accept it.
        let has_items = value.get_ref().as_array().is_some_and(|items| !items.is_empty());
        if has_items && defaults.get(key).is_some_and(toml::Value::is_table) {
            let message = format!("expected a table, not an array: write its keys under [{key}]");
            return Err(error_after(path, &text[..value.span().start], message));
        }
    }
    Ok(())
}

/// Parses a cluster file.
pub(crate) fn cluster_file(path: &Path, text: &str) -> Result<RawClusterFile, ConfigError> {
    let text = &normalize(path, text)?;
    toml::from_str(text).map_err(|error| match toml::from_str::<RawNodeFile>(text) {
        Ok(_) => ConfigError::OtherFile {
            path: path.to_path_buf(),
            is: "node file",
            wanted: "cluster file",
            which: "as cluster_file in the node file",
        },
        Err(_) => parse_error(path, text, &error, |key| {
            locate::<RawClusterFile>(key)
                .or_else(|| locate::<RawNodeFile>(key).map(|_| "in the node file".to_owned()))
        }),
    })
}

/// Whether a valid file sets the dotted key.
pub(super) fn has_key(path: &Path, text: &str, key: &str) -> bool {
    let text = normalize(path, text).unwrap_or_default();
    DeTable::parse(&text).is_ok_and(|table| {
        let root = DeValue::Table(table.into_inner());
        key.split('.')
            .try_fold(&root, |value, name| Some(value.get(name)?.get_ref()))
            .is_some()
    })
}

/// Reads a text file, without its byte order mark.
pub(super) fn read(path: &Path, remedy: &str) -> Result<String, ConfigError> {
    let failed = |reason| ConfigError::Read {
        path: path.to_path_buf(),
        reason,
        remedy: remedy.to_owned(),
    };
    let other = |reason: &str| failed(io::Error::other(reason));
    let metadata = fs::metadata(path).map_err(failed)?;
    // Reading a pipe could block forever.
    if !metadata.is_file() {
        return Err(other("it is not a file"));
    }
    if metadata.len() > FILE_BYTES_MAX {
        return Err(other("it is over 1 MiB"));
    }
    decode(&fs::read(path).map_err(failed)?).ok_or_else(|| other("it is not UTF-8 text"))
}

/// Decodes UTF-8, or the UTF-16 that Windows PowerShell writes.
pub(crate) fn decode(bytes: &[u8]) -> Option<String> {
    let (encoding, bom_bytes) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[bom_bytes..])?;
    Some(text.into_owned())
}

/// Unifies line endings and replaces quantities such as `"30s"` with numbers, keeping line numbers.
fn normalize(path: &Path, text: &str) -> Result<String, ConfigError> {
    let mut text = text
        .trim_start_matches('\u{feff}')
        .replace("\r\n", "\n")
        .replace('\r', "\n");
    let mut quantities = Vec::new();
    // The caller reports syntax errors.
    if let Ok(table) = DeTable::parse(&text) {
        find_quantities(table.get_ref(), &mut quantities);
    }
    quantities.sort_by_key(|(span, _)| span.start);
    for (span, number) in quantities.into_iter().rev() {
        let number = number.map_err(|message| error_after(path, &text[..span.start], message))?;
        text.replace_range(span, &number.to_string());
    }
    Ok(text)
}

fn find_quantities(table: &DeTable<'_>, found: &mut Vec<(Range<usize>, Result<u64, String>)>) {
    for (key, value) in table {
        match (value.get_ref(), Unit::of_key(key.get_ref())) {
            (DeValue::Table(inner), _) => find_quantities(inner, found),
            (DeValue::String(text), Some(unit)) => found.push((value.span(), unit.parse(text))),
            _ => {}
        }
    }
}

fn defaults<T: Default + Serialize>() -> toml::Table {
    toml::Table::try_from(T::default()).expect("the defaults are valid TOML")
}

/// Where `key` belongs in a file of type `T`, if anywhere.
fn locate<T: Default + Serialize>(key: &str) -> Option<String> {
    let defaults = defaults::<T>();
    if defaults.contains_key(key) {
        return Some("above the first [table] of the file".to_owned());
    }
    let (table, _) = defaults.iter().find(|(_, table)| table.get(key).is_some())?;
    Some(format!("under [{table}]"))
}

fn parse_error(
    path: &Path,
    text: &str,
    error: &toml::de::Error,
    locate: impl Fn(&str) -> Option<String>,
) -> ConfigError {
    let span = error.span().unwrap_or_default();
    let before = text.get(..span.start).unwrap_or_default();
    let mut message = in_plain_words(error.message());
    if message == "duplicate key" {
        message = format!("{}: duplicate key", text.get(span).unwrap_or_default().trim());
    }
    let unknown = message.strip_prefix("unknown field `");
    if let Some(key) = unknown.and_then(|rest| rest.split('`').next()) {
        message = match locate(key) {
            Some(place) => format!("{key} belongs {place}"),
            None if key == "omit_burst_for_old_clients" => format!("{key} no longer exists: remove it"),
            None => format!("unknown field `{key}`"),
        };
    }
    // Text pasted from a web page often has one, and it is invisible.
    if text
        .lines()
        .nth(before.matches('\n').count())
        .is_some_and(|line| line.contains('\u{a0}'))
    {
        message.push_str(" (the line contains a no-break space)");
    }
    error_after(path, before, message)
}

/// An error at the position where `before` ends.
fn error_after(path: &Path, before: &str, message: String) -> ConfigError {
    ConfigError::Parse {
        path: path.to_path_buf(),
        line: before.matches('\n').count() + 1,
        message: match key_of_value(before) {
            Some(key) => format!("{key}: {message}"),
            None => message,
        },
    }
}

/// The parser's message on one line, with ranges in place of Rust type names.
pub(crate) fn in_plain_words(message: &str) -> String {
    let mut message = message.lines().collect::<Vec<_>>().join(", ");
    let types = [
        ("u16", u64::from(u16::MAX)),
        ("u32", u64::from(u32::MAX)),
        ("u64", u64::MAX),
        ("usize", u64::MAX),
    ];
    for (name, max) in types {
        if let Some(before) = message.strip_suffix(&format!("expected {name}")) {
            message = format!("{before}expected a whole number from 0 to {max}");
        }
    }
    // The parser reports a bare word or address this way.
    if message.starts_with("invalid float") || message.starts_with("string values must be quoted") {
        "text, durations and sizes need quotes".clone_into(&mut message);
    }
    message.replace(" as i128", "")
}

/// The dotted key whose value starts where `before` ends, if one does.
fn key_of_value(before: &str) -> Option<String> {
    let line = before.lines().next_back()?;
    let left = line.trim_end().strip_suffix('=')?;
    let key = left.rsplit(['{', ',']).next()?.trim();
    let is_table = |line: &&str| line.starts_with('[') && line.ends_with(']');
    let table = before.lines().map(str::trim).rfind(is_table);
    let table = table.map(|table| table.trim_matches(['[', ']']).trim());
    Some(table.map_or_else(|| key.to_owned(), |table| format!("{table}.{key}")))
}
