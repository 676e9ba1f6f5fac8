//! Plain KV entries with the name of a permit, such as `job#1` in `queen-locks.a`.
//!
//! They are created only below feature level 10. While one exists, its name means it and not the permit.

use std::collections::{BTreeMap, BTreeSet};

use laneway_core::state::{Action, Key, Kind, namespace_of};
use laneway_node::FeatureLevel;
use laneway_node::transactions::Fetch;

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::queen::state::{op, run};

/// Replaces the key of each permit whose name means a plain entry. Returns the versions that it had to read.
pub(super) async fn resolve(
    gateway: &Gateway,
    permits: Vec<&mut Key>,
) -> Result<BTreeMap<Key, u64>, ApiError> {
    let plain = |key: &Key| Key::new(Kind::Kv, &namespace_of(key.scope()), key.name());
    let mut versions = BTreeMap::new();
    // Below this level there are no such permits.
    let has_permits = !permits.is_empty() && gateway.node.has_level(FeatureLevel::RELEASE_0_10).await?;
    if has_permits {
        let keys = BTreeSet::from_iter(permits.iter().map(|key| plain(key)));
        let reads = keys.into_iter().map(|key| op(key, Action::Get, Fetch::Nothing));
        let results = Box::pin(run(gateway, reads.collect(), 0)).await?.results;
        let found = results.into_iter().flat_map(|result| result.found);
        versions.extend(found.map(|it| (it.record.key.clone(), it.record.id.version)));
    }
    for key in permits {
        let plain = plain(key);
        if !has_permits || versions.contains_key(&plain) {
            *key = plain;
        }
    }
    Ok(versions)
}
