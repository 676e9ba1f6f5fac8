//! The first election of a node without peers.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::routing::Router;

/// A node that cannot elect itself, such as on a full disk, must still start and report why.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Waits until a node without peers leads every group and has stored its level, so that its first status is
/// final.
pub(super) async fn wait_if_alone(router: &Router) {
    if router.peers.is_some() {
        return;
    }
    let deadline = Instant::now() + WAIT_MAX;
    let is_ready = || {
        router.has_stored_floor()
            && router
                .group_ids()
                .all(|group| router.why_unavailable(group).is_none())
    };
    while !is_ready() && Instant::now() < deadline {
        sleep(Duration::from_millis(2)).await;
    }
}
