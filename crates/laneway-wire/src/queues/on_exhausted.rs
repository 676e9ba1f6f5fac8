//! The option `onExhausted`, which lane queues and FIFO queues share.

use std::borrow::Cow;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::{DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize};

use super::Queue;
use crate::input::is_alias;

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

/// A page of queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "QueuePage")]
#[non_exhaustive]
pub struct QueueDetailsPage {
    /// Ordered by name.
    pub queues: Vec<WithOnExhausted<Queue>>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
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

/// With `#[serde(flatten)]`, `T` could neither reject unknown keys nor accept other spellings of its own.
impl<'de, T: Deserialize<'de>> Deserialize<'de> for WithOnExhausted<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut on_exhausted = None;
        let settings = T::deserialize(Extract(deserializer, &mut on_exhausted))?;
        Ok(Self::new(settings, on_exhausted))
    }
}

/// Wraps a deserializer, its visitor and then its map, to take [`KEY`] out before `T` sees it.
struct Extract<'a, Inner>(Inner, &'a mut Option<OnExhausted>);

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Extract<'_, D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_any(Extract(visitor, self.1))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_struct(name, fields, Extract(visitor, self.1))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Extract<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(Extract(map, self.1))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Extract<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        while let Some(key) = self.0.next_key::<String>()? {
            if key != KEY && !is_alias(&key, KEY) {
                return seed.deserialize(key.into_deserializer()).map(Some);
            }
            *self.1 = self.0.next_value()?;
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.0.next_value_seed(seed)
    }
}
