//! A rolling upgrade while the clients work. The cluster has its old level for the first third of the load,
//! restarts its nodes one by one in the second, and then finalizes.

use std::rc::Rc;
use std::time::Duration;

use laneway_node::FeatureLevel;
use tokio::time::{Instant, sleep};

use super::Shared;
use super::client::SimBroker;
use super::overlap::hold_down;

const FINALIZE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

/// The load goes on for at least this long at the new level.
const LOAD_AFTER_MIN: Duration = Duration::from_secs(2);

/// Consecutive seeds start at each level from which a rolling upgrade is offered.
pub(crate) fn first_level(seed: u64) -> FeatureLevel {
    let oldest = FeatureLevel::SCALE_OUT.0;
    let offset = seed % u64::from(FeatureLevel::LATEST.0 - oldest);
    FeatureLevel(oldest + u16::try_from(offset).expect("it is below the number of levels"))
}

impl Shared {
    pub(super) fn has_level(&self, level: FeatureLevel) -> bool {
        self.level.get() >= level
    }

    /// Runs a workload once the cluster has the level that it needs, if the seed uses it.
    pub(super) async fn run_at(&self, level: FeatureLevel, is_used: bool, work: impl Future<Output = ()>) {
        if !is_used {
            return;
        }
        while !self.has_level(level) {
            sleep(POLL).await;
        }
        work.await;
    }
}

pub(super) async fn run(mut client: SimBroker) -> Result<(), String> {
    let shared = Rc::clone(&client.shared);
    let third = shared.load_time / 3;
    let nodes = u32::try_from(shared.machines.len()).expect("a run has at most five nodes");
    sleep(third).await;
    for machine in &shared.machines {
        machine.level_max.set(FeatureLevel::LATEST);
        drop(hold_down(machine).await);
        sleep(third / nodes).await;
    }
    // Finalizing needs every member, so no new fault begins until it has succeeded.
    shared.scripted.set(true);
    let deadline = Instant::now() + FINALIZE_TIMEOUT;
    loop {
        let sent = client.call(async |node| node.finalize_upgrade().await).await;
        match sent.result {
            Ok(FeatureLevel::LATEST) => break,
            Err(_) if Instant::now() < deadline => sleep(POLL).await,
            other => return Err(format!("the upgrade is not finalized: {other:?}")),
        }
    }
    shared.level.set(FeatureLevel::LATEST);
    shared.count("upgrade finalized");
    sleep(LOAD_AFTER_MIN).await;
    shared.scripted.set(false);
    Ok(())
}
