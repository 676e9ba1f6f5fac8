//! The files that a step's result depends on, and their hash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::passes;
use crate::repo;

/// What every compilation reads. Every crate's manifest counts too, because cargo unifies their features.
const BUILD_FILES: [&str; 3] = [".cargo/", "Cargo.lock", "rust-toolchain.toml"];

/// What starts every task.
const TASK_RUNNER: [&str; 4] = [
    "crates/xtask/scripts/",
    "crates/xtask/src/ci.rs",
    "crates/xtask/src/ci/build.rs",
    "crates/xtask/src/main.rs",
];
const TASKS: &str = "crates/xtask/src/";

/// The only file of a crate's unit tests that the tests of another crate compile.
pub(crate) const SHARED_TEST: &str = "crates/laneway-tyo/src/tests/socket.rs";

/// Whether only `cfg(test)` compiles this file, which `tidy` checks.
pub(crate) fn is_unit_test(file: &str) -> bool {
    file.split_once("/src/").is_some_and(|(_, rest)| {
        let is_tests = |part| matches!(part, "tests" | "tests.rs");
        Path::new(rest).extension().is_some_and(|it| it == "rs") && rest.split('/').any(is_tests)
    })
}

/// A path here stands for all files whose path starts with it. One after a `!` is an exception to the
/// other paths, and to the crates of programs.
#[derive(Clone, Copy)]
pub(crate) enum Inputs<'a> {
    /// The whole tree, except these paths.
    Without(&'a [&'a str]),
    /// The crates that these packages' programs compile, and these paths.
    Programs(&'a [&'a str], &'a [&'a str]),
    /// The crates that this package's tests compile, and these paths.
    Tests(&'a str, &'a [&'a str]),
    /// The same, without the code of its integration tests.
    UnitTests(&'a str, &'a [&'a str]),
    /// This module of xtask, and the modules that it imports.
    Task(&'a str),
    /// Each of these.
    All(&'a [Inputs<'a>]),
}

/// The working tree at one moment.
#[derive(Clone, Deserialize)]
pub(crate) struct Tree {
    packages: Vec<Package>,
    workspace_root: PathBuf,
    /// The hash of each file, sorted by path.
    #[serde(skip)]
    files: Vec<(String, u64)>,
    /// The words after `crate::` in each module of xtask.
    #[serde(skip)]
    task_imports: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Clone, Deserialize)]
struct Package {
    name: String,
    manifest_path: PathBuf,
    dependencies: Vec<Dependency>,
}

#[derive(Clone, Deserialize)]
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
                let content = fs::read(file)?;
                let hash = xxh3_64(&content) ^ u64::from(is_executable);
                tree.files.push((path.to_owned(), hash));
                if let Some(task) = task_of(path) {
                    let imports = tree.task_imports.entry(task.to_owned()).or_default();
                    imports.extend(imported_modules(&String::from_utf8_lossy(&content)));
                }
            }
        }
        Ok(tree)
    }

    /// Only the file `path` or the files in that folder, before and after an edit of each.
    pub(super) fn around_edit(&self, path: &Path) -> Result<[Self; 2]> {
        let mut before = self.clone();
        before.files.retain(|(file, _)| Path::new(file).starts_with(path));
        ensure!(
            !before.files.is_empty(),
            "git tracks no file at {}",
            path.display()
        );
        let mut after = before.clone();
        after.files.iter_mut().for_each(|(_, hash)| *hash ^= 1);
        Ok([before, after])
    }

    /// The hash of `inputs`, and of the `command` that reads them.
    pub(crate) fn hash(&self, inputs: Inputs, command: &str) -> Result<String> {
        let is_input: Box<dyn Fn(&str) -> bool> = match inputs {
            Inputs::Without(paths) => Box::new(|file| !is_among(file, paths)),
            Inputs::Programs(packages, paths) => {
                let crates = self.crates(packages, false)?;
                Box::new(move |file| {
                    let is_compiled = within(file, &crates).is_some_and(|rest| !rest.starts_with("tests"));
                    let is_compiled = is_compiled && !is_unit_test(file) && !is_excepted(file, paths);
                    is_compiled || is_among(file, paths) || is_build_file(file)
                })
            }
            Inputs::Tests(package, paths) | Inputs::UnitTests(package, paths) => {
                let is_whole = matches!(inputs, Inputs::Tests(..));
                let (own, crates) = (self.folder(package)?, self.crates(&[package], true)?);
                Box::new(move |file| {
                    // Tests read the data of other crates' tests, such as keys and golden files.
                    let is_test_code = |rest: &Path| {
                        let is_rust = rest.extension().is_some_and(|it| it == "rs");
                        is_rust && rest.starts_with("tests") || is_unit_test(file) && file != SHARED_TEST
                    };
                    within(file, &crates).is_some_and(|rest| !is_test_code(rest))
                        || Path::new(file).starts_with(own) && (is_whole || is_unit_test(file))
                        || is_among(file, paths)
                        || is_build_file(file)
                })
            }
            Inputs::Task(task) => {
                let tasks = self.tasks(task)?;
                Box::new(move |file| {
                    task_of(file).is_some_and(|it| tasks.contains(it)) || is_among(file, &TASK_RUNNER)
                })
            }
            Inputs::All(all) => {
                return all
                    .iter()
                    .try_fold(command.to_owned(), |hash, inputs| self.hash(*inputs, &hash));
            }
        };
        let mut hasher = Xxh3::new();
        hasher.update(command.as_bytes());
        for (file, hash) in self.files.iter().filter(|(file, _)| is_input(file)) {
            hasher.update(format!("\0{file}\0{hash}").as_bytes());
        }
        Ok(format!("{:016x}", hasher.digest()))
    }

    /// Leaves out `ci`, which imports other tasks only to plan them. [`TASK_RUNNER`] has what runs a step.
    fn tasks<'a>(&'a self, task: &'a str) -> Result<BTreeSet<&'a str>> {
        ensure!(self.task_imports.contains_key(task), "xtask has no module {task}");
        let (mut found, mut pending) = (BTreeSet::new(), vec![task]);
        while let Some(task) = pending.pop() {
            if task != "ci" && found.insert(task) {
                pending.extend(
                    self.task_imports
                        .get(task)
                        .into_iter()
                        .flatten()
                        .map(String::as_str),
                );
            }
        }
        Ok(found)
    }

    fn package(&self, name: &str) -> Result<&Package> {
        let package = self.packages.iter().find(|package| package.name == name);
        package.with_context(|| format!("the workspace has no package {name}"))
    }

    fn folder(&self, package: &str) -> Result<&Path> {
        let manifest = &self.package(package)?.manifest_path;
        let folder = manifest.strip_prefix(&self.workspace_root)?.parent();
        folder.context("a manifest is in a folder")
    }

    /// The folders of these packages, and of all that they depend on in the workspace.
    fn crates(&self, names: &[&str], with_tests: bool) -> Result<BTreeSet<&Path>> {
        let mut folders = BTreeSet::new();
        for name in names {
            folders.insert(self.folder(name)?);
            for Dependency { name, kind, path } in &self.package(name)?.dependencies {
                if path.is_some() && (with_tests || kind.as_deref() != Some("dev")) {
                    folders.extend(self.crates(&[name], false)?);
                }
            }
        }
        Ok(folders)
    }
}

