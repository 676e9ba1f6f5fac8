//! strace on a node: its syncs of files take long, or fail. Every system call gets slower meanwhile, as on a
//! machine that is ill.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};

/// Longest wait until all threads are traced.
const ATTACH_MAX: Duration = Duration::from_secs(10);

/// Between two looks.
const POLL: Duration = Duration::from_millis(5);

/// What happens to a node's syncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Syncs {
    /// Each takes so much longer.
    Late(Duration),
    /// Each fails, and nothing is synced.
    Fail,
}

/// A running strace; dropped, it lets go.
#[derive(Debug)]
pub(crate) struct Tracer {
    child: Child,
}

impl Tracer {
    /// Takes hold of a process; it works when this returns.
    pub(crate) fn attach(process: u32, syncs: Syncs) -> anyhow::Result<Self> {
        const CALLS: &str = "fsync,fdatasync";
        let what = match syncs {
            Syncs::Late(by) => format!("delay_exit={}", by.as_micros()),
            Syncs::Fail => "error=EIO".to_owned(),
        };
        let child = Command::new("strace")
            .args(["-f", "-q", "-o", "/dev/null", "-e"])
            .arg(format!("trace={CALLS}"))
            .arg("-e")
            .arg(format!("inject={CALLS}:{what}"))
            .arg("-p")
            .arg(process.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("cannot start strace")?;
        let mut tracer = Self { child };
        let started = Instant::now();
        while !all_threads_traced(process)? {
            let ended = tracer.child.try_wait()?;
            ensure!(
                ended.is_none() && started.elapsed() < ATTACH_MAX,
                "strace cannot trace process {process} ({ended:?}); is kernel.yama.ptrace_scope 3?"
            );
            std::thread::sleep(POLL);
        }
        Ok(tracer)
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        let process = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        let interrupted = process.map(|process| kill_process(process, Signal::INT));
        if !matches!(interrupted, Some(Ok(()))) {
            let _ended_already = self.child.kill();
        }
        let _reaped = self.child.wait();
    }
}

fn all_threads_traced(process: u32) -> anyhow::Result<bool> {
    let threads =
        fs::read_dir(format!("/proc/{process}/task")).context("the process to be traced is gone")?;
    for thread in threads.flatten() {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
        if tracer.is_some_and(|tracer| tracer.trim() == "0") {
            return Ok(false);
        }
    }
    Ok(true)
}
