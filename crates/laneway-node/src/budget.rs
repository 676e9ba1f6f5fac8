//! One memory budget for all responses and webhook requests in flight.
//!
//! A read reserves bytes before it loads payloads, and the response stays charged until the client has
//! received it. As the budget fills, batches shrink, then reads wait, then they fail as overloaded. A waiting
//! long poll holds nothing.
//!
//! Its bytes are also charged to the node's memory account, and it is full when either of the two is.
//!
//! The budget reaches the reads through a task-local value. Outside [`ResponseBudget::scope`] there is no
//! limit.

mod connections;

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

#[doc(hidden)]
pub use self::connections::ConnectionCharge;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::memory::{MemoryAccount, MemoryCharge, MemoryKind};
use crate::routing::RouteError;

/// A request is in memory as its bytes, as what is parsed from them, and as a log entry.
#[doc(hidden)]
pub const REQUEST_COPIES: u64 = 3;

/// Smallest grant. Reads wait while less is free.
const GRANT_BYTES_MIN: u64 = 256 * 1024;

const LARGE_READ_BYTES: u64 = 8 << 20;

/// Beside others, a large read starts only if this many times its size is free.
const LARGE_READ_ROOM: u64 = 6;

/// A read that runs alone gets the free bytes divided by this.
const SHARES: u64 = 8;

/// Concurrent reads that may exceed their grant. This bounds how far the budget can be overdrawn.
const UNSIZED_READS_MAX: usize = 4;

/// A node reads one message that exceeds its grant at a time for each this much of its memory.
const OVERSIZED_READ_BYTES: u64 = 128 << 20;

/// Estimated size of a large listing of lanes or groups.
const LISTING_BYTES: u64 = 16 * 1024 * 1024;

/// Even the smallest node runs this many listings at once.
const LISTINGS_MIN: usize = 3;

const WAIT_MAX: Duration = Duration::from_secs(3);

/// The memory account does not say when others free it, so the first read in line polls.
const POLL: Duration = Duration::from_millis(20);

tokio::task_local! {
    static CURRENT: RefCell<Charge>;
}

/// The budget. Clones share it.
#[derive(Clone, Debug)]
pub struct ResponseBudget(Handle);

#[derive(Clone, Debug)]
struct Handle {
    shared: Arc<Shared>,
    /// Where the charges made through this handle also count.
    account: Option<(MemoryAccount, MemoryKind)>,
}

#[derive(Debug)]
struct Shared {
    capacity: u64,
    used: AtomicU64,
    grants: AtomicU64,
    /// Serves waiting reads in arrival order.
    turn: Mutex<()>,
    freed: Notify,
    unsized_reads: Arc<Semaphore>,
    oversized_reads: OnceLock<Arc<Semaphore>>,
    listings: OnceLock<Arc<Semaphore>>,
}

impl ResponseBudget {
    /// A budget of `bytes`, but at least 256 KiB.
    pub fn new(bytes: u64) -> Self {
        Self(Handle {
            shared: Arc::new(Shared {
                capacity: bytes.max(GRANT_BYTES_MIN),
                used: AtomicU64::new(0),
                grants: AtomicU64::new(0),
                turn: Mutex::new(()),
                freed: Notify::new(),
                unsized_reads: Arc::new(Semaphore::new(UNSIZED_READS_MAX)),
                oversized_reads: OnceLock::new(),
                listings: OnceLock::new(),
            }),
            account: None,
        })
    }

    /// The same budget, whose charges also count in `memory` as `kind`.
    #[doc(hidden)]
    #[must_use]
    pub fn charged_to(&self, memory: &MemoryAccount, kind: MemoryKind) -> Self {
        let reads = usize::try_from(memory.total_bytes() / OVERSIZED_READ_BYTES).unwrap_or(usize::MAX);
        let semaphore = || Arc::new(Semaphore::new(reads.clamp(1, UNSIZED_READS_MAX)));
        self.0.shared.oversized_reads.get_or_init(semaphore);
        let listings = u16::try_from(memory.total_bytes() / 3 / LISTING_BYTES).unwrap_or(u16::MAX);
        let semaphore = || Arc::new(Semaphore::new(usize::from(listings).max(LISTINGS_MIN)));
        self.0.shared.listings.get_or_init(semaphore);
        Self(Handle {
            shared: Arc::clone(&self.0.shared),
            account: Some((memory.clone(), kind)),
        })
    }

    /// Bytes that are reserved or charged now.
    pub fn used_bytes(&self) -> u64 {
        self.0.shared.used.load(Ordering::Acquire)
    }

