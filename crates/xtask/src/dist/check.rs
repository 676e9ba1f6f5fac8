//! Installs the packages as a user would, and runs what they hold.

use std::env;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use laneway_rig::{Process, WAIT_MAX};
use tempfile::TempDir;

use super::platform::Os;
use super::{Dist, VERSION, npm, python, system};
use crate::broker::Broker;
use crate::repo::{self, command, say};

/// From an empty folder to a job's result. It should take under a minute, but a busy machine must not fail
/// the check.
const FIRST_JOB_MAX: Duration = Duration::from_secs(300);

/// The starts of the names of variables that a new user's machine would not have.
const HIDDEN_VARIABLES: [&str; 6] = ["CARGO", "RUST", "LANEWAY_", "XTASK_", "PYTHONPATH", "NODE_PATH"];

pub(super) fn run(dist: &Dist, npm_packages: &[PathBuf]) -> Result<()> {
    check_system_packages(dist)?;
    check_python(dist)?;
    check_node(npm_packages)?;
    let tests = Path::new(npm::SOURCES).join("test/launcher.test.mjs");
    repo::run(command("node").args(["--test", "--test-reporter=dot"]).arg(tests))?;
    repo::run(repo::cargo().args(["package", "--quiet", "--locked", "--allow-dirty", "--no-verify"]))
}

/// Without symbols, a backtrace or a profile names no function.
pub(super) fn has_symbols(binary: &Path) -> Result<()> {
    let symbols = repo::output(command("nm").arg(binary))?;
    ensure!(
        symbols.contains("laneway_node"),
        "the packaged binary has no symbols"
    );
    Ok(())
}

fn check_system_packages(dist: &Dist) -> Result<()> {
    let root = dist.work.join("unpacked");
    fs::create_dir_all(&root)?;
    repo::run(
        command("tar")
            .current_dir(&root)
            .arg("-xf")
            .arg(system::archive_path(dist)),
    )?;
    check_console(&root.join(system::name(dist)))?;
    if dist.platform.os == Os::Linux {
        repo::run(
            command("dpkg-deb")
                .arg("--extract")
                .arg(system::debian_path(dist))
                .arg(&root),
        )?;
        check_console(&root.join("usr"))?;
        let config = root.join("etc/laneway/node.toml");
        repo::output(
            command(root.join("usr/bin/laneway"))
                .arg("check-config")
                .arg(config),
        )?;
    }
    Ok(())
}

fn check_console(prefix: &Path) -> Result<()> {
    let broker = Broker::start("dist-check", &prefix.join("bin/laneway"))?;
    let url = format!("{}/console/", broker.url);
    let page =
        repo::output(command("curl").args(["--silent", "--show-error", "--fail", "--location", &url]))?;
    ensure!(page.contains("<html"), "{url} is not a page: {page}");
    Ok(())
}

fn check_python(dist: &Dist) -> Result<()> {
    let project = Project::new()?;
    repo::run(command("python3").args(["-m", "venv"]).arg(project.path("venv")))?;
    let script = |name: &str| project.command(project.path("venv/bin").join(name));
    let pip = |verb: &str| {
        let mut pip = script("pip");
        pip.args([verb, "--quiet", "--disable-pip-version-check"]);
        pip
    };
    // Only the library's dependencies come from the index, so that no package there can stand in for ours.
    let library = dist.out.join(format!("laneway-{VERSION}-py3-none-any.whl"));
    repo::run(pip("download").args(["--dest", "dependencies"]).arg(library))?;
    let install = || {
        let mut pip = pip("install");
        pip.args(["--no-index", "--find-links", "dependencies", "--find-links"])
            .arg(&dist.out);
        pip
    };
    repo::run(install().arg("laneway[server]"))?;
    let job = project.copy_example(python::SOURCES, "python", "job.py")?;
    project.run_first_job("Python", script("laneway"), script("python").arg(job))?;

    let version = repo::output(script("laneway-server").arg("--version"))?;
    ensure!(version.contains(VERSION), "laneway-server printed {version:?}");

    let on_windows = [
        "--platform",
        "win_amd64",
        "--only-binary",
        ":all:",
        "--target",
        "windows",
    ];
    repo::run(install().args(on_windows).arg("laneway-server"))?;
    let mut fallback = script("python");
    let fallback = fallback
        .arg("windows/bin/laneway")
        .env("PYTHONPATH", "windows")
        .output()?;
    let said = String::from_utf8_lossy(&fallback.stderr);
    ensure!(
        fallback.status.code() == Some(1) && said.lines().count() == 1 && said.contains("no binary"),
        "the fallback wheel ended with {}: {said}",
        fallback.status
    );
    Ok(())
}

