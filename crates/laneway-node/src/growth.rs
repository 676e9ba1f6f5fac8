//! Growing the partition count.
//!
//! The catalog records the target. Its leader then has one partition split at a time and publishes the next
//! slot table after each. Both steps can be repeated, so any later leader continues from the recorded count.

mod cancel;
mod coordinator;
mod disk;

use std::sync::Arc;

use laneway_core::ids::{PartitionId, SLOTS};
use laneway_core::slots::{self, SlotTable};
use laneway_replica::catalog::GROWTH_TABLE;
use laneway_storage::{codec, failpoint};
use tokio::sync::watch;

use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::registry::{Registry, Write};
use crate::routing::fanout::batched;
use crate::routing::join::try_join_all;
use crate::routing::{Confirm, Router};

pub(crate) use coordinator::{Obstacle, SplitPartition};
pub(crate) use disk::DiskCheck;

/// See [`crate::Node::growth`].
#[derive(Debug)]
pub struct Growth {
    router: Arc<Router>,
    registry: Registry,
    /// Why the coordinator's last step failed.
    obstacle: watch::Sender<Option<String>>,
    /// The revision of the growth's entry after this node last began a split.
    begun: watch::Sender<Option<u64>>,
}

/// The latest growth. It is running while `partitions` is below `target`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GrowthStatus {
    pub from: u16,
    pub partitions: u16,
    pub target: u16,
    /// What holds up the next split.
    pub waiting_for: Option<String>,
    /// In order. Those whose child is below `partitions` are done.
    pub splits: Vec<PlannedSplit>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlannedSplit {
    pub parent: PartitionId,
    pub child: PartitionId,
    /// How many slots move.
    pub slots: usize,
}

impl Growth {
    pub(crate) fn new(router: Arc<Router>) -> Self {
        Self {
            registry: Registry {
                router: Arc::clone(&router),
            },
            router,
            obstacle: watch::Sender::default(),
            begun: watch::Sender::default(),
        }
    }

    /// Reflects everything that was committed before the call.
    pub async fn status(&self) -> Result<GrowthStatus, RequestError> {
        self.registry.sync(GROWTH_TABLE).await?;
        let growth = self.router.replicas.catalog.growth();
        let mut status = self.describe(growth);
        if growth.is_running() {
            let obstacle = self.router.at_group_with(
                self,
                self.router.leader_deadline(),
                PartitionId::CATALOG,
                Obstacle,
            );
            status.waiting_for = obstacle.await?;
        }
        Ok(status)
    }

    /// Starts growing to `target` partitions, or changes the target of a running growth. Idempotent.
    /// A dry run makes the same checks and returns the plan.
    pub async fn grow(&self, target: u16, dry_run: bool) -> Result<GrowthStatus, RequestError> {
        if !(1..=SLOTS).contains(&target) {
            let message = format!("partitions must be from 1 to {SLOTS}");
            return Err(RequestError::of(
                ErrorClass::Invalid,
                ErrorCode::BadRequest,
                message,
            ));
        }
        loop {
            self.registry.sync(GROWTH_TABLE).await?;
            let (revision, now) = self.read();
            if target == now.target {
                return Ok(self.describe(now));
            }
            let next = retarget(now, target)?;
            if target > now.target {
                self.check_quorums(next).await?;
                self.check_disks(DiskCheck {
                    count: now.count,
                    target,
                })
                .await?;
            }
            if !dry_run {
                self.prepare_cancellation(now).await?;
            }
            if dry_run || self.write(revision, next).await? {
                failpoint::hit("split-planned");
                return Ok(self.describe(next));
            }
        }
    }

    async fn check_quorums(&self, growth: slots::Growth) -> Result<(), RequestError> {
        let confirm = |id| self.router.at_group(PartitionId(id), Confirm);
        let confirmed = batched(try_join_all((0..growth.count).map(confirm))).await;
        confirmed.map(drop).map_err(|error| RequestError {
            message: format!("growing needs a quorum in every partition: {error}"),
            ..error
        })
    }

    fn describe(&self, growth: slots::Growth) -> GrowthStatus {
        let table = SlotTable::new(self.router.slots().initial(), growth.target);
        let split = |child| {
            Some(PlannedSplit {
                parent: table.parent(child)?,
                child,
                slots: table.slots_at_creation(child),
            })
        };
        GrowthStatus {
            from: growth.from,
            partitions: growth.count,
            target: growth.target,
            waiting_for: None,
            splits: (growth.from..growth.target)
                .map(PartitionId)
                .filter_map(split)
                .collect(),
        }
    }

    /// The revision is read first, so a change in between makes [`Self::write`] fail.
    fn read(&self) -> (u64, slots::Growth) {
        let revision = self
            .registry
            .get(GROWTH_TABLE, 0)
            .map_or(0, |entry| entry.revision);
        (revision, self.router.replicas.catalog.growth())
    }

    /// Returns false if the entry no longer has that revision.
    async fn write(&self, revision: u64, growth: slots::Growth) -> Result<bool, RequestError> {
        let write = Write {
            table: GROWTH_TABLE,
            key: 0,
            value: Some(codec::encode(&growth).into()),
            if_revision: Some(revision),
            ttl_seconds: None,
        };
        Ok(self.registry.write(write).await?.is_ok())
    }
}

fn retarget(now: slots::Growth, target: u16) -> Result<slots::Growth, RequestError> {
    let count = now.count;
    if target < count {
        return Err(conflict(format!(
            "the cluster has {count} partitions, and partitions cannot be merged"
        )));
    }
    if target == count {
        return Err(conflict(format!(
            "the next split may have happened already, so the growth can stop no earlier than at {} partitions",
            count + 1
        )));
    }
    Ok(slots::Growth {
        from: if now.is_running() { now.from } else { count },
        count,
        target,
    })
}

fn conflict(message: impl std::fmt::Display) -> RequestError {
    RequestError::of(ErrorClass::Conflict, ErrorCode::Conflict, message)
}
