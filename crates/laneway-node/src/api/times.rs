//! The one parser of the times and ages that users write, in requests and on the command line.
//!
//! Each error completes a sentence whose subject is the field or flag.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;
use laneway_core::time::WallTime;

const EXPECTED_TIME: &str = "a time such as 2026-08-01T10:00:00Z";
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// A number with this many digits is over 31 years in seconds, so it is hardly meant as an age.
const UNIX_TIME_DIGITS: usize = 10;

/// What the time is for, which decides what happens to one that has several readings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It changes something, so such a time is refused.
    Action,
    /// It only reads, so the likeliest reading is taken. A time without a zone is in UTC.
    Listing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeOrAge {
    Time(WallTime),
    Age(Duration),
}

impl TimeOrAge {
    /// The time, or the moment that lies this age before `now`.
    pub fn resolve(self, now: WallTime) -> WallTime {
        match self {
            Self::Time(time) => time,
            Self::Age(age) => {
                let micros = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
                WallTime(now.0.saturating_sub(micros))
            }
        }
    }
}

/// Parses RFC 3339, or another form of ISO 8601 that has a calendar date. Times before 1970 become 1970.
pub fn time(text: &str, purpose: Purpose) -> Result<WallTime, String> {
    let text = text.trim();
    if let Some(digits) = whole_number(text) {
        return match (number_as_time(digits), purpose) {
            (Some(time), Purpose::Listing) => Ok(in_utc(time)),
            (time, _) => Err(format!(
                "is ambiguous, because a number has no unit or time zone: write {}",
                suggestion(time)
            )),
        };
    }
    calendar_time(text, purpose).unwrap_or_else(|| Err(format!("must be {EXPECTED_TIME}")))
}

/// Like [`time`], but also parses an age such as `2h` or `2h ago`.
pub fn time_or_age(text: &str, purpose: Purpose) -> Result<TimeOrAge, String> {
    let text = text.trim();
    if let Some(digits) = whole_number(text) {
        let time = number_as_time(digits);
        let is_age = time.is_none() && digits.len() < UNIX_TIME_DIGITS;
        let seconds = digits.parse().ok().filter(|_| is_age);
        return match (time, seconds, purpose) {
            (Some(time), _, Purpose::Listing) => Ok(TimeOrAge::Time(in_utc(time))),
            (None, Some(seconds), Purpose::Listing) => Ok(TimeOrAge::Age(Duration::from_secs(seconds))),
            (time, seconds, _) => Err(format!(
                "is ambiguous, because a number can be a date, a Unix time or an age: write {}, or an age with its unit, such as {}",
                suggestion(time),
                seconds.map_or_else(|| "2h".to_owned(), |seconds| format!("{seconds}s"))
            )),
        };
    }
    if let Some(time) = calendar_time(text, purpose) {
        return time.map(TimeOrAge::Time);
    }
    let age = text.trim_end_matches(" ago");
    match humantime::parse_duration(&age.to_ascii_lowercase()) {
        Ok(_)
            if age
                .split(|char: char| !char.is_alphabetic())
                .any(|unit| unit == "M") =>
        {
            Err("is ambiguous, because M can mean minutes or months: write min or months".to_owned())
        }
        Ok(age) => Ok(TimeOrAge::Age(age)),
        Err(_) => Err(format!("must be {EXPECTED_TIME}, or an age such as 2h")),
    }
}

/// For a duration, whose bare number is seconds: refuses a number that reads as a date or a Unix time.
pub fn check_duration(text: &str) -> Result<(), String> {
    match whole_number(text.trim()) {
        Some(digits) if digits.len() >= UNIX_TIME_DIGITS || number_as_time(digits).is_some() => Err(
            "is ambiguous, because this number looks like a date or a Unix time: write a duration with its unit, such as 30d"
                .to_owned(),
        ),
        _ => Ok(()),
    }
}

/// The digits before the decimal point, if the text is only a number.
fn whole_number(text: &str) -> Option<&str> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    (is_digits(whole) && is_digits(fraction)).then_some(whole)
}

/// Reads `20270108` as a date, and a longer number as a Unix time in seconds or milliseconds.
fn number_as_time(digits: &str) -> Option<DateTime> {
    let unix_time = match digits.len() {
        8 => {
            let date: Date = digits.parse().ok()?;
            let is_likely = (1970..2100).contains(&date.year());
            return is_likely.then(|| DateTime::from_parts(date, Time::midnight()));
        }
        UNIX_TIME_DIGITS => Timestamp::from_second(digits.parse().ok()?),
        13 => Timestamp::from_millisecond(digits.parse().ok()?),
        _ => return None,
    };
    Some(jiff::tz::Offset::UTC.to_datetime(unix_time.ok()?))
}

fn suggestion(time: Option<DateTime>) -> String {
    time.map_or_else(
        || EXPECTED_TIME.to_owned(),
        |time| format!("a time such as {time}Z"),
    )
}

/// `None` if the text is no date or time.
fn calendar_time(text: &str, purpose: Purpose) -> Option<Result<WallTime, String>> {
    let pieces = Pieces::parse(text).ok().or_else(|| with_separate_zone(text))?;
    let local = DateTime::from_parts(pieces.date(), pieces.time().unwrap_or(Time::midnight()));
    Some(match (pieces.to_numeric_offset(), purpose) {
        (Some(offset), _) => Ok(since_epoch(local, offset.seconds())),
        (None, Purpose::Listing) => Ok(in_utc(local)),
        (None, Purpose::Action) => Err(format!(
            "is ambiguous, because it has no time zone: write {local}Z for UTC, or add an offset such as +01:00"
        )),
    })
}

/// `date` and PostgreSQL put a space before the zone, and an unencoded `+` in a query arrives as a space.
fn with_separate_zone(text: &str) -> Option<Pieces<'static>> {
    let upper = text.to_ascii_uppercase();
    let (start, zone) = match upper.strip_suffix("UTC").or_else(|| upper.strip_suffix("GMT")) {
        Some(start) => (start, "Z"),
        None => upper.rsplit_once(' ')?,
    };
    // Without a colon before it, a number after a space could be the minutes.
    let lost_its_plus = start.contains(':') && zone.starts_with(|first: char| first.is_ascii_digit());
    if !lost_its_plus && !zone.starts_with(['Z', '+', '-']) {
        return None;
    }
    let joined = [start.trim_end(), if lost_its_plus { "+" } else { "" }, zone].concat();
    Pieces::parse(&joined).ok().map(Pieces::into_owned)
}

fn in_utc(time: DateTime) -> WallTime {
    since_epoch(time, 0)
}

/// A `Timestamp` would not do: it ends before `9999-12-31T23:59:59Z`, which programs write for "no limit".
fn since_epoch(local: DateTime, offset_seconds: i32) -> WallTime {
    let micros = local.duration_since(EPOCH).as_micros() - i128::from(offset_seconds) * 1_000_000;
    WallTime(u64::try_from(micros).unwrap_or(0))
}
