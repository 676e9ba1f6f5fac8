//! A real Prometheus scrapes a cluster from `laneway init` with the shipped files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use laneway_rig::{Process, free_cluster_port, free_port};
use serde_json::Value;

use super::monitoring::DIR;
use super::{items, output, retry, text};
use crate::broker::scratch;
use crate::repo::{self, say};

/// Stands for Grafana's `$__rate_interval`.
const RATE_WINDOW: &str = "15s";

const TRAFFIC: [&str; 4] = [
    "push orders 1",
    "pop orders --group billing --from beginning --wait 1s --ack",
    "queues send images photo --keep 1h --attribute job=resize",
    "queues receive images --wait 1s --ack",
];

/// The traffic must raise every query of these panels above zero, except those of dead letters.
const BUSY_PANELS: [&str; 2] = ["Messages per second", "Jobs ended per second"];

struct Site {
    binary: PathBuf,
    dir: PathBuf,
    /// Of node 1. The others have the next ports.
    port: u16,
    prometheus: String,
}

pub(crate) fn check() -> Result<()> {
    let site = Site {
        binary: repo::release_binary()?,
        dir: scratch("monitoring")?,
        port: free_cluster_port()?,
        prometheus: format!("127.0.0.1:{}", free_port()?),
    };
    site.run()
        .with_context(|| format!("the logs are in {}", site.dir.display()))?;
    Ok(fs::remove_dir_all(site.dir)?)
}

impl Site {
    fn run(&self) -> Result<()> {
        let mut nodes = self.start_cluster()?;
        let _prometheus = self.start_prometheus()?;
        retry(|| self.expect("count(up == 1) == 6"))?;
        let queries = retry(|| self.check_dashboard())?;
        say(format_args!("three nodes: all {queries} queries have data"));

        nodes[0].kill()?;
        // No rate may rest on the last samples of node 1.
        retry(|| self.expect(&format!("count(max_over_time(up[{RATE_WINDOW}]) == 0) == 2")))?;
        let queries = retry(|| self.check_dashboard())?;
        say(format_args!("without node 1: all {queries} queries have data"));

        retry(|| self.expect(r#"ALERTS{alertname="LanewayNodeDown"}"#))?;
        retry(|| self.expect(r#"absent(ALERTS{alertname="LanewayQueueMetricsDown"})"#))?;
        let rules = self.get("rules", "type=alert")?;
        for rule in items(&rules["groups"][0]["rules"]) {
            ensure!(rule["health"] == "ok", "an alert cannot be evaluated: {rule}");
        }
        Ok(())
    }

    fn start_cluster(&self) -> Result<Vec<Process>> {
        output(&mut self.laneway(&format!("init . --nodes 3 --port {}", self.port)))?;
        let mut nodes = Vec::new();
        for node in 1..=3 {
            let mut serve = self.laneway(&format!("serve --config node-{node}/node.toml"));
            serve.env(
                "LANEWAY_ARCHIVE_URL",
                format!("file://{}/archive", self.dir.display()),
            );
            nodes.push(Process::spawn(&mut serve, &self.dir.join(format!("{node}.log")))?);
        }
        for line in ["ready", "queues create images", "quotas set default --queues 100"] {
            retry(|| self.ctl(line))?;
        }
        Ok(nodes)
    }

    /// Changes only the ports and the intervals of the shipped file.
    fn start_prometheus(&self) -> Result<Process> {
        let token = retry(|| self.ctl("keys create prometheus --permission cluster.monitor"))?;
        fs::write(self.dir.join("laneway.token"), token)?;
        let shipped = |file: &str| repo::read(&Path::new(DIR).join(file));
        let mut config = shipped("prometheus-tls.yaml")?.replace("15s", "3s\n  evaluation_interval: 3s");
        for offset in 0..3 {
            config = config.replace(
                &format!(":{}", 6632 + offset),
                &format!(":{}", self.port + offset),
            );
        }
        fs::write(self.dir.join("prometheus.yaml"), config)?;
        fs::write(self.dir.join("alerts.yaml"), shipped("alerts.yaml")?)?;
        let mut command = Command::new("prometheus");
        command.current_dir(&self.dir);
        command.args(["--config.file=prometheus.yaml", "--storage.tsdb.path=samples"]);
        command.args(["--web.listen-address", &self.prometheus]);
        Process::spawn(&mut command, &self.dir.join("prometheus.log"))
    }

    /// Sends some traffic, and runs the dashboard's queries. Returns their number.
    fn check_dashboard(&self) -> Result<usize> {
        for line in TRAFFIC {
            self.ctl(line)?;
        }
        let dashboard: Value = serde_json::from_str(&repo::read(&Path::new(DIR).join("dashboard.json"))?)?;
        let mut count = 0;
        for panel in items(&dashboard["panels"]) {
            let is_busy = BUSY_PANELS.iter().any(|title| panel["title"] == *title);
            for target in items(&panel["targets"]) {
                let query = text(&target["expr"])
                    .replace("$__rate_interval", RATE_WINDOW)
                    .replace("$job", "laneway|laneway-queues");
                // Neither comparison holds for NaN.
                let comparison = if is_busy && !query.contains("dead_lettered") {
                    ">"
                } else {
                    ">="
                };
                self.expect(&format!("({query}) {comparison} 0"))?;
                count += 1;
            }
        }
        Ok(count)
    }

    fn expect(&self, query: &str) -> Result<()> {
        let data = self.get("query", &format!("query={query}"))?;
        ensure!(items(&data["result"]).next().is_some(), "{query} has no data");
        Ok(())
    }

    fn get(&self, route: &str, parameter: &str) -> Result<Value> {
        let mut curl = Command::new("curl");
        curl.args("-sS --fail-with-body --noproxy * --max-time 60 --get --data-urlencode".split(' '));
        curl.args([parameter, &format!("http://{}/api/v1/{route}", self.prometheus)]);
        let mut response: Value = serde_json::from_str(&output(&mut curl)?)?;
        Ok(response["data"].take())
    }

    /// Asks node 2, which keeps running.
    fn ctl(&self, line: &str) -> Result<String> {
        let mut ctl = self.laneway(&format!(
            "ctl --ca-file ca.crt --master-key-file node-2/master.key {line}"
        ));
        output(ctl.env("LANEWAY_URL", format!("https://127.0.0.1:{}", self.port + 1)))
    }

    fn laneway(&self, line: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.current_dir(&self.dir).env_clear().args(line.split(' '));
        command
    }
}
