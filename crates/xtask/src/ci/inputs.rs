//! The files that a step's result depends on, and their hash.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::Deserialize;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::passes;
use crate::repo;

/// What every compilation reads. Every crate's manifest counts too, because cargo unifies their features.
const BUILD_FILES: [&str; 3] = [".cargo/", "Cargo.lock", "rust-toolchain.toml"];

/// A path here stands for all files whose path starts with it. One after a `!` is an exception to the
/// other paths.
#[derive(Clone, Copy)]
pub(crate) enum Inputs<'a> {
    /// The whole tree, except these paths.
    Without(&'a [&'a str]),
    /// The crates that these packages' programs compile, and these paths.
    Programs(&'a [&'a str], &'a [&'a str]),
    /// The crates that this package's tests compile, and these paths.
    Tests(&'a str, &'a [&'a str]),
    /// Each of these.
    All(&'a [Inputs<'a>]),
}

/// The working tree at one moment.
#[derive(Deserialize)]
pub(crate) struct Tree {
    packages: Vec<Package>,
    workspace_root: PathBuf,
    /// The hash of each file, sorted by path.
    #[serde(skip)]
    files: Vec<(String, u64)>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    manifest_path: PathBuf,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    kind: Option<String>,
    path: Option<PathBuf>,
}

impl Tree {
    pub(crate) fn read() -> Result<Self> {
        let metadata = repo::output(repo::cargo().args(["metadata", "--no-deps", "--format-version=1"]))?;
        let mut tree: Self = serde_json::from_str(&metadata)?;
        let list =
            |options: &[&str]| repo::output(repo::command("git").args(["ls-files", "-z"]).args(options));
        // Of the untracked files only sources count, so that what a step leaves behind voids no pass.
        let paths = list(&[])? + &list(&["--others", "--exclude-standard", "*.rs", "*.patch"])?;
        for path in BTreeSet::from_iter(paths.split_terminator('\0')) {
            let file = repo::root().join(path);
            if file.is_file() && path != passes::FILE {
                let is_executable = file.metadata()?.permissions().mode() & 0o100 != 0;
                let hash = xxh3_64(&fs::read(file)?) ^ u64::from(is_executable);
                tree.files.push((path.to_owned(), hash));
            }
        }
        Ok(tree)
    }

    /// The hash of `inputs`, and of the `command` that reads them.
    pub(crate) fn hash(&self, inputs: Inputs, command: &str) -> Result<String> {
        let (crates, paths) = match inputs {
            Inputs::Without(paths) => (BTreeSet::new(), paths),
            Inputs::Programs(packages, paths) => (self.crates(packages, false)?, paths),
            Inputs::Tests(package, paths) => (self.crates(&[package], true)?, paths),
            Inputs::All(all) => {
                return all
                    .iter()
                    .try_fold(command.to_owned(), |hash, inputs| self.hash(*inputs, &hash));
            }
        };
        let is_input = |file: &str| {
            let is_in = |paths: &[&str]| {
                let mut exceptions = paths.iter().filter_map(|path| path.strip_prefix('!'));
                paths.iter().any(|path| file.starts_with(path))
                    && !exceptions.any(|path| file.starts_with(path))
            };
            let mut in_crates = crates.iter().flat_map(|dir| Path::new(file).strip_prefix(dir));
            let is_listed = is_in(paths) || is_in(&BUILD_FILES) || file.ends_with("Cargo.toml");
            match inputs {
                Inputs::Without(_) => !is_in(paths),
                Inputs::Programs(..) => is_listed || in_crates.any(|rest| !rest.starts_with("tests")),
                _ => is_listed || in_crates.next().is_some(),
            }
        };
        let mut hasher = Xxh3::new();
        hasher.update(command.as_bytes());
        for (file, hash) in self.files.iter().filter(|(file, _)| is_input(file)) {
            hasher.update(format!("\0{file}\0{hash}").as_bytes());
        }
        Ok(format!("{:016x}", hasher.digest()))
    }

    /// The folders of these packages, and of all that they depend on in the workspace.
    fn crates(&self, names: &[&str], with_tests: bool) -> Result<BTreeSet<&Path>> {
        let mut folders = BTreeSet::new();
        for name in names {
            let package = self.packages.iter().find(|package| package.name == *name);
            let package = package.with_context(|| format!("the workspace has no package {name}"))?;
            folders.extend(package.manifest_path.strip_prefix(&self.workspace_root)?.parent());
            for Dependency { name, kind, path } in &package.dependencies {
                if path.is_some() && (with_tests || kind.as_deref() != Some("dev")) {
                    folders.extend(self.crates(&[name], false)?);
                }
            }
        }
        Ok(folders)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hash_changes_only_with_an_input() {
        let hash = |inputs, file: &str, content| {
            let package = |name: &str, needs: &[(&str, Option<&str>)]| {
                let need = |(name, kind): &(_, _)| json!({"name": name, "kind": kind, "path": "/r"});
                let needs = Vec::from_iter(needs.iter().map(need));
                json!({"name": name, "manifest_path": format!("/r/{name}/Cargo.toml"), "dependencies": needs})
            };
            let packages = [
                package("sim", &[("node", None), ("rig", Some("dev"))]),
                package("node", &[("core", None), ("seed", Some("dev"))]),
                package("core", &[]),
                package("rig", &[]),
            ];
            let metadata = json!({"packages": packages, "workspace_root": "/r"});
            let mut tree: Tree = serde_json::from_value(metadata).unwrap();
            tree.files.push((file.to_owned(), content));
            tree.hash(inputs, "").unwrap()
        };
        let all = [
            Inputs::Without(&["docs/"]),
            Inputs::Programs(&["sim"], &["driver", "!driver/other"]),
            Inputs::Tests("sim", &[]),
        ];
        for (file, counts) in [
            ("core/src/lib.rs", [true, true, true]),
            ("Cargo.lock", [true, true, true]),
            ("http/Cargo.toml", [true, true, true]),
            ("driver.rs", [true, true, false]),
            ("driver/other.rs", [true, false, false]),
            ("sim/tests/it.rs", [true, false, true]),
            ("rig/src/lib.rs", [true, false, true]),
            ("seed/src/lib.rs", [true, false, false]),
            ("simple/src/lib.rs", [true, false, false]),
            ("docs/testing.md", [false, false, false]),
        ] {
            let differs = all.map(|inputs| hash(inputs, file, 1) != hash(inputs, file, 2));
            assert_eq!(differs, counts, "{file}");
            let both = Inputs::All(&all[1..]);
            assert_eq!(
                hash(both, file, 1) != hash(both, file, 2),
                counts[1] || counts[2],
                "{file}"
            );
        }
    }
}
