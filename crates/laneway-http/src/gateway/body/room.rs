//! The memory for request bodies. Small ones are charged as they arrive. Large ones wait in line and reserve
//! their whole size, because several that grew side by side could all fail halfway.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use laneway_node::budget::REQUEST_COPIES;
use laneway_node::memory::{MemoryAccount, MemoryCharge, MemoryKind};
use laneway_node::{ErrorClass, PushItem, RequestError};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use crate::config::HttpConfig;
use crate::error::ApiError;

/// Shorter than the timeouts of common clients, so that they get a response which is safe to retry.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The account does not say when memory is freed, so the first body in line polls.
const POLL: Duration = Duration::from_millis(10);

/// What a push holds for each of its messages, and again for each of its lanes.
const PUSH_ITEM_BYTES: u64 = 700;

#[derive(Debug)]
pub(crate) struct Room {
    pub(super) memory: MemoryAccount,
    process_bytes_max: u64,
    /// The KiB that large bodies may reserve. It is a quarter of the total, because some routes make more
    /// copies than they are charged for. A larger body takes all of it.
    turns: Arc<Semaphore>,
    turns_max: u32,
    line: Mutex<()>,
}

impl Room {
    pub(super) fn new(config: &HttpConfig, memory: &MemoryAccount) -> Self {
        let bodies = (config.bodies_bytes_max as u64).saturating_mul(REQUEST_COPIES);
        let turns_max = kib((bodies / 2).min(memory.total_bytes() / 4));
        Self {
            memory: memory.clone(),
            process_bytes_max: config.process_bytes_max.unwrap_or(u64::MAX),
            turns: Arc::new(Semaphore::new(turns_max as usize)),
            turns_max,
            line: Mutex::new(()),
        }
    }

    /// Fails with 413 if a body of `bytes` could not fit even alone.
    pub(super) fn check_fits(&self, bytes: u64) -> Result<(), ApiError> {
        let needed = bytes.saturating_mul(REQUEST_COPIES);
        if bytes <= self.memory.total_bytes() && needed <= self.process_bytes_max {
            return Ok(());
        }
        Err(too_large(&format!(
            "a body of {bytes} bytes needs a process with {needed} bytes of memory, and a memory_bytes_max above its own size"
        )))
    }

    /// Fails with 413 if a push of so many messages and lanes could not fit even alone.
    pub(crate) fn check_push(&self, items: &[PushItem]) -> Result<(), ApiError> {
        let messages = items.len() as u64;
        if 2 * messages * PUSH_ITEM_BYTES <= self.process_bytes_max {
            return Ok(());
        }
        let lanes: HashSet<_> = items.iter().map(|item| (&item.queue, &item.lane)).collect();
        let needed = (messages + lanes.len() as u64) * PUSH_ITEM_BYTES;
        if needed <= self.process_bytes_max {
            return Ok(());
        }
        Err(too_large(&format!(
            "a push of {messages} messages to {} lanes needs a process with {needed} bytes of memory",
            lanes.len()
        )))
    }

    /// The charge for a body. The largest must still fit on a small node that does little else.
    pub(super) fn cost(&self, bytes: u64) -> u64 {
        bytes
            .saturating_mul(REQUEST_COPIES)
            .min(self.memory.total_bytes() / 2)
            .max(bytes)
    }

    /// Grows `charge` to cover a body of `bytes`, or fails with 429.
    pub(super) fn try_grow(&self, charge: &mut MemoryCharge, bytes: u64) -> Result<(), ApiError> {
        let more = self.cost(bytes).saturating_sub(charge.bytes());
        if more > 0 {
            let _more = self
                .memory
                .try_charge(MemoryKind::Requests, more)
                .map_err(|_| self.full())?;
            charge.resize(charge.bytes() + more);
        }
        Ok(())
    }

    /// Like [`Self::try_grow`], and also fails while the measured memory is high.
    pub(super) fn try_admit(&self, charge: &mut MemoryCharge, bytes: u64) -> Result<(), ApiError> {
        let more = self.cost(bytes).saturating_sub(charge.bytes());
        if more > 0
            && self
                .memory
                .is_throttled(MemoryKind::Requests, charge.bytes(), more)
        {
            return Err(self.full());
        }
        self.try_grow(charge, bytes)
    }

    /// Waits until `charge` covers a body of `bytes`. Keep the permit until the request has ended.
    pub(super) async fn wait_for_turn(
        &self,
        charge: &mut MemoryCharge,
        bytes: u64,
    ) -> Result<OwnedSemaphorePermit, ApiError> {
        let cost = self.cost(bytes);
        let waiting = async {
            let turn = Arc::clone(&self.turns).acquire_many_owned(kib(cost).min(self.turns_max));
            let turn = turn.await.ok()?;
            let _first = self.line.lock().await;
            // Even a failed attempt would take the room of other requests for a moment.
            while cost > self.memory.free_bytes(MemoryKind::Requests)
                || self.try_admit(charge, bytes).is_err()
            {
                // Stored state has taken the room, so waiting would only hold up the line.
                if cost >= self.memory.in_flight_bytes_max() {
                    return None;
                }
                sleep(POLL).await;
            }
            Some(turn)
        };
        timeout(WAIT_MAX, waiting)
            .await
            .ok()
            .flatten()
            .ok_or_else(|| self.full())
    }

    fn full(&self) -> ApiError {
        ApiError::overloaded(format!(
            "the node's memory for requests in flight is full (memory_bytes_max is {}): retry later",
            self.memory.total_bytes()
        ))
    }
}

fn too_large(need: &str) -> ApiError {
    let message = format!("{need}; split it into several requests, or give the node more memory");
    RequestError::new(ErrorClass::TooLarge, "payload_too_large", message).into()
}

fn kib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_count_towards_what_a_push_needs() {
        let config = HttpConfig {
            process_bytes_max: Some(3 * PUSH_ITEM_BYTES),
            ..HttpConfig::default()
        };
        let room = Room::new(&config, &MemoryAccount::new(1 << 20));
        let item = |lane: &str| PushItem {
            queue: "q".into(),
            lane: lane.into(),
            transaction_id: "".into(),
            trace_id: None,
            producer: None,
            payload: "1".into(),
        };
        room.check_push(&["a", "a"].map(item)).unwrap();
        assert_eq!(room.check_push(&["a", "b"].map(item)).unwrap_err().parts().0, 413);
    }
}
