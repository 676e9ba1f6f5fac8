//! A running node for a test.

use std::fmt::Display;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

pub(crate) use laneway_rig::WAIT_MAX;
use laneway_rig::{Process, Signal, wait_for};
use serde_json::Value;
use tempfile::TempDir;

use crate::in_process::InProcess;

/// Lines of a cluster file. With the default timeouts, a stall of 200 ms on a busy machine causes an
/// election, and writes in flight then fail with `outcome_unknown`.
pub(crate) const PATIENT_ELECTIONS: &str =
    "raft = { heartbeat_ms = 250, election_ms_min = 1000, election_ms_max = 1300 }\n";

/// Every node logs this where the user's hard limit is low, such as Linux's default of 4,096.
pub(crate) const FILE_LIMIT_WARNING: &str =
    "the open file limit is too low for connections_max: raise it with ulimit -n or LimitNOFILE";

/// A directory for nodes' data, in memory if there is room. On a busy machine syncs to a disk are slow, and
/// nodes then give up their leadership. These tests cut no power, so they cannot tell the difference.
pub(crate) fn temp_dir() -> TempDir {
    const MEMORY: &str = "/dev/shm";
    let has_room = rustix::fs::statvfs(MEMORY).is_ok_and(|it| it.f_bavail * it.f_frsize >= 3 << 30);
    let in_memory = has_room.then(|| TempDir::new_in(MEMORY).ok()).flatten();
    in_memory.unwrap_or_else(|| TempDir::new().unwrap())
}

/// The binary under test.
pub(crate) fn laneway() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_laneway"));
    command.env_remove("LANEWAY_LOG");
    // No test needs the system's root certificates, which each node would parse at its start.
    command
        .env("SSL_CERT_FILE", "/dev/null")
        .env_remove("SSL_CERT_DIR");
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

/// Returns the exit code and all output.
pub(crate) fn outcome(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_no_internal_error(&text);
    (output.status.code(), text)
}

/// Fails if a node's log or a command's output reports a 500. The log also has those that a client retried.
#[track_caller]
pub(crate) fn assert_no_internal_error(text: &str) {
    let reports_500 = |line: &&str| {
        line.contains("(500 internal)") || (line.contains("ERROR") && line.contains("request failed"))
    };
    // A second panic, in a destructor, would abort all tests.
    if let Some(line) = text.lines().find(reports_500)
        && !std::thread::panicking()
    {
        panic!("internal error: {line}");
    }
}

/// The command must exit with `code` and print `expected`. Returns all output.
#[track_caller]
pub(crate) fn expect_exit(command: &mut Command, code: i32, expected: &str) -> String {
    let (found, text) = outcome(command);
    assert!(
        found == Some(code) && text.contains(expected),
        "{command:?}: {text}"
    );
    text
}

fn read_in_thread(mut pipe: impl Read + Send + 'static) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        pipe.read_to_end(&mut bytes).unwrap();
        bytes
    })
}

enum Host {
    Process {
        process: Process,
        /// Apart from the data, which tests search for secrets.
        _log_dir: TempDir,
    },
    InProcess(InProcess),
}

impl Host {
    fn events(&self) -> Vec<Value> {
        match self {
            Self::Process { process, .. } => process.log.events(),
            Self::InProcess(node) => node.events(),
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        for event in self.events() {
            assert_no_internal_error(&event.to_string());
        }
    }
}

/// `laneway serve` with a data directory. It ends when dropped, and fails the test if it has sent a 500.
///
/// Use [`Self::in_process`] unless the test sends a signal, sets the environment or measures the process.
pub(crate) struct Broker {
    host: Host,
    pub(crate) url: String,
    pub(crate) data: PathBuf,
}

impl Broker {
    /// Starts one in the test's process, on a free port, and waits until it listens.
    #[track_caller]
    pub(crate) fn in_process(data: &Path) -> Self {
        Self::in_process_on(data, "")
    }

    /// Like [`Self::start_on`], in the test's process.
    #[track_caller]
    pub(crate) fn in_process_on(data: &Path, storage: &str) -> Self {
        Self::serve_in_process(&write_files(data, storage), data)
    }

    /// Like [`Self::node`], in the test's process.
    #[track_caller]
    pub(crate) fn node_in_process(dir: &Path, node: u16) -> Self {
        let data = dir.join(node.to_string());
        Self::serve_in_process(&data.with_extension("toml"), &data)
    }

    #[track_caller]
    fn serve_in_process(file: &Path, data: &Path) -> Self {
        let (node, url) = InProcess::start(file);
        Self {
            host: Host::InProcess(node),
            url,
            data: data.to_path_buf(),
        }
    }

    /// Starts a process on a free port and waits until it listens. Log segments are small, so that starts are
    /// quick.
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
        Self::serve(&write_files(data, storage), data, environment)
    }

    /// Starts it from an existing node file.
    #[track_caller]
    pub(crate) fn serve(file: &Path, data: &Path, environment: &[(&str, &str)]) -> Self {
        Self::serve_as(laneway(), file, data, environment)
    }

    /// Starts a node whose files [`laneway_rig::Cluster::write`] wrote to `dir`.
    #[track_caller]
    pub(crate) fn node(dir: &Path, node: u16) -> Self {
        let data = dir.join(node.to_string());
        Self::serve(&data.with_extension("toml"), &data, &[])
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
        let log_dir = tempfile::tempdir().unwrap();
        let mut process = Process::spawn(&mut command, &log_dir.path().join("log")).unwrap();
        Self {
            url: process.wait_for_url().unwrap(),
            host: Host::Process {
                process,
                _log_dir: log_dir,
            },
            data: data.to_path_buf(),
        }
    }

