//! Runs containers as processes. Their ports become free loopback ports, and their mounts become scratch
//! directories.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use laneway_rig::{Process, free_port};

use super::output;

#[derive(Clone, Debug, Default)]
pub(super) struct Container {
    /// The name by which the others reach it.
    pub(super) host: String,
    pub(super) args: Vec<String>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) ports: Vec<String>,
    pub(super) mounts: Vec<String>,
    pub(super) files: BTreeMap<String, Vec<u8>>,
    pub(super) probes: Vec<Probe>,
}

#[derive(Clone, Debug)]
pub(super) enum Probe {
    Get(String),
    /// Arguments of `laneway`.
    Exec(Vec<String>),
}

/// Dropping it kills the processes.
pub(super) struct Sandbox {
    binary: PathBuf,
    dir: PathBuf,
    containers: Vec<Container>,
    children: Vec<Process>,
}

impl Sandbox {
    pub(super) fn new(binary: &Path, dir: &Path, mut containers: Vec<Container>) -> Result<Self> {
        let mut ports = BTreeMap::new();
        for container in &containers {
            for port in &container.ports {
                ports.insert(format!("{}:{port}", container.host), free_port()?);
            }
        }
        for container in &mut containers {
            container.relocate(&dir.join(&container.host), &ports)?;
        }
        Ok(Self {
            binary: binary.to_owned(),
            dir: dir.to_owned(),
            containers,
            children: Vec::new(),
        })
    }

    pub(super) fn first(&self) -> &Container {
        &self.containers[0]
    }

    pub(super) fn set_token(&mut self, token: &str) {
        self.containers[0]
            .env
            .insert("LANEWAY_TOKEN".to_owned(), token.to_owned());
    }

    /// Returns when every probe has passed.
    pub(super) fn start(&mut self) -> Result<()> {
        self.spawn()?;
        self.wait_for_probes()
    }

    pub(super) fn spawn(&mut self) -> Result<()> {
        for container in &self.containers {
            let checked = self.laneway(container).arg("check-config").output()?;
            let complaints = String::from_utf8_lossy(&checked.stderr);
            ensure!(
                checked.status.success() && !complaints.contains("names no setting"),
                "{complaints}"
            );
            let log = self.dir.join(&container.host).join("log");
            let process = Process::spawn(self.laneway(container).args(&container.args), &log)?;
            self.children.push(process);
        }
        Ok(())
    }

    pub(super) fn wait_for_probes(&self) -> Result<()> {
        for container in &self.containers {
            for probe in &container.probes {
                match probe {
                    Probe::Get(url) => retry(&mut container.curl(url))?,
                    Probe::Exec(args) => retry(self.laneway(container).args(args))?,
                };
            }
        }
        Ok(())
    }

    pub(super) fn stop_and_wipe(&mut self) -> Result<()> {
        self.children.clear();
        Ok(self
            .containers
            .iter()
            .try_for_each(|container| fs::remove_dir_all(&container.env["LANEWAY_DATA_DIR"]))?)
    }

    /// Runs `laneway` in the first container.
    pub(super) fn exec(&self, args: &[&str]) -> Result<String> {
        retry(self.laneway(self.first()).args(args))
    }

    /// Sends a GET, or a POST of `body`, to the first container.
    pub(super) fn request(&self, path: &str, body: Option<&str>) -> Result<String> {
        let env = &self.first().env;
        let mut curl = self.first().curl(&format!("{}{path}", env["LANEWAY_URL"]));
        curl.args(
            env.get("LANEWAY_TOKEN")
                .into_iter()
                .flat_map(|token| ["--oauth2-bearer", token]),
        );
        retry(curl.args(body.into_iter().flat_map(|body| ["--json", body])))
    }

    fn laneway(&self, container: &Container) -> Command {
        let mut command = Command::new(&self.binary);
        command.current_dir(&self.dir).env_clear().envs(&container.env);
        command
    }
}

impl Container {
    /// Fails on a path outside the mounts, and on an address that no container has.
    fn relocate(&mut self, root: &Path, ports: &BTreeMap<String, u16>) -> Result<()> {
        let rooted = |path: &str| format!("{}{path}", root.display());
        self.mounts
            .iter()
            .try_for_each(|mount| fs::create_dir_all(rooted(mount)))?;
        self.files
            .iter()
            .try_for_each(|(path, data)| fs::write(rooted(path), data))?;
        let urls = self.probes.iter_mut().filter_map(|probe| match probe {
            Probe::Get(url) => Some(url),
            Probe::Exec(_) => None,
        });
        for value in self.env.values_mut().chain(urls) {
            *value = if value.starts_with('/') {
                ensure!(
                    self.mounts
                        .iter()
                        .any(|mount| Path::new(value).starts_with(mount)),
                    "{value} is on no volume"
                );
                rooted(value)
            } else {
                on_loopback(value, &self.host, ports)?
            };
        }
        Ok(())
    }

    fn curl(&self, url: &str) -> Command {
        let mut curl = Command::new("curl");
        curl.args([
            "-sS",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--max-time",
            "60",
            url,
        ]);
        curl.args(
            self.env
                .get("LANEWAY_CA_FILE")
                .into_iter()
                .flat_map(|file| ["--cacert", file]),
        );
        curl
    }
}

/// Rewrites each `host:port` in the text.
fn on_loopback(text: &str, own_host: &str, ports: &BTreeMap<String, u16>) -> Result<String> {
    const SEPARATORS: [char; 3] = [',', '=', '/'];
    let rewrite = |piece: &str| {
        let address = piece.trim_end_matches(SEPARATORS);
        let Some((host, port)) = address.split_once(':').filter(|(_, port)| !port.is_empty()) else {
            return Ok(piece.to_owned());
        };
        let host = if ["0.0.0.0", "localhost"].contains(&host) {
            own_host
        } else {
            host
        };
        let port = ports
            .get(&format!("{host}:{port}"))
            .with_context(|| format!("no container has {address}"))?;
        Ok(piece.replace(address, &format!("127.0.0.1:{port}")))
    };
    text.split_inclusive(SEPARATORS).map(rewrite).collect()
}

fn retry(command: &mut Command) -> Result<String> {
    super::retry(|| output(command))
}
