//! `laneway dev --nodes`: processes that are started, restarted and stopped.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use laneway_node::FeatureLevel;
use laneway_rig::{DevCluster, Signal, wait_for};
use serde_json::Value;
use tempfile::TempDir;

use crate::broker::{
    Broker, WAIT_MAX, assert_no_internal_error, eventually, laneway, ok_or_retry, output, temp_dir,
};
use crate::http::Http;

/// A running parent; its nodes end with it.
pub(crate) struct Parent {
    cluster: DevCluster,
    urls: BTreeMap<u64, String>,
    _log_dir: TempDir,
}

impl Drop for Parent {
    fn drop(&mut self) {
        assert_no_internal_error(&self.cluster.parent.log.text());
    }
}

impl Parent {
    /// Starts `nodes` and waits until each listens.
    #[track_caller]
    pub(crate) fn start(data: &Path, nodes: u64) -> Self {
        let log_dir = temp_dir();
        let log = log_dir.path().join("log");
        let cluster =
            DevCluster::start(laneway().args(["dev", "--log-format", "json"]), nodes, data, &log).unwrap();
        let urls = cluster
            .nodes
            .iter()
            .map(|(number, node)| (*number, node.url.clone()));
        let parent = Self {
            urls: urls.collect(),
            cluster,
            _log_dir: log_dir,
        };
        parent.said(&format!("{nodes} node(s) started"));
        for _ in 0..nodes {
            parent.until_logged("listening");
        }
        parent
    }

    /// Addresses by node.
    pub(crate) fn urls(&self) -> &BTreeMap<u64, String> {
        &self.urls
    }

    /// SIGKILL to a node.
    pub(crate) fn kill(&self, node: u64) {
        self.cluster.signal(node, Signal::KILL).unwrap();
    }

    /// SIGHUP to a node. Waits until it has reloaded.
    pub(crate) fn reload(&self, node: u64) {
        self.cluster.signal(node, Signal::HUP).unwrap();
        assert_eq!(self.until_logged("reloaded keys and log level"), node);
    }

    /// Consumes the log up to its next error, which must contain `text`.
    pub(crate) fn expect_error(&self, text: &str) {
        let error = eventually(|| self.new_events().find(|event| event["level"] == "ERROR"));
        assert!(error.to_string().contains(text), "{error}");
    }

    /// SIGSTOP to a node: it hangs.
    pub(crate) fn freeze(&self, node: u64) {
        self.cluster.signal(node, Signal::STOP).unwrap();
    }

    /// SIGCONT to a node.
    pub(crate) fn thaw(&self, node: u64) {
        self.cluster.signal(node, Signal::CONT).unwrap();
    }

    /// Waits until a node that was killed listens again. Returns the parent's line about the restart.
    #[track_caller]
    pub(crate) fn until_restarted(&mut self, node: u64) -> String {
        let line = self.cluster.wait_for_start(node).unwrap();
        assert_eq!(self.until_logged("listening"), node);
        line
    }

    /// Stops all nodes; each must end with code 0.
    #[track_caller]
    pub(crate) fn stop(mut self) {
        self.cluster.parent.stop(WAIT_MAX).unwrap();
        for _ in &self.urls {
            let line = self.said("node ");
            assert!(line.ends_with(": stopped, exit status: 0"), "{line}");
        }
        self.said("stopped");
    }

    /// The next line that starts so.
    #[track_caller]
    fn said(&self, start: &str) -> String {
        wait_for(WAIT_MAX, || self.cluster.parent.output.skip_to(start)).expect(start)
    }

    /// The number of the next node that logs `message`. No error may come before it.
    #[track_caller]
    fn until_logged(&self, message: &str) -> u64 {
        let wanted = |event: &Value| {
            assert_ne!(event["level"], "ERROR", "{event}");
            event["fields"]["message"] == message
        };
        let event = wait_for(WAIT_MAX, || self.new_events().find(wanted)).expect(message);
        event["node"].as_u64().unwrap()
    }

    fn new_events(&self) -> impl Iterator<Item = Value> {
        let lines = std::iter::from_fn(|| self.cluster.parent.log.next_line());
        lines.filter_map(|line| serde_json::from_str(&line).ok())
    }

