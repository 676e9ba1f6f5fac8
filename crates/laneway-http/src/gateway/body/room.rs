//! The memory for requests. Small ones are charged as they arrive. Large ones wait in line twice: to be
//! received, because bodies that grew side by side could all fail halfway, and then for their work's peak.

use std::time::Duration;

use laneway_node::budget::REQUEST_COPIES;
use laneway_node::internal::runtime::{anonymous_bytes, release_memory};
use laneway_node::memory::{MemoryAccount, MemoryCharge, MemoryKind};
use laneway_node::{ErrorClass, RequestError};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::line::{self, Line};
use super::{Held, Received};
use crate::config::HttpConfig;
use crate::error::ApiError;
use crate::gateway::peak;

/// Shorter than the timeouts of common clients, so that they get a response which is safe to retry.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The account does not say when memory is freed, so the first body in line polls.
const POLL: Duration = Duration::from_millis(10);

/// An idle thread takes a quarter of a second to give up its memory.
const RELEASE_PAUSE: Duration = Duration::from_millis(100);
const RELEASE_ATTEMPTS: usize = 6;

const MIB: u64 = 1 << 20;

/// Stored state and one request may take this many fortieths of the process: 85%, less an eighth for the
/// program and its caches.
const USABLE_FORTIETHS: u64 = 29;

#[derive(Debug)]
pub(super) struct Room {
    pub(super) memory: MemoryAccount,
    process_bytes_max: u64,
    /// What the process may hold at the peak of a request that runs alone.
    resident_bytes_max: Option<u64>,
    pub(super) measure: fn() -> u64,
    body_bytes_max: u64,
    bodies: Line,
    work: Line,
    polling: Mutex<()>,
}

impl Room {
    pub(super) fn new(config: &HttpConfig, memory: &MemoryAccount) -> Self {
        let bodies = (config.bodies_bytes_max as u64).saturating_mul(REQUEST_COPIES);
        let quarter = memory.total_bytes() / 4;
        // Keeping a part free refuses requests that earlier releases served, so it takes the new setting.
        let percent = if config.is_size_configured { 75 } else { 100 };
        Self {
            resident_bytes_max: config.process_bytes_max.map(|bytes| bytes / 100 * percent),
            measure: anonymous_bytes,
            memory: memory.clone(),
            process_bytes_max: config.process_bytes_max.unwrap_or(u64::MAX),
            body_bytes_max: config.body_bytes_max as u64,
            bodies: Line::new(quarter.min(bodies / 2)),
            work: Line::new(quarter.max(32 * MIB)),
            polling: Mutex::new(()),
        }
    }

    /// A request with a peak of up to this size neither waits nor is too large.
    pub(super) fn small_peak_bytes(&self) -> u64 {
        (self.memory.total_bytes() / 128).max(MIB)
    }

    fn usable_bytes(&self) -> u64 {
        self.process_bytes_max / 40 * USABLE_FORTIETHS
    }

    /// The largest peak that fits now. A node that stores too much keeps some room, to be emptied.
    pub(super) fn alone_bytes(&self) -> u64 {
        let free = self.usable_bytes().saturating_sub(self.memory.stored_bytes());
        free.max(self.process_bytes_max / 8)
    }

    fn check_peak(&self, peak: u64) -> Result<(), ApiError> {
        if peak > self.small_peak_bytes() && peak > self.alone_bytes() {
            return Err(self.refusal(peak, self.memory.stored_bytes()));
        }
        Ok(())
    }

    /// For a request that does not fit beside `stored` bytes: 429 if it would with fewer, and otherwise 413.
    pub(super) fn refusal(&self, peak: u64, stored: u64) -> ApiError {
        let size = (peak + stored).div_ceil(USABLE_FORTIETHS) * 40;
        let need = format!(
            "the request needs {} MiB of memory, which with the stored state takes a node of {} MiB, and this one has {} MiB",
            peak.div_ceil(MIB),
            size.div_ceil(MIB),
            self.process_bytes_max / MIB
        );
        if peak > self.usable_bytes() {
            return too_large(&need);
        }
        ApiError::overloaded(format!(
            "{need}; split it into several requests, or retry when the node stores less"
        ))
    }

    /// Fails if a body of `bytes` could not be parsed even alone.
    pub(super) fn check_fits(&self, bytes: usize) -> Result<(), ApiError> {
        if bytes as u64 > self.memory.total_bytes() {
            return Err(too_large(&format!(
                "a body of {bytes} bytes needs a memory_bytes_max above its own size"
            )));
        }
        self.check_peak(peak::parsing(bytes, 0))
    }

