//! Restores the state of one moment into an empty data directory. It only reads the archive.

pub(crate) mod apply;
mod base;

use std::future::pending;
use std::time::Duration;

use laneway_core::time::WallTime;
use laneway_node::backup::OfflineError;
use laneway_node::follower::{Follower, Target};

use crate::{Chain, Error, Plan, format_time};

/// Why the archive's data did not reach the data directory.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Archive(#[from] Error),
    #[error(transparent)]
    Node(#[from] OfflineError),
}

/// What was restored.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The name of the archived cluster.
    pub cluster: String,
    /// The time of the point.
    pub at: WallTime,
    pub partitions: u16,
    /// Why the node could not read the encrypted queues with its present keys.
    pub key_problem: Option<String>,
}

/// Restores the newest point at or before `at` as the first node of a new cluster. A failure leaves no data.
pub async fn restore(chain: &Chain, target: Target, at: Option<WallTime>) -> Result<Restored, RestoreError> {
    let chain = &chain.patient();
    let mut plan = chain.plan(at).await?;
    let mut follower = Follower::for_restore(target).await?;
    let restored = load(chain, &mut plan, &mut follower).await;
    let last_good = follower.progress().map(|progress| progress.at);
    match restored {
        Ok(restored) => Ok(restored),
        Err(error) => {
            // The first error is the one to report.
            drop(follower.delete().await);
            Err(match (error, last_good) {
                // Asking a store that is down for a good point would wait for it once more.
                (RestoreError::Archive(error @ Error::Store(_)), _) => error.into(),
                (RestoreError::Archive(error), None) => {
                    error.after(chain.point_before_base(&plan).await).into()
                }
                (RestoreError::Archive(error), _) => error.after(last_good).into(),
                (RestoreError::Node(error), Some(at)) if at < plan.time => {
                    OfflineError::Rejected(format!("{error}; the last good point is {}", format_time(at)))
                        .into()
                }
                (error, _) => error,
            })
        }
    }
}

/// Leaves the plan that it tried last in `plan`.
async fn load(chain: &Chain, plan: &mut Plan, follower: &mut Follower) -> Result<Restored, RestoreError> {
    let (unpacker, time) = (follower.unpacker().await?, plan.time);
    let reaches_time = move |older: &Plan| older.time >= time;
    let base = base::unpack_or_older(chain, plan, &unpacker, reaches_time, pending()).await?;
    apply::adopt(follower, plan, base).await?;
    apply::apply_points(chain, follower, plan.last, Duration::MAX, pending()).await?;
    let reached = follower.progress().filter(|progress| progress.at >= plan.time);
    let restored = reached.map(|progress| Restored {
        cluster: progress.base.cluster.clone(),
        at: progress.at,
        partitions: progress.base.partitions,
        key_problem: follower.key_problem(),
    });
    let restored = restored.ok_or(Error::Gap { number: plan.last })?;
    follower.finish().await?;
    Ok(restored)
}
