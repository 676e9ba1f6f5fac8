//! The release archive and the Debian package.

pub(crate) mod pgo;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::broker::{Broker, scratch};
use crate::licenses;
use crate::repo::{self, command, say};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Each shell, and where Debian looks for its completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/laneway"),
    ("fish", "share/fish/vendor_completions.d/laneway.fish"),
    ("zsh", "share/zsh/vendor-completions/_laneway"),
];

const UNITS: [&str; 2] = ["laneway.service", "laneway-outbox.service"];
const UNIT_DIR: &str = "lib/systemd/system";

#[derive(Args, Debug)]
pub(crate) struct DistArgs {
    /// Also unpack both and run their binaries, and package the published crates.
    #[arg(long)]
    check: bool,
    /// Package a plain release build, which is quicker to build and takes more CPU to run.
    #[arg(long)]
    no_pgo: bool,
    /// The default.
    #[arg(long, hide = true, conflicts_with = "no_pgo")]
    pgo: bool,
}

pub(crate) fn run(args: &DistArgs) -> Result<()> {
    let work = scratch("dist")?;
    let out = repo::target_dir().join("dist");
    fs::create_dir_all(&out)?;
    let name = format!("laneway-{VERSION}-linux-{}", std::env::consts::ARCH);
    let prefix = work.join(&name);
    let binary = if args.no_pgo || (!args.pgo && repo::prebuilt("laneway").is_some()) {
        repo::release_binary()?
    } else {
        pgo::build()?
    };
    install(&binary, &prefix)?;
    let archive = format!("{name}.tar.gz");
    let mut tar = command("tar");
    tar.current_dir(&work)
        .args(["--owner=0", "--group=0", "--mode=a+rX,go-w", "-czf"]);
    repo::run(tar.arg(out.join(&archive)).arg(&name))?;
    let package = debian_package(&prefix, &work, &out)?;
    let sums = repo::output(command("sha256sum").current_dir(&out).args([&archive, &package]))?;
    fs::write(out.join("SHA256SUMS"), sums)?;
    say(format_args!("wrote {archive} and {package} to {}", out.display()));
    if args.check {
        repo::run(
            command("tar")
                .current_dir(&work)
                .arg("-xf")
                .arg(out.join(&archive)),
        )?;
        check_installed(&prefix)?;
        repo::run(
            command("dpkg-deb")
                .arg("--extract")
                .arg(out.join(&package))
                .arg(&work),
        )?;
        check_installed(&work.join("usr"))?;
        let config = work.join("etc/laneway/node.toml");
        repo::output(
            command(work.join("usr/bin/laneway"))
                .arg("check-config")
                .arg(config),
        )?;
        // The cargo on PATH: in CI, $CARGO only starts prebuilt binaries.
        repo::run(command("cargo").args(["package", "--quiet", "--locked", "--allow-dirty", "--no-verify"]))?;
    }
    Ok(fs::remove_dir_all(work)?)
}

/// Lays out what goes under `/usr/local` or `/usr`.
fn install(binary: &Path, prefix: &Path) -> Result<()> {
    fs::create_dir_all(prefix.join("bin"))?;
    repo::run(
        command("strip")
            .args(["--strip-debug", "-o"])
            .arg(prefix.join("bin/laneway"))
            .arg(binary),
    )?;
    for (shell, path) in COMPLETIONS {
        write(
            prefix.join(path),
            repo::output(command(binary).args(["completions", shell]))?,
        )?;
    }
    for name in UNITS {
        let unit = repo::read(&Path::new("cluster-config").join(name))?;
        write(prefix.join(UNIT_DIR).join(name), unit)?;
    }
    let docs = prefix.join("share/doc/laneway");
    write(docs.join("THIRD-PARTY-LICENSES"), licenses::notices()?)?;
    let manual = ["README.md", "CHANGELOG.md", "LICENSE", "docs", "cluster-config"];
    // Tracked files only, so that keys made beside an example are never shipped.
    for path in repo::output(command("git").arg("ls-files").args(manual))?.lines() {
        write(docs.join(path), fs::read(repo::root().join(path))?)?;
    }
    Ok(())
}

/// Moves `prefix` into a package in `out`, and returns the package's file name.
fn debian_package(prefix: &Path, work: &Path, out: &Path) -> Result<String> {
    let root = work.join("debian/laneway");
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

    // dpkg-shlibdeps runs only in a source package.
    write(work.join("debian/control"), "Source: laneway\n")?;
    let libraries = repo::output(
        command("dpkg-shlibdeps")
            .current_dir(work)
            .arg("-O")
            .arg(usr.join("bin/laneway")),
    )?;
    let architecture = repo::output(command("dpkg").arg("--print-architecture"))?;
    let control = source("control")?
        .replace("@VERSION@", VERSION)
        .replace("@ARCHITECTURE@", architecture.trim())
        .replace(
            "@LIBRARIES@",
            libraries.trim().trim_start_matches("shlibs:Depends="),
        );
    write(root.join("DEBIAN/control"), control)?;
    repo::run(command("chmod").args(["-R", "a+rX,go-w"]).arg(&root))?;
    let name = format!("laneway_{VERSION}_{}.deb", architecture.trim());
    let build = ["--root-owner-group", "-Zgzip", "-z6", "--build"];
    repo::output(command("dpkg-deb").args(build).arg(&root).arg(out.join(&name)))?;
    Ok(name)
}

fn check_installed(prefix: &Path) -> Result<()> {
    let broker = Broker::start("dist-check", &prefix.join("bin/laneway"))?;
    let url = format!("{}/console/", broker.url);
    let page =
        repo::output(command("curl").args(["--silent", "--show-error", "--fail", "--location", &url]))?;
    ensure!(page.contains("<html"), "{url} is not a page: {page}");
    Ok(())
}

fn write(path: PathBuf, content: impl AsRef<[u8]>) -> Result<PathBuf> {
    fs::create_dir_all(path.parent().context("a file has no folder")?)?;
    fs::write(&path, content).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}
