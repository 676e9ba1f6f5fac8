//! Reservations: the only way to wait for memory. `docs/internals/memory.md` has the rules.
//!
//! Raft, `apply` and a peer's request must never wait here, because the holders may be waiting for them.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

use super::plan::Class;
use super::{MemoryAccount, MemoryKind, adjust};

/// A read starts only while this much is free, whatever its size.
pub const READ_BYTES_MIN: u64 = 256 << 10;

const HEADROOM_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Queue {
    classes: [ClassState; Class::ALL.len()],
    waiting: AtomicU64,
    freed: Notify,
    /// Makes the admission of a large reservation atomic. Small ones may overshoot by one for each thread.
    admission: parking_lot::Mutex<()>,
}

impl Queue {
    pub(super) fn wake(&self) {
        if self.waiting.load(SeqCst) > 0 {
            self.freed.notify_waiters();
        }
    }
}

#[derive(Debug, Default)]
struct ClassState {
    /// Without the overdraft.
    used: AtomicU64,
    claimed: AtomicU64,
    has_overdraft: AtomicBool,
    line: Mutex<()>,
}

/// A further limit on the payload of some reservations, such as `responses_bytes_max`.
#[derive(Debug, Default)]
pub struct Cap {
    pub bytes_max: u64,
    used: AtomicU64,
    /// Small reservations wait here, so that neither a large one nor another cap holds them up.
    line: Mutex<()>,
    /// Several accounts may share a cap.
    freed: Notify,
}

impl Cap {
    pub fn new(bytes_max: u64) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            ..Self::default()
        })
    }

    pub fn used_bytes(&self) -> u64 {
        self.used.load(SeqCst)
    }
}

/// The size of a reservation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    /// What the account is charged, with all copies.
    pub bytes: u64,
    /// What counts against the cap.
    pub payload: u64,
    /// What it takes of its class's share. A reservation with a claim is large.
    pub claim: u64,
}

impl Size {
    pub fn small(bytes: u64) -> Self {
        Self {
            bytes,
            payload: bytes,
            claim: 0,
        }
    }

    pub fn large(bytes: u64) -> Self {
        Self::small(bytes).claiming(bytes)
    }

    #[must_use]
    pub fn claiming(self, claim: u64) -> Self {
        Self { claim, ..self }
    }
}

/// Memory of one class. Dropping or shrinking it wakes the callers that wait.
#[derive(Debug)]
pub struct Reservation {
    account: MemoryAccount,
    class: Class,
    kind: MemoryKind,
    cap: Option<Arc<Cap>>,
    size: Size,
    is_overdraft: bool,
    /// What its request holds in other reservations, and so cannot wait for. The cap and the watermark
    /// overlook that.
    pub own: Size,
}

impl MemoryAccount {
    /// An empty reservation, which the metrics show as `kind`.
    pub fn reservation(&self, class: Class, kind: MemoryKind, cap: Option<&Arc<Cap>>) -> Reservation {
        Reservation {
            account: self.clone(),
            class,
            kind,
            cap: cap.cloned(),
            size: Size::default(),
            is_overdraft: false,
            own: Size::default(),
        }
    }

    /// After a few seconds the caller goes on without it, because its holder may be waiting for the caller.
    pub async fn reserve_headroom(&self) -> Reservation {
        let mut headroom = self.reservation(Class::Headroom, MemoryKind::Requests, None);
        let _ = headroom
            .reserve(Size::default().claiming(1), HEADROOM_WAIT_MAX)
            .await;
        headroom
    }

    pub fn reserved_bytes(&self, class: Class) -> u64 {
        self.0.queue.classes[class as usize].used.load(SeqCst)
    }
}

impl Reservation {
    pub fn class(&self) -> Class {
        self.class
    }

    pub fn size(&self) -> Size {
        self.size
    }

    /// Grows to at least `size`, in order of arrival. Returns false if that takes longer than `wait`.
    ///
    /// A caller that has to wait gives up its claim, because two that kept theirs could wait for each other.
    #[must_use]
    pub async fn reserve(&mut self, size: Size, wait: Duration) -> bool {
        if (size.claim > 0 || self.account.0.queue.waiting.load(SeqCst) == 0) && self.try_reserve(size) {
            return true;
        }
        self.resize(self.size.claiming(0));
        // On a busy node a long line moves slowly even while there is room.
        Box::pin(timeout(wait, self.wait_in_line(size))).await.is_ok() || self.try_reserve(size)
    }

    /// Grows to at least `size` if that fits now. A new claim does not overtake those that wait.
    #[must_use]
    pub fn try_reserve(&mut self, size: Size) -> bool {
        (size.claim == 0 || self.size.claim > 0 || self.state().line.try_lock().is_ok()) && self.admit(size)
    }

