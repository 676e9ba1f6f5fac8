//! A running `laneway` process for a test.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Longest wait for a process to do what it should.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

/// The binary under test.
pub(crate) fn laneway() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_laneway"));
    command.env_remove("LANEWAY_LOG");
    command
}

/// Runs a command line that ends by itself.
#[track_caller]
pub(crate) fn output(args: &[&str]) -> Output {
    let mut child = laneway()
        .args(args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // Read meanwhile: the process would block on a full pipe.
    let stdout = read_in_thread(child.stdout.take().unwrap());
    let stderr = read_in_thread(child.stderr.take().unwrap());
    Output {
        status: wait(&mut child),
        stdout: stdout.join().unwrap(),
        stderr: stderr.join().unwrap(),
    }
}

fn read_in_thread(mut pipe: impl Read + Send + 'static) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        pipe.read_to_end(&mut bytes).unwrap();
        bytes
    })
}

/// `laneway serve` with a data directory; killed when dropped.
pub(crate) struct Broker {
    child: Child,
    log: Arc<Mutex<Vec<serde_json::Value>>>,
    log_ended: Receiver<()>,
    pub(crate) url: String,
    pub(crate) data: PathBuf,
}

impl Broker {
    /// Starts one on a free port and waits until it listens. Log segments are small, so that starts are quick.
    #[track_caller]
    pub(crate) fn start(data: &Path) -> Self {
        Self::start_with(data, &[])
    }

    /// Starts it with more in its environment.
    #[track_caller]
    pub(crate) fn start_with(data: &Path, environment: &[(&str, &str)]) -> Self {
        Self::start_on(data, environment, "")
    }

    /// Starts it with more lines in the table `[storage]` of its file.
    #[track_caller]
    pub(crate) fn start_on(data: &Path, environment: &[(&str, &str)], storage: &str) -> Self {
        let folder = data.parent().unwrap();
        let node = format!(
            "listen = \"127.0.0.1:0\"\ndata_dir = {data:?}\n[storage]\nwal_segment_bytes = 1048576\n{storage}"
        );
        std::fs::write(folder.join("node.toml"), node).unwrap();
        std::fs::write(folder.join("cluster.toml"), "name = \"dev\"\n").unwrap();
        Self::serve(&folder.join("node.toml"), data, environment)
    }

    /// Starts it from an existing node file.
    #[track_caller]
    pub(crate) fn serve(file: &Path, data: &Path, environment: &[(&str, &str)]) -> Self {
        Self::serve_as(laneway(), file, data, environment)
    }

    /// Starts it through `command`, which may wrap the binary.
    #[track_caller]
    pub(crate) fn serve_as(
        mut command: Command,
        file: &Path,
        data: &Path,
        environment: &[(&str, &str)],
    ) -> Self {
        command
            .args(["serve", "--log-format", "json", "--config"])
            .arg(file);
        command.envs(environment.iter().copied());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let log = Arc::new(Mutex::new(Vec::new()));
        let (address_found, address) = channel();
        let (log_end, log_ended) = channel();
        let lines = Arc::clone(&log);
        std::thread::spawn(move || {
            for line in stderr.lines() {
                let line = line.unwrap();
                let event = serde_json::from_str(&line).unwrap_or(serde_json::Value::String(line));
                let listening = event["fields"]["message"] == "listening";
                let address = event["fields"]["address"].as_str().unwrap_or_default().to_owned();
                lines.lock().unwrap().push(event);
                if listening {
                    address_found.send(address).unwrap();
                }
            }
            let _ = log_end.send(());
        });
        let Ok(address) = address.recv_timeout(WAIT_MAX) else {
            let _ = child.kill();
            panic!("it does not listen; log: {:#?}", log.lock().unwrap());
        };
        Self {
            child,
            log,
            log_ended,
            url: format!("http://{address}"),
            data: data.to_path_buf(),
        }
    }

    /// SIGKILL.
    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Waits for the process to have ended itself, not by an exit code.
    #[cfg(feature = "failpoints")]
    #[track_caller]
    pub(crate) fn aborted(mut self) {
        let status = wait(&mut self.child);
        assert_eq!(status.code(), None, "{status}");
    }

    /// SIGTERM; the process must end soon, with code 0 and no warning or error in its log.
    #[track_caller]
    pub(crate) fn stop(self) -> Duration {
        self.stop_allowing(&[])
    }

    /// Like [`Self::stop`], but the log may have these warnings.
    #[track_caller]
    pub(crate) fn stop_allowing(mut self, warnings: &[&str]) -> Duration {
        let started = Instant::now();
        let pid = self.child.id().to_string();
        assert!(
            Command::new("kill")
                .args(["-TERM", &pid])
                .status()
                .unwrap()
                .success()
        );
        let status = wait(&mut self.child);
        self.log_ended.recv_timeout(WAIT_MAX).unwrap();
        let log = self.log.lock().unwrap();
        assert!(status.success(), "{status}: {log:#?}");
        let loud = |event: &&serde_json::Value| {
            event["level"] != "INFO" && !warnings.iter().any(|text| event["fields"]["message"] == *text)
        };
        let loud: Vec<_> = log.iter().filter(loud).collect();
        assert!(loud.is_empty(), "unexpected lines: {loud:#?}");
        started.elapsed()
    }

    pub(crate) fn pid(&self) -> rustix::process::Pid {
        rustix::process::Pid::from_child(&self.child)
    }

    /// Sends SIGHUP.
    pub(crate) fn hang_up(&self) {
        use rustix::process::{Signal, kill_process};
        kill_process(self.pid(), Signal::HUP).unwrap();
    }

    /// Waits for a log message and returns its fields.
    #[track_caller]
    pub(crate) fn wait_for_log(&self, message: &str) -> serde_json::Value {
        eventually(|| self.logged(message).pop())
    }

    pub(crate) fn logged_at(&self, level: &str) -> bool {
        self.log
            .lock()
            .unwrap()
            .iter()
            .any(|event| event["level"] == level)
    }

    /// Messages of the log with their fields.
    pub(crate) fn logged(&self, message: &str) -> Vec<serde_json::Value> {
        let log = self.log.lock().unwrap();
        log.iter()
            .map(|event| &event["fields"])
            .filter(|fields| fields["message"] == message)
            .cloned()
            .collect()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits for a process to end.
#[track_caller]
pub(crate) fn wait(child: &mut Child) -> ExitStatus {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return status;
        }
        if Instant::now() > deadline {
            let _ = child.kill();
            panic!("the process does not end");
        }
        // A child's end has no portable wait with a time-out; this polls for it.
        std::thread::park_timeout(Duration::from_millis(10));
    }
}

/// Polls until `probe` returns a value.
#[track_caller]
pub(crate) fn eventually<T>(mut probe: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        if let Some(value) = probe() {
            return value;
        }
        assert!(Instant::now() < deadline, "the condition was never met");
        std::thread::park_timeout(Duration::from_millis(50));
    }
}

/// How often `text` occurs in the files under `path`.
pub(crate) fn occurrences(path: &Path, text: &str) -> usize {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .map(|entry| occurrences(&entry.unwrap().path(), text))
            .sum(),
        Err(_) => String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default())
            .matches(text)
            .count(),
    }
}
