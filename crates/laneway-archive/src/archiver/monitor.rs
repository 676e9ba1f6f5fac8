//! Reads the archive's head on every node. So any node that reaches the store learns of a promotion, and a
//! leader of the catalog that does not reach it is replaced by a node that does.

use laneway_node::background::Task;
use laneway_node::backup::archive::Fence;
use tokio::time::{sleep, timeout};

use super::{CHECK_TIMEOUT, Context, LEADER_FAILURES_MAX};
use crate::{Error, Head};

/// Returns once a promotion has ended this cluster, and the catalog has recorded that.
pub(super) async fn run(context: &Context) {
    let (archive, runner) = (context.node.archive(), context.node.background());
    let (mut head, mut failures) = (Head::default(), 0_u32);
    while archive.fence() != Some(Fence::Superseded) {
        let mut checking = Box::pin(check(context, &mut head));
        let mut count_failure = || {
            failures = failures.saturating_add(1);
            if !archive.leads() || failures >= LEADER_FAILURES_MAX {
                archive.set_reachable(false);
            }
        };
        // A slow check is not cancelled, because it may still find a promotion.
        let result = loop {
            match timeout(CHECK_TIMEOUT, &mut checking).await {
                Ok(result) => break result,
                Err(_) => count_failure(),
            }
        };
        if result.is_ok() {
            failures = 0;
            archive.set_reachable(true);
        } else {
            count_failure();
        }
        if !archive.leads() {
            runner.record(Task::Archive, result);
        }
        if archive.fence() != Some(Fence::Superseded) {
            sleep(context.settings.interval).await;
        }
    }
    while let Err(error) = archive.record_superseded().await {
        runner.record(Task::Archive, Err(error));
        sleep(context.settings.interval).await;
    }
}

async fn check(context: &Context, head: &mut Head) -> Result<(), Error> {
    let archive = context.node.archive();
    if archive.cluster_id() == 0 {
        return Ok(());
    }
    context.chain.refresh(head).await?;
    context.fence_if_promoted(head).await?;
    context.check_not_missing(head)?;
    // The node may have failed as leader because it can read but not write.
    if !archive.is_reachable() && head.owner().is_none_or(|owner| owner == archive.cluster_id()) {
        context.chain.probe().await?;
    }
    Ok(())
}
