//! A rolling upgrade while the clients work. The cluster has the previous release's level for the first third
//! of the load, restarts its nodes one by one in the second, and then finalizes.

use std::rc::Rc;
use std::time::Duration;

use laneway_node::FeatureLevel;
use tokio::time::{Instant, sleep};

use super::client::SimBroker;
use super::overlap::hold_down;

const FINALIZE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

/// The load goes on for at least this long at the new level.
const LOAD_AFTER_MIN: Duration = Duration::from_secs(2);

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
    shared.count("upgrade finalized");
    sleep(LOAD_AFTER_MIN).await;
    shared.scripted.set(false);
    Ok(())
}