    #[track_caller]
    fn process(&mut self) -> &mut Process {
        match &mut self.host {
            Host::Process { process, .. } => process,
            Host::InProcess(_) => panic!("this node has no process of its own"),
        }
    }

    /// SIGKILL.
    #[track_caller]
    pub(crate) fn kill(mut self) {
        self.process().kill().unwrap();
    }

    /// Waits for the process to have ended itself, not by an exit code.
    #[cfg(feature = "failpoints")]
    #[track_caller]
    pub(crate) fn aborted(mut self) {
        let status = self.process().wait_for_exit(WAIT_MAX).unwrap().unwrap();
        assert_eq!(status.code(), None, "{status}");
    }

    /// Stops it as SIGTERM does. It must end soon, with success and no warning or error in its log.
    #[track_caller]
    pub(crate) fn stop(self) -> Duration {
        self.stop_allowing(&[])
    }

    /// Like [`Self::stop`], but the log may have these warnings.
    #[track_caller]
    pub(crate) fn stop_allowing(mut self, warnings: &[&str]) -> Duration {
        let started = Instant::now();
        match &mut self.host {
            Host::Process { process, .. } => process.stop(WAIT_MAX).unwrap(),
            Host::InProcess(node) => node.stop().unwrap(),
        }
        let log = self.host.events();
        // A stall of one second looks like this.
        let slow_disk = "the disk syncs slowly: leadership moves to nodes with faster disks";
        let warnings = [warnings, &[FILE_LIMIT_WARNING, slow_disk]].concat();
        let loud = |event: &&Value| {
            event["level"] != "INFO" && !warnings.iter().any(|text| event["fields"]["message"] == *text)
        };
        let loud: Vec<_> = log.iter().filter(loud).collect();
        assert!(loud.is_empty(), "unexpected lines: {loud:#?}");
        started.elapsed()
    }

    #[track_caller]
    pub(crate) fn pid(&self) -> rustix::process::Pid {
        let Host::Process { process, .. } = &self.host else {
            panic!("this node has no process of its own");
        };
        rustix::process::Pid::from_raw(process.id().try_into().unwrap()).unwrap()
    }

    /// Sends SIGHUP.
    pub(crate) fn hang_up(&self) {
        rustix::process::kill_process(self.pid(), Signal::HUP).unwrap();
    }

    /// Waits for a log message and returns its fields.
    #[track_caller]
    pub(crate) fn wait_for_log(&self, message: &str) -> Value {
        eventually(|| self.logged(message).pop())
    }

    pub(crate) fn logged_at(&self, level: &str) -> bool {
        self.host.events().iter().any(|event| event["level"] == level)
    }

    /// Messages of the log with their fields.
    pub(crate) fn logged(&self, message: &str) -> Vec<Value> {
        let fields = self
            .host
            .events()
            .into_iter()
            .map(|event| event["fields"].clone());
        fields.filter(|fields| fields["message"] == message).collect()
    }
}

/// Writes the files of a single node beside `data`, and returns the node file.
fn write_files(data: &Path, storage: &str) -> PathBuf {
    let folder = data.parent().unwrap();
    let node = format!(
        "listen = \"127.0.0.1:0\"\ndata_dir = {data:?}\nlimits.leader_wait_ms = '30s'\n\
         [storage]\nwal_segment_bytes = 1048576\n{storage}"
    );
    std::fs::write(folder.join("node.toml"), node).unwrap();
    std::fs::write(folder.join("cluster.toml"), "name = \"dev\"\n").unwrap();
    folder.join("node.toml")
}

/// [`Broker::node`] or [`Broker::node_in_process`].
pub(crate) type StartNode = fn(&Path, u16) -> Broker;

/// Waits for a process to end.
#[track_caller]
pub(crate) fn wait(child: &mut Child) -> ExitStatus {
    let Some(status) = wait_for(WAIT_MAX, || child.try_wait().unwrap()) else {
        let _ = child.kill();
        panic!("the process does not end");
    };
    status
}

/// Polls until `probe` returns a value.
#[track_caller]
pub(crate) fn eventually<T>(probe: impl FnMut() -> Option<T>) -> T {
    wait_for(WAIT_MAX, probe).expect("the condition was never met")
}

/// The result of a write by `ctl` or the Rust client, or `None` if it may be repeated: after a 503, or an
/// error that contains one of `expected_errors`. Any other error fails the test.
#[track_caller]
pub(crate) fn ok_or_retry<T>(result: Result<T, impl Display>, expected_errors: &[&str]) -> Option<T> {
    let error = match result {
        Ok(value) => return Some(value),
        Err(error) => error.to_string(),
    };
    let is_expected = error.contains("(503 ") || expected_errors.iter().any(|text| error.contains(text));
    assert!(is_expected, "unexpected error: {error}");
    eprintln!("retrying after: {error}");
    None
}

/// Repeats a write until it succeeds, by the rule of [`ok_or_retry`].
#[track_caller]
pub(crate) fn retry_write<T, E: Display>(
    expected_errors: &[&str],
    mut write: impl FnMut() -> Result<T, E>,
) -> T {
    eventually(|| ok_or_retry(write(), expected_errors))
}

/// Like [`eventually`], for a condition that awaits.
pub(crate) async fn until(condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(40)).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, wait).await.unwrap();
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
