//! The server on threads of the test's process, with a log for each node.

use std::io::{self, Write};
use std::panic;
use std::path::Path;
use std::sync::Once;
use std::thread::{self, JoinHandle, ThreadId};

use laneway_rig::{WAIT_MAX, wait_for};
use laneway_server::logging::FILTER_DEFAULT;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;

use crate::broker::Broker;

/// That of a main thread.
const STACK_BYTES: usize = 8 << 20;

static LOGS: Mutex<Vec<Log>> = Mutex::new(Vec::new());

struct Log {
    /// The thread that runs the node.
    thread: ThreadId,
    /// Known from the first event that this thread logs inside the node's runtime.
    runtime: Option<runtime::Id>,
    events: Vec<Value>,
}

/// A running node, stopped when dropped.
pub(crate) struct InProcess {
    id: ThreadId,
    /// The node stops when the sender is dropped.
    running: Option<(oneshot::Sender<()>, JoinHandle<anyhow::Result<()>>)>,
}

impl InProcess {
    /// Starts the node that `file` describes. Returns it and its URL once it listens.
    #[track_caller]
    pub(crate) fn start(file: &Path) -> (Self, String) {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(install_logging);
        let (file, (stop, stopped)) = (file.to_owned(), oneshot::channel());
        // The node's first event waits for this lock, and so for its log.
        let mut logs = LOGS.lock();
        let thread = thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn(move || laneway_server::run::run_in_process(&file, stopped));
        logs.extend(thread.iter().map(|thread| Log {
            thread: thread.thread().id(),
            runtime: None,
            events: Vec::new(),
        }));
        // A panic is logged, so it must not come while the lock is held.
        drop(logs);
        let thread = thread.unwrap();

        let id = thread.thread().id();
        let mut node = Self { id, running: None };
        let url = || {
            let mut events = node.events().into_iter();
            let event = events.find(|event| event["fields"]["message"] == "listening")?;
            Some(format!("http://{}", event["fields"]["address"].as_str()?))
        };
        wait_for(WAIT_MAX, || {
            (thread.is_finished() || url().is_some()).then_some(())
        });
        let url = url();
        node.running = Some((stop, thread));
        match url {
            Some(url) => (node, url),
            None => panic!(
                "the node does not listen: {:?}\n{:#?}",
                node.stop(),
                node.events()
            ),
        }
    }

    /// Stops the node as SIGTERM would. Fails if it had failed, or does not stop in time.
    pub(crate) fn stop(&mut self) -> anyhow::Result<()> {
        let Some((stop, thread)) = self.running.take() else {
            return Ok(());
        };
        drop(stop);
        let stopped = wait_for(WAIT_MAX, || thread.is_finished().then_some(()));
        anyhow::ensure!(stopped.is_some(), "the node does not stop");
        thread.join().map_err(|_| anyhow::anyhow!("the node panicked"))?
    }

    /// The log so far, in the form of `--log-format json`.
    pub(crate) fn events(&self) -> Vec<Value> {
        let logs = LOGS.lock();
        let log = logs.iter().find(|log| log.thread == self.id);
        log.unwrap().events.clone()
    }
}

impl Drop for InProcess {
    fn drop(&mut self) {
        let _not_under_test = self.stop();
        LOGS.lock().retain(|log| log.thread != self.id);
    }
}

/// Like the binary, it logs a panic of a task as an error.
fn install_logging() {
    tracing_subscriber::fmt()
        .json()
        .with_env_filter(FILTER_DEFAULT)
        .with_writer(|| LogRouter)
        .init();
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if Handle::try_current().is_ok() {
            tracing::error!(%info, "panic");
        }
        print(info);
    }));
}

/// Adds each event to the log of the node whose thread or runtime it comes from.
///
/// The threads that write to disk are outside any runtime. Their events go to every log, so that no warning
/// is missed.
struct LogRouter;

impl Write for LogRouter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let event: Value = serde_json::from_slice(line)?;
        let thread = thread::current().id();
        let runtime = Handle::try_current().ok().map(|handle| handle.id());
        let mut logs = LOGS.lock();
        if let Some(log) = logs.iter_mut().find(|log| log.thread == thread) {
            log.runtime = log.runtime.or(runtime);
            log.events.push(event);
        } else {
            for log in logs
                .iter_mut()
                .filter(|log| runtime.is_none() || log.runtime == runtime)
            {
                log.events.push(event.clone());
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn each_node_has_its_own_log() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let brokers = dirs
        .each_ref()
        .map(|dir| Broker::in_process(&dir.path().join("data")));
    for broker in brokers {
        let lines = broker.logged("listening");
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert_eq!(
            broker.url,
            format!("http://{}", lines[0]["address"].as_str().unwrap())
        );
        broker.stop();
    }
}
