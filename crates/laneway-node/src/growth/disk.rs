//! Whether the disks have room for splits.

use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_core::slots::SlotTable;
use serde::{Deserialize, Serialize};

use super::Growth;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::routing::{AtNode, Raw};

const TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a node about the splits from `count` to `target` partitions. The response is its objection, or empty.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct DiskCheck {
    pub(super) count: u16,
    pub(super) target: u16,
}

impl Growth {
    /// A node that does not respond is no obstacle: it catches up when it is back and has room.
    pub(super) async fn check_disks(&self, check: DiskCheck) -> Result<(), RequestError> {
        let own = self.disk_objection(check);
        let responses = self
            .router
            .ask_nodes(self.router.all_peers(), TIMEOUT, &check)
            .await;
        let remote = responses.received().find(|Raw(text)| !text.is_empty());
        let objection = own.or_else(|| remote.map(|Raw(text)| String::from_utf8_lossy(&text).into_owned()));
        objection.map_or(Ok(()), |text| {
            Err(RequestError::of(
                ErrorClass::StorageFull,
                ErrorCode::StorageFull,
                text,
            ))
        })
    }

    /// The halves share their files at first. Compaction may then copy the backlog once, and each child the
    /// dedup rows.
    fn disk_objection(&self, check: DiskCheck) -> Option<String> {
        let replicas = &self.router.replicas;
        let table = SlotTable::new(self.router.slots().initial(), check.target);
        let bytes_for = |id| {
            let children = (check.count..table.count())
                .filter(|child| table.predecessor(PartitionId(*child), check.count) == id)
                .count() as u64;
            let stores = replicas.partition(id).filter(|_| children > 0)?.stores().ok()?;
            let dedup = stores.dedup.stats();
            Some(
                stores.payloads.stats().backlog_live_bytes
                    + children * (dedup.file_bytes + dedup.memory_bytes),
            )
        };
        let needed = table.ids().filter_map(bytes_for).reduce(u64::saturating_add)?
            + replicas.checkpoint_bytes.load(Ordering::Relaxed);
        let (free, reserved) = (replicas.disk.free_bytes(), replicas.limits.disk_free_bytes_min);
        let node = self.router.local.identity().node;
        if let Some(problem) = replicas.disk.problem() {
            return Some(format!("splitting needs room on node {node}, where {problem}"));
        }
        (needed.saturating_add(reserved) > free).then(|| {
            format!("splitting needs up to {needed} bytes on node {node}, where {free} are free and {reserved} are reserved; free up space first")
        })
    }
}

impl AtNode for DiskCheck {
    type Host = Growth;
    type Answer = Raw;

    async fn run(self, growth: &Growth, _: u16) -> Result<Raw, String> {
        Ok(Raw(growth.disk_objection(self).unwrap_or_default().into()))
    }
}
