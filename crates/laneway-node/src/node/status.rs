//! What a node tells of itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use laneway_replica::partition::PartitionHandle;

use super::Node;
use crate::api::{GroupDigest, GroupStatus, Metrics, NodeStatus, Readiness, RequestError, StorageStatus};
use crate::cluster::advice::Avoid;
use crate::process;
use crate::routing::FAIL_FAST;
use crate::routing::liveness::SILENT_AFTER;

/// Longest wait for the leaders' word on the queues.
const GAUGES_WAIT: Duration = Duration::from_millis(500);

/// The length of a long poll at a withdrawn node. Without it, a client that has no other node would spin.
const WITHDRAWN_WAIT: Duration = Duration::from_secs(1);

impl Node {
    /// Whether it serves all partitions and its replicas have caught up since it started, and what it lacks.
    ///
    /// Damaged files are among the reasons, but do not make it unready: nearly everything is served, and a
    /// balancer that took the node away for one bad block would take all the rest away, too.
    pub fn readiness(&self) -> Readiness {
        let partitions = self.inner.router.partition_ids();
        let groups = [PartitionId::CATALOG].into_iter().chain(partitions);
        let mut reasons: Vec<String> = self.inner.router.apart().into_iter().collect();
        // Else that is one reason for all.
        if reasons.is_empty() || self.inner.router.awaits_word() {
            reasons.extend(groups.filter_map(|group| {
                self.inner
                    .router
                    .why_unavailable(group)
                    .or_else(|| self.lack_here(group))
            }));
        }
        let fence = self.inner.replicas.catalog.fence();
        reasons.extend(fence.map(|fence| fence.error().message));
        self.with_local_problems(reasons)
    }

    /// Like [`Self::readiness`], but partitions that are down because of other nodes do not count.
    pub fn own_readiness(&self) -> Readiness {
        self.with_local_problems(self.inner.cluster.own_problems(self.inner.started.elapsed()))
    }

    /// Whether the cluster has other nodes.
    pub fn has_peers(&self) -> bool {
        self.inner.cluster.has_peers()
    }

    /// Whether another node has just stopped responding, and may still hold clients' requests.
    pub fn has_silent_peer(&self) -> bool {
        self.inner.cluster.has_silent_peer()
    }

    /// Whether another node has been silent for so long that it may be gone for good.
    pub fn has_absent_peer(&self) -> bool {
        self.inner.started.elapsed() > SILENT_AFTER && self.inner.cluster.has_absent_peer()
    }

    /// Why clients should use another node, if they should. Cheap enough for every request.
    pub fn avoid(&self) -> Option<Avoid> {
        self.inner.cluster.avoid()
    }

    /// Whether this node cannot serve, so that its connections should close.
    pub fn is_withdrawn(&self) -> bool {
        self.inner.cluster.withdrawal.is_active.load(Ordering::Relaxed)
    }