fn check_node(packages: &[PathBuf]) -> Result<()> {
    let project = Project::new()?;
    let node = repo::output(command("node").args(["--print", "process.execPath"]))?;
    symlink(node.trim(), project.path("bin/node"))?;
    let npm = repo::output(
        command("npm")
            .args(npm::OPTIONS)
            .args(["exec", "--call", "echo $npm_execpath"]),
    )?;
    // Without this file, npm would install into a project further up.
    fs::write(project.path("package.json"), "{}")?;
    let mut install = project.command("node");
    install.arg(npm.trim()).args(npm::OPTIONS);
    repo::output(install.args(["install", "--ignore-scripts"]).args(packages))?;
    let job = project.copy_example(npm::SOURCES, "js", "job.mjs")?;
    let laneway = project.command(project.path("node_modules/.bin/laneway"));
    project.run_first_job("Node", laneway, project.command("node").arg(job))
}

/// An empty folder outside the repository. Its commands have only its `bin` on their PATH, and so no Rust.
struct Project {
    folder: TempDir,
    created: Instant,
}

impl Project {
    fn new() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        fs::create_dir(folder.path().join("bin"))?;
        Ok(Self {
            folder,
            created: Instant::now(),
        })
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.folder.path().join(relative)
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        for (name, _) in env::vars_os() {
            if HIDDEN_VARIABLES
                .iter()
                .any(|start| name.to_string_lossy().starts_with(start))
            {
                command.env_remove(name);
            }
        }
        command.env("PATH", self.path("bin")).current_dir(&self.folder);
        command
    }

    /// Saves the first block in `language` of the README in `sources` as the file `name`.
    fn copy_example(&self, sources: &str, language: &str, name: &str) -> Result<PathBuf> {
        let readme = repo::read(&Path::new(sources).join("README.md"))?;
        let block = readme
            .split("```")
            .find_map(|part| part.strip_prefix(language)?.strip_prefix('\n'));
        let block = block.with_context(|| format!("the README in {sources} has no {language} block"))?;
        super::files::write(self.path(name), block)
    }

    /// Starts the broker, runs the example against it, and stops the broker with SIGTERM.
    fn run_first_job(&self, language: &str, mut laneway: Command, example: &mut Command) -> Result<()> {
        laneway.args(["dev", "--listen", "127.0.0.1:0", "--log-format", "json"]);
        let mut broker = Process::spawn(&mut laneway, &self.path("broker.log"))?;
        example.env("LANEWAY_URL", broker.wait_for_url()?);
        let mut example = Process::spawn(example, &self.path("job.log"))?;
        let status = example.wait_for_exit(FIRST_JOB_MAX)?;
        let (took, printed) = (self.created.elapsed(), example.output.text());
        ensure!(
            status.is_some_and(|status| status.success()) && printed.trim() == "5",
            "the {language} example printed {printed:?} and ended with {status:?}:\n{}",
            example.log.tail()
        );
        say(format_args!(
            "{language}: installed, started the broker and got a job's result in {:.1} s",
            took.as_secs_f64()
        ));
        ensure!(
            took <= FIRST_JOB_MAX,
            "{language} took more than {FIRST_JOB_MAX:?}"
        );
        broker.stop(WAIT_MAX)
    }
}
