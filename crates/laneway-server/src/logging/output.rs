//! Standard output and standard error of a broker. Writing never blocks, because a stalled reader must not
//! stall a failover.

use std::io::{self, Write};
use std::sync::{LazyLock, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

/// Lines that may wait for the reader. Further ones are dropped.
const QUEUE_LINES_MAX: usize = 10_000;

/// How long the process waits for queued lines before it exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static STDOUT: LazyLock<NonBlocking> = LazyLock::new(|| start(io::stdout()));
static STDERR: LazyLock<NonBlocking> = LazyLock::new(|| start(ReportingStderr { reported: 0 }));
static WORKERS: Mutex<Vec<WorkerGuard>> = Mutex::new(Vec::new());

/// Each `write_all` is queued or dropped whole, so pass whole lines.
pub(crate) fn stdout() -> NonBlocking {
    STDOUT.clone()
}

/// See [`stdout`].
pub(crate) fn stderr() -> NonBlocking {
    STDERR.clone()
}

pub(crate) fn dropped_log_lines() -> u64 {
    STDERR.error_counter().dropped_lines() as u64
}

fn start(writer: impl Write + Send + 'static) -> NonBlocking {
    let (queue, worker) = NonBlockingBuilder::default()
        .buffered_lines_limit(QUEUE_LINES_MAX)
        .lossy(true)
        .finish(writer);
    WORKERS.lock().push(worker);
    queue
}

/// Writes the queued lines when dropped. Later lines are lost.
pub(crate) struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        let workers = std::mem::take(&mut *WORKERS.lock());
        if workers.is_empty() {
            return;
        }
        // A guard whose queue is full complains on standard output, which may be the same stalled pipe.
        let (flushed, wait) = mpsc::channel::<()>();
        std::thread::spawn(move || drop((workers, flushed)));
        let _ = wait.recv_timeout(FLUSH_TIMEOUT);
    }
}

/// Logs the number of dropped lines once the reader has caught up.
struct ReportingStderr {
    reported: u64,
}

impl Write for ReportingStderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stderr().write(bytes)
    }

    /// The worker thread calls this whenever the queue is empty.
    fn flush(&mut self) -> io::Result<()> {
        let dropped = dropped_log_lines();
        let lines = dropped - std::mem::replace(&mut self.reported, dropped);
        if lines > 0 {
            tracing::warn!(lines, "log lines were dropped: standard error is read too slowly");
        }
        Ok(())
    }
}
