//! Query strings: `+` is a space, unknown parameters are ignored, an empty value counts as absent, the last
//! of several values of one parameter counts.

use std::ops::RangeInclusive;
use std::time::Duration;

use laneway_core::time::WallTime;
use laneway_wire::input::{boolean, duration, is_alias};

use crate::error::ApiError;
use crate::names::{decode, quoted, without_cr};
use crate::stamp::{self, Purpose};
use crate::warning;

/// The parameters of a request.
#[derive(Debug)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(raw: &str) -> Result<Self, ApiError> {
        let mut pairs = Vec::new();
        for pair in raw.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            pairs.push((
                decode(&name.replace('+', " "))?,
                without_cr(decode(&value.replace('+', " "))?),
            ));
        }
        Ok(Self(pairs))
    }

    /// For what deletes: refuses a parameter that is none of `names`, and one of them without a value.
    /// Without it more would go than was meant.
    pub(crate) fn only(&self, names: &[&str]) -> Result<(), ApiError> {
        let known = || names.join(", ");
        for (name, value) in &self.0 {
            if !names.iter().any(|known| name == known || is_alias(name, known)) {
                let message = format!(
                    "unknown parameter {name:?}, nothing was deleted; the parameters are {}",
                    known()
                );
                return Err(ApiError::bad_request(message));
            }
            if value.is_empty() {
                let message = format!("{name} has no value, nothing was changed; omit it to select all");
                return Err(ApiError::bad_request(message));
            }
        }
        Ok(())
    }

    /// Converts a value of `name` such as `30s` to a number of `unit`s, for the methods that read integers.
    pub(crate) fn with_duration(mut self, name: &str, unit: Duration) -> Self {
        if let Some(units) = self.text(name).and_then(|text| duration(text, unit)) {
            self.0.push((name.to_owned(), units.to_string()));
        }
        self
    }

    pub(crate) fn time(&self, name: &str, purpose: Purpose) -> Result<Option<WallTime>, ApiError> {
        let time = self.text(name).map(|text| stamp::parse_time(name, text, purpose));
        time.transpose().map_err(ApiError::bad_request)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// The value of `name`, or else of an alias of it.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        let exact = self.0.iter().rfind(|(key, _)| key == name);
        let (_, value) = exact.or_else(|| self.0.iter().rfind(|(key, _)| is_alias(key, name)))?;
        if value.is_empty() { None } else { Some(value) }
    }

    /// A boolean. An unknown word is false, with a warning.
    pub(crate) fn flag(&self, name: &str) -> bool {
        let Some(word) = self.text(name) else { return false };
        boolean(word).unwrap_or_else(|| {
            warning::unknown_word(name, word, "false", "true, false, yes, no, 1, 0");
            false
        })
    }

    /// A boolean, by default false. An unknown word is refused.
    pub(crate) fn strict_flag(&self, name: &str) -> Result<bool, ApiError> {
        let Some(word) = self.text(name) else {
            return Ok(false);
        };
        boolean(word).ok_or_else(|| {
            ApiError::bad_request(format!("{name} must be true or false, not {}", quoted(word)))
        })
    }

    /// An integer within `range`; all else is refused.
    pub(crate) fn integer(&self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, ApiError> {
        let Some(text) = self.text(name) else {
            return Ok(None);
        };
        let number = integer(text).and_then(|number| u64::try_from(number).ok());
        match number {
            Some(number) if range.contains(&number) => Ok(Some(number)),
            _ => Err(out_of_range(name, &range)),
        }
    }

    /// A number of rows within `range`; all else is refused.
    pub(crate) fn size(&self, name: &str, range: RangeInclusive<usize>) -> Result<Option<usize>, ApiError> {
        let number = self.integer(name, *range.start() as u64..=*range.end() as u64)?;
        Ok(number.and_then(|number| usize::try_from(number).ok()))
    }

    /// A number of rows, brought into `range`; what is no integer is refused.
    pub(crate) fn clamped_size(
        &self,
        name: &str,
        range: RangeInclusive<usize>,
    ) -> Result<Option<usize>, ApiError> {
        let number = self.clamped(name, *range.start() as u64..=*range.end() as u64)?;
        Ok(number.and_then(|number| usize::try_from(number).ok()))
    }

    /// An integer, brought into `range`; what is no integer is refused.
    pub(crate) fn clamped(&self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, ApiError> {
        let Some(text) = self.text(name) else {
            return Ok(None);
        };
        let number = integer(text).ok_or_else(|| out_of_range(name, &range))?;
        Ok(Some(
            u64::try_from(number.max(0))
                .unwrap_or(u64::MAX)
                .clamp(*range.start(), *range.end()),
        ))
    }
}

/// An integer in digits, of any size; what is beyond `i128` saturates.
pub(crate) fn integer(text: &str) -> Option<i128> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text),
    };
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let number: i128 = digits.parse().unwrap_or(i128::MAX);
    Some(if negative { -number } else { number })
}

