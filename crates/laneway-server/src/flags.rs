//! Value parsers for command-line flags.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use laneway_node::times;

use crate::config::values::{self, Unit};

/// A path with `~` and `${VAR}` expanded. Shells leave them alone in quotes, and `~` in `--flag=~/dir`.
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| match path.to_str() {
        Some(text) => values::path(Path::new(""), text),
        None => Ok(path),
    })
}

pub(crate) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    values::listen_address(text).map_err(|expected| format!("expected {expected}"))
}

/// A timeout in seconds, written as `30` or `30s`.
pub(crate) fn timeout_seconds(text: &str) -> Result<u64, String> {
    match Unit::Seconds.parse(text)? {
        seconds @ 1..=3600 => Ok(seconds),
        _ => Err("expected 1s to 1h".to_owned()),
    }
}

/// A duration in seconds, written as `90`, `90s` or `4d`.
pub(crate) fn seconds(text: &str) -> Result<u32, String> {
    times::check_duration(text).map_err(|why| format!("it {why}"))?;
    u32::try_from(Unit::Seconds.parse(text)?).map_err(|_| "too long".to_owned())
}

/// A duration in milliseconds, written as `250ms` or `2s`. A bare number is seconds.
pub(crate) fn millis(text: &str) -> Result<u32, String> {
    u32::try_from(ack_timeout_ms(text)?).map_err(|_| "too long".to_owned())
}

/// A size in bytes, written as `2048` or `2KiB`.
pub(crate) fn bytes(text: &str) -> Result<u32, String> {
    u32::try_from(Unit::Bytes.parse(text)?).map_err(|_| "too large".to_owned())
}

/// A duration in milliseconds. A bare number is seconds, as in tyo-mq.
pub(crate) fn ack_timeout_ms(text: &str) -> Result<u64, String> {
    text.parse::<u64>().map_or_else(
        |_| Unit::Millis.parse(text),
        |seconds| Ok(seconds.saturating_mul(1000)),
    )
}

/// A token as pasted or read from a file, without its byte order mark, line ending, quotes or `Bearer`
/// prefix.
pub(crate) fn token(text: &str) -> &str {
    let text = values::unquoted(text);
    text.strip_prefix("Bearer ").unwrap_or(text)
}
