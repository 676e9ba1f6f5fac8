//! The published tyo-mq clients against three nodes, with kills.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{run_and_kill, script_of};
use crate::broker::Cluster;
use crate::repo::{self, command, run};

pub(super) const PYTHON_PACKAGE: &str = "tyo-mq-client==0.3.0";
const NPM_VERSION: &str = "0.2.14";
const SCRIPTS: &str = "chaos-tests/clients/tyo";

pub(super) fn run_all(python: &Path, binary: &Path) -> Result<()> {
    let modules = install_npm_client()?;
    let scripts = repo::root().join(SCRIPTS);
    let mut cluster = Cluster::start_with("tyo-clients", binary, 3, |dev| {
        dev.args(["--tyo-listen", "127.0.0.1:0"])
            .env("TYO_MQ_SETTINGS_FILE", scripts.join("settings.json"));
    })?;
    let ports =
        (1..=3).map(|number| port(&cluster.node_file(number)?).context("the node has no tyo-mq port"));
    let ports = ports.collect::<Result<Vec<_>>>()?.join(",");
    let mut javascript = command("node");
    javascript
        .arg(scripts.join("npm_client.mjs"))
        .env("NODE_PATH", modules);
    let others = ["protocol.py", "pypi_client.py"].map(|name| script_of(python, &scripts.join(name)));
    for mut script in [javascript].into_iter().chain(others) {
        script
            .env("TYO_PORTS", &ports)
            .env("LANEWAY", binary)
            .env("PYTHONDONTWRITEBYTECODE", "1");
        run_and_kill(&mut script, &mut cluster)
            .with_context(|| format!("log of the nodes:\n{}", cluster.log()))?;
    }
    Ok(())
}

fn port(node_file: &str) -> Option<String> {
    let line = node_file.lines().find(|line| line.starts_with("tyo.listen"))?;
    Some(line.rsplit_once(':')?.1.trim_end_matches('"').to_owned())
}

/// The package is unpacked, not installed: its bundled server needs native addons and a placeholder package.
fn install_npm_client() -> Result<PathBuf> {
    let folder = repo::target_dir().join("xtask/tyo");
    let package = folder.join("node_modules/tyo-mq");
    if !package.join("index.js").exists() {
        fs::create_dir_all(&folder)?;
        run(command("npm")
            .args([
                "install",
                "--no-audit",
                "--no-fund",
                "socket.io-client@2",
                "--prefix",
            ])
            .arg(&folder))?;
        fs::create_dir_all(&package)?;
        run(command("npm").current_dir(&package).args([
            "pack",
            "--silent",
            &format!("tyo-mq@{NPM_VERSION}"),
        ]))?;
        run(command("tar").current_dir(&package).args([
            "--strip-components=1",
            "-xzf",
            &format!("tyo-mq-{NPM_VERSION}.tgz"),
        ]))?;
    }
    Ok(folder.join("node_modules"))
}
