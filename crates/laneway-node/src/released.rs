//! Goes once its last users are converted.

use laneway_replica::seams::Seams;

use crate::node::{Node, Recovered, StartError};
use crate::options::{NodeConfig, NodeSettings};

/// The old name.
pub type NodeOptions = NodeConfig;

impl Node {
    /// Like [`Node::start`], with further settings.
    pub async fn start_with(
        config: NodeConfig,
        settings: NodeSettings,
    ) -> Result<(Self, Recovered), StartError> {
        Self::start(NodeConfig { settings, ..config }).await
    }

    /// Like [`Node::open`], with further settings.
    pub async fn start_on_with(
        config: NodeConfig,
        settings: NodeSettings,
        seams: Seams,
    ) -> Result<(Self, Recovered), StartError> {
        Self::open(NodeConfig { settings, ..config }, seams).await
    }
}
