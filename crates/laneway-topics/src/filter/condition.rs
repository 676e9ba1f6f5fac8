//! The conditions in a policy's lists, each a test of one value.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnet::IpNet;
use serde_json::{Number, Value};

/// Numbers compare to five decimals, so they are held as integers in this unit.
const SCALE: i32 = 100_000;
/// Larger numbers in a message saturate, and so still compare correctly with those of a policy.
const NUMBER_MAX: f64 = 1e30;

#[derive(Clone, Debug)]
pub(super) enum Condition {
    Equals(Scalar<'static>),
    Prefix(String),
    Suffix(String),
    /// Holds lower case.
    EqualsIgnoreCase(String),
    /// Sorted, and shared with the index.
    NoneOf(Arc<[Scalar<'static>]>),
    NotPrefix(String),
    Numeric(RangeInclusive<i128>),
    Exists(bool),
    Cidr(IpNet),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Scalar<'a> {
    Null,
    Bool(bool),
    Number(i128),
    Text(Cow<'a, str>),
}

/// A value of a message. It keeps its conversions, because many conditions test it.
pub(super) struct Item<'a> {
    /// `None` for an object.
    pub(super) scalar: Option<Scalar<'a>>,
    lower_case: OnceCell<String>,
    address: OnceCell<Option<IpAddr>>,
}

impl<'a> From<&'a Value> for Item<'a> {
    fn from(value: &'a Value) -> Self {
        let scalar = match value {
            Value::Null => Some(Scalar::Null),
            Value::Bool(value) => Some(Scalar::Bool(*value)),
            Value::Number(number) => Some(Scalar::Number(scaled(number))),
            Value::String(text) => Some(Scalar::Text(text.into())),
            Value::Array(_) | Value::Object(_) => None,
        };
        Self {
            scalar,
            lower_case: OnceCell::new(),
            address: OnceCell::new(),
        }
    }
}

impl Condition {
    pub(super) fn parse(value: &Value) -> Result<Self, String> {
        let Value::Object(members) = value else {
            let scalar = parse_scalar(value).map(Self::Equals);
            return scalar.ok_or_else(|| {
                format!("a filter policy's lists cannot hold lists, or numbers beyond ±{NUMBER_MAX:e}")
            });
        };
        let (Some((operator, operand)), 1) = (members.iter().next(), members.len()) else {
            return Err("a condition in a filter policy must have exactly one operator".into());
        };
        let text = || operand.as_str().map(str::to_owned);
        let (condition, expected) = match operator.as_str() {
            "prefix" => (text().map(Self::Prefix), "a string"),
            "suffix" => (text().map(Self::Suffix), "a string"),
            "equals-ignore-case" => (text().map(|text| Self::EqualsIgnoreCase(text.to_lowercase())), "a string"),
            "anything-but" => (parse_anything_but(operand), "a value, a list of values or a prefix"),
            "numeric" => (
                parse_range(operand).map(Self::Numeric),
                r#"a comparison such as ["=", 5], or a range such as [">", 0, "<=", 5]"#,
            ),
            "exists" => (operand.as_bool().map(Self::Exists), "true or false"),
            "cidr" => (
                text().and_then(|text| text.parse().ok()).map(Self::Cidr),
                "a network such as 10.0.0.0/24",
            ),
            _ => return Err("a filter policy's operators are prefix, suffix, equals-ignore-case, anything-but, numeric, exists and cidr".into()),
        };
        condition.ok_or_else(|| format!("{operator} in a filter policy needs {expected}"))
    }

    pub(super) fn accepts(&self, item: &Item<'_>) -> bool {
        match (self, &item.scalar) {
            (Self::Exists(exists), _) => *exists,
            (Self::Equals(expected), Some(scalar)) => expected == scalar,
            (Self::Prefix(prefix), Some(Scalar::Text(text))) => text.starts_with(prefix),
            (Self::Suffix(suffix), Some(Scalar::Text(text))) => text.ends_with(suffix),
            (Self::EqualsIgnoreCase(expected), Some(Scalar::Text(text))) => {
                expected == item.lower_case.get_or_init(|| text.to_lowercase())
            }
            (Self::NoneOf(excluded), Some(scalar)) => excluded.binary_search(scalar).is_err(),
            (Self::NotPrefix(prefix), Some(Scalar::Text(text))) => !text.starts_with(prefix),
            (Self::NotPrefix(_), Some(_)) => true,
            (Self::Numeric(range), Some(Scalar::Number(number))) => range.contains(number),
            (Self::Cidr(network), Some(Scalar::Text(text))) => {
                let address = item.address.get_or_init(|| text.parse().ok());
                address.is_some_and(|address| network.contains(&address))
            }
            _ => false,
        }
    }

    /// What it and its clone in the index allocate.
    pub(super) fn heap_bytes(&self) -> usize {
        let of_scalar = |scalar: &Scalar<'_>| match scalar {
            Scalar::Text(text) => text.len() + 16,
            _ => 0,
        };
        match self {
            Self::Equals(scalar) => 2 * of_scalar(scalar),
            Self::Prefix(text)
            | Self::Suffix(text)
            | Self::EqualsIgnoreCase(text)
            | Self::NotPrefix(text) => 2 * text.len(),
            Self::NoneOf(excluded) => {
                size_of_val(&**excluded) + excluded.iter().map(of_scalar).sum::<usize>()
            }
            Self::Numeric(_) | Self::Exists(_) | Self::Cidr(_) => 0,
        }
    }

    pub(super) fn accepts_absence(&self) -> bool {
        matches!(self, Self::Exists(false))
    }
}

fn parse_scalar(value: &Value) -> Option<Scalar<'static>> {
    match value {
        Value::Null => Some(Scalar::Null),
        Value::Bool(value) => Some(Scalar::Bool(*value)),
        Value::String(text) => Some(Scalar::Text(text.clone().into())),
        _ => parse_number(value).map(Scalar::Number),
    }
}

