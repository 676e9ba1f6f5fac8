//! Plain KV entries with the name of a permit, such as `job#1` in `queen-locks.a`.
//!
//! They are stored only below feature level 10. While one exists, its name means it and not the permit.

use std::collections::BTreeSet;

use laneway_core::state::{Action, Key, Kind, namespace_of};
use laneway_node::FeatureLevel;
use laneway_node::transactions::Fetch;

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::queen::state::{op, run};

/// Replaces the key of each permit whose name means a plain entry.
pub(super) async fn resolve(gateway: &Gateway, mut keys: Vec<&mut Key>) -> Result<(), ApiError> {
    keys.retain(|key| key.is_namespaced_permit());
    if keys.is_empty() {
        return Ok(());
    }
    let plain = |key: &Key| Key::new(Kind::Kv, &namespace_of(key.scope()), key.name());
    let mut meant = BTreeSet::from_iter(keys.iter().map(|key| plain(key)));
    // Below this level there are no such permits.
    if gateway.node.has_level(FeatureLevel::RELEASE_0_10).await? {
        let reads = meant.into_iter().map(|key| op(key, Action::Get, Fetch::Nothing));
        let results = Box::pin(run(gateway, reads.collect(), 0)).await?.results;
        let found = results.into_iter().flat_map(|result| result.found);
        meant = found.map(|found| found.record.key.clone()).collect();
    }
    for key in keys {
        if let Some(plain) = meant.get(&plain(key)) {
            key.clone_from(plain);
        }
    }
    Ok(())
}
