//! Times of day on the wire: RFC 3339 UTC, of one fixed width.

use laneway_core::time::WallTime;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The last moment that four digits of a year can show, in µs.
const STAMP_MAX: u64 = 253_402_300_799_999_999;

/// `2026-07-30T12:34:56.789012Z`
pub(crate) fn micros(wall: WallTime) -> String {
    text(wall, 6)
}

/// `2026-07-30T12:34:56.789Z`
pub(crate) fn millis(wall: WallTime) -> String {
    text(wall, 3)
}

/// Whole seconds since a message was pushed.
pub(crate) fn age(oldest: Option<WallTime>, now: WallTime) -> u64 {
    oldest.map_or(0, |oldest| now.0.saturating_sub(oldest.0) / 1_000_000)
}

/// Every received message has three of these, and `format!` is several times slower.
fn text(wall: WallTime, fraction_digits: usize) -> String {
    let micros = wall.0.min(STAMP_MAX);
    let seconds = i64::try_from(micros / 1_000_000).expect("bounded by STAMP_MAX");
    let at = OffsetDateTime::from_unix_timestamp(seconds).expect("a year of four digits");
    let ((year, month, day), (hour, minute, second)) = (at.to_calendar_date(), at.to_hms());
    let mut text = *b"0000-00-00T00:00:00.000000Z";
    for (place, mut number) in [
        (0..4, u64::from(year.unsigned_abs())),
        (5..7, u8::from(month).into()),
        (8..10, day.into()),
        (11..13, hour.into()),
        (14..16, minute.into()),
        (17..19, second.into()),
        (20..26, micros % 1_000_000),
    ] {
        for digit in text[place].iter_mut().rev() {
            *digit += (number % 10) as u8;
            number /= 10;
        }
    }
    let end = 20 + fraction_digits;
    text[end] = b'Z';
    String::from_utf8(text[..=end].to_vec()).expect("digits are ASCII")
}

/// Parses RFC 3339, or a shorter form: a date alone, no seconds, or an offset such as `+0200` or `+02`.
///
/// A time without an offset is in UTC. Times before 1970 become 1970.
pub(crate) fn parse(text: &str) -> Option<WallTime> {
    let text = text.trim().to_ascii_uppercase();
    let (date, rest) = text.split_once(['T', ' ']).unwrap_or((&text, "00:00"));
    let (time, zone) = rest.split_at(rest.find(['Z', '+', '-', ' ']).unwrap_or(rest.len()));
    let seconds = if time.len() == "hh:mm".len() { ":00" } else { "" };
    let offset = match zone.trim_start() {
        "" | "Z" | "UTC" => "Z".to_owned(),
        zone => {
            // An unencoded `+` in a query arrives as a space, so the sign may be missing.
            let sign = if zone.starts_with('-') { '-' } else { '+' };
            let (hours, minutes) = zone.strip_prefix(sign).unwrap_or(zone).split_at_checked(2)?;
            let minutes = if minutes.is_empty() {
                "00"
            } else {
                minutes.trim_start_matches(':')
            };
            format!("{sign}{hours}:{minutes}")
        }
    };
    let full = format!("{date}T{time}{seconds}{offset}");
    let nanos = OffsetDateTime::parse(&full, &Rfc3339)
        .ok()?
        .unix_timestamp_nanos();
    Some(WallTime(u64::try_from(nanos / 1000).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: WallTime = WallTime(1_785_414_896_789_012);

    #[test]
    fn width_is_fixed() {
        assert_eq!(micros(AT), "2026-07-30T12:34:56.789012Z");
        assert_eq!(millis(AT), "2026-07-30T12:34:56.789Z");
        assert_eq!(micros(WallTime(0)), "1970-01-01T00:00:00.000000Z");
        assert_eq!(micros(WallTime(u64::MAX)), "9999-12-31T23:59:59.999999Z");
    }

    #[test]
    fn every_rfc_3339_form_is_read() {
        let second = WallTime(AT.0 / 1_000_000 * 1_000_000);
        assert_eq!(parse("2026-07-30T12:34:56Z"), Some(second));
        assert_eq!(parse("2026-07-30T12:34:56.789012Z"), Some(AT));
        assert_eq!(parse("2026-07-30T14:34:56.789012345+02:00"), Some(AT));
        assert_eq!(parse("2026-07-30T14:34:56 02:00"), Some(second));
        assert_eq!(parse("2026-07-30T12:34:56.789012"), Some(AT));
        assert_eq!(parse("1970-01-01T00:00:00Z"), Some(WallTime(0)));
        assert_eq!(parse("1960-01-01T00:00:00Z"), Some(WallTime(0)));
        for short in [
            "2020-01-01",
            "2020-01-01\r",
            "2020-01-01 00:00",
            "2020-01-01t00:00:00z",
            "2020-01-01 00:00:00 UTC",
            "2020-01-01T02:00:00+0200",
            "2020-01-01 02:00:00 +0200",
            "2020-01-01T02:00:00 0200",
            "2019-12-31 19:00:00-05",
        ] {
            assert_eq!(parse(short), Some(WallTime(1_577_836_800_000_000)), "{short}");
        }
        for bad in [
            "",
            "now",
            "07/08/2026",
            "2026-07-30T12:34+020",
            "2026-07-30T10:00 PM",
            "2026-13-30T12:34:56Z",
            "1785414896",
            "2026-07-30T12:34:56ZZ",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
