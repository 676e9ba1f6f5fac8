//! One memory budget for all responses and webhook requests in flight.
//!
//! A read reserves bytes before it loads payloads, and the response stays charged until the client has
//! received it. As the budget fills, batches shrink, then reads wait, then they fail as overloaded. A waiting
//! long poll holds nothing.
//!
//! It is a cap on reservations of the class `Read`, so it is also full when the node's memory account is.
//!
//! The budget reaches the reads through a task-local value. Outside [`ResponseBudget::scope`] there is no
//! limit.

mod connections;

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use self::connections::ConnectionCharge;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::memory::{Cap, Class, MemoryAccount, MemoryKind, MemoryPlan, READ_BYTES_MIN, Reservation, Size};
use crate::routing::RouteError;

/// A request is in memory as its bytes, as what is parsed from them, and as a log entry.
pub const REQUEST_COPIES: u64 = 3;

/// Until a response is encoded, its payloads are in memory as they were read and as its text.
const READ_COPIES: u64 = 2;

/// A read that cannot shrink below this is large.
const LARGE_READ_BYTES: u64 = 8 << 20;

/// A read that runs alone gets the free bytes divided by this.
const SHARES: u64 = 8;

const WAIT_MAX: Duration = Duration::from_secs(3);

tokio::task_local! {
    static CURRENT: RefCell<Charge>;
}

/// The budget. Clones share it.
#[derive(Clone, Debug)]
pub struct ResponseBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    cap: Arc<Cap>,
    memory: MemoryAccount,
    kind: MemoryKind,
    grants: AtomicU64,
}

impl ResponseBudget {
    /// A budget of `bytes`, but at least 256 KiB.
    pub fn new(bytes: u64) -> Self {
        let cap = Cap::new(bytes.max(READ_BYTES_MIN));
        Self::of(cap, MemoryAccount::new(u64::MAX), MemoryKind::Responses)
    }

    /// The same budget, whose charges also count in `memory` as `kind`.
    #[must_use]
    pub fn charged_to(&self, memory: &MemoryAccount, kind: MemoryKind) -> Self {
        Self::of(Arc::clone(&self.0.cap), memory.clone(), kind)
    }

    fn of(cap: Arc<Cap>, memory: MemoryAccount, kind: MemoryKind) -> Self {
        Self(Arc::new(Shared {
            cap,
            memory,
            kind,
            grants: AtomicU64::new(0),
        }))
    }

    /// Bytes that are reserved or charged now.
    pub fn used_bytes(&self) -> u64 {
        self.0.cap.used_bytes()
    }

    /// Runs a request under this budget. Keep the returned charge until its response is sent.
    pub async fn scope<F: Future>(&self, request: F) -> (F::Output, Charge) {
        let mut charged = pin!(CURRENT.scope(RefCell::new(self.charge(0)), request));
        let output = charged.as_mut().await;
        let mut charge = charged.take_value().expect("it is taken once").into_inner();
        // The copies are gone.
        charge.resize(charge.held.size().payload);
        (output, charge)
    }

    /// The size of the budget.
    pub fn capacity_bytes(&self) -> u64 {
        self.0.cap.bytes_max
    }

    /// Charges memory that is already in use.
    pub fn charge(&self, bytes: u64) -> Charge {
        let mut held = self
            .0
            .memory
            .reservation(Class::Read, self.0.kind, Some(&self.0.cap));
        held.resize(Size::small(bytes));
        Charge {
            budget: self.clone(),
            held,
            was_reserved: false,
        }
    }

    fn full(&self) -> RequestError {
        let message = if self.capacity_bytes().saturating_sub(self.used_bytes()) < READ_BYTES_MIN {
            format!(
                "responses in flight are at their limit of {} bytes (http.responses_bytes_max); retry after a moment",
                self.capacity_bytes()
            )
        } else {
            format!(
                "the node's memory for requests in flight is full (memory_bytes_max is {}); retry after a moment",
                self.0.memory.total_bytes()
            )
        };
        RequestError::of(ErrorClass::Overloaded, ErrorCode::Overloaded, message)
    }
}

/// Bytes that count against the budget until this is dropped.
#[derive(Debug)]
pub struct Charge {
    budget: ResponseBudget,
    held: Reservation,
    /// Whether its request got a grant.
    was_reserved: bool,
}

impl Charge {
    /// Fails as overloaded if the budget is full and its request has reserved nothing.
    pub fn check_room(&self) -> Result<(), RequestError> {
        if self.was_reserved || self.held.room().min(self.held.cap_room()) >= READ_BYTES_MIN {
            return Ok(());
        }
        Err(self.budget.full())
    }

    /// Sets the size. It never fails, because the memory is already in use.
    pub fn resize(&mut self, bytes: u64) {
        self.held.resize(Size::small(bytes));
    }
}

/// A reservation for one read.
#[derive(Debug)]
#[must_use]
pub struct Grant {
    bytes: u64,
    reserved: Option<Charge>,
    scan: Option<Box<Reservation>>,
}

impl Grant {
    fn unreserved(bytes: u64) -> Self {
        Self {
            bytes,
            reserved: None,
            scan: None,
        }
    }

