//! Enforces the *fence*, which stops a cluster from serving once a standby takes its place (see
//! `crate::fence`). A fenced partition's leader rejects the writes of clients and background tasks.

use std::sync::atomic::Ordering;

use laneway_core::command::Command;

use super::{Ask, Running};
use crate::caller::WhoseOutcome;
use crate::error::RequestError;

impl Running {
    /// The error for requests that do not pass the fence; `None` while the cluster serves.
    pub(super) fn fence_error(&self) -> Option<RequestError> {
        let state = &self.context.fence;
        let known = state.catalog_version.load(Ordering::SeqCst);
        if let Some(fence) = *state.current.borrow() {
            return Some(fence.error());
        }
        // An earlier leader may have seen a hand-over that this node's catalog has yet to apply.
        let may_hand_over = self.context.settings.archive_hold_bytes_max.is_some();
        (may_hand_over && known < self.machine.catalog_version().0).then(|| self.handle.not_taken_up())
    }
}

impl Ask {
    /// Whether a fenced partition still accepts it: the catalog's changes, time, splits and recoveries.
    pub(super) fn passes_fence(&self) -> bool {
        matches!(
            self,
            Self::Changes(_)
                | Self::Command(
                    Command::Tick | Command::Sweep(_) | Command::Split(_) | Command::Recovery(_),
                    _
                )
        )
    }
}
