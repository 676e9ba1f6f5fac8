//! Runs the commands of the systemd unit, with its directories under a scratch root.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use laneway_rig::{Process, free_cluster_port};

use super::output;
use crate::repo;

pub(super) fn check(binary: &Path, root: &Path) -> Result<()> {
    let unit = repo::read(Path::new("cluster-config/laneway.service"))?;
    let values = |key: &'static str| {
        unit.lines()
            .filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='))
    };
    let command = |line: &str| {
        let line = line
            .trim_start_matches(['-', '+'])
            .replace("/etc/", &format!("{}/etc/", root.display()))
            .replace("/var/lib/", &format!("{}/var/lib/", root.display()))
            .replace("/usr/local/bin/laneway", &binary.to_string_lossy())
            .replace("$$", "$");
        let mut command = Command::new("/bin/sh");
        command.env_clear().env("PATH", "/usr/bin:/bin");
        for (name, value) in values("Environment").filter_map(|pair| pair.split_once('=')) {
            command.env(name, root.join(value.trim_start_matches('/')));
        }
        command.arg("-c").arg(format!("exec {line}"));
        command
    };
    let state = root
        .join("var/lib")
        .join(values("StateDirectory").next().context("no StateDirectory")?);
    fs::create_dir_all(&state)?;
    fs::create_dir_all(root.join("etc"))?;
    let mut init = Command::new(binary);
    output(
        init.arg("init")
            .arg(root.join("prod"))
            .args(["--port", &free_cluster_port()?.to_string()]),
    )?;
    fs::rename(root.join("prod/node-1"), root.join("etc/laneway"))?;

    // The unit cannot write to /etc. Nothing can be created below a file either, even by root.
    let config = root.join("etc/laneway/node.toml");
    let read_only = fs::read_to_string(&config)?.replace("\"bootstrapped-", "\"ca.crt/bootstrapped-");
    fs::write(&config, read_only)?;

    // Twice, as after a restart.
    for line in values("ExecStartPre").chain(values("ExecStartPre")) {
        output(&mut command(line))?;
    }
    let start = values("ExecStart").next().context("no ExecStart")?;
    let mut node = Process::spawn(
        &mut command(&format!("{start} --log-format json")),
        &root.join("log"),
    )?;
    node.wait_for_url()?;
    ensure!(
        state.join("identity").exists(),
        "the data is outside the state directory, where the unit cannot write"
    );
    // The node listens before it has bootstrapped its cluster.
    node.wait_until("the bootstrap's record in the second state directory", |_| {
        let files = fs::read_dir(root.join("var/lib/laneway-state/laneway")).ok()?;
        (files.count() == 1).then_some(())
    })?;
    for line in values("ExecReload") {
        output(command(line).env("MAINPID", node.id().to_string()))?;
    }
    node.wait_until("the reload", |node| {
        node.log.logged("reloaded keys and log level").pop()
    })?;
    Ok(())
}