    /// Reserves `peak`, unless that would have to wait. Fails if it could not fit even alone.
    pub(super) fn try_start_work(&self, received: &mut Received, peak: u64) -> Result<bool, ApiError> {
        self.check_peak(peak)?;
        if peak > self.small_peak_bytes()
            && (!self.work.try_grow(&mut received.held.work, peak) || self.is_tight(received, peak))
        {
            return Ok(false);
        }
        let held = &mut received.held;
        line::shrink(&mut held.work, peak);
        // The line limits larger peaks. In the account they would leave no room for others' receives.
        let charged = peak.min(self.memory.total_bytes() / 256);
        if charged > held.memory.bytes() {
            held.memory.resize(charged);
        }
        Ok(true)
    }

    pub(super) async fn wait_for_work(&self, held: &mut Held, peak: u64) -> Result<(), ApiError> {
        if self.work.try_grow(&mut held.work, peak) {
            return Ok(());
        }
        let waiting = self.work.wait(&mut held.work, peak);
        timeout(WAIT_MAX, waiting).await.map_err(|_| self.full())
    }

    /// Waits for the turn of `peak`, and until earlier work has returned enough memory to the system.
    pub(super) async fn wait_for_peak(&self, received: &mut Received, peak: u64) -> Result<(), ApiError> {
        self.wait_for_work(&mut received.held, peak).await?;
        if self.is_tight(received, peak) {
            self.wait_for_release(received, peak).await?;
        }
        received.held.measured_peak = peak;
        Ok(())
    }

    async fn wait_for_release(&self, received: &mut Received, peak: u64) -> Result<(), ApiError> {
        if received.held.spare.is_none() {
            received.held.spare = self.memory.lock_spare_memory().await;
        }
        let mut attempts = 0..RELEASE_ATTEMPTS;
        while let missing @ 1.. = self.missing_bytes(received, peak) {
            if attempts.next().is_none() {
                return Err(self.refusal(peak, (self.usable_bytes() + missing).saturating_sub(peak)));
            }
            // Each poll of a large request takes a thread, so this gets a task of its own.
            tokio::spawn(release_memory());
            sleep(RELEASE_PAUSE).await;
        }
        Ok(())
    }

    /// Whether `peak` would leave no room for maintenance to copy the largest message. Only a request that
    /// runs alone is measured, so memory that does not fall stops no other.
    pub(super) fn is_tight(&self, received: &Received, peak: u64) -> bool {
        peak > self.work.bytes().max(received.held.measured_peak)
            && self.missing_bytes(received, peak + self.body_bytes_max) > 0
    }

    /// By how much the process holds too much for `peak`, which includes the body.
    fn missing_bytes(&self, received: &Received, peak: u64) -> u64 {
        self.resident_bytes_max.map_or(0, |bytes_max| {
            ((self.measure)() + peak).saturating_sub(bytes_max + received.bytes.len() as u64)
        })
    }

    /// The charge for a body. The largest must still fit on a small or full node, beside the connections
    /// of those that wait.
    pub(super) fn cost(&self, bytes: u64) -> u64 {
        bytes
            .saturating_mul(REQUEST_COPIES)
            .min(self.memory.total_bytes() / 2)
            .min(self.memory.in_flight_bytes_max() / 4 * 3)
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

    /// Extends the turn of a body of unknown size to `bytes`. If it must wait, it does so only once, for the
    /// room of the largest body. Returns whether a new turn has begun.
    pub(super) async fn extend_turn(
        &self,
        held: &mut Held,
        arrived: u64,
        bytes: u64,
    ) -> Result<bool, ApiError> {
        let is_new = held.turn.is_none();
        if self.bodies.try_grow(&mut held.turn, self.cost(bytes)) {
            return Ok(is_new);
        }
        // It is not copied while it waits.
        held.memory.resize(arrived);
        self.wait_for_turn(held, bytes, self.body_bytes_max).await?;
        Ok(true)
    }

    /// Waits for the turn of a body of up to `bytes_max`, and until the account is charged for `bytes`.
    pub(super) async fn wait_for_turn(
        &self,
        held: &mut Held,
        bytes: u64,
        bytes_max: u64,
    ) -> Result<(), ApiError> {
        let cost = self.cost(bytes);
        // A body that has begun to arrive frees its memory only by finishing, so the watermark spares it.
        let admit = if held.memory.bytes() > 0 {
            Self::try_grow
        } else {
            Self::try_admit
        };
        let waiting = async {
            self.bodies.wait(&mut held.turn, self.cost(bytes_max)).await;
            let _first = self.polling.lock().await;
            // Even a failed attempt would take the room of other requests for a moment.
            while cost.saturating_sub(held.memory.bytes()) > self.memory.free_bytes(MemoryKind::Requests)
                || admit(self, &mut held.memory, bytes).is_err()
            {
                // Stored state has taken the room, so waiting would only hold up the line.
                if cost >= self.memory.in_flight_bytes_max() {
                    return None;
                }
                sleep(POLL).await;
            }
            Some(())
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
