//! What a node reports about upgrades.

use laneway_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

/// The feature levels at which one node can run. Nodes of different releases exchange it, so its fields are
/// fixed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureSupport {
    /// The binary's version.
    pub version: String,
    /// The node cannot be rolled back below this level.
    pub min: FeatureLevel,
    pub max: FeatureLevel,
}
