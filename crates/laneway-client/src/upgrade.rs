//! Rolling upgrades.

use laneway_wire::{FeaturesResponse, FinalizeDetails};

use crate::{Client, ClientError};

impl Client {
    /// The cluster's feature level, and the levels that each member supports.
    pub async fn features(&self) -> Result<FeaturesResponse, ClientError> {
        self.get("/api/v1/cluster/features").await
    }

    /// Raises the feature level to the members' highest, which ends rollback. Idempotent. Needs an admin.
    pub async fn finalize_upgrade_with_notes(&self) -> Result<FinalizeDetails, ClientError> {
        self.post("/admin/v1/cluster/finalize", &serde_json::Map::new())
            .await
    }
}