fn is_among(file: &str, paths: &[&str]) -> bool {
    paths.iter().any(|path| file.starts_with(path)) && !is_excepted(file, paths)
}

fn is_excepted(file: &str, paths: &[&str]) -> bool {
    let mut exceptions = paths.iter().filter_map(|path| path.strip_prefix('!'));
    exceptions.any(|path| file.starts_with(path))
}

fn is_build_file(file: &str) -> bool {
    is_among(file, &BUILD_FILES) || file.ends_with("Cargo.toml")
}

/// The file's path within its crate, if that is one of `crates`.
fn within<'a>(file: &'a str, crates: &BTreeSet<&Path>) -> Option<&'a Path> {
    crates
        .iter()
        .find_map(|folder| Path::new(file).strip_prefix(folder).ok())
}

/// The top-level module of xtask that the file belongs to.
fn task_of(file: &str) -> Option<&str> {
    file.strip_prefix(TASKS)?.split(['/', '.']).next()
}

/// The word after each `crate::`, or every word in its braces. A surplus word costs at most a needless run.
fn imported_modules(source: &str) -> impl Iterator<Item = String> {
    source.split("crate::").skip(1).flat_map(|rest| {
        let (path, count) = match rest.strip_prefix('{') {
            Some(group) => (group.split(';').next().unwrap_or(group), usize::MAX),
            None => (rest, 1),
        };
        let words = path.split(|it: char| !it.is_alphanumeric() && it != '_');
        words.take(count).map(str::to_owned)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn imports_are_found_in_paths_and_in_groups() {
        let source = "use crate::{docs, repo::{self, say}};\nfn f() { crate::sim::flags(other) }";
        let found = BTreeSet::from_iter(imported_modules(source));
        assert!(["docs", "repo", "sim"].iter().all(|it| found.contains(*it)));
        assert!(!found.contains("flags") && !found.contains("other"));
    }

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
            ("sim/src/tests.rs", [true, false, true]),
            ("core/src/queue/tests/order.rs", [true, false, false]),
            ("core/src/tests/cases.json", [true, true, true]),
            ("core/tests/it.rs", [true, false, false]),
            ("core/tests/golden/row.bin", [true, false, true]),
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
