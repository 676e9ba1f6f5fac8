//! Carries out a growth, on the catalog's leader.

use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_core::slots::{self, Split, SplitReply};
use laneway_replica::Replicas;
use laneway_storage::failpoint;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{DiskCheck, Growth, conflict};
use crate::api::RequestError;
use crate::background::{Next, until_tick};
use crate::routing::{AtLeader, Confirm, unexpected};

const POLL: Duration = Duration::from_millis(200);
/// After a failed attempt, so that the transactions which it held up get their turn.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(20);
/// After this the child's election timeouts take over.
const CAMPAIGN_TIMEOUT: Duration = Duration::from_millis(300);

impl Growth {
    /// Attempts the next split. `obstacle` is why the previous attempt of this leader failed.
    pub(crate) async fn coordinate(&self, obstacle: &mut Option<String>) -> Result<Next, RequestError> {
        // Replaces what an earlier term has left.
        self.obstacle.send_replace(obstacle.clone());
        let (revision, growth) = self.read();
        let mut error = None;
        if growth.is_running() {
            error = self.split_next(revision, growth).await.err();
        }
        *obstacle = error.as_ref().map(|error| error.message.clone());
        let is_new = self.obstacle.send_replace(obstacle.clone()) != *obstacle;
        let Some(reason) = obstacle.as_deref() else {
            return Ok(Next::after(until_tick(&*self.router.replicas.clock, POLL)));
        };
        if is_new {
            tracing::info!(child = growth.count, reason, "a split has to wait");
        }
        Ok(Next::after(POLL + RETRY_PAUSE).despite(error))
    }

    async fn split_next(&self, mut revision: u64, growth: slots::Growth) -> Result<(), RequestError> {
        let split = Split {
            initial: self.router.slots().initial(),
            child: PartitionId(growth.count),
        };
        let parent = split
            .table()
            .parent(split.child)
            .ok_or_else(|| unexpected(&split))?;
        // A split that has happened is published without checks: its slots are unavailable until then.
        if !self
            .router
            .at_group(parent, SplitPartition::IsDone(split))
            .await?
        {
            self.router
                .at_group(PartitionId(growth.count - 1), Confirm)
                .await?;
            self.check_disks(DiskCheck {
                count: growth.count,
                target: split.count(),
            })
            .await?;
            match self.begin_split(revision, growth).await? {
                Some(begun) => revision = begun,
                None => return Ok(()),
            }
            self.router
                .at_group(parent, SplitPartition::Commit(split))
                .await?;
        }
        if self
            .write(
                revision,
                slots::Growth {
                    count: split.count(),
                    ..growth
                },
            )
            .await?
        {
            failpoint::hit("split-published");
            tracing::info!(
                partitions = split.count(),
                target = growth.target,
                "the partition count has grown"
            );
        }
        Ok(())
    }
}

/// A request to the parent. The response is whether it is split.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum SplitPartition {
    IsDone(Split),
    Commit(Split),
}

impl AtLeader for SplitPartition {
    /// It can be repeated like a read, and must not count among the writes that a split waits for.
    const WRITES: bool = false;
    type Answer = bool;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<bool, RequestError> {
        let parent = replicas.own_partition(group)?;
        let split = match self {
            Self::IsDone(split) => {
                return parent
                    .look_linear(move |running| running.machine.split_epoch() >= split.count())
                    .await;
            }
            Self::Commit(split) => split,
        };
        if parent.group().is_some_and(|group| group.members().joint) {
            return Err(conflict(format!("{parent} is changing its voters")));
        }
        match parent.split(split).await? {
            SplitReply::Done => {
                elect_first_leader(replicas, split.child).await;
                Ok(true)
            }
            SplitReply::TransactionOpen => Err(conflict(format!("{parent} has open transactions"))),
            SplitReply::RedriveBatchHeld => Err(conflict(format!("{parent} holds a batch of a redrive"))),
            reply @ SplitReply::NotParent => Err(unexpected(&reply)),
        }
    }
}

/// Saves an election timeout. A pre-vote fails until a quorum has opened the child, so it is repeated.
async fn elect_first_leader(replicas: &Replicas, child: PartitionId) {
    let deadline = Instant::now() + CAMPAIGN_TIMEOUT;
    while Instant::now() < deadline {
        match replicas.group(child) {
            Some(group) if group.metrics().term > 0 => return,
            Some(group) => group.campaign().await,
            None => {}
        }
        sleep(CAMPAIGN_INTERVAL).await;
    }
}

/// Asks the coordinator what it is waiting for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Obstacle;

impl AtLeader<Growth> for Obstacle {
    const WRITES: bool = false;
    type Answer = Option<String>;

    async fn run(self, growth: &Growth, _: PartitionId) -> Result<Option<String>, RequestError> {
        Ok(growth.obstacle.borrow().clone())
    }
}
