//! Durations, sizes, paths and addresses as people write them, in files and flags.

use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Deserializer};

/// The unit of a numeric setting.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unit {
    Millis,
    Seconds,
    Bytes,
}

impl Unit {
    /// The unit in a key's name, as in `checkpoint_ms_max`.
    pub(super) fn of_key(key: &str) -> Option<Self> {
        key.split('_').find_map(|word| match word {
            "ms" => Some(Self::Millis),
            "seconds" => Some(Self::Seconds),
            "bytes" => Some(Self::Bytes),
            _ => None,
        })
    }

    /// Converts text such as `30s` or `1GiB` to this unit. A bare number is already in it.
    pub(crate) fn parse(self, text: &str) -> Result<u64, String> {
        let text = text.trim();
        text.parse().or_else(|_| match self {
            Self::Millis => duration(text, Duration::from_millis(1), "milliseconds"),
            Self::Seconds => duration(text, Duration::from_secs(1), "seconds"),
            Self::Bytes => size(text),
        })
    }
}

fn duration(text: &str, unit: Duration, unit_name: &str) -> Result<u64, String> {
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err(format!(
            "{text:?} is ambiguous, M can mean minutes or months: write min"
        ));
    }
    let nanos = humantime::parse_duration(&text.to_ascii_lowercase())
        .map_err(|_| format!("{text:?} is not a duration such as \"500ms\", \"30s\" or \"2h\""))?
        .as_nanos();
    if !nanos.is_multiple_of(unit.as_nanos()) {
        return Err(format!("{text:?} is not a whole number of {unit_name}"));
    }
    u64::try_from(nanos / unit.as_nanos()).map_err(|_| format!("{text:?} is too large"))
}

fn size(text: &str) -> Result<u64, String> {
    let Ok(ByteSize(bytes)) = text.parse() else {
        return Err(format!("{text:?} is not a size such as \"64MiB\" or \"1.5GB\""));
    };
    if !text.ends_with(['b', 'B', 'i', 'I']) {
        return Err(format!(
            "{text:?} is ambiguous: write \"{text}iB\" for powers of 1024 or \"{text}B\" for powers of 1000"
        ));
    }
    // The parser saturates instead of reporting overflow.
    if bytes == u64::MAX {
        return Err(format!("{text:?} is too large"));
    }
    Ok(bytes)
}

/// A value without surrounding white space and quotes. `docker run --env-file` passes an env file's quotes
/// on.
pub(crate) fn unquoted(text: &str) -> &str {
    let text = text.trim_start_matches('\u{feff}').trim();
    let inside = |quote| {
        text.strip_prefix(quote)?
            .strip_suffix(quote)
            .filter(|inside| !inside.contains(quote))
    };
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

/// Resolves a path against `base`, removing quotes and expanding `~` and `${VAR}`.
///
/// A path that exists exactly as written is left alone, so a node never abandons data in a directory named
/// `~` or `"data"`.
pub(crate) fn path(base: &Path, text: &str) -> Result<PathBuf, String> {
    let literal = base.join(text);
    if literal.exists() {
        return Ok(literal);
    }
    let text = if text.starts_with(['"', '\'']) {
        unquoted(text)
    } else {
        text
    };
    // An empty variable would turn `${DIR}/data` into `/data`.
    let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
    let expanded = shellexpand::full_with_context(
        text.trim_end_matches(['\r', '\n']),
        || variable("HOME"),
        |name| variable(name).map(Some).ok_or(()),
    )
    .map_err(|error| format!("the environment variable {:?} is unset or empty", error.var_name))?;
    if expanded.starts_with('~') {
        return Err("~ needs HOME to be set, and ~user is not supported".to_owned());
    }
    Ok(base.join(&*expanded))
}

/// Parses an address to listen on. The error describes a valid one.
pub(crate) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
    let text = text.strip_prefix("http://").unwrap_or(&text);
    if let Some(Ok(port)) = text.strip_prefix("localhost:").map(str::parse::<u16>) {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    text.parse().map_err(|_| match text.trim_start_matches(':').parse::<u16>() {
        Ok(port) => format!(
            "an address as well as a port: 127.0.0.1:{port} for this machine only, 0.0.0.0:{port} for all interfaces"
        ),
        Err(_) if text.starts_with("https://") => "an address without https: the [tls] table turns TLS on".to_owned(),
        Err(_) => "an IP address or localhost, and a port up to 65535, such as 127.0.0.1:6632".to_owned(),
    })
}

/// Accepts `"a"` and `"a, b"` in place of a list.
pub(super) fn one_or_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or a list of strings")]
    enum Strings {
        One(String),
        Many(Vec<String>),
    }
    Ok(match Strings::deserialize(deserializer)? {
        Strings::One(text) => {
            let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
            items.map(str::to_owned).collect()
        }
        Strings::Many(items) => items,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_convert_to_the_unit_of_the_key() {
        for (unit, text, expected) in [
            (Unit::Millis, "30s", 30_000),
            (Unit::Millis, "1m 30S", 90_000),
            (Unit::Millis, "1.5 seconds", 1500),
            (Unit::Millis, "250\r", 250),
            (Unit::Seconds, "2h", 7200),
            (Unit::Bytes, "1GiB", 1 << 30),
            (Unit::Bytes, "64Mi", 64 << 20),
            (Unit::Bytes, "1.5 gb", 1_500_000_000),
        ] {
            assert_eq!(unit.parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn unclear_quantities_name_the_cause() {
        for (unit, text, cause) in [
            (Unit::Millis, "5M", "minutes or months"),
            (Unit::Millis, "1GiB", "not a duration"),
            (Unit::Millis, "-1s", "not a duration"),
            (Unit::Seconds, "1500ms", "whole number of seconds"),
            (Unit::Bytes, "64M", "\"64MiB\" for powers of 1024"),
            (Unit::Bytes, "1,5GB", "not a size"),
            (Unit::Bytes, "99999999999TiB", "too large"),
        ] {
            let error = unit.parse(text).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn listen_address_accepts_localhost_and_urls() {
        for text in ["localhost:6632", "http://LocalHost:6632/", "127.0.0.1:6632\r"] {
            assert_eq!(listen_address(text).unwrap().to_string(), "127.0.0.1:6632");
        }
        assert!(listen_address(":80").unwrap_err().contains("0.0.0.0:80"));
        assert!(listen_address("https://localhost:1").unwrap_err().contains("TLS"));
    }

    #[test]
    fn existing_literal_path_is_not_expanded() {
        let dir = tempfile::tempdir().unwrap();
        let literal = dir.path().join("~/data");
        std::fs::create_dir_all(&literal).unwrap();
        assert_eq!(path(dir.path(), "~/data"), Ok(literal));
        let error = path(dir.path(), "${LANEWAY_UNSET}/data").unwrap_err();
        assert!(error.contains("\"LANEWAY_UNSET\" is unset"), "{error}");
    }
}
