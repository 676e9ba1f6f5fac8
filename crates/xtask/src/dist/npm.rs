//! The npm packages: the launcher, the package with one platform's binary, and the library.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::files::{copy, copy_tracked, tar, write};
use super::platform::Os;
use super::{Dist, VERSION};
use crate::repo::{self, command};

pub(super) const SOURCES: &str = "crates/clients/server/npm";
const LIBRARY: &str = "crates/clients/typescript";

pub(super) const OPTIONS: [&str; 5] = [
    "--prefer-offline",
    "--no-audit",
    "--no-fund",
    "--no-update-notifier",
    "--loglevel=error",
];

/// Writes the three packages, and returns their file names.
pub(super) fn write_all(dist: &Dist) -> Result<[String; 3]> {
    let os = match dist.platform.os {
        Os::Linux => "linux",
        Os::Mac => "darwin",
    };
    let name = format!("laneway-server-{os}-{}", dist.platform.cpu.npm);
    let launcher: Value = serde_json::from_str(&repo::read(&Path::new(SOURCES).join("package.json"))?)?;
    ensure!(
        launcher["version"] == VERSION && launcher["optionalDependencies"][&name] == VERSION,
        "set every version in {SOURCES}/package.json to {VERSION}"
    );
    let files = ["laneway", "laneway-server", &name].map(|name| format!("{name}-{VERSION}.tgz"));

    let mut manifest = json!({
        "name": name,
        "version": VERSION,
        "description": format!("The binary of the Laneway message broker for {}", dist.platform.name()),
        "keywords": launcher["keywords"],
        "license": launcher["license"],
        "os": [os],
        "cpu": [dist.platform.cpu.npm],
        // Yarn would otherwise keep the binary in a zip file, from which it cannot run.
        "preferUnplugged": true,
    });
    if dist.platform.os == Os::Linux {
        manifest["libc"] = json!(["glibc"]);
    }
    let root = dist.work.join("npm-platform/package");
    write(root.join("package.json"), format!("{manifest:#}\n"))?;
    let readme = format!(
        "# {name}\n\nThis package holds the Laneway broker's binary for one platform. Install `laneway-server`, which runs it.\n"
    );
    write(root.join("README.md"), readme)?;
    dist.write_licenses(&root)?;
    copy(&dist.binary, root.join("bin/laneway"))?;
    // `npm pack` always compresses at the slowest level.
    tar(&root, &dist.out.join(&files[2]), dist.gzip_level)?;

    let root = dist.work.join("npm-launcher");
    copy_tracked(&repo::root().join(SOURCES), &[], &root)?;
    copy(&repo::root().join("LICENSE"), root.join("LICENSE"))?;
    pack(&root, &dist.out)?;

    let root = dist.work.join("npm-library");
    copy_tracked(&repo::root().join(LIBRARY), &[], &root)?;
    repo::output(npm(&root).args(["ci", "--ignore-scripts"]))?;
    repo::run(npm(&root).args(["run", "--silent", "prepare"]))?;
    // The package is compiled now, and npm would warn the user about this script.
    repo::run(npm(&root).args(["pkg", "delete", "scripts.prepare"]))?;
    pack(&root, &dist.out)?;
    Ok(files)
}

fn pack(root: &Path, out: &Path) -> Result<()> {
    repo::output(npm(root).args(["pack", "--pack-destination"]).arg(out)).map(drop)
}

fn npm(folder: &Path) -> Command {
    let mut npm = command("npm");
    npm.current_dir(folder).args(OPTIONS);
    npm
}
