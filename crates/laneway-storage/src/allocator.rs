//! Makes mimalloc, the binary's allocator, return free memory. With another allocator this has no effect.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the calls of [`ask_threads_to_release`]. It is global because the allocator is.
static ASKED: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static RELEASED: Cell<u64> = const { Cell::new(0) };
}

/// Only a thread itself can return its free pages. Each does so at its next [`release_if_asked`].
pub fn ask_threads_to_release() {
    ASKED.fetch_add(1, Ordering::Relaxed);
}

/// Cheap enough to call before each piece of work.
pub fn release_if_asked() {
    let asked = ASKED.load(Ordering::Relaxed);
    if RELEASED.replace(asked) != asked {
        release_free_pages();
    }
}

/// Returns the free pages of this thread's heap to the system. An idle thread would otherwise keep them.
///
/// mimalloc has no safe call for that, but does it before it fails an allocation. This size exceeds the
/// address space, and is just small enough for mimalloc to try.
pub fn release_free_pages() {
    let bytes = usize::try_from((1_u64 << 48) - (1 << 32)).unwrap_or(usize::MAX);
    let mut never_touched = Vec::<u8>::new();
    drop(never_touched.try_reserve_exact(bytes));
    std::hint::black_box(never_touched);
}
