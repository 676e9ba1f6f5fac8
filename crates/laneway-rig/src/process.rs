//! A child process whose output goes to files.

use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::{Log, WAIT_MAX, wait_for};

/// A running process, killed when dropped. Errors end with the last lines of its log.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Standard error.
    pub log: Log,
    /// Standard output.
    pub output: Log,
}

impl Process {
    /// Appends standard error to `log`, and standard output to that path with the extension `out`.
    ///
    /// Standard input stays open, so that `serve --until-input-ends` stops if this process is killed.
    pub fn spawn(command: &mut Command, log: &Path) -> Result<Self> {
        let (output, stdout) = Log::append(&log.with_extension("out"))?;
        let (log, stderr) = Log::append(log)?;
        let child = command
            .stdin(Stdio::piped())
            .stdout(stdout)
            .stderr(stderr)
            .spawn();
        let child = child.with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Self { child, log, output })
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Fails if the process has exited.
    pub fn ensure_running(&mut self) -> Result<()> {
        match self.child.try_wait()? {
            Some(status) => bail!("the process ended by itself with {status}:\n{}", self.log.tail()),
            None => Ok(()),
        }
    }

    /// Polls until `probe` returns a value. Fails after [`WAIT_MAX`], or as soon as the process exits.
    pub fn wait_until<T>(&mut self, what: &str, mut probe: impl FnMut(&Self) -> Option<T>) -> Result<T> {
        let outcome = wait_for(WAIT_MAX, || {
            // The probe runs once more after an exit, so that it sees the last output.
            let running = self.ensure_running();
            probe(self).map(Ok).or_else(|| running.err().map(Err))
        });
        let outcome = outcome.unwrap_or_else(|| bail!("timed out after {WAIT_MAX:?}:\n{}", self.log.tail()));
        outcome.with_context(|| format!("waiting for {what}"))
    }

    /// Waits until a broker with `--log-format json` listens, and returns its `http://` URL.
    pub fn wait_for_url(&mut self) -> Result<String> {
        self.wait_until("the broker to listen", |process| {
            let fields = process.log.logged("listening").pop()?;
            Some(format!("http://{}", fields["address"].as_str()?))
        })
    }

    /// Fails if the process has exited, because its id may then belong to another.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        self.ensure_running()?;
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Returns `None` if the process still runs after `timeout`.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> Result<Option<ExitStatus>> {
        Ok(wait_for(timeout, || self.child.try_wait().transpose()).transpose()?)
    }

    /// Waits for the exit that follows SIGKILL. It does not poll, so that it adds nothing to a measured
    /// restart.
    pub fn reap(&mut self) -> Result<()> {
        Ok(self.child.wait().map(drop)?)
    }

    /// Sends SIGKILL and waits for the exit. Fails if the process had already exited.
    pub fn kill(&mut self) -> Result<()> {
        self.signal(Signal::KILL)?;
        self.reap()
    }

    /// Sends SIGTERM. Fails unless the process exits with code 0 within `timeout`.
    pub fn stop(&mut self, timeout: Duration) -> Result<()> {
        self.signal(Signal::TERM)?;
        let Some(status) = self.wait_for_exit(timeout)? else {
            bail!(
                "SIGTERM did not end the process within {timeout:?}:\n{}",
                self.log.tail()
            );
        };
        ensure!(
            status.success(),
            "SIGTERM ended the process with {status}:\n{}",
            self.log.tail()
        );
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _already_exited = self.kill();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_exit_fails_a_wait_and_shows_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "echo bad setting >&2; exit 3"]);
        let mut process = Process::spawn(&mut command, &dir.path().join("log")).unwrap();
        let error = format!("{:#}", process.wait_for_url().unwrap_err());
        assert!(error.ends_with("exit status: 3:\nbad setting"), "{error}");
        assert!(process.kill().is_err());
    }

    #[test]
    fn stop_fails_without_a_clean_exit() {
        let dir = tempfile::tempdir().unwrap();
        let mut process = Process::spawn(&mut Command::new("cat"), &dir.path().join("log")).unwrap();
        let error = process.stop(WAIT_MAX).unwrap_err().to_string();
        assert!(error.contains("signal: 15"), "{error}");
    }
}
