//! Template filters that format values for people and for URLs.

use minijinja::{Environment, State, Value, escape_formatter};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub(crate) fn register(environment: &mut Environment<'_>) {
    environment.add_filter("number", number);
    environment.add_filter("duration", duration);
    environment.add_filter("relative", relative);
    environment.add_filter("elapsed", elapsed);
    environment.add_filter("seconds_since", seconds_since);
    environment.add_filter("pretty", pretty);
    environment.add_filter("fromjson", |text: &str| {
        serde_json::from_str::<Value>(text).unwrap_or_default()
    });
    environment.add_filter("bytes", |bytes: u64| bytesize::ByteSize(bytes).to_string());
    environment.add_filter("segment", |text: &str| {
        utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
    });
    environment.set_formatter(|out, state, value| match value.as_str() {
        Some(text) if !value.is_safe() && text.contains(is_invisible) => {
            escape_formatter(out, state, &reveal(text).into())
        }
        _ => escape_formatter(out, state, value),
    });
}

/// Control and direction characters, with which one name could pass for another.
fn is_invisible(character: char) -> bool {
    (character.is_control() && !matches!(character, '\n' | '\r' | '\t'))
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn reveal(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_invisible(character) {
            shown.extend(character.escape_unicode());
        } else {
            shown.push(character);
        }
    }
    shown
}

fn number(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", self::number(number / 1000), number % 1000),
    }
}

/// The two largest units.
fn duration(ms: u64) -> String {
    let seconds = ms / 1000;
    let (large, large_unit, small, small_unit) = match seconds {
        0 if ms > 0 => return format!("{ms}ms"),
        0..60 => return format!("{seconds}s"),
        60..3_600 => (seconds / 60, 'm', seconds % 60, 's'),
        3_600..86_400 => (seconds / 3_600, 'h', seconds / 60 % 60, 'm'),
        _ => (seconds / 86_400, 'd', seconds / 3_600 % 24, 'h'),
    };
    match small {
        0 => format!("{large}{large_unit}"),
        _ => format!("{large}{large_unit} {small}{small_unit}"),
    }
}

/// From this time until now, by the broker's clock.
fn age(state: &State<'_, '_>, time: &str) -> Option<time::Duration> {
    let parsed = OffsetDateTime::parse(time, &Rfc3339).ok()?;
    let offset_ms = state
        .lookup("dev")
        .and_then(|dev| dev.get_attr("clockOffsetMs").ok()?.as_i64());
    let now = OffsetDateTime::now_utc() + time::Duration::milliseconds(offset_ms.unwrap_or(0));
    Some(now - parsed)
}

/// In seconds.
fn elapsed(state: &State<'_, '_>, time: &str) -> Option<f64> {
    Some(age(state, time)?.as_seconds_f64().max(0.0))
}

fn relative(state: &State<'_, '_>, time: &str) -> String {
    let Some(seconds) = age(state, time).map(time::Duration::whole_seconds) else {
        return time.to_owned();
    };
    let span = duration(seconds.unsigned_abs() * 1000);
    match seconds {
        0 => "now".to_owned(),
        1.. => format!("{span} ago"),
        _ => format!("in {span}"),
    }
}

fn seconds_since(end: &str, start: &str) -> Option<f64> {
    let parse = |time| OffsetDateTime::parse(time, &Rfc3339).ok();
    Some((parse(end)? - parse(start)?).as_seconds_f64())
}

/// Indents JSON, unless parsing it would change anything but white space.
fn pretty(text: &str) -> String {
    let dense = |text: &str| text.split_ascii_whitespace().collect::<String>();
    let indented = serde_json::from_str::<Value>(text).and_then(|value| serde_json::to_string_pretty(&value));
    indented
        .ok()
        .filter(|indented| dense(indented) == dense(text))
        .unwrap_or_else(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_durations() {
        assert_eq!([0, 999, 1_000_020].map(number), ["0", "999", "1,000,020"]);
        assert_eq!(
            [0, 5, 59_999, 60_000, 3_720_000, 90_000_000].map(duration),
            ["0s", "5ms", "59s", "1m", "1h 2m", "1d 1h"]
        );
    }

    #[test]
    fn indenting_changes_only_white_space() {
        assert_eq!(pretty(r#"{"b":1,"a":2}"#), "{\n  \"b\": 1,\n  \"a\": 2\n}");
        for text in [
            r#"{"a":1,"a":2}"#,
            "[123456789012345678901234567890]",
            "[1.10]",
            "not JSON",
        ] {
            assert_eq!(pretty(text), text);
        }
    }
}
