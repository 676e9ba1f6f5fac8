//! Briefly holds back a leader's proposals, so that a backup can cut all logs at one moment. Requests queue.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::PartitionHandle;
use crate::driver::{Handle, Msg};
use crate::error::RequestError;

const DRAIN_POLL: Duration = Duration::from_millis(1);

impl PartitionHandle {
    /// Pauses until [`Self::resume`] with the same id, or for `limit`. Returns once no entry is in flight.
    pub async fn pause(self: &Arc<Self>, id: NonZeroU64, limit: Duration) -> Result<(), RequestError> {
        self.pause_id.store(id.get(), Ordering::Release);
        let handle = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(limit).await;
            handle.resume(id);
        });
        while self.is_paused() && self.look(|running| running.driver.has_in_flight()).await? {
            tokio::time::sleep(DRAIN_POLL).await;
        }
        Ok(())
    }

    pub fn resume(&self, id: NonZeroU64) {
        if self
            .pause_id
            .compare_exchange(id.get(), 0, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
        {
            self.cast(Msg::Flush);
        }
    }
}