fn out_of_range(name: &str, range: &RangeInclusive<u64>) -> ApiError {
    let (first, last) = (range.start(), range.end());
    ApiError::bad_request(format!("{name} must be an integer from {first} to {last}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plus_and_percent_are_decoded() {
        let query = Query::parse("a=x+y&b=%2B%26&&flag=true&c&a%20b=1&d=1=2").unwrap();
        assert_eq!(query.text("a"), Some("x y"));
        assert_eq!(query.text("b"), Some("+&"));
        assert_eq!(query.text("c"), None);
        assert_eq!(query.text("a b"), Some("1"));
        assert_eq!(query.text("d"), Some("1=2"));
        assert_eq!(Query::parse("a=%F").unwrap_err().parts().0, 400);
        assert_eq!(Query::parse("%ff=1").unwrap_err().parts().0, 400);
    }

    #[test]
    fn booleans_have_several_spellings() {
        for (raw, flag) in [
            ("w=true", true),
            ("w=True", true),
            ("w=1", true),
            ("w=yes", true),
            ("w=NO", false),
            ("w=maybe", false),
            ("w", false),
            ("", false),
        ] {
            assert_eq!(Query::parse(raw).unwrap().flag("w"), flag, "{raw}");
        }
        assert!(!Query::parse("w=true&w=false").unwrap().flag("w"));
    }

    #[test]
    fn absurd_numbers_are_refused_with_name_and_range() {
        let read = |value: &str| Query::parse(&format!("n={value}")).unwrap().integer("n", 1..=60);
        assert_eq!(read("1").unwrap(), Some(1));
        assert_eq!(read("060").unwrap(), Some(60));
        assert_eq!(read("").unwrap(), None);
        for bad in [
            "0",
            "61",
            "-1",
            "9e18",
            "9223372036854775807",
            "99999999999999999999999999999999999999999999",
            "1.0",
            "x",
            "+1",
            "0x1",
            "NaN",
            "--1",
            "-",
        ] {
            assert_eq!(
                read(bad).unwrap_err().parts(),
                (400, "bad_request", "n must be an integer from 1 to 60"),
                "{bad}"
            );
        }
    }

    #[test]
    fn clamped_numbers_are_brought_into_range() {
        let read = |value: &str| Query::parse(&format!("n={value}")).unwrap().clamped("n", 1..=64);
        assert_eq!(read("0").unwrap(), Some(1));
        assert_eq!(read("-7").unwrap(), Some(1));
        assert_eq!(read("64").unwrap(), Some(64));
        assert_eq!(read(&"9".repeat(60)).unwrap(), Some(64));
        assert_eq!(read(&format!("-{}", "9".repeat(60))).unwrap(), Some(1));
        assert_eq!(read("many").unwrap_err().parts().0, 400);
    }
}