    fn signal(&mut self, signal: Signal) {
        self.cluster.parent.signal(signal).unwrap();
    }

    fn pids(&self) -> Vec<u32> {
        self.cluster.nodes.values().map(|node| node.pid).collect()
    }
}

/// Whether the process runs; one that only nobody has waited for does not.
#[cfg(target_os = "linux")]
fn runs(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit(')').next().unwrap().trim_start().chars().next();
    state.is_some_and(|state| state != 'Z' && state != 'X')
}

/// Without `/proc`, a process runs until somebody has waited for it.
#[cfg(not(target_os = "linux"))]
fn runs(pid: u32) -> bool {
    let pid = rustix::process::Pid::from_raw(pid.try_into().unwrap()).unwrap();
    rustix::process::test_kill_process(pid).is_ok()
}

#[test]
fn killed_node_is_started_again_and_all_stop_on_a_signal() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let mut parent = Parent::start(&data, 3);
    let killed = parent.cluster.nodes[&2].pid;
    parent.kill(2);
    let ended = parent.said("node 2: pid");
    let wanted = format!("pid {killed} ended with signal: 9 (SIGKILL); restarting in 2 s");
    assert!(ended.contains(&wanted), "{ended}");
    let line = parent.until_restarted(2);
    assert!(
        line.contains(&format!("(restarted: pid {killed} ended with signal: 9")),
        "{line}"
    );

    let pids = parent.pids();
    parent.cluster.parent.stop(WAIT_MAX).unwrap();
    parent.said("SIGTERM: stopping all nodes");
    for _ in 1..=3 {
        let line = parent.said("node ");
        assert!(line.ends_with(": stopped, exit status: 0"), "{line}");
    }
    parent.said("stopped");
    assert!(pids.iter().all(|pid| !runs(*pid)));

    // The same data serves again.
    let mut parent = Parent::start(&data, 3);
    parent.signal(Signal::INT);
    parent.said("SIGINT: stopping all nodes");
    parent.said("stopped");
}

