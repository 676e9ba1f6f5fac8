//! The numbers of counters.

use std::fmt;

use serde::{Deserialize, Serialize};

const PLACES: u32 = 18;

/// A number with 18 decimal places, so that sums are exact. Its magnitude is below 1.7 × 10^20.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Decimal(i128);

impl Decimal {
    /// Reads a JSON number. `None` if the text is something else, or does not fit exactly.
    pub fn parse(json: &str) -> Option<Self> {
        let (mantissa, exponent) = json.split_once(['e', 'E']).unwrap_or((json, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let fraction = fraction.trim_end_matches('0');
        if whole.len() + fraction.len() > 64 {
            return None;
        }
        let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
        let places = i64::try_from(fraction.len()).ok()? - i64::from(exponent.parse::<i32>().ok()?);
        let shift = i64::from(PLACES) - places;
        let power = 10_i128.checked_pow(shift.unsigned_abs().try_into().ok()?)?;
        if shift >= 0 {
            digits.checked_mul(power).map(Self)
        } else {
            (digits % power == 0).then_some(Self(digits / power))
        }
    }

    pub fn checked_add(self, other: Self) -> Option<Self> {
        self.0.checked_add(other.0).map(Self)
    }
}

/// A JSON number. A whole one has no fraction.
impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (magnitude, one) = (self.0.unsigned_abs(), 10_u128.pow(PLACES));
        let text = format!("{}.{:018}", magnitude / one, magnitude % one);
        let sign = if self.0 < 0 { "-" } else { "" };
        write!(f, "{sign}{}", text.trim_end_matches('0').trim_end_matches('.'))
    }
}
