//! The Python and TypeScript packages: their own checks, and installations as a user would make them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use super::cluster::without_settings;
use super::subject::Agent;
use super::{Language, side_by_side};
use crate::broker::Broker;
use crate::repo::{self, run, say};

pub(crate) const PYTHON: &str = "crates/clients/python";
pub(crate) const TYPESCRIPT: &str = "crates/clients/typescript";
pub(crate) const AGENTS: &str = "chaos-tests/clients/libraries";

const BENCHMARK: &str = "chaos-tests/clients/first_job";
const LONG_JOBS: &str = "chaos-tests/clients/long_jobs/scenario.py";
const DJANGO_PYTHONS: [&str; 3] = ["python3.12", "python3.13", "python3.14"];
/// The oldest supported Celery and the one that most applications pin, each with its kombu. The newest is in
/// `requirements-dev.txt`.
const OLDER_CELERY: [(&str, &str); 2] = [("5.3.0", "5.3.0"), ("5.6.3", "5.6.2")];
/// The variable with the path of Node 24, which `.ci/run` sets.
const NODE_24: &str = "NODE_24";
pub(crate) const PIP_INSTALL: [&str; 3] = ["install", "--quiet", "--disable-pip-version-check"];
const NPM_OPTIONS: [&str; 5] = [
    "--prefer-offline",
    "--no-audit",
    "--no-fund",
    "--no-update-notifier",
    "--loglevel=error",
];

/// Builds the libraries from the working tree, and returns their agents.
pub(super) fn install(languages: &[Language]) -> Result<Vec<Agent>> {
    fs::create_dir_all(folder())?;
    let has_typescript = languages.contains(&Language::Typescript);
    side_by_side(
        has_python(languages).then_some(install_python),
        has_typescript.then_some(install_typescript),
    )?;
    let agent = |&language: &Language| {
        let python_agent = repo::root().join(AGENTS).join("agent.py").into();
        let (program, args) = match language {
            Language::Rust => (build_rust_agent()?, vec![]),
            Language::Python => (python(), vec![python_agent]),
            Language::PythonSync => (python(), vec![python_agent, "--sync".into()]),
            Language::Typescript => ("node".into(), vec![typescript_agent().into()]),
        };
        Ok(Agent {
            language,
            program,
            args,
        })
    };
    languages.iter().map(agent).collect()
}

/// Needs [`install`]. The packages are checked side by side, because their tests mostly wait for leases and
/// delays. It leaves out the test files that have one of the words `without` in their names.
pub(super) fn check(languages: &[Language], binary: &Path, without: &[String]) -> Result<()> {
    let has_typescript = languages.contains(&Language::Typescript);
    side_by_side(
        has_python(languages).then_some(|| check_python(binary, without)),
        has_typescript.then_some(|| check_typescript(binary, without)),
    )
}

/// Runs the agents, boto3, Celery and the history checker's workload under the faults of `laneway dev`.
pub(super) fn check_under_faults(agents: &[Agent], binary: &Path) -> Result<()> {
    install_python()?;
    run(python_module("pip").args(PIP_INSTALL).arg("boto3==1.45.8"))?;
    run_with_agents("tests/slow_faults.py", agents, binary)?;
    let chaos = repo::chaos_binary()?;
    run(Command::new(chaos).args(["injected", "--binary"]).arg(binary))
}

pub(super) fn check_rotations(agents: &[Agent], binary: &Path) -> Result<()> {
    install_python()?;
    run_with_agents("tests/slow_rotations.py", agents, binary)
}

pub(super) fn check_workers(binary: &Path) -> Result<()> {
    install_python()?;
    run(python_module("pytest")
        .args(["--quiet", "-p", "no:cacheprovider", "-rP", "--numprocesses", "2"])
        .arg("tests/slow_workers.py")
        .env("LANEWAY_BINARY", binary))?;
    run(without_settings(&python())
        .arg(repo::root().join(LONG_JOBS))
        .arg(binary))
}

pub(super) fn check_any_language(binary: &Path) -> Result<()> {
    install_python()?;
    run(python_module("pytest")
        .args(["--quiet", "-p", "no:cacheprovider", "-rP"])
        .arg("tests/slow_any_language.py")
        .env("LANEWAY_BINARY", binary))
}

