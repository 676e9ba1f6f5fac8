//! Three nodes with API keys, and the driver's own requests to them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use laneway_rig::{ClusterOptions, Process, Request, WAIT_MAX, wait_for};
use serde_json::Value;

use crate::repo;

pub(super) const NODES: [u16; 3] = [1, 2, 3];

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Cluster {
    pub(super) api: Api,
    binary: PathBuf,
    rig: laneway_rig::Cluster,
    nodes: Vec<Process>,
}

/// Requests as an administrator.
#[derive(Clone)]
pub(super) struct Api {
    /// Node 1 first.
    pub(super) urls: Vec<String>,
    pub(super) token: String,
    /// A key that may only send and receive, which is all that a producer or worker may need.
    pub(super) agent_token: String,
}

impl Cluster {
    pub(super) fn start(binary: &Path, folder: &Path) -> Result<Self> {
        let options = ClusterOptions {
            nodes: &NODES,
            api_keys: true,
            small_wal_segments: true,
            cluster_settings: "partitions = 3",
            ..ClusterOptions::default()
        };
        let rig = laneway_rig::Cluster::write(folder, options)?;
        let urls = rig
            .addresses()
            .into_iter()
            .map(|address| format!("http://{address}"));
        let mut cluster = Self {
            api: Api {
                urls: urls.collect(),
                token: String::new(),
                agent_token: String::new(),
            },
            binary: binary.to_owned(),
            rig,
            nodes: Vec::new(),
        };
        cluster.restart_all()?;
        let token = repo::output(
            cluster
                .ctl()
                .args(["keys", "create", "driver", "--role", "admin"]),
        )?;
        cluster.api.token = token.trim().to_owned();
        cluster.api.agent_token = cluster.api.create_key("agents")?.1;
        Ok(cluster)
    }

    pub(super) fn node(&mut self, node: u16) -> &mut Process {
        &mut self.nodes[usize::from(node - 1)]
    }

    /// Starts a node that has exited, and waits until all are ready.
    pub(super) fn restart(&mut self, node: u16) -> Result<()> {
        *self.node(node) = self.spawn(node)?;
        self.rig.wait_until_ready(&mut self.nodes)
    }

    pub(super) fn restart_all(&mut self) -> Result<()> {
        self.nodes.clear();
        self.nodes = NODES
            .iter()
            .map(|node| self.spawn(*node))
            .collect::<Result<_>>()?;
        self.rig.wait_until_ready(&mut self.nodes)
    }

    /// `laneway ctl` with the master key.
    pub(super) fn ctl(&self) -> Command {
        let mut command = without_settings(&self.binary);
        command.args(["ctl", "--url", &self.api.urls[0], "--master-key-file"]);
        command.arg(self.rig.path("master.key"));
        command
    }

    fn spawn(&self, node: u16) -> Result<Process> {
        self.rig.start(node, without_settings(&self.binary).arg("serve"))
    }
}

impl Api {
    pub(super) fn get(&self, path: &str) -> Result<Value> {
        self.call("GET", path, "")
    }

    pub(super) fn post(&self, path: &str, body: &Value) -> Result<Value> {
        self.call("POST", path, &body.to_string())
    }

    /// Returns the id and the token of a key that may send and receive.
    pub(super) fn create_key(&self, name: &str) -> Result<(String, String)> {
        let body = serde_json::json!({ "name": name, "roles": ["producer", "consumer"] });
        let key = self.post("/v1/keys", &body)?;
        let text = |field: &str| Some(key[field].as_str()?.to_owned());
        text("id")
            .zip(text("token"))
            .context("the new key has no id or token")
    }

    /// Retries while the cluster is unavailable, under one idempotency key.
    pub(super) fn call(&self, method: &str, path: &str, body: &str) -> Result<Value> {
        let key = std::time::UNIX_EPOCH.elapsed()?.as_nanos().to_string();
        let request = Request {
            method,
            path,
            body,
            token: &self.token,
            idempotency_key: (!body.is_empty()).then_some(key.as_str()),
        };
        let mut last = None;
        wait_for(WAIT_MAX, || {
            let response = last.insert(request.send(&self.urls[0], REQUEST_TIMEOUT));
            if matches!(response.as_ref().map(|it| it.status), Ok(429 | 503) | Err(_)) {
                std::thread::sleep(Duration::from_millis(200));
                return None;
            }
            Some(())
        });
        let response = last
            .expect("it was tried once")
            .with_context(|| format!("{method} {path}"))?;
        match (response.status, response.body) {
            (204, _) => Ok(Value::Null),
            (200..300, text) => Ok(serde_json::from_str(&text)?),
            (status, text) => bail!("{method} {path}: {status} {text}"),
        }
    }
}

/// A command that inherits none of the developer's `LANEWAY_*` variables.
pub(crate) fn without_settings(program: &Path) -> Command {
    let mut command = repo::command(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("LANEWAY_") {
            command.env_remove(name);
        }
    }
    command
}
