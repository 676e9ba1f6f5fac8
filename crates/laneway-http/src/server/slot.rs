//! One connection's share of `connections_max` and of the node's memory.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use laneway_node::budget::ConnectionCharge;
use laneway_node::memory::MemoryAccount;
use laneway_node::{ErrorClass, RequestError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::sleep;

use super::dispatch;
use super::essential::is_probe;
use crate::error::ApiError;
use crate::gateway::{Gateway, OverMemory};

/// An idle socket with its first buffers. It was measured to allocate 19 KiB, of which 13 KiB are resident.
const IDLE_BYTES: u64 = 20 << 10;

/// What a request adds while it runs or is parked, as a long poll is. The socket then has 27 KiB resident.
/// A follower keeps this charge for its own state.
const REQUEST_BYTES: u64 = 12 << 10;

/// A socket with a request.
pub(super) const CONNECTION_BYTES: u64 = IDLE_BYTES + REQUEST_BYTES;

/// How long a request beyond `connections_max` waits for another connection to end.
const WAIT_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Slot {
    permits: Arc<Semaphore>,
    /// Set once the connection is within both limits.
    permit: OnceLock<OwnedSemaphorePermit>,
    pub(super) charge: Arc<Mutex<ConnectionCharge>>,
    /// Rises when a request's head is complete and again when its response is ready, so it is odd during a
    /// request.
    steps: AtomicU64,
    /// Whether it has a request that is being served although the connection is not admitted.
    is_served: AtomicBool,
    evicted: watch::Sender<bool>,
}

impl Slot {
    /// Admits the connection if it is within both limits.
    pub(super) fn new(permits: &Arc<Semaphore>, memory: &MemoryAccount) -> Arc<Self> {
        let charge = ConnectionCharge::new(memory, IDLE_BYTES);
        let permit = Arc::clone(permits).try_acquire_owned().ok();
        Arc::new(Self {
            permits: Arc::clone(permits),
            permit: permit
                .filter(|_| charge.fits())
                .map_or_else(OnceLock::new, OnceLock::from),
            charge: Arc::new(Mutex::new(charge)),
            steps: AtomicU64::new(0),
            is_served: AtomicBool::new(false),
            evicted: watch::Sender::new(false),
        })
    }

    pub(super) fn is_admitted(&self) -> bool {
        self.permit.get().is_some()
    }

    pub(super) fn is_served(&self) -> bool {
        self.is_served.load(Relaxed)
    }

    pub(super) fn fits_memory(&self) -> bool {
        self.charge().fits()
    }

    pub(super) fn charge(&self) -> MutexGuard<'_, ConnectionCharge> {
        self.charge.lock()
    }

    /// How many requests have begun, and whether further bytes belong to the head of the next one.
    pub(super) fn progress(&self) -> (u64, bool) {
        let steps = self.steps.load(Relaxed);
        (steps.div_ceil(2), steps.is_multiple_of(2))
    }

    /// Charges a request whose head is complete, and returns whether it fits.
    pub(super) fn begin_request(&self) -> bool {
        self.steps.fetch_add(1, Relaxed);
        let mut charge = self.charge();
        charge.grow(REQUEST_BYTES);
        charge.fits_with_request()
    }

    pub(super) fn end_request(&self) {
        self.steps.fetch_add(1, Relaxed);
        self.charge().shrink(REQUEST_BYTES);
    }

    pub(super) fn evict(&self) {
        self.evicted.send_replace(true);
    }

    /// Resolves when the connection must make room for a newer one. Cancel safe.
    pub(super) async fn evicted(&self) {
        if !self.is_admitted() {
            // This slot keeps the channel open.
            let _ = self.evicted.subscribe().wait_for(|evicted| *evicted).await;
        }
        if self.is_admitted() {
            std::future::pending::<()>().await;
        }
    }

    /// Serves a request on a connection that is not admitted. The connection ends with the response, unless
    /// it is admitted now.
    pub(super) async fn respond_over_limit(&self, gateway: Gateway, mut request: Request) -> Response {
        let mut response = if is_probe(request.uri().path()) {
            self.is_served.store(true, Relaxed);
            dispatch::respond(gateway, request).await
        } else if let Some(permit) = self.wait_for_permit(&gateway).await {
            if self.fits_memory() {
                self.permit.get_or_init(|| permit);
            } else {
                self.is_served.store(true, Relaxed);
                request.extensions_mut().insert(OverMemory);
            }
            dispatch::respond(gateway, request).await
        } else {
            dispatch::reject(too_many_connections(), request).await
        };
        if !self.is_admitted() {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(header::CONNECTION, close);
        }
        response
    }

    async fn wait_for_permit(&self, gateway: &Gateway) -> Option<OwnedSemaphorePermit> {
        tokio::select! {
            biased;
            () = gateway.closing() => None,
            permit = Arc::clone(&self.permits).acquire_owned() => permit.ok(),
            () = self.evicted() => None,
            () = sleep(WAIT_MAX) => None,
        }
    }
}

/// Not 429: every client library and load balancer retries a 503, whatever its body.
fn too_many_connections() -> ApiError {
    ApiError::from(RequestError {
        class: ErrorClass::Unavailable,
        code: "overloaded",
        message:
            "this node has http.connections_max connections; nothing was done, retry or use another node"
                .to_owned(),
    })
}
