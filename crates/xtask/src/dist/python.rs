//! The Python packages: the broker's wheel, its fallback for other platforms, and the library.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde::Deserialize;

use super::files::{copy, write};
use super::platform::{MACOS_VERSION, Os};
use super::{Dist, VERSION};
use crate::repo::{self, command};

pub(super) const SOURCES: &str = "crates/clients/server/python";
const LIBRARY: &str = "crates/clients/python";

const TOOLS: [&str; 4] = [
    "auditwheel==6.8.2",
    "build==1.6.1",
    "hatchling==1.33.0",
    "wheel==0.48.0",
];
pub(crate) const ZIGBUILD: &str = "cargo-zigbuild==0.24.1";

const FALLBACK_SCRIPTS: &str = "[console_scripts]
laneway = laneway_server:main
laneway-server = laneway_server:main
";

/// A virtual environment under the target folder, with the tools that build packages.
pub(super) struct Tools(PathBuf);

impl Tools {
    pub(super) fn install() -> Result<Self> {
        let tools = Self(repo::target_dir().join("xtask/packaging-tools"));
        if !tools.0.join("bin/pip").exists() {
            repo::run(command("python3").args(["-m", "venv"]).arg(&tools.0))
                .context("the wheels need Python 3.10 or later with its venv module")?;
        }
        repo::run(tools.pip_install().args(TOOLS))?;
        Ok(tools)
    }

    /// Installs `cargo-zigbuild` without the zig that it would bring, and returns its path.
    pub(super) fn zigbuild(&self) -> Result<PathBuf> {
        repo::run(self.pip_install().args(["--no-deps", ZIGBUILD]))?;
        Ok(self.0.join("bin/cargo-zigbuild"))
    }

    fn pip_install(&self) -> Command {
        let mut pip = self.module("pip");
        pip.args(["install", "--quiet", "--disable-pip-version-check"]);
        pip
    }

    fn module(&self, name: &str) -> Command {
        let mut python = command(self.0.join("bin/python"));
        python.args(["-m", name]);
        python
    }
}

#[derive(Deserialize)]
struct Audit {
    /// The most widely compatible tag that is true of the wheel.
    overall_tag: String,
}

/// Writes the wheel with the binary. On Linux, returns the `N` of the glibc 2.`N` that auditwheel finds it to
/// need.
pub(super) fn write_server_wheel(dist: &Dist, tools: &Tools) -> Result<Option<u32>> {
    let root = dist.work.join("wheel");
    let scripts = root.join(format!("laneway_server-{VERSION}.data/scripts"));
    copy(&dist.binary, scripts.join("laneway"))?;
    copy(
        &repo::root().join(SOURCES).join("laneway-server"),
        scripts.join("laneway-server"),
    )?;
    let cpu = dist.platform.cpu;
    if dist.platform.os == Os::Mac {
        let tag = format!("macosx_{}_{}", MACOS_VERSION.replace('.', "_"), cpu.mac);
        return pack(dist, tools, &root, &tag).map(|_| None);
    }
    let wheel = pack(dist, tools, &root, &format!("linux_{}", cpu.rust))?;
    let audit = repo::output(tools.module("auditwheel").args(["show", "--json"]).arg(&wheel))?;
    let Audit { overall_tag } = serde_json::from_str(&audit)?;
    let glibc_minor = glibc_minor(&overall_tag)
        .with_context(|| format!("the binary needs libraries that other systems lack: {audit}"))?;
    let retag = ["tags", "--remove", "--platform-tag", &overall_tag];
    repo::output(tools.module("wheel").args(retag).arg(&wheel))?;
    Ok(Some(glibc_minor))
}

/// Writes a wheel for any platform, whose `laneway` only says what to do. Installers prefer one with a
/// binary.
pub(super) fn write_fallback_wheel(dist: &Dist, tools: &Tools) -> Result<()> {
    let root = dist.work.join("fallback-wheel");
    copy(
        &repo::root().join(SOURCES).join("laneway_server.py"),
        root.join("laneway_server.py"),
    )?;
    write(dist_info(&root).join("entry_points.txt"), FALLBACK_SCRIPTS)?;
    pack(dist, tools, &root, "any").map(drop)
}

/// Writes the library's source archive, and from that its wheel.
pub(super) fn write_library(dist: &Dist, tools: &Tools) -> Result<()> {
    let mut build = tools.module("build");
    build.args(["--quiet", "--no-isolation", "--outdir"]);
    repo::output(build.arg(&dist.out).arg(LIBRARY)).map(drop)
}

/// Adds the metadata to the files in `root`, and returns the path of their wheel.
fn pack(dist: &Dist, tools: &Tools, root: &Path, platform: &str) -> Result<PathBuf> {
    let (info, pure) = (dist_info(root), platform == "any");
    let source = |name| repo::read(&Path::new(SOURCES).join(name));
    let mut metadata = source("METADATA")?.replace("@VERSION@", VERSION) + "License-File: LICENSE\n";
    if pure {
        copy(&repo::root().join("LICENSE"), info.join("licenses/LICENSE"))?;
    } else {
        dist.write_licenses(&info.join("licenses"))?;
        metadata += "License-File: THIRD-PARTY-LICENSES\n";
    }
    write(
        info.join("METADATA"),
        format!("{metadata}\n{}", source("README.md")?),
    )?;
    write(
        info.join("WHEEL"),
        format!("Wheel-Version: 1.0\nGenerator: xtask\nRoot-Is-Purelib: {pure}\nTag: py3-none-{platform}\n"),
    )?;
    let mut wheel = tools.module("wheel");
    // With a fixed date, every platform's run writes the same fallback wheel.
    wheel.env("SOURCE_DATE_EPOCH", "1580601600");
    repo::output(wheel.args(["pack", "--dest-dir"]).arg(&dist.out).arg(root))?;
    Ok(dist
        .out
        .join(format!("laneway_server-{VERSION}-py3-none-{platform}.whl")))
}

fn dist_info(root: &Path) -> PathBuf {
    root.join(format!("laneway_server-{VERSION}.dist-info"))
}

fn glibc_minor(tag: &str) -> Option<u32> {
    tag.strip_prefix("manylinux_2_")?.split('_').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_manylinux_tag_names_a_glibc() {
        assert_eq!(glibc_minor("manylinux_2_28_x86_64"), Some(28));
        assert_eq!(glibc_minor("manylinux_2_5_aarch64"), Some(5));
        assert_eq!(glibc_minor("linux_x86_64"), None);
        assert_eq!(glibc_minor("musllinux_1_2_x86_64"), None);
    }
}
