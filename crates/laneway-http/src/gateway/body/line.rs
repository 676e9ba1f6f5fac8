//! A share of the memory, for which requests wait in the order of their arrival.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// What one request holds of a [`Line`].
pub(super) type Turn = Option<OwnedSemaphorePermit>;

/// A request that needs more than the share takes all of it, and so runs alone.
#[derive(Debug)]
pub(super) struct Line {
    free_kib: Arc<Semaphore>,
    kib_max: u32,
}

impl Line {
    pub(super) fn new(bytes: u64) -> Self {
        Self {
            free_kib: Arc::new(Semaphore::new(kib(bytes) as usize)),
            kib_max: kib(bytes),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.kib_max) * 1024
    }

    /// Grows `turn` to `bytes`, unless that would have to wait.
    pub(super) fn try_grow(&self, turn: &mut Turn, bytes: u64) -> bool {
        try_grow(&self.free_kib, turn, bytes.min(self.bytes()))
    }

    /// Gives up `turn` first, because requests that each kept a part could wait for one another.
    pub(super) async fn wait(&self, turn: &mut Turn, bytes: u64) {
        *turn = None;
        let permit = Arc::clone(&self.free_kib).acquire_many_owned(kib(bytes).min(self.kib_max));
        *turn = permit.await.ok();
    }
}

/// Takes from `free_kib` until `turn` covers `bytes`.
pub(super) fn try_grow(free_kib: &Arc<Semaphore>, turn: &mut Turn, bytes: u64) -> bool {
    let have = turn.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
    let more = kib(bytes).saturating_sub(u32::try_from(have).unwrap_or(u32::MAX));
    if more == 0 {
        return true;
    }
    let Ok(permit) = Arc::clone(free_kib).try_acquire_many_owned(more) else {
        return false;
    };
    match turn {
        Some(turn) => turn.merge(permit),
        None => *turn = Some(permit),
    }
    true
}

/// Returns what `turn` holds beyond `bytes`.
pub(super) fn shrink(turn: &mut Turn, bytes: u64) {
    if let Some(turn) = turn {
        let spare = turn.num_permits().saturating_sub(kib(bytes) as usize);
        drop(turn.split(spare));
    }
}

fn kib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}
