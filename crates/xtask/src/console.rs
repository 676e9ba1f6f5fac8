//! The browser tests of the web console.

use anyhow::Result;

use crate::repo::{self, command, run};

const PACKAGES: [&str; 3] = [
    "playwright-core@1.64.1",
    "axe-core@4.14.1",
    "socket.io-client@4.8.4",
];

pub(crate) fn run_all() -> Result<()> {
    let folder = repo::target_dir().join("xtask/console");
    std::fs::create_dir_all(&folder)?;
    run(command("npm")
        .args(["install", "--no-audit", "--no-fund", "--prefix"])
        .arg(&folder)
        .args(PACKAGES))?;
    run(command("node")
        .arg(repo::root().join("chaos-tests/console/scenarios.mjs"))
        .arg(repo::release_binary()?)
        .env("NODE_PATH", folder.join("node_modules")))
}
