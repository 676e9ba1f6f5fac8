//! A runtime that works on one thread for as long as one is enough.
//!
//! A message passes through a dozen tasks. With idle workers at hand, Tokio wakes one at most of those steps,
//! and the log's writer is one more thread to wake and be woken by. So under a light load the spare workers
//! rest in a blocking task, where Tokio leaves them alone, and the remaining worker writes the log itself
//! when it runs out of tasks. A thread watches the load, and ends both when that worker is busy or stuck in a
//! sync.

#![expect(
    clippy::disallowed_methods,
    reason = "it governs real threads, and the simulation has none"
)]

mod policy;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, ThreadId};
use std::time::{Duration, Instant};

use laneway_storage::release_free_pages;
use laneway_storage::wal::Wal;
use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tracing::warn;

use self::policy::{Mode, Policy, Sample};

/// A worker that is stuck holds up the node for at most two of these, which is well below a heartbeat.
const TICK: Duration = Duration::from_millis(20);

/// The allocator keeps a freed payload for the thread that read it from disk, until that thread works again
/// or ends.
const IDLE_THREAD_MAX: Duration = Duration::from_secs(1);

/// Decides how many of a runtime's workers work, and whether they write the log.
#[derive(Debug)]
pub struct Governor(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// The workers that a busy node uses.
    cores: usize,
    /// At least two, so that one can stand in for a worker that is stuck.
    workers: usize,
    state: Mutex<State>,
    rest_ended: Condvar,
    write_due: Notify,
    /// How often a load has ended. Each worker gives back its free memory when it sees a new count.
    loads_ended: AtomicU64,
}

#[derive(Debug)]
struct State {
    mode: Mode,
    /// Workers that are neither parked nor resting.
    awake: usize,
    resting: usize,
    /// The log's writer was left asleep, and the next worker that runs out of tasks must write.
    write_pending: bool,
    /// The time that workers were awake in this tick, counted up to `counted`.
    busy: Duration,
    counted: Instant,
    /// How long they wrote the log in it.
    writing: Duration,
    /// When the write in progress began.
    writing_since: Option<Instant>,
}

/// Builds a runtime for `TOKIO_WORKER_THREADS` cores, or for all that the process may use.
pub fn build() -> io::Result<(Runtime, Governor)> {
    let cores = match std::env::var("TOKIO_WORKER_THREADS") {
        Ok(text) => text
            .parse()
            .map_err(|_| io::Error::other(format!("TOKIO_WORKER_THREADS must be 1 or more, not {text:?}")))?,
        Err(_) => std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN),
    };
    build_for(cores)
}

fn build_for(cores: NonZeroUsize) -> io::Result<(Runtime, Governor)> {
    let workers = cores.get().max(2);
    let shared = Arc::new(Shared {
        cores: cores.get(),
        workers,
        state: Mutex::new(State {
            mode: Mode::threaded(workers),
            awake: workers,
            resting: 0,
            write_pending: false,
            busy: Duration::ZERO,
            counted: Instant::now(),
            writing: Duration::ZERO,
            writing_since: None,
        }),
        rest_ended: Condvar::new(),
        write_due: Notify::new(),
        loads_ended: AtomicU64::new(0),
    });
    let (parking, unparked) = (Arc::clone(&shared), Arc::clone(&shared));
    let runtime = Builder::new_multi_thread()
        .enable_all()
        .worker_threads(workers)
        .thread_keep_alive(IDLE_THREAD_MAX)
        .on_thread_park(move || parking.before_park())
        .on_thread_unpark(move || unparked.state.lock().count_awake(1))
        .build()?;
    Ok((runtime, Governor(shared)))
}

impl Governor {
    /// Governs until the result is dropped. Before and afterwards all workers work, and the log's own thread
    /// writes.
    pub fn start(&self, wal: Wal) -> Governing {
        let shared = Arc::clone(&self.0);
        wal.offer_writes(move || shared.take_write());
        let writer = tokio::spawn(Arc::clone(&self.0).write_when_due(wal.clone())).abort_handle();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let shared = Arc::clone(&self.0);
        let thread = std::thread::Builder::new().name("governor".to_owned());
        let thread = thread
            .spawn(move || shared.govern(&wal, &stopped))
            .inspect_err(|error| warn!(%error, "cannot start a thread, so requests take more CPU"));
        Governing {
            stop,
            thread: thread.ok(),
            writer,
        }
    }
}

