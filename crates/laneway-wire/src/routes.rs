//! The route tables, one per protocol. Each route is declared once:
//!
//! ```text
//! method "path" => handler, Permission, "metric label", doc("summary").body::<Request>().json::<Response>();
//! ```
//!
//! A table is a macro because two crates read it. This crate expands the schemas for the OpenAPI document,
//! and `laneway-http` expands the handlers, permissions and labels, which clients must not depend on.

use std::sync::LazyLock;

use schemars::{JsonSchema, Schema, SchemaGenerator};

mod access;
mod admin;
mod controls;
mod inspect;
pub(crate) mod partial;
mod queen;
mod queues;
mod schedules;
mod state;
mod stuck;
mod topics;
mod workflows;

const TABLES: &[&[Operation]] = &[
    queen::OPERATIONS,
    controls::OPERATIONS,
    state::OPERATIONS,
    queues::OPERATIONS,
    schedules::OPERATIONS,
    topics::OPERATIONS,
    workflows::OPERATIONS,
    inspect::OPERATIONS,
    stuck::OPERATIONS,
    admin::OPERATIONS,
    access::OPERATIONS,
];

/// Every operation that a node serves.
pub fn operations() -> &'static [Operation] {
    static ALL: LazyLock<Vec<Operation>> = LazyLock::new(|| TABLES.concat());
    &ALL
}

macro_rules! describe {
    ($($method:ident $path:literal => $($handler:ident)::+, $permission:ident, $label:literal, $doc:expr;)*) => {
        &[$(Operation { method: stringify!($method), path: $path, ..$doc }),*]
    };
}
use describe;

/// One route with one method.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The HTTP method in lower case.
    pub method: &'static str,
    /// The path, with `{name}` for each parameter.
    pub path: &'static str,
    /// A second path with the same handler, which the document omits.
    pub alias: Option<&'static str>,
    pub(crate) summary: &'static str,
    pub(crate) query: &'static [Parameter],
    pub(crate) body: Option<Shape>,
    pub(crate) success: Success,
}

/// Generates the schema of a type.
type Shape = fn(&mut SchemaGenerator) -> Schema;

/// Status and body of a successful response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Success {
    Json(Shape),
    Created(Shape),
    CreatedOrExisting(Shape),
    JsonOrEmpty(Shape),
    /// Server-sent events, each with this shape as its data.
    Events(Shape),
    Text,
    Binary,
    Empty,
}

/// Name, type and description of a query parameter. A description that begins with "Required. " makes it
/// `required` in the OpenAPI document.
type Parameter = (&'static str, Kind, &'static str);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Text,
    Number,
    Boolean,
}

/// Starts the description of an operation that takes nothing and responds with 204.
const fn doc(summary: &'static str) -> Operation {
    Operation {
        method: "",
        path: "",
        alias: None,
        summary,
        query: &[],
        body: None,
        success: Success::Empty,
    }
}

impl Operation {
    const fn alias(mut self, path: &'static str) -> Self {
        self.alias = Some(path);
        self
    }

    const fn query(mut self, query: &'static [Parameter]) -> Self {
        self.query = query;
        self
    }

    const fn body<T: JsonSchema>(mut self) -> Self {
        self.body = Some(SchemaGenerator::subschema_for::<T>);
        self
    }

    const fn json<T: JsonSchema>(mut self) -> Self {
        self.success = Success::Json(SchemaGenerator::subschema_for::<T>);
        self
    }

    const fn created<T: JsonSchema>(mut self) -> Self {
        self.success = Success::Created(SchemaGenerator::subschema_for::<T>);
        self
    }

    const fn created_or_existing<T: JsonSchema>(mut self) -> Self {
        self.success = Success::CreatedOrExisting(SchemaGenerator::subschema_for::<T>);
        self
    }

    const fn json_or_empty<T: JsonSchema>(mut self) -> Self {
        self.success = Success::JsonOrEmpty(SchemaGenerator::subschema_for::<T>);
        self
    }

    const fn events<T: JsonSchema>(mut self) -> Self {
        self.success = Success::Events(SchemaGenerator::subschema_for::<T>);
        self
    }

    const fn binary(mut self) -> Self {
        self.success = Success::Binary;
        self
    }

    const fn text(mut self) -> Self {
        self.success = Success::Text;
        self
    }
}
