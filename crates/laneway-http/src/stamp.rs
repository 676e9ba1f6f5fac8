//! Times of day on the wire: RFC 3339 UTC, of one fixed width.

use laneway_core::time::WallTime;
use laneway_node::times;
pub(crate) use laneway_node::times::Purpose;
use time::OffsetDateTime;

use crate::names::quoted;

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

/// Parses the time in the field or parameter `name`.
pub(crate) fn parse_time(name: &str, text: &str, purpose: Purpose) -> Result<WallTime, String> {
    times::time(text, purpose).map_err(|why| refusal(name, text, &why))
}

/// The message for an error of [`times`].
pub(crate) fn refusal(name: &str, text: &str, why: &str) -> String {
    format!("{name} {why}; got {}", quoted(text))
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
}