    /// Resolves when this node withdraws, or after a pause if it already has.
    pub fn withdrawn(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.is_withdrawn() {
                tokio::time::sleep(WITHDRAWN_WAIT).await;
            }
            let mut cause = self.inner.cluster.withdrawal.cause.subscribe();
            drop(cause.wait_for(Option::is_some).await);
        })
    }

    /// If `fails_fast`, `request` waits for no leader while this node is withdrawn.
    pub fn failing_fast<F: Future>(&self, fails_fast: bool, request: F) -> impl Future<Output = F::Output> {
        let flag = fails_fast.then(|| Arc::clone(&self.inner.cluster.withdrawal.is_active));
        FAIL_FAST.scope(flag, request)
    }

    fn with_local_problems(&self, mut reasons: Vec<String>) -> Readiness {
        reasons.extend(self.inner.cluster.withdrawal.problem().map(str::to_owned));
        if self.waits_for_room() {
            let problem = self.inner.replicas.disk.problem();
            reasons.push(format!(
                "the disk of {} is full and writes wait: {}",
                self.inner.replicas.data_dir.display(),
                problem.as_deref().unwrap_or("free some space")
            ));
        }
        reasons.extend(self.inner.keyring.problems(|| {
            let catalog = self.inner.replicas.catalog.machine();
            catalog.queues().any(|queue| queue.settings.encryption_enabled)
                || catalog.messages().queues().any(|queue| queue.is_encrypted())
        }));
        let ready = reasons.is_empty();
        reasons.extend(self.damage());
        reasons.extend(self.inner.cluster.clock_guard.warning());
        Readiness { ready, reasons }
    }

    /// What the replica here lacks; without peers nobody has more.
    fn lack_here(&self, group: PartitionId) -> Option<String> {
        self.inner.router.peers.as_ref()?;
        self.inner.cluster.catch_up.lack_of(group)
    }

    fn waits_for_room(&self) -> bool {
        self.inner
            .replicas
            .groups()
            .any(|group| group.metrics().waits_for_room)
    }

    /// One line per damaged file that is still needed.
    fn damage(&self) -> Vec<String> {
        let line = |(partition, damaged)| {
            format!("partition {partition}: {damaged}; requests that need it fail, all others are served")
        };
        self.inner.replicas.damaged_files().map(line).collect()
    }

    /// The node for people and tools.
    pub async fn status(&self) -> NodeStatus {
        let inner = &self.inner;
        let mut groups = vec![self.catalog_status()];
        groups.extend(
            inner
                .replicas
                .partitions()
                .iter()
                .map(|partition| partition_status(partition)),
        );
        for group in &mut groups {
            group.leads &= inner.router.why_unavailable(group.partition).is_none();
        }
        let identity = inner.router.local.identity();
        NodeStatus {
            version: env!("CARGO_PKG_VERSION"),
            cluster_id: format!("{:016x}", identity.cluster_id),
            node: identity.node,
            cluster: identity.cluster,
            uptime: inner.started.elapsed(),
            data_dir: inner.replicas.data_dir.display().to_string(),
            disk_free_bytes: inner.replicas.disk.free_bytes(),
            disk_low: inner.replicas.disk.is_low(),
            groups,
            storage: self.storage_status(),
            parked_pops: inner.waiters.parked(),
        }
    }

    fn catalog_status(&self) -> GroupStatus {
        let catalog = &self.inner.replicas.catalog;
        let checkpoint = catalog.checkpoint_index.load(Ordering::Acquire);
        let leads = catalog.serving.load(Ordering::Acquire);
        group_status(
            PartitionId::CATALOG,
            catalog.group(),
            leads,
            checkpoint,
            catalog.stopped(),
        )
    }

    fn storage_status(&self) -> StorageStatus {
        let inner = &self.inner;
        let wal = inner.replicas.wal.stats();
        let mut status = StorageStatus {
            wal_bytes: inner
                .replicas
                .wal
                .segments()
                .iter()
                .map(|segment| segment.file_bytes)
                .sum(),
            checkpoint_bytes: inner.replicas.checkpoint_bytes.load(Ordering::Relaxed),
            wal_syncs: wal.fsyncs,
            ..StorageStatus::default()
        };
        let mut damaged = BTreeSet::new();
        for stores in inner
            .replicas
            .partitions()
            .iter()
            .filter_map(|partition| partition.stores().ok())
        {
            // Partitions share the log's segments.
            damaged.extend(stores.damaged().into_iter().map(|damaged| damaged.file));
            let payloads = stores.payloads.stats();
            status.backlog_bytes += payloads.backlog_bytes;
            status.backlog_live_bytes += payloads.backlog_live_bytes;
            status.dedup_bytes += stores.dedup.stats().file_bytes;
        }
        status.damaged_files = u64::try_from(damaged.len()).expect("a length fits u64");
        status
    }

    /// Digest of every group's state at its applied index.
    pub async fn digests(&self) -> Result<Vec<GroupDigest>, RequestError> {
        let (applied_index, digest) = self.inner.replicas.catalog.digest().await?;
        let mut digests = vec![GroupDigest {
            partition: PartitionId::CATALOG,
            applied_index,
            digest,
        }];
        for partition in &self.inner.replicas.partitions() {
            let digest = partition.look(|running| GroupDigest {
                partition: running.id,
                applied_index: running.applied.map_or(0, |applied| applied.index),
                digest: running.machine.digest(),
            });
            digests.push(digest.await?);
        }
        Ok(digests)
    }

    /// Figures for monitoring. Totals are of the cluster: the same on every node, but for what a replica has
    /// yet to receive. Queues are left out while a partition has no leader.
    pub async fn metrics(&self) -> Metrics {
        let inner = &self.inner;
        let mut metrics = Metrics {
            duplicates: inner.replicas.counters.duplicates.load(Ordering::Relaxed),
            commit_seconds: inner.replicas.counters.commit_seconds.read(),
            sync_seconds: process::wal_histogram(&inner.replicas.wal.stats()),
            memory_bytes: process::memory_bytes(),
            cpu_seconds: process::cpu_seconds(),
            ..Metrics::default()
        };
        let totals = self.inner.cluster.totals().await;
        metrics.pushed = totals.pushed;
        metrics.delivered = totals.delivered;
        metrics.settled = totals.settled;
        metrics.dead_lettered = totals.dead_lettered;
        metrics.expired_leases = totals.expired_leases;
        // Monitoring must have an answer above all when a partition has none.
        let gauges = tokio::time::timeout(GAUGES_WAIT, self.unconfirmed_queue_gauges()).await;
        metrics.queues = gauges.ok().and_then(Result::ok).unwrap_or_default();
        metrics
    }
}

fn partition_status(partition: &PartitionHandle) -> GroupStatus {
    let checkpoint = partition.checkpoint_index.load(Ordering::Acquire);
    let leads = partition.serving.load(Ordering::Acquire);
    group_status(
        partition.id,
        partition.group(),
        leads,
        checkpoint,
        partition.stopped(),
    )
}

fn group_status(
    partition: PartitionId,
    group: Option<laneway_raft::Group>,
    leads: bool,
    checkpoint_index: u64,
    stopped: Option<String>,
) -> GroupStatus {
    let metrics = group.map(|group| group.metrics());
    GroupStatus {
        partition,
        term: metrics.as_ref().map_or(0, |metrics| metrics.term),
        leader: metrics
            .as_ref()
            .and_then(|metrics| metrics.leader)
            .map(laneway_raft::node_number),
        leads,
        last_index: metrics
            .as_ref()
            .and_then(|metrics| metrics.last_index)
            .unwrap_or(0),
        commit_index: metrics
            .as_ref()
            .and_then(|metrics| metrics.committed)
            .unwrap_or(0),
        applied_index: metrics.as_ref().and_then(|metrics| metrics.applied).unwrap_or(0),
        checkpoint_index,
        stopped,
    }
}
