//! Times as operators read and write them.

use std::time::Duration;

use jiff::Timestamp;
use laneway_core::time::WallTime;
use laneway_node::times::{self, Purpose};

/// Parses an RFC 3339 time. It must name its offset, because a guessed zone would restore the wrong hour.
pub fn parse_time(text: &str) -> Result<WallTime, String> {
    match times::time(text, Purpose::Action).map_err(|why| format!("it {why}"))? {
        WallTime(0) => Err("the time is not after the start of 1970".to_owned()),
        time => Ok(time),
    }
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
