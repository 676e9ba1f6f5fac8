//! Times as operators read and write them.

use std::time::Duration;

use jiff::Timestamp;
use laneway_core::time::WallTime;

/// Parses an RFC 3339 time. It must name its offset, because a guessed zone would restore the wrong hour.
pub fn parse_time(text: &str) -> Result<WallTime, String> {
    let upper = text.trim().to_ascii_uppercase();
    // `date` and PostgreSQL put a space before the zone.
    let normal = match upper.strip_suffix("UTC") {
        Some(rest) => format!("{}Z", rest.trim_end()),
        None => upper.replace(" +", "+").replace(" -", "-").replace(" Z", "Z"),
    };
    let time: Timestamp = normal.parse().map_err(|_| {
        "expected a date and time with Z or an offset, such as 2026-12-27T09:14:00Z or 2026-12-27T10:14:00+01:00"
    })?;
    let micros = u64::try_from(time.as_microsecond()).map_err(|_| "the time is before 1970")?;
    Ok(WallTime(micros))
}

/// RFC 3339 in UTC, with milliseconds.
pub fn format_time(time: WallTime) -> String {
    let micros = i64::try_from(time.0).unwrap_or(i64::MAX);
    let time = Timestamp::from_microsecond(micros).unwrap_or(Timestamp::MAX);
    format!("{time:.3}")
}

/// Records hold whole milliseconds, so that a printed time selects exactly its point.
pub(crate) fn whole_ms(time: WallTime) -> WallTime {
    WallTime(time.0 - time.0 % 1000)
}

pub(crate) fn next_ms(time: WallTime) -> WallTime {
    WallTime(time.0.saturating_add(1000))
}

pub(crate) fn minus(time: WallTime, duration: Duration) -> WallTime {
    let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    WallTime(time.0.saturating_sub(micros))
}
