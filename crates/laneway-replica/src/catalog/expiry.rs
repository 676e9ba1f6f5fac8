//! A task that makes the catalog delete idle unlisted queues and old records of group deletions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::catalog::{CatalogCommand, GroupCommand};
use laneway_core::time::WallTime;

use super::CatalogHandle;
use crate::clock::{Clock, ClusterClock};

/// Also the time that consumers get to renew their queues after the cluster was down.
const PERIOD: Duration = Duration::from_secs(600);

/// Each command deletes a bounded number of rows.
const COMMANDS_PER_PERIOD_MAX: usize = 200;

/// Runs until the task is aborted.
pub(crate) async fn run(catalog: Arc<CatalogHandle>, clock: Arc<ClusterClock>) {
    loop {
        tokio::time::sleep(PERIOD).await;
        let now = WallTime(clock.wall_us());
        for _ in 0..COMMANDS_PER_PERIOD_MAX {
            let is_due = catalog.serving.load(Ordering::Acquire) && catalog.machine().has_expired_rows(now);
            if !is_due
                || catalog
                    .propose(CatalogCommand::Groups(GroupCommand::Expire))
                    .await
                    .is_err()
            {
                break;
            }
        }
    }
}