fn run_with_agents(tests: &str, agents: &[Agent], binary: &Path) -> Result<()> {
    let command = |agent: &Agent| {
        let args = agent.args.iter().map(|arg| arg.to_string_lossy());
        let words: Vec<_> = [agent.program.to_string_lossy()]
            .into_iter()
            .chain(args)
            .collect();
        let language = agent.language.to_possible_value().expect("none is skipped");
        (language.get_name().to_owned(), serde_json::json!(words))
    };
    let commands: serde_json::Value = agents.iter().map(command).collect();
    run(python_module("pytest")
        .args(["--quiet", "-p", "no:cacheprovider", tests])
        .env("FAULT_AGENTS", commands.to_string())
        .env("LANEWAY_BINARY", binary))
}

pub(super) fn generate(binary: &Path) -> Result<()> {
    fs::create_dir_all(folder())?;
    install_python()?;
    run(npm(&repo::root().join(TYPESCRIPT)).args(["ci", "--ignore-scripts"]))?;
    run_generator(python_module("scripts.generate"), binary, &[])?;
    run_generator(typescript_generator(), binary, &[])
}

/// With the option `--check`, a generator fails if its files are stale.
fn run_generator(mut generator: Command, binary: &Path, options: &[&str]) -> Result<()> {
    let broker = Broker::start("wire-types", binary)?;
    run(generator.arg(&broker.url).args(options))
}

fn typescript_generator() -> Command {
    let mut command = repo::command("node");
    command.arg(repo::root().join(TYPESCRIPT).join("scripts/generate.mjs"));
    command
}

fn build_rust_agent() -> Result<PathBuf> {
    run(repo::cargo().args([
        "build",
        "--release",
        "--package",
        "laneway-client",
        "--example",
        "agent",
    ]))
    .context("cannot build the Rust agent")?;
    let built = || repo::target_dir().join("release/examples/agent");
    Ok(repo::prebuilt("examples/agent").unwrap_or_else(built))
}

pub(crate) fn install_python() -> Result<()> {
    if !python().exists() {
        run(Command::new("python3")
            .args(["-m", "venv"])
            .arg(folder().join("python")))
        .context("python3 with its venv module is needed")?;
    }
    let packages = ["--requirement", "requirements-dev.txt", "--editable", "."];
    run(python_module("pip").args(PIP_INSTALL).args(packages))?;
    // pip compiles no editable package. With PYTHONDONTWRITEBYTECODE, each process of the tests would.
    run(python_module("compileall").args(["-q", "src"]))
}

/// Returns a Python with Django 6 and `package`, or nothing if the path has no interpreter that is new
/// enough. The tests of the Django project are then skipped, or fail if `REQUIRE_DJANGO` is set.
pub(crate) fn install_django(package: &Path, environment: &Path) -> Result<Option<PathBuf>> {
    let python = environment.join("bin/python");
    let creates_it = |interpreter: &str| {
        let mut command = Command::new(interpreter);
        command.args(["-m", "venv", "--without-pip"]).arg(environment);
        command.output().is_ok_and(|output| output.status.success())
    };
    if !python.exists() && !DJANGO_PYTHONS.into_iter().any(creates_it) {
        say(format_args!("Python: Django 6 needs python3.12 or later"));
        return Ok(None);
    }
    run(python_module("pip")
        .current_dir(package)
        .arg("--python")
        .arg(&python)
        .args(PIP_INSTALL)
        .args(["--requirement", "requirements-django.txt", "--editable", "."]))?;
    Ok(Some(python))
}

/// Needs [`install_python`].
pub(crate) fn pytest(binary: &Path) -> Result<Command> {
    let mut pytest = python_module("pytest");
    if let Some(python) = install_django(&repo::root().join(PYTHON), &folder().join("django"))? {
        pytest.env("DJANGO_PYTHON", python);
    }
    // Each process starts its own broker. A file stays in one process, so that its fixtures start once.
    pytest
        .args(["--quiet", "-p", "no:cacheprovider"])
        .args(["--numprocesses", "3", "--dist", "loadfile"])
        .env("LANEWAY_BINARY", binary);
    Ok(pytest)
}

