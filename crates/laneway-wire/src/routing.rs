//! `GET /v1/routing`: hints that let a client send straight to a partition's leader.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The slot table and the leaders, as the responding node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Routing {
    /// The node that responded.
    pub node: u16,
    /// The partition of each of the 1,024 slots.
    pub slots: Vec<u16>,
    /// The node that leads each partition; null if none is known.
    pub leaders: Vec<Option<u16>>,
    /// Null if the request names no queue, or this node does not know it.
    pub queue: Option<QueueRouting>,
}

/// How a queue's lanes or FIFO groups map to slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct QueueRouting {
    /// Bytes in hex. The slot of a name is the XXH3-64 hash of these bytes and the name, modulo 1,024.
    pub seed: String,
    /// If set, the slot of every message, whatever its name.
    pub slot: Option<u16>,
}
