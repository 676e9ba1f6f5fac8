//! Reading the types that requests and responses share.
//!
//! Such a type denies unknown fields, so that a request or a file with a mistyped setting fails. A response
//! of a later release may have new fields, so a response type reads it through this module, which skips them
//! at every depth.

use std::cell::Cell;
use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};

use crate::Object;

thread_local! {
    /// Derived parsers take no arguments, so this is how nested types learn that they are in a response.
    static IS_IN_RESPONSE: Cell<bool> = const { Cell::new(false) };
}

/// Restores the flag, also after a panic.
struct Restore(bool);

impl Drop for Restore {
    fn drop(&mut self) {
        IS_IN_RESPONSE.set(self.0);
    }
}

/// Whether [`Object`] skips unknown keys.
pub(super) fn is_in_response() -> bool {
    IS_IN_RESPONSE.get()
}

/// For an optional field of a response.
pub(crate) fn optional<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let object: Option<Object<T>> = flattened(deserializer)?;
    Ok(object.map(|Object(value)| value))
}

/// For a map of a response.
pub(crate) fn values<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, T>, D::Error> {
    let objects: BTreeMap<String, Object<T>> = flattened(deserializer)?;
    Ok(objects
        .into_iter()
        .map(|(key, Object(value))| (key, value))
        .collect())
}

/// For a flattened field of a response. Serde itself skips the unknown keys of its top level.
pub(crate) fn flattened<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    let _restore = Restore(IS_IN_RESPONSE.replace(true));
    T::deserialize(deserializer)
}

/// For a field of a shared type that a request does not read as an [`Object`].
pub(crate) fn if_in_response<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    if is_in_response() {
        Object::deserialize(deserializer).map(|Object(value)| value)
    } else {
        T::deserialize(deserializer)
    }
}
