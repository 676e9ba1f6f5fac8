//! The files that the release workflow built: one folder for each job, with that job's `SHA256SUMS`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use crate::repo;

// In these names, `@` is the version and `*` is any text. A package comes after those that it depends on.
const PYTHON: [&str; 7] = [
    "laneway_server-@-py3-none-manylinux*_x86_64.whl",
    "laneway_server-@-py3-none-manylinux*_aarch64.whl",
    "laneway_server-@-py3-none-macosx*_x86_64.whl",
    "laneway_server-@-py3-none-macosx*_arm64.whl",
    // It has no binary, so an installer must never find it alone.
    "laneway_server-@-py3-none-any.whl",
    "laneway-@-py3-none-any.whl",
    "laneway-@.tar.gz",
];
const NPM: [&str; 6] = [
    "laneway-server-linux-x64-@.tgz",
    "laneway-server-linux-arm64-@.tgz",
    "laneway-server-darwin-x64-@.tgz",
    "laneway-server-darwin-arm64-@.tgz",
    "laneway-server-@.tgz",
    "laneway-@.tgz",
];
const DOWNLOADS: [&str; 7] = [
    "laneway-@-linux-x86_64.tar.gz",
    "laneway-@-linux-aarch64.tar.gz",
    "laneway-@-macos-x86_64.tar.gz",
    "laneway-@-macos-aarch64.tar.gz",
    "laneway_@_amd64.deb",
    "laneway_@_arm64.deb",
    "laneway-reference-@.tar.gz",
];
const IMAGE_ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];

/// Every file of a release, in the order of uploading.
#[derive(Debug)]
pub(super) struct Artifacts {
    pub(super) python: Vec<PathBuf>,
    pub(super) npm: Vec<PathBuf>,
    /// The files of the GitHub release.
    pub(super) downloads: Vec<PathBuf>,
    /// What `docker save` wrote, by architecture.
    pub(super) images: BTreeMap<&'static str, PathBuf>,
}

impl Artifacts {
    /// Fails if a file is missing or has the wrong checksum.
    pub(super) fn read(folder: &Path, version: &str) -> Result<Self> {
        let files = verified_files(folder)?;
        let find = |pattern: &str| find_one(&files, &pattern.replace('@', version));
        let find_all = |patterns: &[&str]| patterns.iter().copied().map(find).collect::<Result<_>>();
        let image = |architecture| Ok((architecture, find(&format!("image-{architecture}.tar"))?));
        Ok(Self {
            python: find_all(&PYTHON)?,
            npm: find_all(&NPM)?,
            downloads: find_all(&DOWNLOADS)?,
            images: IMAGE_ARCHITECTURES
                .into_iter()
                .map(image)
                .collect::<Result<_>>()?,
        })
    }
}

/// Every platform builds the libraries and the launcher. The first folder's copy is taken, so that each run
/// takes the same.
fn verified_files(folder: &Path) -> Result<BTreeMap<String, PathBuf>> {
    let entries = fs::read_dir(folder).with_context(|| format!("cannot list {}", folder.display()))?;
    let mut jobs = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    jobs.retain(|job| job.is_dir());
    jobs.sort();
    let mut files = BTreeMap::new();
    for job in jobs {
        let list = job.join("SHA256SUMS");
        let sums = fs::read_to_string(&list).with_context(|| format!("cannot read {}", list.display()))?;
        for line in sums.lines() {
            let (checksum, name) = line
                .split_once("  ")
                .filter(|(_, name)| !name.contains('/'))
                .with_context(|| format!("{} has the invalid line {line:?}", list.display()))?;
            let path = job.join(name);
            ensure!(
                sha256(&path)? == checksum,
                "{} has the wrong checksum",
                path.display()
            );
            files.entry(name.to_owned()).or_insert(path);
        }
    }
    Ok(files)
}

fn find_one(files: &BTreeMap<String, PathBuf>, pattern: &str) -> Result<PathBuf> {
    let matches = |name: &str| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    };
    let found: Vec<_> = files.keys().filter(|name| matches(name)).collect();
    match found[..] {
        [name] => Ok(files[name].clone()),
        [] => bail!("the artifacts have no {pattern}"),
        _ => bail!("the artifacts have more than one {pattern}: {found:?}"),
    }
}

pub(super) fn sha256(path: &Path) -> Result<String> {
    let file = fs::File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    let (program, options): (_, &[_]) = if cfg!(target_os = "macos") {
        ("shasum", &["-a", "256"])
    } else {
        ("sha256sum", &[])
    };
    let line = repo::output(repo::command(program).args(options).stdin(file))?;
    Ok(line.split_whitespace().next().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const SHA256_OF_NOTHING: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    fn add_job(folder: &TempDir, job: &str, names: &[&str]) -> PathBuf {
        let job = folder.path().join(job);
        fs::create_dir(&job).expect("a new folder");
        let mut sums = String::new();
        for name in names {
            let name = name.replace('@', "1.2.3").replace('*', "_1_0");
            fs::write(job.join(&name), "").expect("a new file");
            sums += &format!("{SHA256_OF_NOTHING}  {name}\n");
        }
        fs::write(job.join("SHA256SUMS"), sums).expect("a new file");
        job
    }

    fn complete_release() -> TempDir {
        let folder = TempDir::new().expect("a temporary folder");
        add_job(&folder, "dist", &[&PYTHON[..], &NPM, &DOWNLOADS].concat());
        add_job(&folder, "image", &["image-amd64.tar", "image-arm64.tar"]);
        folder
    }

    fn check_refused(folder: &TempDir, version: &str, expected: &str) {
        let error = Artifacts::read(folder.path(), version).expect_err("it is refused");
        assert!(error.to_string().contains(expected), "{error}");
    }

    #[test]
    fn launcher_follows_the_platform_packages_and_comes_from_the_first_job() {
        let folder = complete_release();
        let first = add_job(&folder, "a", &["laneway-server-@.tgz"]);
        let artifacts = Artifacts::read(folder.path(), "1.2.3").unwrap();
        assert_eq!(artifacts.npm[4], first.join("laneway-server-1.2.3.tgz"));
    }

    #[test]
    fn damaged_or_missing_file_is_refused() {
        let folder = complete_release();
        check_refused(&folder, "1.2.4", "have no laneway_server-1.2.4-");
        let package = folder.path().join("dist/laneway_1.2.3_arm64.deb");
        fs::write(&package, "changed").unwrap();
        check_refused(&folder, "1.2.3", "arm64.deb has the wrong checksum");
        fs::remove_file(package).unwrap();
        check_refused(&folder, "1.2.3", "cannot read");
    }

    #[test]
    fn file_without_a_checksum_does_not_count() {
        let folder = complete_release();
        fs::write(folder.path().join("image/SHA256SUMS"), "").unwrap();
        check_refused(&folder, "1.2.3", "have no image-amd64.tar");
    }

    #[test]
    fn second_wheel_for_a_platform_is_refused() {
        let folder = complete_release();
        add_job(
            &folder,
            "old",
            &["laneway_server-@-py3-none-macosx_9_0_arm64.whl"],
        );
        check_refused(&folder, "1.2.3", "more than one");
    }
}
