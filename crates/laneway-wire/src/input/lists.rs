//! Lists in request bodies. Parsing stops at the first item over the limit.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;

use serde::Deserialize;
use serde::de::{Deserializer, Error, SeqAccess, Visitor};

use crate::value::Object;

thread_local! {
    /// Items that may still be read; `None` once the limit is exceeded. Derived parsers take no arguments.
    static ITEMS_LEFT: Cell<Option<u64>> = const { Cell::new(Some(u64::MAX)) };
}

/// Runs `parse`, allowing `items_max` items in all lists of the request together. Payloads are not counted.
///
/// Returns `None` if there are more.
pub fn with_item_limit<T>(items_max: usize, parse: impl FnOnce() -> T) -> Option<T> {
    let outer = ITEMS_LEFT.replace(Some(items_max as u64));
    let parsed = parse();
    ITEMS_LEFT.replace(outer).map(|_| parsed)
}

pub fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    deserializer.deserialize_seq(ListVisitor("an array", PhantomData))
}

pub(crate) fn objects<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    let objects = deserializer.deserialize_seq(ListVisitor("an array of objects", PhantomData))?;
    Ok(objects.into_iter().map(|Object(object)| object).collect())
}

pub(crate) fn optional_list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<Vec<T>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent, bound = "T: Deserialize<'de>")]
    struct List<T>(#[serde(deserialize_with = "list")] Vec<T>);

    Ok(Option::deserialize(deserializer)?.map(|List(items)| items))
}

struct ListVisitor<T>(&'static str, PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ListVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Vec<T>, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = array.next_element()? {
            ITEMS_LEFT.set(ITEMS_LEFT.get().and_then(|left| left.checked_sub(1)));
            if ITEMS_LEFT.get().is_none() {
                return Err(Error::custom("too many items"));
            }
            items.push(item);
        }
        Ok(items)
    }
}