    /// How much may be read.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Ends the reservation and charges the request for what was read.
    pub(crate) fn keep(self, bytes: u64) {
        let _ = CURRENT.try_with(|charge| {
            let held = &mut charge.borrow_mut().held;
            held.resize(with_copies(held.size().payload + bytes));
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

fn with_copies(payload: u64) -> Size {
    Size {
        bytes: payload.saturating_mul(READ_COPIES),
        ..Size::small(payload)
    }
}

/// Reserves memory for a listing without payloads. Errors: `Overloaded`. Cancel safe.
pub async fn reserve_for_listing() -> Result<Grant, RequestError> {
    scan(READ_BYTES_MIN, |plan| plan.scan).await
}

/// Reserves memory for a page of messages, which cannot shrink without breaking paging by offset.
pub async fn reserve_for_payloads() -> Result<Grant, RequestError> {
    scan(u64::MAX, MemoryPlan::page_claim).await
}

async fn scan(most: u64, claim: fn(&MemoryPlan) -> u64) -> Result<Grant, RequestError> {
    let Ok(budget) = CURRENT.try_with(|charge| charge.borrow().budget.clone()) else {
        return Ok(Grant::unreserved(most));
    };
    let plan = budget.0.memory.plan();
    let size = Size::small(plan.scan).claiming(claim(plan));
    let mut scan = Box::new(budget.0.memory.reservation(Class::Scan, budget.0.kind, None));
    if !scan.reserve(size, WAIT_MAX).await {
        return Err(budget.full());
    }
    let mut grant = reserve(0..=most).await?;
    grant.scan = Some(scan);
    Ok(grant)
}

/// Reserves at least the start of `wanted`, and up to its end if there is room.
pub(crate) async fn reserve(wanted: RangeInclusive<u64>) -> Result<Grant, RequestError> {
    acquire(wanted, 0, false).await
}

/// Reserves all of `bytes`, for a read that cannot shrink. Reserving nothing never waits.
pub(crate) async fn reserve_exactly(bytes: u64) -> Result<Grant, RequestError> {
    if bytes == 0 {
        return Ok(Grant::unreserved(0));
    }
    acquire(bytes..=bytes, 0, true).await
}

/// A request that already has messages responds with them rather than wait, unless this read `is_required`.
async fn acquire(wanted: RangeInclusive<u64>, claim: u64, is_required: bool) -> Result<Grant, RequestError> {
    let (least, most) = wanted.into_inner();
    let current = CURRENT.try_with(|charge| (charge.borrow().budget.charge(0), charge.borrow().held.size()));
    let Ok((mut reserved, own)) = current else {
        return Ok(Grant::unreserved(most));
    };
    let Charge { budget, held, .. } = &mut reserved;
    let mut wait = WAIT_MAX;
    if is_required {
        held.own = own;
    } else if own.bytes > 0 {
        wait = Duration::ZERO;
    }
    // A large read of known size is limited by the pool, so the smallest claim will do.
    let claim = claim.max((least >= LARGE_READ_BYTES).into());
    if !held.reserve(with_copies(least).claiming(claim), wait).await {
        return Err(budget.full());
    }
    // Most reads use little of their grant, so the share shrinks fast enough to admit hundreds at once.
    let others = budget.0.grants.fetch_add(1, Ordering::Relaxed);
    let free = held.cap_room().min(held.room() / READ_COPIES) + least;
    let bytes = (free / (SHARES + 4 * others))
        .max(READ_BYTES_MIN.max(least))
        .min(most);
    held.resize(with_copies(bytes).claiming(claim));
    CURRENT.with(|charge| charge.borrow_mut().was_reserved = true);
    Ok(Grant {
        bytes,
        reserved: Some(reserved),
        scan: None,
    })
}

/// Runs `read` with the size of a grant. If it is strict and its first message does not fit, it fails with
/// [`message_over_grant`], and runs once more as a large read.
pub(crate) async fn read<T, F: Future<Output = Result<T, RouteError>>>(
    wanted: u64,
    read: impl Fn(u64, bool) -> F,
) -> Result<(T, Grant), RouteError> {
    let mut claim = 0;
    loop {
        let grant = acquire(0..=wanted, claim, false).await?;
        let strict = grant.reserved.as_ref().filter(|_| claim == 0);
        match (read(grant.bytes(), strict.is_some()).await, strict) {
            (Err(RouteError::Failed(error)), Some(charge)) if error.is(ErrorCode::PayloadTooLarge) => {
                claim = charge.budget.0.memory.plan().oversized_claim();
            }
            (result, _) => return Ok((result?, grant)),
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

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn budget(cap: u64) -> (ResponseBudget, MemoryAccount) {
        let memory = MemoryAccount::new(128 * MIB);
        (
            ResponseBudget::new(cap).charged_to(&memory, MemoryKind::Responses),
            memory,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn lone_request_outgrows_the_cap_and_pays_for_copies_until_it_ends() {
        let (budget, memory) = budget(MIB);
        let used = || (budget.used_bytes(), memory.used_bytes(MemoryKind::Responses));
        let request = async {
            for _ in 0..3 {
                reserve_exactly(MIB).await.unwrap().keep(MIB);
            }
            assert!(reserve(0..=MIB).await.is_err());
            assert_eq!(used(), (3 * MIB, 6 * MIB));
        };
        let response = budget.scope(request).await;
        assert_eq!(used(), (3 * MIB, 3 * MIB));
        drop(response);
        assert_eq!(used(), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn oversized_messages_take_turns_and_pass_listings() {
        let (budget, _) = budget(128 * MIB);
        let oversized = async |_, is_strict| {
            if is_strict {
                Err(message_over_grant().into())
            } else {
                Ok(())
            }
        };
        let requests = async {
            let mut listings = Vec::new();
            while let Ok(grant) = reserve_for_listing().await {
                listings.push(grant);
            }
            assert_eq!(listings.len(), 4);
            let first = read(MIB, oversized).await;
            assert!(first.is_ok() && read(MIB, oversized).await.is_err());
            assert!(reserve(0..=MIB).await.is_ok());
            drop(first);
            assert!(read(MIB, oversized).await.is_ok());
        };
        budget.scope(requests).await;
    }
}
