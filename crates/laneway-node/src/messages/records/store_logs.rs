//! Adding a delivery's lines to its job's log. The gateway reads the job's frame, and proposes a new one in
//! its place as a part of a settle.

use bytes::Bytes;

use super::log::{self, LOG_BYTES_MAX, LogLine, Part};
use super::request::ARGUMENT_BYTES_MAX;
use crate::messages::sealing::is_sealed_body;
use crate::messages::{Messages, Queue, Receipt};

/// The most that reading one job's frame takes.
pub(crate) const FRAME_BYTES_MAX: u64 = (ARGUMENT_BYTES_MAX + LOG_BYTES_MAX) as u64;

/// All that a delivery has logged so far.
#[derive(Clone, Debug)]
pub struct DeliveryLog {
    pub receipt: Receipt,
    /// The lines before these that the worker has dropped.
    pub dropped: u64,
    pub lines: Vec<LogLine>,
}

impl Messages {
    /// The job's frame with these lines. `Some(None)` if none is new, and `None` if the frame is unreadable.
    pub(crate) fn merge_log(
        &self,
        queue: &Queue,
        mut frame: Bytes,
        attempt: u32,
        new: &DeliveryLog,
    ) -> Option<Option<Vec<u8>>> {
        let encrypts = queue.is_encrypted() || is_sealed_body(&frame);
        self.keyring.open_body(&mut frame).ok()?;
        let (arguments, mut log) = log::decode(&frame)?;
        let part = Part {
            nonce: new.receipt.nonce,
            attempt,
            dropped: new.dropped,
            lines: new.lines.clone(),
        };
        if !log.update(part) {
            return Some(None);
        }
        let frame = log::encode(&arguments, &log);
        let sealed = self.keyring.seal_body(&queue.name, &frame, encrypts).ok()?;
        Some(Some(sealed.unwrap_or(frame)))
    }
}