fn parse_number(value: &Value) -> Option<i128> {
    let number = value.as_number()?;
    (number.as_f64()?.abs() <= NUMBER_MAX).then(|| scaled(number))
}

fn parse_anything_but(operand: &Value) -> Option<Condition> {
    let values = match operand {
        Value::Object(members) if members.len() == 1 => {
            return Some(Condition::NotPrefix(members.get("prefix")?.as_str()?.to_owned()));
        }
        Value::Array(values) if !values.is_empty() => values,
        value => std::slice::from_ref(value),
    };
    let mut excluded = values.iter().map(parse_scalar).collect::<Option<Vec<_>>>()?;
    excluded.sort();
    excluded.dedup();
    Some(Condition::NoneOf(excluded.into()))
}

fn parse_range(operand: &Value) -> Option<RangeInclusive<i128>> {
    let comparison = |operator: &Value, number: &Value| {
        let number = parse_number(number)?;
        match operator.as_str()? {
            "=" => Some(number..=number),
            "<" => Some(i128::MIN..=number - 1),
            "<=" => Some(i128::MIN..=number),
            ">" => Some(number + 1..=i128::MAX),
            ">=" => Some(number..=i128::MAX),
            _ => None,
        }
    };
    match &operand.as_array()?[..] {
        [operator, number] => comparison(operator, number),
        [above, low, below, high] if parse_number(low)? < parse_number(high)? => {
            let (lower, upper) = (comparison(above, low)?, comparison(below, high)?);
            (*lower.end() == i128::MAX && *upper.start() == i128::MIN).then(|| *lower.start()..=*upper.end())
        }
        _ => None,
    }
}

/// Integers stay exact, so that 64-bit ids do not match their neighbours.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the casts of whole numbers saturate"
)]
fn scaled(number: &Number) -> i128 {
    if let Some(integer) = number.as_i128() {
        return integer * i128::from(SCALE);
    }
    let float = number.as_f64().unwrap_or_default();
    let fraction = (float.fract() * f64::from(SCALE)).round() as i128;
    (float.trunc() as i128)
        .saturating_mul(SCALE.into())
        .saturating_add(fraction)
}