fn check_python(binary: &Path, without: &[String]) -> Result<()> {
    run_generator(python_module("scripts.generate"), binary, &["--check"])?;
    let agent = repo::root().join(AGENTS).join("agent.py");
    let programs = [agent, repo::root().join(BENCHMARK)];
    let options = ["--no-cache", "--config", "pyproject.toml", "."];
    run(python_module("ruff").arg("check").args(options).args(&programs))?;
    run(python_module("ruff")
        .args(["format", "--check"])
        .args(options)
        .args(&programs))?;
    run(python_module("mypy")
        .args(["--strict", "--cache-dir"])
        .arg(folder().join("mypy"))
        .args(&programs)
        .args(["src", "examples", "scripts", "tests/typed_program.py"]))?;
    run(pytest(binary)?.args(test_files(PYTHON, "tests/test_", ".py", without)?))?;

    // This builds the wheel from the source archive, and so checks both.
    let archives = tempfile::tempdir()?;
    repo::output(
        python_module("build")
            .args(["--no-isolation", "--outdir"])
            .arg(archives.path()),
    )?;
    let wheel = find(archives.path(), "whl")?.display().to_string();
    for source in [wheel, format!("{}#subdirectory={PYTHON}", git_url(&repo::root()))] {
        let project = tempfile::tempdir()?;
        let python = project.path().join("bin/python");
        run(Command::new("python3")
            .args(["-m", "venv", "--without-pip"])
            .arg(project.path()))?;
        run(python_module("pip")
            .arg("--python")
            .arg(&python)
            .args(PIP_INSTALL)
            .args(["--no-compile", &source]))?;
        run_example(
            binary,
            &python,
            &format!("{PYTHON}/examples/orders.py"),
            project.path(),
        )?;
        say(format_args!("Python: the example runs after installing {source}"));
    }
    Ok(())
}

pub(super) fn check_older_celery(binary: &Path) -> Result<()> {
    install_python()?;
    let [oldest, pinned] = OLDER_CELERY.map(|(celery, kombu)| move || check_celery(binary, celery, kombu));
    side_by_side(Some(oldest), Some(pinned))
}

/// Runs the tests marked `each_celery`, with these releases ahead of the installed ones on Python's path.
fn check_celery(binary: &Path, celery: &str, kombu: &str) -> Result<()> {
    let packages = folder().join(format!("celery-{celery}-kombu-{kombu}"));
    if !packages.join("celery").exists() {
        run(python_module("pip")
            .args(PIP_INSTALL)
            .args(["--no-deps", "--target"])
            .arg(&packages)
            .args([format!("celery=={celery}"), format!("kombu=={kombu}")]))?;
    }
    run(python_module("pytest")
        .args(["--quiet", "-p", "no:cacheprovider", "-m", "each_celery"])
        .args(["-o", "python_files=test_celery*.py"])
        .env("PYTHONPATH", packages)
        .env("LANEWAY_BINARY", binary))
    .with_context(|| format!("with Celery {celery}"))
}

fn install_typescript() -> Result<()> {
    let (package, project) = (repo::root().join(TYPESCRIPT), folder().join("typescript"));
    if project.exists() {
        fs::remove_dir_all(&project)?;
    }
    fs::create_dir_all(&project)?;
    // `npm pack` compiles the package, so `npm ci` need not.
    run(npm(&package).args(["ci", "--ignore-scripts"]))?;
    repo::output(npm(&package).args(["pack", "--pack-destination"]).arg(&project))?;
    npm_install(&project, &find(&project, "tgz")?.display().to_string())?;
    fs::copy(repo::root().join(AGENTS).join("agent.mjs"), typescript_agent())?;
    Ok(())
}

/// The agent is beside the installed package, so that it imports that one.
fn typescript_agent() -> PathBuf {
    folder().join("typescript/agent.mjs")
}

fn check_typescript(binary: &Path, without: &[String]) -> Result<()> {
    let other_checks = || {
        run_generator(typescript_generator(), binary, &["--check"])?;
        // `npm pack` has compiled the package. Compiling again would rewrite files that the tests load.
        run(npm(&repo::root().join(TYPESCRIPT)).args(["run", "lint", "--ignore-scripts"]))?;
        check_typescript_installations(binary)
    };
    // The tests mostly wait, and take longer than all other checks together.
    let tests = || test_typescript(Path::new("node"), binary, without);
    side_by_side(Some(tests), Some(other_checks))
}

fn check_typescript_installations(binary: &Path) -> Result<()> {
    let archive = find(&folder().join("typescript"), "tgz")?.display().to_string();
    let repository = tempfile::tempdir()?;
    for source in [archive, typescript_branch(repository.path())?] {
        let project = tempfile::tempdir()?;
        npm_install(project.path(), &source)?;
        let example = format!("{TYPESCRIPT}/examples/orders.mjs");
        run_example(binary, Path::new("node"), &example, project.path())?;
        say(format_args!(
            "TypeScript: the example runs after installing {source}"
        ));
    }
    Ok(())
}

pub(super) fn check_node_24(binary: &Path) -> Result<()> {
    let node = std::env::var_os(NODE_24).context("set NODE_24 to the path of Node 24's `node`")?;
    install_typescript()?;
    test_typescript(Path::new(&node), binary, &[])
}

