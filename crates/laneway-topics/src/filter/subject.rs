//! A message as policies see it: its attributes and its body, each as JSON.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use laneway_node::bounded_json;
use laneway_node::messages::Attribute;
use serde_json::{Map, Value};

use super::Scope;

/// Each item of an array meets each condition on its key, so one message could otherwise hold a thread for
/// minutes.
pub(crate) const COMPARISONS_MAX: usize = 2_000_000;

/// Each part is parsed once, when the first policy needs it.
pub struct Subject<'a> {
    body: &'a [u8],
    attributes: &'a [Attribute],
    body_json: OnceLock<Value>,
    attributes_json: OnceLock<Value>,
    comparisons: AtomicUsize,
}

impl<'a> Subject<'a> {
    pub fn new(body: &'a [u8], attributes: &'a [Attribute]) -> Self {
        Self {
            body,
            attributes,
            body_json: OnceLock::new(),
            attributes_json: OnceLock::new(),
            comparisons: AtomicUsize::new(0),
        }
    }

    /// The memory that its parsed parts can take. Small objects take a hundred times their text.
    pub(crate) fn parsed_bytes(&self, with_body: bool) -> u64 {
        let is_array = |attribute: &&Attribute| attribute.data_type.as_deref() == Some("String.Array");
        let arrays = self
            .attributes
            .iter()
            .filter(is_array)
            .map(|attribute| &attribute.value[..]);
        let of_byte = |byte: &u8| match *byte {
            b'{' => 640_u64,
            b'[' => 128,
            b',' => 96,
            _ => 1,
        };
        arrays
            .chain(with_body.then_some(self.body))
            .flatten()
            .map(of_byte)
            .sum()
    }

    /// If so, matching stopped early and its result means nothing.
    pub fn is_too_costly(&self) -> bool {
        self.comparisons.load(Relaxed) > COMPARISONS_MAX
    }

    /// Counts `comparisons`, and returns whether matching must stop.
    pub(super) fn spend(&self, comparisons: usize) -> bool {
        self.comparisons.fetch_add(comparisons, Relaxed) + comparisons > COMPARISONS_MAX
    }

    /// Null for a body that is not JSON, or that is beyond the bounds of [`bounded_json::parse`].
    pub(super) fn json(&self, scope: Scope) -> &Value {
        match scope {
            Scope::Body => self
                .body_json
                .get_or_init(|| bounded_json::parse(self.body).unwrap_or_default()),
            Scope::Attributes => self.attributes_json.get_or_init(|| {
                let members = self.attributes.iter();
                members
                    .map(|attribute| (&attribute.name, to_json(attribute)))
                    .collect()
            }),
        }
    }
}

/// Leaves out the payload, which must not reach a log.
impl fmt::Debug for Subject<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Subject").finish_non_exhaustive()
    }
}

fn to_json(attribute: &Attribute) -> Value {
    let data_type = attribute.data_type.as_deref().unwrap_or("String");
    let text = || String::from_utf8_lossy(&attribute.value);
    let value = match data_type.split('.').next() {
        // Of an object, conditions see only that it exists.
        Some("Binary") => Some(Map::new().into()),
        Some("Number") => {
            let text = text();
            let integer = text.parse().ok().and_then(serde_json::Number::from_i128);
            integer
                .map(Value::Number)
                .or_else(|| text.parse::<f64>().ok().map(Value::from))
        }
        _ if data_type == "String.Array" => {
            let json = bounded_json::parse(&attribute.value).ok();
            json.filter(|json: &Value| !json.is_object())
        }
        _ => Some(text().into()),
    };
    // No condition matches an empty array.
    value.unwrap_or(Value::Array(Vec::new()))
}

/// Whether `test` holds for the value or, if that is an array, for any item at any depth.
pub(super) fn any_item<'a>(value: &'a Value, test: &mut impl FnMut(&'a Value) -> bool) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| any_item(item, test)),
        item => test(item),
    }
}