    /// Runs a request under this budget. Keep the returned charge until its response is sent.
    pub async fn scope<F: Future>(&self, request: F) -> (F::Output, Charge) {
        let mut charged = pin!(CURRENT.scope(RefCell::new(self.charge(0)), request));
        let output = charged.as_mut().await;
        (
            output,
            charged.take_value().expect("it is taken once").into_inner(),
        )
    }

    /// The size of the budget.
    #[doc(hidden)]
    pub fn capacity_bytes(&self) -> u64 {
        self.0.shared.capacity
    }

    /// Charges memory that is already in use.
    #[doc(hidden)]
    pub fn charge(&self, bytes: u64) -> Charge {
        let mut charge = Charge {
            budget: self.clone(),
            bytes: 0,
            memory: self
                .0
                .account
                .as_ref()
                .map(|(memory, kind)| memory.charge(*kind, 0)),
            was_reserved: false,
        };
        charge.resize(bytes);
        charge
    }

    fn free_memory_bytes(&self, own: u64) -> u64 {
        match &self.0.account {
            Some((memory, kind)) if memory.is_throttled(*kind, own, GRANT_BYTES_MIN) => 0,
            Some((memory, kind)) => memory.free_bytes(*kind),
            None => u64::MAX,
        }
    }

    /// `own` bytes do not count against the budget, so that a request which reads in steps can outgrow it
    /// while it runs alone.
    fn free_bytes(&self, own: u64) -> u64 {
        let others = self.used_bytes().saturating_sub(own);
        self.0
            .shared
            .capacity
            .saturating_sub(others)
            .min(self.free_memory_bytes(own))
    }

    fn full(&self) -> RequestError {
        let message = match &self.0.account {
            Some((memory, _))
                if self.free_memory_bytes(0) < self.0.shared.capacity.saturating_sub(self.used_bytes()) =>
            {
                format!(
                    "the node's memory for requests in flight is full (memory_bytes_max is {}); retry after a moment",
                    memory.total_bytes()
                )
            }
            _ => format!(
                "responses in flight are at their limit of {} bytes (http.responses_bytes_max); retry after a moment",
                self.0.shared.capacity
            ),
        };
        RequestError::of(ErrorClass::Overloaded, ErrorCode::Overloaded, message)
    }

    fn try_grant(&self, wanted: &RangeInclusive<u64>, own: u64) -> Option<Grant> {
        let free = self.free_bytes(own);
        if free < GRANT_BYTES_MIN {
            return None;
        }
        // A large read is copied on its way into the response, so it leaves room unless few others run.
        let least = *wanted.start();
        if least >= LARGE_READ_BYTES
            && self.used_bytes().saturating_sub(own) >= least
            && self.free_memory_bytes(own) / LARGE_READ_ROOM < least
        {
            return None;
        }
        // Most reads use little of their grant, so the share shrinks fast enough to admit hundreds at once.
        let others = self.0.shared.grants.fetch_add(1, Ordering::Relaxed);
        let bytes = (free / (SHARES + 4 * others))
            .max(GRANT_BYTES_MIN)
            .max(*wanted.start())
            .min(*wanted.end());
        Some(Grant {
            bytes,
            reserved: Some(self.charge(bytes)),
            unsized_read: None,
        })
    }

    async fn grant(&self, wanted: &RangeInclusive<u64>, own: u64) -> Grant {
        let _turn = self.0.shared.turn.lock().await;
        loop {
            match self.try_grant(wanted, own) {
                Some(grant) => return grant,
                None => drop(timeout(POLL, self.0.shared.freed.notified()).await),
            }
        }
    }
}

/// Bytes that count against the budget until this is dropped.
#[derive(Debug)]
pub struct Charge {
    budget: ResponseBudget,
    bytes: u64,
    memory: Option<MemoryCharge>,
    /// Whether its request got a grant.
    was_reserved: bool,
}

impl Charge {
    /// Fails as overloaded if the budget is full and its request has reserved nothing.
    #[doc(hidden)]
    pub fn check_room(&self) -> Result<(), RequestError> {
        if self.was_reserved || self.budget.free_bytes(0) >= GRANT_BYTES_MIN {
            return Ok(());
        }
        Err(self.budget.full())
    }