fn test_typescript(node: &Path, binary: &Path, without: &[String]) -> Result<()> {
    run(without_settings(node)
        .args(["--test", "--test-concurrency=1"])
        .args(test_files(TYPESCRIPT, "test/", ".test.mjs", without)?)
        .current_dir(repo::root().join(TYPESCRIPT))
        .env("LANEWAY_BINARY", binary))
}

/// The paths within `package` that have this start and end, and none of the words `without` between them.
fn test_files(package: &str, start: &str, end: &str, without: &[String]) -> Result<Vec<String>> {
    let is_chosen = |path: &&str| {
        let name = path.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
        name.is_some_and(|name| !without.iter().any(|word| name.contains(word)))
    };
    let files = repo::all_files()?;
    let paths = files
        .iter()
        .filter_map(|path| path.strip_prefix(package).ok()?.to_str());
    let chosen = Vec::from_iter(paths.filter(is_chosen).map(str::to_owned));
    // Without a file, both runners would look for tests on their own.
    ensure!(!chosen.is_empty(), "no test of {package} is left");
    Ok(chosen)
}

/// Runs a copy of an example in `project`, against a new broker.
fn run_example(binary: &Path, interpreter: &Path, example: &str, project: &Path) -> Result<()> {
    let example = repo::root().join(example);
    let copy = project.join(example.file_name().expect("it is a file"));
    fs::copy(&example, &copy)?;
    let broker = Broker::start("library-example", binary)?;
    let mut command = without_settings(Path::new("timeout"));
    command.arg("120").arg(interpreter).arg(copy).current_dir(project);
    let output = repo::output(command.env("LANEWAY_URL", &broker.url))?;
    ensure!(
        output.contains("customer"),
        "the example handled no order: {output:?}"
    );
    Ok(())
}

/// npm cannot install from a subfolder. As the manual does, this makes a branch of the package's folder, in a
/// clone.
fn typescript_branch(clone: &Path) -> Result<String> {
    run(repo::command("git")
        .args(["clone", "--quiet", "--bare", "--shared", "."])
        .arg(clone))?;
    let git = |args: &[&str]| {
        let identity = ["-c", "user.name=xtask", "-c", "user.email=xtask@localhost"];
        repo::output(
            repo::command("git")
                .arg("--git-dir")
                .arg(clone)
                .args(identity)
                .args(args),
        )
    };
    let commit = git(&[
        "commit-tree",
        "-m",
        "TypeScript client",
        &format!("HEAD:{TYPESCRIPT}"),
    ])?;
    git(&["branch", "--force", "typescript", commit.trim()])?;
    Ok(format!("{}#typescript", git_url(clone)))
}

/// Installs from the last commit, not from the working tree.
fn git_url(repository: &Path) -> String {
    format!("git+file://{}", repository.display())
}

fn has_python(languages: &[Language]) -> bool {
    languages.contains(&Language::Python) || languages.contains(&Language::PythonSync)
}

fn folder() -> PathBuf {
    repo::target_dir().join("xtask/libraries")
}

fn python() -> PathBuf {
    folder().join("python/bin/python")
}

pub(crate) fn python_module(module: &str) -> Command {
    let mut command = without_settings(&python());
    command
        .current_dir(repo::root().join(PYTHON))
        .args(["-m", module]);
    command
}

pub(crate) fn npm(folder: &Path) -> Command {
    let mut command = without_settings(Path::new("npm"));
    command.current_dir(folder).args(NPM_OPTIONS);
    command
}

fn npm_install(project: &Path, source: &str) -> Result<()> {
    // Without this file, npm would install into a project further up.
    fs::write(project.join("package.json"), "{}")?;
    run(npm(project).args(["install", source]))
}

fn find(folder: &Path, extension: &str) -> Result<PathBuf> {
    let mut paths = fs::read_dir(folder)?.flatten().map(|entry| entry.path());
    let found = paths.find(|path| path.extension().is_some_and(|found| found == extension));
    found.with_context(|| format!("no .{extension} file in {}", folder.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_leaves_out_only_the_test_files_that_have_it_in_their_names() {
        let files = |word: &str| test_files(PYTHON, "tests/test_", ".py", &[word.to_owned()]);
        let (all, rest) = (files("tests").unwrap(), files("celery").unwrap());
        assert!(all.contains(&"tests/test_celery_urls.py".to_owned()));
        assert!(rest.contains(&"tests/test_worker.py".to_owned()));
        assert!(rest.iter().eq(all.iter().filter(|path| !path.contains("celery"))));
        assert!(files("").is_err());
    }
}