#[tokio::test]
async fn nodes_finalize_the_data_of_the_previous_release() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    // The parent passes no setting to its nodes, so they first run without it, on its files.
    Parent::start(&data, 2).stop();
    let floor = FeatureLevel::FLOOR.to_string();
    let folders = [1, 2].map(|node| data.join(format!("node-{node}")));
    for folder in &folders {
        fs::remove_dir_all(folder).unwrap();
    }
    let capped = [("LANEWAY_FEATURE_LEVEL_MAX", floor.as_str())];
    let nodes = folders.map(|folder| Broker::serve(&folder.with_extension("toml"), &folder, &capped));
    let http = Http::ready(&nodes[0].url, "").await;
    http.until(200, "", "POST /admin/v1/cluster/finalize").await;
    drop(nodes);

    let parent = Parent::start(&data, 2);
    // A node reports its highest level until it knows one, but leaves out the metric.
    let http = Http::ready(&parent.urls[&1], "").await;
    let latest = Some(FeatureLevel::LATEST.0.into());
    let deadline = Instant::now() + WAIT_MAX;
    while http.metric("prometheus", "laneway_feature_level ").await != latest {
        assert!(Instant::now() < deadline, "the nodes did not finalize");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn sighup_is_forwarded_to_every_node() {
    let dir = temp_dir();
    let mut parent = Parent::start(&dir.path().join("data"), 2);
    parent.signal(Signal::HUP);
    let reloaded = [(); 2].map(|()| parent.until_logged("reloaded keys and log level"));
    assert_ne!(reloaded[0], reloaded[1]);
    parent.stop();
}

#[test]
fn status_fails_without_a_quorum() {
    let dir = temp_dir();
    let parent = Parent::start(&dir.path().join("data"), 2);
    let wait_for_exit_code = |code| {
        for command in [&["status"][..], &["cluster", "status"]] {
            let args = [&["ctl", "--url", &parent.urls[&1]], command].concat();
            let status =
                eventually(|| Some(output(&args)).filter(|output| output.status.code() == Some(code)));
            assert!(
                String::from_utf8_lossy(&status.stdout).contains("PARTITION"),
                "{status:?}"
            );
        }
    };
    wait_for_exit_code(0);
    parent.freeze(2);
    wait_for_exit_code(1);
    parent.thaw(2);
    parent.stop();
}

#[test]
fn nodes_do_not_outlive_a_killed_parent() {
    let dir = temp_dir();
    let mut parent = Parent::start(&dir.path().join("data"), 2);
    let pids = parent.pids();
    assert!(pids.iter().all(|pid| runs(*pid)));
    parent.signal(Signal::KILL);
    eventually(|| pids.iter().all(|pid| !runs(*pid)).then_some(()));
}

#[test]
fn arguments_out_of_range_are_wrong_usage() {
    for nodes in ["0", "10", "-1", "three"] {
        let nodes = format!("--nodes={nodes}");
        assert_eq!(output(&["dev", &nodes]).status.code(), Some(2), "{nodes}");
    }
}

#[test]
fn folder_of_the_other_kind_is_refused() {
    let dir = temp_dir();
    let folder = dir.path().to_str().unwrap();
    let refused = |args: &[&str], texts: &[&str]| {
        let output = output(args);
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert_eq!(stderr.lines().count(), 1, "{stderr}");
        for text in texts {
            assert!(stderr.contains(text), "{text:?} is not in {stderr:?}");
        }
    };
    fs::create_dir(dir.path().join("node-1")).unwrap();
    fs::write(dir.path().join("node-1/identity"), "").unwrap();
    refused(
        &["dev", "--listen", "127.0.0.1:0", "--data", folder],
        &[folder, "the data of several nodes", "--nodes 1"],
    );
    let data = dir.path().join("one");
    let broker = Broker::start(&data);
    let folder = data.to_str().unwrap();
    let several = ["dev", "--nodes", "3", "--listen", "127.0.0.1:0", "--data", folder];
    refused(&several, &[folder, "is in use by another process", "stop it"]);
    broker.stop();
    refused(
        &several,
        &[folder, "the data of one node", "one/node-1", "--data"],
    );
}

#[test]
fn check_config_shows_the_other_nodes() {
    let dir = temp_dir();
    let list =
        "name = \"three\"\n[[nodes]]\nnode = 1\npeer = \"a:7632\"\n[[nodes]]\nnode = 2\npeer = \"b:7632\"\n";
    fs::write(dir.path().join("cluster.toml"), list).unwrap();
    let file = dir.path().join("node.toml");
    fs::write(&file, "node = 2\npeer_listen = \"0.0.0.0:7632\"\n").unwrap();
    let checked = output(&["check-config", file.to_str().unwrap()]);
    let text = String::from_utf8(checked.stdout).unwrap();
    let lines: Vec<&str> = text.lines().take_while(|line| !line.is_empty()).collect();
    assert_eq!(lines.len(), 5, "{text}");
    assert_eq!(lines[3], "  authentication: off");
    assert!(
        lines[0].contains("ok: cluster three, node 2, listens on 127.0.0.1:6632"),
        "{text}"
    );
    assert!(
        lines[1].starts_with("  listens for other nodes on 0.0.0.0:7632, cluster file "),
        "{text}"
    );
    assert_eq!(lines[2], "  node 1 at a:7632");
}

#[test]
fn hung_node_does_not_count_for_the_quorum_after_a_removal() {
    let dir = temp_dir();
    let parent = Parent::start(&dir.path().join("data"), 3);
    let ctl = |node, args: &[&str]| output(&[&["ctl", "--url", &parent.urls()[&node]], args].concat());
    let await_ready = |node| eventually(|| ctl(node, &["status"]).status.success().then_some(()));
    (1..=3).for_each(await_ready);
    parent.freeze(3);
    // A 503 is possible while the hung node's partitions elect new leaders.
    eventually(|| {
        let removal = ctl(1, &["cluster", "remove-node", "2"]);
        assert!(!removal.status.success());
        let error = String::from_utf8_lossy(&removal.stderr);
        if error.contains("that is no quorum") {
            return Some(());
        }
        ok_or_retry(Err(error), &[])
    });
    await_ready(1);
    parent.thaw(3);
    parent.stop();
}
