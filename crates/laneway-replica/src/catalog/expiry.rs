//! A background task on the catalog's leader. It deletes idle *unlisted* queues, which consumers created by
//! naming them and nobody pushed to or configured, and old records of deleted consumer groups.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::catalog::{CatalogCommand, GroupCommand};
use laneway_core::time::WallTime;

use super::CatalogHandle;
use crate::clock::{Clock, ClusterClock};
use crate::tasks::report_request_error;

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
            if !(catalog.serving.load(Ordering::Acquire) && catalog.machine().has_expired_rows(now)) {
                break;
            }
            let expire = CatalogCommand::Groups(GroupCommand::Expire);
            if let Err(error) = catalog.propose(expire).await {
                report_request_error(error.class, error);
                break;
            }
        }
    }
}
