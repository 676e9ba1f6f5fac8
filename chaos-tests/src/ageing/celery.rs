//! A Celery worker and a sender, which both run for the whole year.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use laneway_rig::{Process, Signal};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/ageing/celery_shop.py");

pub(super) struct Celery {
    worker: Process,
    sender: Process,
}

impl Celery {
    pub(super) fn start(python: &Path, urls: &[String], dir: &Path) -> Result<Self> {
        let spawn = |role: &str| {
            let inherited = std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "PYTHONPATH");
            let mut command = Command::new(python);
            command
                .args([SCRIPT, role])
                .env_clear()
                .envs(inherited)
                .env("LANEWAY_URL", urls.join(","));
            Process::spawn(&mut command, &dir.join(format!("celery-{role}.log")))
        };
        let mut celery = Self {
            worker: spawn("work")?,
            sender: spawn("send")?,
        };
        celery.expect("ready")?;
        Ok(celery)
    }

    /// Starts a chord, which doubles the numbers below ten and adds them up.
    pub(super) fn send(&mut self) -> Result<()> {
        self.sender.signal(Signal::USR1)
    }

    pub(super) fn check(&mut self) -> Result<()> {
        self.worker.ensure_running()?;
        self.expect("90")
    }

    fn expect(&mut self, expected: &str) -> Result<()> {
        let line = self
            .sender
            .wait_until("Celery", |sender| sender.output.next_line())?;
        ensure!(
            line.trim() == expected,
            "Celery gave {line:?} instead of {expected}"
        );
        Ok(())
    }
}
