//! The value of a numeric attribute.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::value::RawValue;

/// The limits of Amazon's `Number` attributes: significant digits, and powers of ten.
const DIGITS_MAX: usize = 38;
const EXPONENT_MIN: i64 = -128;
const EXPONENT_MAX: i64 = 126;

/// A JSON number, kept as it was written so that no digit is lost.
///
/// Make one from an integer with `into`, from an `f64` with `try_into`, or from decimal text with `parse`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttributeNumber(String);

/// The value is NaN, infinite, or text that is not a JSON number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NotANumber;

impl AttributeNumber {
    /// The number's JSON text, which subscribers get.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the broker accepts it: 0, or at most 38 significant digits and a magnitude from 1e-128 to
    /// 1e126.
    pub fn is_in_range(&self) -> bool {
        let unsigned = self.0.trim_start_matches('-');
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = [whole, fraction].concat();
        let digits = digits.trim_start_matches('0');
        let significant = digits.trim_end_matches('0');
        if significant.is_empty() {
            return true;
        }
        let Ok(exponent) = exponent.parse::<i32>() else {
            return false;
        };
        // The power of ten of the first significant digit.
        let power = i64::from(exponent) + digits.len() as i64 - fraction.len() as i64 - 1;
        significant.len() <= DIGITS_MAX
            && ((EXPONENT_MIN..EXPONENT_MAX).contains(&power) || (power, significant) == (EXPONENT_MAX, "1"))
    }

    fn from_json(json: &RawValue) -> Result<Self, NotANumber> {
        match json.get().as_bytes() {
            [b'-' | b'0'..=b'9', ..] => Ok(Self(json.get().to_owned())),
            _ => Err(NotANumber),
        }
    }
}

macro_rules! from_integers {
    ($($integer:ty)*) => {$(
        impl From<$integer> for AttributeNumber {
            fn from(number: $integer) -> Self {
                Self(number.to_string())
            }
        }
    )*};
}

from_integers!(i8 i16 i32 i64 i128 isize u8 u16 u32 u64 u128 usize);

impl TryFrom<f64> for AttributeNumber {
    type Error = NotANumber;

    fn try_from(number: f64) -> Result<Self, NotANumber> {
        let number = serde_json::Number::from_f64(number).ok_or(NotANumber)?;
        Ok(Self(number.to_string()))
    }
}

impl FromStr for AttributeNumber {
    type Err = NotANumber;

    fn from_str(text: &str) -> Result<Self, NotANumber> {
        Self::from_json(serde_json::from_str(text).map_err(|_| NotANumber)?)
    }
}

impl Serialize for AttributeNumber {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let json: &RawValue = serde_json::from_str(&self.0).map_err(ser::Error::custom)?;
        json.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for AttributeNumber {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_json(&Box::<RawValue>::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

impl JsonSchema for AttributeNumber {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "AttributeNumber".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "number"})
    }
}

impl fmt::Display for NotANumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("expected a finite number")
    }
}

impl std::error::Error for NotANumber {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_that_of_sns() {
        let (nines, zeros) = ("9".repeat(38), "0".repeat(126));
        let inside =
            format!("0 -0.0 0e99999999999 1e126 -10E+125 1{zeros} 1e-128 0.01e-126 {nines} 0.00{nines}00");
        let outside = format!("1.1e126 1e127 1{zeros}0 9e-129 1e400 1e99999999999 {nines}9 1.{nines}");
        for (texts, expected) in [(inside, true), (outside, false)] {
            for text in texts.split(' ') {
                let number: AttributeNumber = text.parse().unwrap();
                assert_eq!(number.is_in_range(), expected, "{text}");
                assert_eq!(serde_json::to_string(&number).unwrap(), text);
            }
        }
    }

    #[test]
    fn only_numbers_convert() {
        for text in ["", "NaN", "+1", "01", "1.", "1 2", "\"1\"", "null", "true", "[1]"] {
            assert_eq!(text.parse::<AttributeNumber>(), Err(NotANumber), "{text}");
        }
        for float in [f64::NAN, f64::INFINITY] {
            assert_eq!(AttributeNumber::try_from(float), Err(NotANumber));
        }
        assert_eq!(AttributeNumber::try_from(0.1).unwrap().as_str(), "0.1");
    }
}
