//! A receive that takes at most one message from each FIFO group.
//!
//! A group with a message in flight delivers no other, so leases of one message each come from different
//! groups. They run at the same time, and so share log entries.

use futures_util::future::join_all;

use super::{ReceiveMode, Receiver};
use crate::messages::{Error, ReceiveRequest, validate};

/// Bounds the leases that find nothing when few groups are ready.
const LEASES_AT_ONCE_MAX: u32 = 16;

/// Validates the request. With one message per group, it leaves a request for one and returns how many more.
pub(super) fn split_off_other_groups(
    request: &mut ReceiveRequest,
    mode: ReceiveMode<'_>,
) -> Result<u32, Error> {
    validate::receive(request)?;
    Ok(match mode {
        ReceiveMode::OnePerGroup => std::mem::replace(&mut request.messages_max, 1) - 1,
        ReceiveMode::Key(_) | ReceiveMode::Attempt(_) => 0,
    })
}

impl Receiver<'_> {
    /// Adds the first message of up to `wanted` further groups, if it has found one. An error only leaves the
    /// batch short.
    pub(super) async fn add_other_groups(&mut self, mut wanted: u32) {
        let message_bytes_max = u64::from(self.queue.settings.message_bytes_max);
        loop {
            let room = u32::try_from(self.lease.bytes_max / message_bytes_max).unwrap_or(u32::MAX);
            let count = wanted.min(room).min(LEASES_AT_ONCE_MAX);
            if count == 0 || !self.has_result() {
                return;
            }
            let mut others = Vec::from_iter((0..count).map(|_| self.part(1)));
            join_all(others.iter_mut().map(|other| other.sweep(true, None))).await;
            let (bytes_max, mut found) = (self.lease.bytes_max, 0);
            for mut other in others.into_iter().filter(Receiver::has_result) {
                self.lease.bytes_max = self
                    .lease
                    .bytes_max
                    .saturating_sub(bytes_max - other.lease.bytes_max);
                self.batches.append(&mut other.batches);
                found += 1;
            }
            if found < count {
                return;
            }
            wanted -= found;
        }
    }
}
