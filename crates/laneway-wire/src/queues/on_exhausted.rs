//! The option `onExhausted`, which lane queues and FIFO queues share.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::{Deserializer, MapAccess};
use serde::{Deserialize, Serialize};

use super::extract::{Extract, Extras, is_key};

const KEY: &str = "onExhausted";

words! {
    /// What happens to a message that has spent its retries. With `park` it stays at the head of its lane or FIFO group,
    /// which stops until it is resumed.
    #[non_exhaustive]
    OnExhausted { DeadLetter = "deadLetter", Park = "park" }
}

/// The members of `T`, and `onExhausted` beside them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WithOnExhausted<T> {
    #[serde(flatten)]
    pub settings: T,
    /// In a request, `None` keeps the current value. In a response, it means that the queue has no such option.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_exhausted: Option<OnExhausted>,
}

impl<T> WithOnExhausted<T> {
    pub fn new(settings: T, on_exhausted: Option<OnExhausted>) -> Self {
        Self {
            settings,
            on_exhausted,
        }
    }
}

/// The OpenAPI document shows one object, under the name of `T`.
impl<T: JsonSchema> JsonSchema for WithOnExhausted<T> {
    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = T::json_schema(generator);
        let option = generator.subschema_for::<Option<OnExhausted>>();
        schema.ensure_object()["properties"][KEY] = option.to_value();
        schema
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for WithOnExhausted<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut on_exhausted: Option<OnExhausted> = None;
        let settings = T::deserialize(Extract(deserializer, &mut on_exhausted))?;
        Ok(Self::new(settings, on_exhausted))
    }
}

impl Extras for Option<OnExhausted> {
    fn take_from<'de, A: MapAccess<'de>>(&mut self, key: &str, map: &mut A) -> Result<bool, A::Error> {
        let is_option = is_key(key, KEY);
        if is_option {
            *self = map.next_value()?;
        }
        Ok(is_option)
    }
}
