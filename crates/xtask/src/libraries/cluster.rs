//! Three nodes with API keys, and the driver's own requests to them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use laneway_rig::{Process, WAIT_MAX, free_port, is_ready, wait_for, write_cluster};
use serde_json::Value;

use crate::repo;

pub(super) const NODES: [u16; 3] = [1, 2, 3];

pub(super) struct Cluster {
    pub(super) api: Api,
    binary: PathBuf,
    folder: PathBuf,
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
        let master_key = folder.join("master.key");
        fs::write(&master_key, "07".repeat(32))?;
        let settings = "cluster_file = 'cluster.toml'\nmaster_key_file = 'master.key'\nhttp.api_keys = true";
        write_cluster(folder, &NODES, "partitions = 3", settings)?;
        let urls = NODES.map(|_| Ok(format!("http://127.0.0.1:{}", free_port()?)));
        let mut cluster = Self {
            api: Api {
                urls: urls.into_iter().collect::<Result<_>>()?,
                token: String::new(),
                agent_token: String::new(),
            },
            binary: binary.to_owned(),
            folder: folder.to_owned(),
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
        self.wait_until_ready()
    }

    pub(super) fn restart_all(&mut self) -> Result<()> {
        self.nodes.clear();
        self.nodes = NODES
            .iter()
            .map(|node| self.spawn(*node))
            .collect::<Result<_>>()?;
        self.wait_until_ready()
    }

    /// `laneway ctl` with the master key.
    pub(super) fn ctl(&self) -> Command {
        let mut command = without_settings(&self.binary);
        command.args(["ctl", "--url", &self.api.urls[0], "--master-key-file"]);
        command.arg(self.folder.join("master.key"));
        command
    }

    fn spawn(&self, node: u16) -> Result<Process> {
        let address = self.api.urls[usize::from(node - 1)].trim_start_matches("http://");
        let mut command = without_settings(&self.binary);
        command.args(["serve", "--until-input-ends", "--listen", address, "--config"]);
        command.arg(self.folder.join(format!("{node}.toml")));
        Process::spawn(&mut command, &self.folder.join(format!("node-{node}.log")))
    }

    fn wait_until_ready(&mut self) -> Result<()> {
        for (process, url) in self.nodes.iter_mut().zip(&self.api.urls) {
            process.wait_until(&format!("{url} to be ready"), |_| is_ready(url).then_some(()))?;
        }
        Ok(())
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
        let url = format!("{}{path}", self.urls[0]);
        let authorization = format!("authorization: Bearer {}", self.token);
        let key = format!("idempotency-key: {}", std::time::UNIX_EPOCH.elapsed()?.as_nanos());
        let mut args = vec!["-X", method, "-H", &authorization, &url];
        if !body.is_empty() {
            args.extend(["-H", &key, "--data-raw", body]);
        }
        let mut last = None;
        wait_for(WAIT_MAX, || {
            let response = last.insert(curl(&args));
            if matches!(response, Ok((0 | 429 | 503, _))) {
                std::thread::sleep(Duration::from_millis(200));
                return None;
            }
            Some(())
        });
        match last.expect("it was tried once")? {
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

/// The status, which is 0 without a response, and the body.
fn curl(args: &[&str]) -> Result<(u16, String)> {
    let output = Command::new("curl")
        .args([
            "-qs",
            "--noproxy",
            "*",
            "--max-time",
            "20",
            "-w",
            "\n%{http_code}",
        ])
        .args(args)
        .output()
        .context("curl is needed")?;
    let text = String::from_utf8(output.stdout)?;
    let (body, status) = text.rsplit_once('\n').context("curl printed no status")?;
    Ok((status.parse()?, body.to_owned()))
}