    /// Sets the size without a check, for memory that is already in use or is freed.
    pub fn resize(&mut self, size: Size) {
        let old = std::mem::replace(&mut self.size, size);
        let shared = &self.account.0;
        if self.is_overdraft {
            adjust(&shared.overdrawn[self.kind as usize], old.bytes, size.bytes);
        } else {
            adjust(&shared.used[self.kind as usize], old.bytes, size.bytes);
            adjust(&self.state().used, old.bytes, size.bytes);
        }
        if self.is_overdraft && size.bytes == 0 {
            self.is_overdraft = false;
            self.state().has_overdraft.store(false, SeqCst);
        }
        adjust(&self.state().claimed, old.claim, size.claim);
        if let Some(cap) = &self.cap {
            adjust(&cap.used, old.payload, size.payload);
            if size.payload < old.payload {
                cap.freed.notify_one();
            }
        }
        if size.bytes < old.bytes || size.payload < old.payload || size.claim < old.claim {
            shared.queue.wake();
        }
    }

    /// The further bytes that the pool or the class's floor has for it.
    pub fn room(&self) -> u64 {
        self.room_for(self.size)
    }

    /// The further payload that its cap allows.
    pub fn cap_room(&self) -> u64 {
        let others = |cap: &Cap| cap.used_bytes().saturating_sub(self.own.payload);
        self.cap
            .as_ref()
            .map_or(u64::MAX, |cap| cap.bytes_max.saturating_sub(others(cap)))
    }

    /// Whether `bytes` would leave half of the room to others, or be more than the rest of the class holds.
    pub fn is_fair(&self, bytes: u64) -> bool {
        bytes.saturating_sub(self.size.bytes) <= self.room() / 2 || self.others_bytes() < bytes
    }

    fn state(&self) -> &ClassState {
        &self.account.0.queue.classes[self.class as usize]
    }

    /// Limited to its kind, so that deliveries to a silent subscriber do not count against responses.
    fn others_bytes(&self) -> u64 {
        let used = self
            .state()
            .used
            .load(SeqCst)
            .min(self.account.used_bytes(self.kind));
        used.saturating_sub(self.size.bytes + self.own.bytes)
    }

    fn room_for(&self, size: Size) -> u64 {
        let plan = self.account.plan();
        let floor = plan
            .floor(self.class)
            .saturating_sub(self.state().used.load(SeqCst));
        if self.class == Class::Settle {
            return floor;
        }
        let mut pool = self.account.free_bytes(self.kind);
        // Large work that has begun frees its memory only by finishing, so the watermark spares it.
        if self.others_bytes() > plan.unthrottled && (size.claim == 0 || self.size.bytes == 0) {
            pool = pool.min(self.account.bytes_below_watermark());
        }
        pool.max(floor)
    }

    fn admit(&mut self, size: Size) -> bool {
        let size = Size {
            bytes: size.bytes.max(self.size.bytes),
            payload: size.payload.max(self.size.payload),
            claim: size.claim.max(self.size.claim),
        };
        if size.claim > self.size.claim {
            return self.admit_claim(size);
        }
        let fits = self.may_start(size);
        if fits {
            self.resize(size);
        }
        fits
    }

    fn may_start(&self, size: Size) -> bool {
        let fits_cap = size.payload - self.size.payload <= self.cap_room();
        match self.class {
            Class::Settle | Class::Body => fits_cap && size.bytes - self.size.bytes <= self.room_for(size),
            // The bodies that wait for these may hold the whole pool.
            Class::Work | Class::Headroom | Class::Scan => fits_cap,
            // A message of any size must be readable.
            Class::Read => self.room_for(size).min(self.cap_room()) >= READ_BYTES_MIN,
        }
    }

    fn admit_claim(&mut self, size: Size) -> bool {
        let account = self.account.clone();
        let _admission = account.0.queue.admission.lock();
        let others = self.state().claimed.load(SeqCst) - self.size.claim;
        let fits_share = others == 0 || others.saturating_add(size.claim) <= account.plan().share(self.class);
        if !fits_share || !self.may_start(size) {
            return false;
        }
        let leaves_half = size.bytes - self.size.bytes <= self.room_for(size) / 2;
        if self.class == Class::Body {
            // A sender decides how long its body takes, so a body never overdraws.
            if others > 0 && !(leaves_half && size.payload - self.size.payload <= self.cap_room() / 2) {
                return false;
            }
        } else if !leaves_half && !self.is_overdraft {
            if !self.is_fair(size.bytes) || self.state().has_overdraft.swap(true, SeqCst) {
                return false;
            }
            self.resize(Size::default());
            self.is_overdraft = true;
        }
        self.resize(size);
        true
    }

    async fn wait_in_line(&mut self, size: Size) {
        let account = self.account.clone();
        let cap = self.cap.clone();
        let queue = &account.0.queue;
        queue.waiting.fetch_add(1, SeqCst);
        let _waiting = Waiting(queue);
        let _first = match &cap {
            Some(cap) if size.claim == 0 => cap.line.lock().await,
            _ => queue.classes[self.class as usize].line.lock().await,
        };
        loop {
            // Created before the check, so that it sees every later release.
            let freed = queue.freed.notified();
            if self.admit(size) {
                return;
            }
            tokio::select! {
                biased;
                () = freed => {}
                Some(()) = OptionFuture::from(cap.as_ref().map(|cap| cap.freed.notified())) => {}
            }
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(Size::default());
    }
}

struct Waiting<'a>(&'a Queue);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests;
