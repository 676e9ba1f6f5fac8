//! Builds the references of the three client libraries, and fails on a broken link.
//!
//! The tools have folders of their own, because CI tests the libraries at the same time.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::libraries::packages::{PYTHON, TYPESCRIPT, npm};
use crate::repo::{self, command, run, say};
use crate::rustdoc;

const RUSTDOC_FLAGS: &str = "-D rustdoc::broken_intra_doc_links -D rustdoc::private_intra_doc_links";
/// pdoc imports the library, so it needs the library's dependencies too.
const PYTHON_PACKAGES: [&str; 5] = [
    "pdoc==16.0.0",
    "aiohttp",
    "msgspec",
    "typing-extensions",
    "xxhash",
];
const TYPESCRIPT_PACKAGES: [&str; 3] = ["typedoc@0.28.20", "typescript@5.9.3", "@types/node@20.19.0"];

pub(crate) fn folder() -> PathBuf {
    repo::target_dir().join("reference")
}

pub(crate) fn build() -> Result<()> {
    let output = folder();
    if output.exists() {
        fs::remove_dir_all(&output)?;
    }
    fs::create_dir_all(&output)?;
    let tools = repo::target_dir().join("xtask/docs");
    build_python(&tools.join("python"), &output.join("python"))?;
    build_typescript(&tools.join("typescript"), &output.join("typescript"))?;
    let crates = ["laneway-client", "laneway-wire"];
    rustdoc::write(&repo::root(), &crates, RUSTDOC_FLAGS, &output.join("rust"))?;
    for folder in ["python", "typescript", "rust/laneway_client"] {
        say(output.join(folder).join("index.html").display());
    }
    Ok(())
}

fn build_python(packages: &Path, output: &Path) -> Result<()> {
    // In CI the linters have made this environment, which saves installing pip again.
    let venv = repo::target_dir().join("xtask/linters/python");
    if !venv.join("bin/pip").exists() {
        run(command("python3").args(["-m", "venv"]).arg(&venv))?;
    }
    // With `--target`, pip would install everything again each time.
    let installed = packages.join(PYTHON_PACKAGES.join("+"));
    if !installed.exists() {
        run(command(venv.join("bin/pip"))
            .args([
                "install",
                "--quiet",
                "--disable-pip-version-check",
                "--no-compile",
            ])
            .args(["--upgrade", "--target"])
            .arg(packages)
            .args(PYTHON_PACKAGES))?;
        fs::write(installed, "")?;
    }
    run(command(venv.join("bin/python"))
        .current_dir(repo::root().join(PYTHON))
        .env("PYTHONPATH", format!("src:{}", packages.display()))
        .args(["-m", "scripts.reference"])
        .arg(output))
}

fn build_typescript(folder: &Path, output: &Path) -> Result<()> {
    let copy = folder.join("laneway");
    if copy.exists() {
        fs::remove_dir_all(&copy)?;
    }
    fs::create_dir_all(&copy)?;
    run(command("cp")
        .current_dir(repo::root().join(TYPESCRIPT))
        .args(["-R", "src", "package.json", "tsconfig.json", "typedoc.json"])
        .arg(&copy))?;
    run(npm(folder)
        .args(["install", "--prefix"])
        .arg(folder)
        .args(TYPESCRIPT_PACKAGES))?;
    run(command(folder.join("node_modules/.bin/typedoc"))
        .current_dir(copy)
        .arg("--out")
        .arg(output))
}
