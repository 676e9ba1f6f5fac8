//! Checks the locked dependencies of all three languages against the OSV database, which includes the
//! advisories of RustSec, GitHub and PyPA.
//!
//! osv-scanner fails if it cannot reach that database, but it accepts a downloaded copy of any age.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::repo;

const ACCEPTED: &str = ".github/osv-scanner.toml";
const DATABASES: &str = "OSV_SCANNER_LOCAL_DB_CACHE_DIRECTORY";
const ECOSYSTEMS: [&str; 3] = ["crates.io", "npm", "PyPI"];

/// The age of a copy's latest change. It allows for a weekend without any.
const AGE_DAYS_MAX: u64 = 3;

/// Prints the Unix time of the latest change in an archive. The file's own time says only when it was copied.
const LATEST_CHANGE: &str = r#"
import calendar, json, sys, time, zipfile
archive = zipfile.ZipFile(sys.argv[1])
latest = max(json.loads(archive.read(name))["modified"] for name in archive.namelist())
print(calendar.timegm(time.strptime(latest[:19], "%Y-%m-%dT%H:%M:%S")))
"#;

#[derive(Args, Debug)]
pub(crate) struct AdvisoriesArgs {
    /// Use no network, but the copies in DIR/osv-scanner/ECOSYSTEM/all.zip, which must be recent.
    #[arg(long, value_name = "DIR", env = DATABASES)]
    databases: Option<PathBuf>,
}

pub(crate) fn check(args: &AdvisoriesArgs) -> Result<()> {
    let mut scanner = repo::command("osv-scanner");
    scanner.args(["scan", "source", "--config", ACCEPTED]);
    let links = tempfile::tempdir()?;
    if let Some(folder) = &args.databases {
        let folder = std::path::absolute(folder)?;
        require_recent(&folder, SystemTime::now())?;
        // The scanner reads the second folder from version 2.5 on.
        for name in ["osv-scanner", "osv-scalibr"] {
            std::os::unix::fs::symlink(folder.join("osv-scanner"), links.path().join(name))?;
        }
        scanner.arg("--offline").env(DATABASES, links.path());
    }
    for path in repo::all_files()?.iter().filter(|path| is_lock_file(path)) {
        scanner.arg("--lockfile").arg(path);
    }
    repo::run(&mut scanner)
        .with_context(|| format!("the scan failed, or found an advisory that {ACCEPTED} does not accept"))
}

fn require_recent(folder: &Path, now: SystemTime) -> Result<()> {
    for ecosystem in ECOSYSTEMS {
        let archive = folder.join("osv-scanner").join(ecosystem).join("all.zip");
        let seconds = repo::output(repo::command("python3").args(["-c", LATEST_CHANGE]).arg(&archive))
            .with_context(|| format!("cannot read the advisories in {}", archive.display()))?;
        let changed = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.trim().parse()?);
        let age = now.duration_since(changed).unwrap_or_default();
        ensure!(
            age.as_secs() <= AGE_DAYS_MAX * 86_400,
            "the advisories in {} are stale: none has changed for over {AGE_DAYS_MAX} days. Download them again",
            archive.display()
        );
    }
    Ok(())
}

fn is_lock_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    matches!(&*name, "Cargo.lock" | "package-lock.json")
        || (name.starts_with("requirements") && name.ends_with(".txt"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: &str = r#"
import json, sys, zipfile
with zipfile.ZipFile(sys.argv[1], "w") as archive:
    for name in sys.argv[2:]:
        archive.writestr(name + ".json", json.dumps({"modified": name}))
"#;

    #[test]
    fn copy_that_is_missing_empty_or_old_fails() {
        let folder = tempfile::tempdir().unwrap();
        let write = |ecosystem: &str, changes: &[&str]| {
            let folder = folder.path().join("osv-scanner").join(ecosystem);
            std::fs::create_dir_all(&folder).unwrap();
            let mut python = repo::command("python3");
            repo::run(
                python
                    .args(["-c", WRITE])
                    .arg(folder.join("all.zip"))
                    .args(changes),
            )
            .unwrap();
        };
        let january_11 = SystemTime::UNIX_EPOCH + Duration::from_hours(10 * 24);
        let error = || require_recent(folder.path(), january_11).unwrap_err().to_string();
        let recent = ["1970-01-08T00:00:00.5Z", "1970-01-01T00:00:00Z"];
        write("crates.io", &recent);
        write("npm", &recent);
        assert!(error().starts_with("cannot read"), "{}", error());
        write("PyPI", &[]);
        assert!(error().starts_with("cannot read"), "{}", error());
        write("PyPI", &["1970-01-07T23:59:59Z"]);
        assert!(error().contains("PyPI/all.zip are stale"), "{}", error());
        write("PyPI", &recent);
        require_recent(folder.path(), january_11).unwrap();
    }
}
