//! The packages that install the broker for a whole system: the archive and the Debian package.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::files::{copy, copy_tracked, write};
use super::platform::Os;
use super::{Dist, VERSION};
use crate::repo::{self, command, say};

/// Each shell, and where Debian looks for its completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/laneway"),
    ("fish", "share/fish/vendor_completions.d/laneway.fish"),
    ("zsh", "share/zsh/vendor-completions/_laneway"),
];

const UNITS: [&str; 2] = ["laneway.service", "laneway-outbox.service"];
const UNIT_DIR: &str = "lib/systemd/system";

/// Lays out what goes under `/usr/local` or `/usr`, and returns that folder.
pub(super) fn lay_out(dist: &Dist) -> Result<PathBuf> {
    let prefix = dist.work.join(name(dist));
    copy(&dist.binary, prefix.join("bin/laneway"))?;
    if dist.platform.native {
        for (shell, path) in COMPLETIONS {
            let script = repo::output(command(&dist.binary).args(["completions", shell]))?;
            write(prefix.join(path), script)?;
        }
    } else {
        say("leaving out shell completions, because this machine cannot run the binary that writes them");
    }
    if dist.platform.os == Os::Linux {
        for name in UNITS {
            let unit = repo::read(&Path::new("cluster-config").join(name))?;
            write(prefix.join(UNIT_DIR).join(name), unit)?;
        }
    }
    let docs = prefix.join("share/doc/laneway");
    dist.write_licenses(&docs)?;
    let manual = ["README.md", "CHANGELOG.md", "docs", "cluster-config"];
    copy_tracked(&repo::root(), &manual, &docs)?;
    Ok(prefix)
}

/// The name of the folder in the archive.
pub(super) fn name(dist: &Dist) -> String {
    format!("laneway-{VERSION}-{}", dist.platform.name())
}

pub(super) fn archive_path(dist: &Dist) -> PathBuf {
    dist.out.join(format!("{}.tar.gz", name(dist)))
}

pub(super) fn debian_path(dist: &Dist) -> PathBuf {
    dist.out
        .join(format!("laneway_{VERSION}_{}.deb", dist.platform.cpu.debian))
}

/// Moves `prefix` into the Debian package. The binary needs glibc 2.`glibc_minor`.
pub(super) fn write_debian_package(dist: &Dist, prefix: &Path, glibc_minor: u32) -> Result<()> {
    let root = dist.work.join("debian/laneway");
    let source = |name: &str| repo::read(&Path::new("cluster-config/debian").join(name));
    for name in ["postinst", "prerm", "postrm"] {
        let script = write(root.join("DEBIAN").join(name), source(name)?)?;
        fs::set_permissions(script, fs::Permissions::from_mode(0o755))?;
    }
    let mut conffiles = String::new();
    for name in ["cluster.toml", "node.toml"] {
        write(root.join("etc/laneway").join(name), source(name)?)?;
        conffiles += &format!("/etc/laneway/{name}\n");
    }
    write(root.join("DEBIAN/conffiles"), conffiles)?;
    let usr = root.join("usr");
    fs::rename(prefix, &usr)?;
    for path in UNITS.map(|name| usr.join(UNIT_DIR).join(name)) {
        let unit = fs::read_to_string(&path)?;
        let (_manual_steps, unit) = unit.split_at(unit.find("[Unit]").context("the unit has no [Unit]")?);
        write(path, unit.replace("/usr/local/", "/usr/"))?;
    }
    fs::copy(
        repo::root().join("LICENSE"),
        usr.join("share/doc/laneway/copyright"),
    )?;

    let control = source("control")?
        .replace("@VERSION@", VERSION)
        .replace("@ARCHITECTURE@", dist.platform.cpu.debian)
        .replace("@LIBRARIES@", &format!("libc6 (>= 2.{glibc_minor})"));
    write(root.join("DEBIAN/control"), control)?;
    repo::run(command("chmod").args(["-R", "a+rX,go-w"]).arg(&root))?;
    let level = format!("-z{}", dist.gzip_level);
    let build = ["--root-owner-group", "-Zgzip", &level, "--build"];
    repo::output(command("dpkg-deb").args(build).arg(&root).arg(debian_path(dist))).map(drop)
}
