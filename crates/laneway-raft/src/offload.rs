//! Keeps CPU work on large payloads from delaying heartbeats.
//!
//! A few tasks that parse or copy megabytes can occupy every worker for longer than an election timeout.

use std::future::poll_fn;
use std::pin::Pin;

use tokio::runtime::{Handle, RuntimeFlavor};

/// Work on fewer bytes is too short to be worth a thread switch.
const OFFLOAD_BYTES_MIN: usize = 2 << 20;

/// Runs `work`, which handles `bytes` bytes, on this thread. If that is large, the worker's other tasks move
/// to another thread first.
pub fn offload<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    let has_workers = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if bytes >= OFFLOAD_BYTES_MIN && Handle::try_current().is_ok_and(has_workers) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Awaits `future` with each poll under [`offload`].
pub async fn offload_future<F: Future + ?Sized>(bytes: usize, mut future: Pin<&mut F>) -> F::Output {
    poll_fn(|context| offload(bytes, || future.as_mut().poll(context))).await
}