/// See [`Governor::start`].
#[derive(Debug)]
pub struct Governing {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    writer: AbortHandle,
}

impl Drop for Governing {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
        self.writer.abort();
    }
}

impl State {
    fn count_awake(&mut self, change: isize) {
        let now = Instant::now();
        self.busy += (now - self.counted) * u32::try_from(self.awake).unwrap_or(u32::MAX);
        self.counted = now;
        self.awake = self.awake.saturating_add_signed(change);
    }
}

impl Shared {
    fn take_write(&self) -> bool {
        let mut state = self.state.lock();
        let takes = state.mode.writes_inline && state.awake > 0;
        state.write_pending |= takes;
        takes
    }

    /// A task that is woken here goes to the runtime's global queue. This worker usually takes it next.
    fn before_park(self: &Arc<Self>) {
        thread_local!(static LOADS_ENDED: Cell<u64> = const { Cell::new(0) });
        let loads_ended = self.loads_ended.load(Ordering::Relaxed);
        if LOADS_ENDED.replace(loads_ended) != loads_ended {
            release_free_pages();
        }
        let mut state = self.state.lock();
        state.count_awake(-1);
        if state.write_pending {
            drop(state);
            self.write_due.notify_one();
        } else if self.workers - state.resting > state.mode.workers
            && Handle::current().metrics().global_queue_depth() == 0
        {
            state.resting += 1;
            drop(state);
            let (shared, idle) = (Arc::clone(self), std::thread::current().id());
            tokio::spawn(async move { shared.rest(idle) });
        }
    }

    /// Blocks the `idle` worker until it is needed. The caller has counted it as resting.
    fn rest(&self, idle: ThreadId) {
        let mut state = self.state.lock();
        if std::thread::current().id() != idle {
            // A busy worker took this task first, and would hold up its own.
            state.resting -= 1;
            return;
        }
        state.count_awake(-1);
        let is_spare = |state: &mut State| self.workers - state.resting >= state.mode.workers;
        let rest_max = state.mode.rest_max;
        self.rest_ended.wait_while_for(&mut state, is_spare, rest_max);
        state.resting -= 1;
        state.count_awake(1);
    }

    async fn write_when_due(self: Arc<Self>, wal: Wal) {
        loop {
            self.write_due.notified().await;
            let began = Instant::now();
            {
                let mut state = self.state.lock();
                if !std::mem::take(&mut state.write_pending) {
                    continue;
                }
                state.writing_since = Some(began);
            }
            wal.write_inline();
            let mut state = self.state.lock();
            state.writing_since = None;
            state.writing += began.elapsed();
        }
    }

    fn govern(&self, wal: &Wal, stopped: &AtomicBool) {
        let mut policy = Policy::new(self.cores, self.workers);
        let (mut ticked, mut synced) = (Instant::now(), wal.syncs());
        while !stopped.load(Ordering::Relaxed) {
            std::thread::sleep(TICK);
            let (now, syncs) = (Instant::now(), wal.syncs());
            let sample = {
                let mut state = self.state.lock();
                state.count_awake(0);
                Sample {
                    elapsed: now - ticked,
                    busy: std::mem::take(&mut state.busy).saturating_sub(std::mem::take(&mut state.writing)),
                    syncs: syncs.0 - synced.0,
                    syncing: syncs.1 - synced.1,
                    is_stuck: state.writing_since.is_some_and(|since| since <= ticked),
                }
            };
            (ticked, synced) = (now, syncs);
            self.set_mode(policy.next(&sample), wal);
            if policy.has_load_ended(sample.elapsed) {
                self.loads_ended.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.set_mode(Mode::threaded(self.workers), wal);
    }

    /// Also passes a pending write to the log's thread, because a worker that is never idle would not get to
    /// it.
    fn set_mode(&self, mode: Mode, wal: &Wal) {
        let mut state = self.state.lock();
        let has_more_workers = mode.workers > state.mode.workers;
        state.mode = mode;
        let is_pending = std::mem::take(&mut state.write_pending);
        drop(state);
        if has_more_workers {
            self.rest_ended.notify_all();
        }
        if is_pending {
            wal.wake_writer();
        }
    }
}
