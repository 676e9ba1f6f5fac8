//! One memory budget for all responses and webhook requests in flight.
//!
//! A read reserves bytes before it loads payloads, and the response stays charged until the client has received it. As the
//! budget fills, batches shrink, then reads wait, then they fail as overloaded. A waiting long poll holds nothing.
//!
//! The budget reaches the reads through a task-local value. Outside [`ResponseBudget::scope`] there is no limit.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, Notify, OwnedSemaphorePermit, Semaphore};

use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::routing::RouteError;

/// Smallest grant. Reads wait while less is free.
const GRANT_BYTES_MIN: u64 = 256 * 1024;

/// A read that runs alone gets the free bytes divided by this.
const SHARES: u64 = 8;

/// Concurrent reads that may exceed their grant. This bounds how far the budget can be overdrawn.
const UNSIZED_READS_MAX: usize = 4;

/// Estimated size of a large listing of lanes or groups.
const LISTING_BYTES: u64 = 16 * 1024 * 1024;

const WAIT_MAX: Duration = Duration::from_secs(3);

tokio::task_local! {
    static CURRENT: RefCell<Charge>;
}

/// The budget. Clones share it.
#[derive(Clone, Debug)]
pub struct ResponseBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    capacity: u64,
    used: AtomicU64,
    grants: AtomicU64,
    /// Serves waiting reads in arrival order.
    turn: Mutex<()>,
    freed: Notify,
    unsized_reads: Arc<Semaphore>,
}

impl ResponseBudget {
    /// A budget of `bytes`, but at least 256 KiB.
    pub fn new(bytes: u64) -> Self {
        Self(Arc::new(Shared {
            capacity: bytes.max(GRANT_BYTES_MIN),
            used: AtomicU64::new(0),
            grants: AtomicU64::new(0),
            turn: Mutex::new(()),
            freed: Notify::new(),
            unsized_reads: Arc::new(Semaphore::new(UNSIZED_READS_MAX)),
        }))
    }

    /// Bytes that are reserved or charged now.
    pub fn used_bytes(&self) -> u64 {
        self.0.used.load(Ordering::Acquire)
    }

    /// Runs a request under this budget. Keep the returned charge until its response is sent.
    pub async fn scope<F: Future>(&self, request: F) -> (F::Output, Charge) {
        let charged = async {
            (
                request.await,
                CURRENT.with(|charge| charge.replace(self.charge(0))),
            )
        };
        CURRENT.scope(RefCell::new(self.charge(0)), charged).await
    }

    /// The size of the budget.
    #[doc(hidden)]
    pub fn capacity_bytes(&self) -> u64 {
        self.0.capacity
    }

    /// Charges memory that is already in use.
    #[doc(hidden)]
    pub fn charge(&self, bytes: u64) -> Charge {
        let mut charge = Charge {
            budget: self.clone(),
            bytes: 0,
        };
        charge.resize(bytes);
        charge
    }

    fn try_grant(&self, wanted: &RangeInclusive<u64>) -> Option<Grant> {
        let free = self.0.capacity.saturating_sub(self.used_bytes());
        if free < GRANT_BYTES_MIN {
            return None;
        }
        // Most reads use little of their grant, so the share shrinks fast enough to admit hundreds at once.
        let others = self.0.grants.fetch_add(1, Ordering::Relaxed);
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

    async fn grant(&self, wanted: &RangeInclusive<u64>) -> Grant {
        let _turn = self.0.turn.lock().await;
        loop {
            match self.try_grant(wanted) {
                Some(grant) => return grant,
                None => self.0.freed.notified().await,
            }
        }
    }
}

/// Bytes that count against the budget until this is dropped.
#[derive(Debug)]
pub struct Charge {
    budget: ResponseBudget,
    bytes: u64,
}

impl Charge {
    /// Sets the size. It never fails, because the memory is already in use.
    pub fn resize(&mut self, bytes: u64) {
        let shared = &self.budget.0;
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
            reserved.budget.0.grants.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Reserves memory for a listing without payloads. Errors: `Overloaded`. Cancel safe.
pub async fn reserve_for_listing() -> Result<Grant, RequestError> {
    acquire(0..=LISTING_BYTES, false).await
}

/// Reserves memory for a page of messages, which cannot shrink without breaking paging by offset.
pub async fn reserve_for_payloads() -> Result<Grant, RequestError> {
    acquire(0..=u64::MAX, true).await
}

/// Reserves at least the start of `wanted`, and up to its end if there is room.
pub(crate) async fn reserve(wanted: RangeInclusive<u64>) -> Result<Grant, RequestError> {
    acquire(wanted, false).await
}

async fn acquire(wanted: RangeInclusive<u64>, is_unsized: bool) -> Result<Grant, RequestError> {
    let current = CURRENT.try_with(|charge| (charge.borrow().budget.clone(), charge.borrow().bytes));
    let Ok((budget, held)) = current else {
        return Ok(Grant {
            bytes: *wanted.end(),
            reserved: None,
            unsized_read: None,
        });
    };
    let waiting = async {
        let mut permit = None;
        if is_unsized {
            permit = Arc::clone(&budget.0.unsized_reads).acquire_owned().await.ok();
        }
        let mut grant = budget.grant(&wanted).await;
        grant.unsized_read = permit;
        grant
    };
    // A request that already has messages responds with them rather than wait for more.
    let wait = if held == 0 { WAIT_MAX } else { Duration::ZERO };
    tokio::time::timeout(wait, waiting).await.map_err(|_| {
        let message = format!(
            "responses in flight are at their limit of {} bytes; retry after a moment",
            budget.0.capacity
        );
        RequestError::of(ErrorClass::Overloaded, ErrorCode::Overloaded, message)
    })
}

/// Runs `read` with the size and strictness of a grant, and once more without strictness if a message does not fit.
pub(crate) async fn read<T, F: Future<Output = Result<T, RouteError>>>(
    wanted: u64,
    read: impl Fn(u64, bool) -> F,
) -> Result<(T, Grant), RouteError> {
    let mut is_unsized = false;
    loop {
        let grant = acquire(0..=wanted, is_unsized).await?;
        match read(grant.bytes(), grant.is_strict()).await {
            Err(RouteError::Failed(error)) if grant.is_strict() && error.is(ErrorCode::PayloadTooLarge) => {
                is_unsized = true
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
