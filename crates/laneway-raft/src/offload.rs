//! Keeps CPU work on large payloads from delaying heartbeats.
//!
//! A few tasks that parse or copy megabytes can occupy every worker for longer than an election timeout, so
//! the worker's other tasks move to another thread meanwhile. Those threads must stay few, because the
//! allocator keeps freed payloads for each of them.

use std::cell::Cell;
use std::future::poll_fn;
use std::num::NonZeroUsize;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::Poll;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

use crate::polling::requeue;

/// Work on fewer bytes is too short to be worth a thread switch.
const OFFLOAD_BYTES_MIN: usize = 2 << 20;

/// One large future for each core is polled at a time.
static CORES: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, NonZeroUsize::get)));

tokio::task_local! {
    /// Whether the future inside [`offload_future`] has turned out to be large.
    static IS_LARGE: Cell<bool>;
    /// Set during a poll that holds a permit of [`CORES`].
    static HAS_CORE: ();
}

/// Runs `work`, which handles `bytes` bytes, on this thread. If that is large, the worker's other tasks move
/// to another thread first.
pub fn offload<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if needs_offload(bytes) {
        tokio::task::block_in_place(|| {
            laneway_storage::release_if_asked();
            work()
        })
    } else {
        work()
    }
}

/// Awaits `future` with each poll under [`offload`].
pub async fn offload_future<F: Future + ?Sized>(bytes: usize, mut future: Pin<&mut F>) -> F::Output {
    if !needs_offload(bytes) {
        let while_small = poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Pending if IS_LARGE.with(Cell::get) => Poll::Ready(None),
            poll => poll.map(Some),
        });
        if let Some(output) = IS_LARGE.scope(Cell::new(false), while_small).await {
            return output;
        }
    }
    Box::pin(run_large(future)).await
}

/// Tells the enclosing [`offload_future`] that the rest of its work handles `bytes` bytes.
pub async fn offload_rest(bytes: usize) {
    if needs_offload(bytes) && IS_LARGE.try_with(|is_large| is_large.set(true)).is_ok() {
        requeue().await;
    }
}

fn needs_offload(bytes: usize) -> bool {
    let has_workers = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    bytes >= OFFLOAD_BYTES_MIN
        && HAS_CORE.try_with(|()| ()).is_err()
        && Handle::try_current().is_ok_and(has_workers)
}

/// Holds a permit only during a poll, so a future that waits delays no other.
async fn run_large<F: Future + ?Sized>(mut future: Pin<&mut F>) -> F::Output {
    loop {
        let mut permit = Some(CORES.acquire().await);
        let until_woken = poll_fn(|context| {
            let Some(_permit) = permit.take() else {
                return Poll::Ready(None);
            };
            let poll = || future.as_mut().poll(context).map(Some);
            offload(usize::MAX, || HAS_CORE.sync_scope((), poll))
        });
        if let Some(output) = until_woken.await {
            return output;
        }
    }
}
