//! Builds and runs the Dockerfile without a container engine or an image registry.
//!
//! Both base images are stood in for by a Debian from `debootstrap`. The Rust one also gets this machine's
//! toolchain.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use laneway_rig::{Process, Signal, WAIT_MAX, free_port};
use serde_json::Value;

use super::{items, output, retry, text};
use crate::repo::{self, run};

const DOCKERFILE: &str = "cluster-config/Dockerfile";

pub(super) fn check(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    let buildah = Buildah(dir);
    buildah.create_base_images()?;
    buildah.build()?;
    buildah.run_broker()
}

/// Keeps its images in this folder.
struct Buildah<'a>(&'a Path);

impl Buildah<'_> {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = repo::command("buildah");
        command.arg("--root").arg(self.0.join("storage"));
        command.arg("--runroot").arg(self.0.join("run"));
        command.args(["--storage-driver", "vfs"]).args(args);
        command.env("BUILDAH_ISOLATION", "chroot");
        command
    }

    fn output(&self, args: &[&str]) -> Result<String> {
        Ok(output(&mut self.command(args))?.trim().to_owned())
    }

    fn create_base_images(&self) -> Result<()> {
        let dockerfile = repo::read(Path::new(DOCKERFILE))?;
        let name_of = |image: &str| {
            let mut words = dockerfile.split_whitespace();
            let name = words.find(|word| word.starts_with(image));
            Ok::<_, anyhow::Error>(format!(
                "docker.io/library/{}",
                name.with_context(|| format!("the Dockerfile has no base image {image}"))?
            ))
        };
        let base = self.output(&["from", "scratch"])?;
        let root = self.output(&["mount", &base])?;
        output(Command::new("debootstrap").args(["--variant=minbase", "bookworm", &root]))?;
        self.output(&["commit", &base, &name_of("debian:")?])?;

        let install = "apt-get install -y --no-install-recommends ca-certificates gcc libc6-dev";
        self.output(&["run", &base, "sh", "-c", install])?;
        let mut config = self.command(&["config"]);
        // Optimizing would take several times as long, and would check nothing more of the Dockerfile.
        for variable in [
            "PATH=/toolchain/bin:/usr/bin:/bin",
            "CARGO_HOME=/cargo",
            "CARGO_NET_OFFLINE=true",
            "CARGO_PROFILE_RELEASE_OPT_LEVEL=0",
        ] {
            config.args(["--env", variable]);
        }
        output(config.arg(&base))?;
        self.output(&["commit", "--rm", &base, &name_of("rust:")?])
            .map(drop)
    }

    fn build(&self) -> Result<()> {
        run(repo::cargo().args(["fetch", "--locked"]))?;
        let toolchain = output(repo::command("rustc").args(["--print", "sysroot"]))?;
        let cargo_home = std::env::var("CARGO_HOME").context("run this task through cargo")?;
        let mut build = self.command(&["build", "--pull-never", "--tag", "laneway", "--file", DOCKERFILE]);
        // Docker finds this file by its name.
        build.args(["--ignorefile", &format!("{DOCKERFILE}.dockerignore")]);
        build.args(["--build-arg", "PGO=0"]);
        build.args(["--volume", &format!("{}:/toolchain:ro", toolchain.trim())]);
        build.args(["--volume", &format!("{cargo_home}/registry:/cargo/registry")]);
        run(build.arg("."))
    }

    /// Runs the image's own command as its own user, but on a loopback port.
    fn run_broker(&self) -> Result<()> {
        let image: Value = serde_json::from_str(&self.output(&["inspect", "--type", "image", "laneway"])?)?;
        let config = &image["OCIv1"]["config"];
        let container = self.output(&["from", "--pull-never", "laneway"])?;
        let address = format!("127.0.0.1:{}", free_port()?);
        let (listen, url) = (
            format!("LANEWAY_LISTEN={address}"),
            format!("LANEWAY_URL=http://{address}"),
        );
        self.output(&["config", "--env", &listen, "--env", &url, &container])?;
        let exec = |line: &str| output(self.command(&["run", &container, "--"]).args(line.split(' ')));
        ensure!(exec("id -u")?.trim() != "0", "the image runs as root");

        let mut last_output = String::new();
        for request in [r#"push orders "kept""#, "pop orders --ack"] {
            let mut serve = self.command(&["run", &container, "--"]);
            serve.args(
                items(&config["Entrypoint"])
                    .chain(items(&config["Cmd"]))
                    .map(text),
            );
            let mut broker = Process::spawn(serve.arg("--until-input-ends"), &self.0.join("broker.log"))?;
            retry(|| exec("laneway ctl ready"))?;
            last_output = exec(&format!("laneway ctl {request}"))?;
            // buildah turns this into a SIGKILL for the broker.
            broker.signal(Signal::TERM)?;
            broker.wait_for_exit(WAIT_MAX)?.context("buildah did not stop")?;
        }
        ensure!(last_output.contains("kept"), "the message is lost: {last_output}");
        Ok(())
    }
}
