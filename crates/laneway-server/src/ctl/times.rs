//! The times and ages that flags take.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use laneway_archive::{format_time, parse_time};
use laneway_client::wire::input::duration;

use super::terminal::note;

/// A larger number of seconds, over 31 years, is a Unix time and no age.
const BARE_SECONDS_MAX: i64 = 999_999_999;

/// For a filter of jobs: a time, or an age that the broker counts back from its own clock.
pub(super) fn time_or_seconds(text: &str) -> Result<String, String> {
    let text = text.trim();
    if let Some(seconds) = text
        .parse()
        .ok()
        .filter(|seconds: &i64| *seconds > BARE_SECONDS_MAX)
    {
        let time = jiff::Timestamp::from_second(seconds).map_or_else(
            |_| "a time such as 2026-08-01T10:00Z".to_owned(),
            |time| format!("{time} for that Unix time"),
        );
        return Err(format!(
            "a number is an age in seconds: write {time}, or an age with its unit, such as 200d"
        ));
    }
    if let Some(warning) = zone_warning(text, &TimeZone::try_system().unwrap_or(TimeZone::UTC)) {
        note(&warning);
    }
    Ok(text.to_owned())
}

/// A time, or an age with its unit, which becomes a time. The broker reads a time without a zone as UTC.
pub(super) fn time_or_age(text: &str) -> Result<String, String> {
    let text = text.trim();
    if is_date(text) {
        return Ok(text.to_owned());
    }
    // A bare number could be an offset, a year or a Unix time.
    let age = Some(text.trim_end_matches(" ago")).filter(|age| age.ends_with(char::is_alphabetic));
    let ms = age.and_then(|age| duration(age, Duration::from_millis(1)));
    let ms = ms.ok_or("expected a time such as 2026-08-01T10:00Z, or an age such as 2h")?;
    Ok(humantime::format_rfc3339_micros(ago(Duration::from_millis(ms.unsigned_abs()))).to_string())
}

fn is_date(text: &str) -> bool {
    text.trim().get(4..5) == Some("-")
}

/// For a prompt: the bounds as they were understood, with a leading space unless there are none.
pub(super) fn describe_range(since: Option<&str>, until: Option<&str>) -> String {
    let bounds = [("since", since), ("until", until)].into_iter();
    bounds
        .filter_map(|(word, text)| Some(format!(" {word} {}", describe(text?))))
        .collect()
}

fn describe(text: &str) -> String {
    if let Some(seconds) = duration(text, Duration::from_secs(1)) {
        let age = Duration::from_secs(seconds.unsigned_abs());
        let time = humantime::format_rfc3339_seconds(ago(age));
        return format!("{time} ({} ago)", humantime::format_duration(age));
    }
    let zoned = zoneless(text).map_or_else(|| text.to_owned(), |time| format!("{time}Z"));
    parse_time(&zoned).map_or_else(
        |_| text.to_owned(),
        |time| format_time(time).replace(".000Z", "Z"),
    )
}

/// For a time without a zone, if the local one would make it another moment than UTC does.
fn zone_warning(text: &str, zone: &TimeZone) -> Option<String> {
    let local = zone.to_zoned_datetime(zoneless(text)?).ok()?;
    (local.offset() != Offset::UTC).then(|| {
        format!(
            "warning: {text} has no zone, so it is read as UTC; write {} for local time",
            local.timestamp().display_with_offset(local.offset())
        )
    })
}

/// `None` unless it is a date or time without a zone.
fn zoneless(text: &str) -> Option<DateTime> {
    let clock = text.split_once(['T', 't', ' ']).map_or("", |(_, clock)| clock);
    let has_zone = clock.contains(['Z', 'z', '+', '-', ' ']);
    text.parse().ok().filter(|_| is_date(text) && !has_zone)
}

fn ago(age: Duration) -> SystemTime {
    let time = SystemTime::now().checked_sub(age);
    time.unwrap_or(UNIX_EPOCH).max(UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_without_a_zone_warns_unless_the_local_one_reads_it_as_utc() {
        let london = TimeZone::get("Europe/London").unwrap();
        for text in ["2026-08-01", "2026-08-01 10:00", "2026-08-01t10:00:00.5"] {
            assert!(zone_warning(text, &TimeZone::UTC).is_none(), "{text}");
            assert!(zone_warning(text, &london).is_some(), "{text}");
        }
        for text in [
            "2026-01-01T10:00",
            "2026-08-01T10:00Z",
            "2026-08-01T10:00-05:00",
            "2026-08-01 10:00 UTC",
            "2h",
        ] {
            assert_eq!(zone_warning(text, &london), None);
        }
        let warning = zone_warning("2026-08-01 10:00", &london).unwrap();
        assert!(warning.ends_with("UTC; write 2026-08-01T10:00:00+01:00 for local time"));
    }

    #[test]
    fn a_unix_time_is_no_age() {
        assert!(time_or_seconds("315360000").is_ok() && time_or_seconds("2000000000s").is_ok());
        assert!(time_or_seconds("1000000000").is_err() && time_or_seconds("1799000000000").is_err());
        assert!(
            time_or_seconds("1799000000")
                .unwrap_err()
                .contains("2027-01-03T18:13:20Z")
        );
    }

    #[test]
    fn bounds_are_described_in_utc() {
        assert_eq!(
            describe_range(Some("2026-08-01"), Some("2026-08-01 12:00+02:00")),
            " since 2026-08-01T00:00:00Z until 2026-08-01T10:00:00Z"
        );
        assert!(describe_range(None, Some("7200")).ends_with("Z (2h ago)"));
        assert_eq!(describe_range(None, None), "");
    }
}
