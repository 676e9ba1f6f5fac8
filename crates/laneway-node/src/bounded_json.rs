//! Checks JSON from outside before a parser sees it.
//!
//! A stack overflow ends the whole process, so a parser's own recursion limit must not be the only guard.
//! The check does not recurse or allocate.

#[cfg(test)]
mod tests;

use serde::Deserialize;
use serde::de::Error as _;
use serde_json::value::RawValue;
use serde_json::{Error, Result, Value};

/// The nesting of JSON that is parsed into a tree, which takes stack frames for each level.
pub const DEPTH_MAX: usize = 127;

/// The nesting of a request with its payloads. A payload stays text, so its depth takes no stack.
pub const REQUEST_DEPTH_MAX: usize = 131_072;

/// Under such a key, serde_json parses a string as JSON again, which hides nesting from any count.
const RESERVED_PREFIX: &str = "$serde_json::private::";

/// Use this in place of `serde_json::from_slice` for outside text that becomes a `Value`.
pub fn parse<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Result<T> {
    check(text)?;
    serde_json::from_slice(text)
}

/// Reads a payload that arrives outside a JSON request.
pub fn parse_payload(text: &[u8]) -> Result<&RawValue> {
    let text = str::from_utf8(text).map_err(Error::custom)?;
    check_request(text)?;
    serde_json::from_str(text)
}

/// Checks text that will be parsed into a tree. Errors of syntax are left to the parser.
pub fn check(text: &[u8]) -> Result<()> {
    scan(text, DEPTH_MAX)
}

/// Checks a request that may hold payloads. Vectorized searches spare nearly all requests the scan.
pub fn check_request(text: &str) -> Result<()> {
    let brackets = || text.bytes().filter(|byte| matches!(byte, b'[' | b'{')).count();
    let may_be_too_deep = text.len() > REQUEST_DEPTH_MAX && brackets() > REQUEST_DEPTH_MAX;
    // Every spelling of the reserved prefix begins with one of these.
    if may_be_too_deep || text.contains("$s") || text.contains("$\\u") || text.contains("\\u0024") {
        scan(text.as_bytes(), REQUEST_DEPTH_MAX)?;
    }
    Ok(())
}

/// Whether serde_json would misread this name as the key of an object.
pub fn is_reserved(name: &str) -> bool {
    name.starts_with(RESERVED_PREFIX)
}

fn scan(text: &[u8], depth_max: usize) -> Result<()> {
    let (mut bytes, mut depth) = (text.iter(), 0_usize);
    // The text from the start of the last string, which is a key if a colon follows.
    let mut string: &[u8] = &[];
    while let Some(byte) = bytes.next() {
        match byte {
            b'[' | b'{' if depth == depth_max => {
                return Err(Error::custom(format_args!(
                    "arrays and objects nest more than {depth_max} levels deep"
                )));
            }
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            b'"' => {
                string = bytes.as_slice();
                while bytes.find(|byte| matches!(byte, b'"' | b'\\')) == Some(&b'\\') {
                    bytes.next();
                }
            }
            b':' if spells_reserved_prefix(string) => {
                return Err(Error::custom(format_args!(
                    "a key must not begin with {RESERVED_PREFIX}"
                )));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Each character may be written as itself or as a `\u` escape.
fn spells_reserved_prefix(string: &[u8]) -> bool {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let mut rest = string;
    RESERVED_PREFIX.bytes().all(|expected| {
        let (found, after) = match rest {
            [b'\\', b'u', b'0', b'0', high, low, after @ ..] => (
                digit(high).zip(digit(low)).map(|(high, low)| 16 * high + low),
                after,
            ),
            [byte, after @ ..] => (Some(u32::from(*byte)), after),
            [] => return false,
        };
        rest = after;
        found == Some(u32::from(expected))
    })
}

/// Panics if the shortcut for requests differs from the scan, or if the scan misses what the parser finds.
pub fn fuzz(input: &[u8]) {
    if let Ok(text) = str::from_utf8(input) {
        assert_eq!(
            check_request(text).is_ok(),
            scan(input, REQUEST_DEPTH_MAX).is_ok()
        );
    }
    if let Ok(value) = parse::<Value>(input)
        && let Some(too_few) = depth_of(&value).checked_sub(1)
    {
        assert!(scan(input, too_few).is_err());
    }
}

fn depth_of(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth_of).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth_of).max().unwrap_or(0),
        _ => 0,
    }
}