    /// Sets the size. It never fails, because the memory is already in use.
    pub fn resize(&mut self, bytes: u64) {
        if let Some(memory) = &mut self.memory {
            memory.resize(bytes);
        }
        let shared = &self.budget.0.shared;
        if bytes > self.bytes {
            shared.used.fetch_add(bytes - self.bytes, Ordering::AcqRel);
        } else if bytes < self.bytes {
            shared.used.fetch_sub(self.bytes - bytes, Ordering::AcqRel);
            shared.freed.notify_one();
        }
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// A reservation for one read.
#[derive(Debug)]
#[must_use]
pub struct Grant {
    bytes: u64,
    reserved: Option<Charge>,
    unsized_read: Option<OwnedSemaphorePermit>,
}

impl Grant {
    /// How much may be read.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether even a first message must fit. If it does not, the read fails with [`message_over_grant`].
    pub(crate) fn is_strict(&self) -> bool {
        self.reserved.is_some() && self.unsized_read.is_none()
    }

    /// Ends the reservation and charges the request for what was read.
    pub(crate) fn keep(self, bytes: u64) {
        let _ = CURRENT.try_with(|charge| {
            let charge = &mut *charge.borrow_mut();
            charge.resize(charge.bytes + bytes);
        });
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        if let Some(reserved) = &self.reserved {
            reserved.budget.0.shared.grants.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Reserves memory for a listing without payloads. Errors: `Overloaded`. Cancel safe.
pub async fn reserve_for_listing() -> Result<Grant, RequestError> {
    acquire(0..=LISTING_BYTES, Mode::Listing).await
}

/// Reserves memory for a page of messages, which cannot shrink without breaking paging by offset.
pub async fn reserve_for_payloads() -> Result<Grant, RequestError> {
    acquire(0..=u64::MAX, Mode::Unsized).await
}

/// Reserves at least the start of `wanted`, and up to its end if there is room.
pub(crate) async fn reserve(wanted: RangeInclusive<u64>) -> Result<Grant, RequestError> {
    acquire(wanted, Mode::Shrinks).await
}

/// Reserves all of `bytes`, for a read that cannot shrink. Reserving nothing never waits.
pub(crate) async fn reserve_exactly(bytes: u64) -> Result<Grant, RequestError> {
    acquire(bytes..=bytes, Mode::Exact).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Shrinks,
    /// A listing does not shrink with its grant, so only as many run as fit a third of the memory.
    Listing,
    /// The read may exceed its grant.
    Unsized,
    /// Its first message is known to exceed a grant, and may be as large as a body.
    Oversized,
    Exact,
}

async fn acquire(wanted: RangeInclusive<u64>, mode: Mode) -> Result<Grant, RequestError> {
    let current = CURRENT.try_with(|charge| (charge.borrow().budget.clone(), charge.borrow().bytes));
    let Some((budget, held)) = current.ok().filter(|_| mode != Mode::Exact || *wanted.end() > 0) else {
        return Ok(Grant {
            bytes: *wanted.end(),
            reserved: None,
            unsized_read: None,
        });
    };
    let waiting = async {
        let shared = &budget.0.shared;
        let reads = match mode {
            Mode::Shrinks | Mode::Exact => None,
            Mode::Listing => shared.listings.get().filter(|_| held == 0),
            Mode::Unsized => Some(&shared.unsized_reads),
            Mode::Oversized => Some(shared.oversized_reads.get().unwrap_or(&shared.unsized_reads)),
        };
        let mut permit = None;
        if let Some(reads) = reads {
            permit = Arc::clone(reads).acquire_owned().await.ok();
        }
        let mut grant = budget
            .grant(&wanted, if mode == Mode::Exact { held } else { 0 })
            .await;
        grant.unsized_read = permit;
        grant
    };
    // A request that already has messages responds with them rather than wait for more.
    let wait = if held == 0 || mode == Mode::Exact {
        WAIT_MAX
    } else {
        Duration::ZERO
    };
    let grant = match timeout(wait, waiting).await {
        Ok(grant) => Some(grant),
        // On a busy node a long line moves slowly even while there is room.
        Err(_) if mode == Mode::Shrinks && held == 0 => budget.try_grant(&wanted, 0),
        Err(_) => None,
    };
    let grant = grant.ok_or_else(|| budget.full())?;
    CURRENT.with(|charge| charge.borrow_mut().was_reserved = true);
    Ok(grant)
}

/// Runs `read` with the size and strictness of a grant, and once more without strictness if a message does
/// not fit.
pub(crate) async fn read<T, F: Future<Output = Result<T, RouteError>>>(
    wanted: u64,
    read: impl Fn(u64, bool) -> F,
) -> Result<(T, Grant), RouteError> {
    let mut mode = Mode::Shrinks;
    loop {
        let grant = acquire(0..=wanted, mode).await?;
        match read(grant.bytes(), grant.is_strict()).await {
            Err(RouteError::Failed(error)) if grant.is_strict() && error.is(ErrorCode::PayloadTooLarge) => {
                mode = Mode::Oversized
            }
            result => return Ok((result?, grant)),
        }
    }
}

/// The error of a strict read whose first message does not fit. [`read`] handles it, so no client sees it.
pub(crate) fn message_over_grant() -> RequestError {
    RequestError::of(
        ErrorClass::TooLarge,
        ErrorCode::PayloadTooLarge,
        "the message exceeds the reserved memory",
    )
}
