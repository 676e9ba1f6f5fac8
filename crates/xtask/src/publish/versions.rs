//! Compares a release's tag with the versions in the source and with the changelog.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::repo;

/// The version that `tag` names. Pre-releases are refused, because PyPI spells them differently from the
/// other registries.
pub(super) fn of_tag(tag: &str) -> Result<&str> {
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    tag.strip_prefix('v')
        .filter(|version| version.split('.').count() == 3 && version.split('.').all(is_number))
        .with_context(|| format!("the tag {tag:?} is not of the form v1.2.3"))
}

/// The name and version of each crate that is published.
pub(super) fn crates() -> Result<Vec<(String, String)>> {
    let metadata =
        repo::output(repo::command("cargo").args(["metadata", "--no-deps", "--format-version=1"]))?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let published = packages.filter(|package| package["publish"].is_null());
    Ok(published
        .map(|package| (text(&package["name"]), text(&package["version"])))
        .collect())
}

pub(super) fn check_source(version: &str) -> Result<()> {
    let mut found = crates()?;
    for path in repo::all_files()? {
        found.extend(declared(&path, || repo::read(&path))?);
    }
    found.retain(|(_, declared)| declared != version);
    let lines: Vec<_> = found
        .iter()
        .map(|(place, declared)| format!("{place} has {declared}"))
        .collect();
    ensure!(
        lines.is_empty(),
        "the tag is for {version}, but:\n{}",
        lines.join("\n")
    );
    Ok(())
}

/// The versions of Laneway that a file declares, each after its place. Only a package's manifest is read.
fn declared(path: &Path, read: impl Fn() -> Result<String>) -> Result<Vec<(String, String)>> {
    let versions = match path.file_name().and_then(|name| name.to_str()) {
        Some("package.json" | "package-lock.json") => {
            let package: Value = serde_json::from_str(&read()?)?;
            let optional = package["optionalDependencies"].as_object().into_iter().flatten();
            let ours = optional.filter_map(|(name, version)| name.starts_with("laneway").then_some(version));
            [&package["version"]].into_iter().chain(ours).map(text).collect()
        }
        Some("Chart.yaml") => {
            let chart: Value = serde_norway::from_str(&read()?)?;
            vec![text(&chart["version"]), text(&chart["appVersion"])]
        }
        Some("pyproject.toml") => {
            let project = read()?;
            let after =
                |prefix: &str| Some(project.split_once(prefix)?.1.split(['"', ';']).next()?.to_owned());
            let own = after("\nversion = \"").unwrap_or_else(|| "no version".to_owned());
            [own].into_iter().chain(after("\"laneway-server==")).collect()
        }
        _ => Vec::new(),
    };
    let place = |version| (path.display().to_string(), version);
    Ok(versions.into_iter().map(place).collect())
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The changelog's section for `version`, without its heading.
pub(super) fn release_notes(changelog: &str, version: &str) -> Result<String> {
    let heading = format!("## {version}");
    let lines = changelog.lines().skip_while(|line| *line != heading).skip(1);
    let lines: Vec<_> = lines.take_while(|line| !line.starts_with("## ")).collect();
    let notes = lines.join("\n").trim().to_owned();
    ensure!(
        !notes.is_empty(),
        "CHANGELOG.md needs a section whose heading is exactly {heading:?}"
    );
    Ok(notes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_final_release_has_a_valid_tag() {
        assert_eq!(of_tag("v10.2.3").unwrap(), "10.2.3");
        for tag in ["1.2.3", "v1.2", "v1.2.", "v1.2.3.4", "v1.2.3-rc1", "v1.2.+3", ""] {
            assert!(of_tag(tag).is_err(), "{tag}");
        }
    }

    #[test]
    fn every_package_in_the_source_has_the_version_of_the_workspace() {
        check_source(env!("CARGO_PKG_VERSION")).unwrap();
        let error = check_source("0.0.1").unwrap_err().to_string();
        for place in ["laneway-server", "pyproject.toml", "package.json", "Chart.yaml"] {
            assert!(error.contains(&format!("{place} has")), "{error}");
        }
        assert!(!error.contains("xtask"), "{error}");
    }

    #[test]
    fn second_version_in_a_file_is_found() {
        let versions = |name: &str, content: &str| -> Vec<String> {
            let found = declared(Path::new(name), || Ok(content.to_owned())).unwrap();
            found.into_iter().map(|(_, version)| version).collect()
        };
        let launcher = r#"{"version":"1.0.0","optionalDependencies":{"laneway-server-a":"0.9.0","b":"2"}}"#;
        assert_eq!(versions("package.json", launcher), ["1.0.0", "0.9.0"]);
        let chart = "version: 1.0.0\nappVersion: \"0.9.0\"\n";
        assert_eq!(versions("Chart.yaml", chart), ["1.0.0", "0.9.0"]);
        let project = "[project]\nversion = \"1.0.0\"\nserver = [\"laneway-server==0.9.0\"]\n";
        assert_eq!(versions("pyproject.toml", project), ["1.0.0", "0.9.0"]);
        assert_eq!(versions("pyproject.toml", "[project]\n"), ["no version"]);
    }

    #[test]
    fn notes_are_the_section_of_a_finished_release() {
        let changelog = "## 1.2.0 (unreleased)\n\nc\n\n## 1.1.0\n\n### Added\nb\n\n## 1.0.1\n\n## 1.0.0\na\n";
        assert_eq!(release_notes(changelog, "1.1.0").unwrap(), "### Added\nb");
        assert_eq!(release_notes(changelog, "1.0.0").unwrap(), "a");
        for version in ["1.2.0", "1.0.1", "2.0.0"] {
            assert!(release_notes(changelog, version).is_err(), "{version}");
        }
    }
}
