//! For each registry, the commands that upload what it lacks of a release.
//!
//! A version that a registry has with other content is an error: it comes from another build, or from someone
//! else.

use std::ffi::OsStr;
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::artifacts::sha256;
use super::{Release, versions};
use crate::repo::{self, say};

const CRATES_INDEX: &str = "https://index.crates.io";
const PYPI_INDEX: &str = "https://pypi.org/simple/";
const CONTAINER_REGISTRY: &str = "ghcr.io";

pub(super) fn crates(release: &Release) -> Result<Vec<Command>> {
    let version = release.version;
    let names: Vec<_> = versions::crates()?.into_iter().map(|(name, _)| name).collect();
    let package_flag = |name: &String| format!("--package={name}");
    let mut package = command("cargo package --quiet --locked --no-verify", []);
    repo::run(package.args(names.iter().map(package_flag)))?;
    let mut missing = Vec::new();
    for name in &names {
        let url = format!("{CRATES_INDEX}/{}/{}/{name}", &name[..2], &name[2..4]);
        let mut curl = command("curl --silent --show-error --retry 3 --write-out", []);
        let response = repo::output(curl.args(["\n%{http_code}", &url]))?;
        match published_checksum(&response, version).with_context(|| format!("cannot read {url}"))? {
            Some(checksum) => {
                let file = repo::target_dir().join(format!("package/{name}-{version}.crate"));
                skip_if_same(sha256(&file)? == checksum, "crates.io", name, version)?;
            }
            None => missing.push(package_flag(name)),
        }
    }
    if missing.is_empty() {
        return Ok(Vec::new());
    }
    // Cargo orders them by their dependencies. The workflow has compiled the packages in a job without
    // credentials.
    let mut publish = command("cargo publish --locked --no-verify", []);
    publish.args(missing);
    Ok(vec![publish])
}

/// `response` is a crate's file in the index, and then a line with the HTTP status.
fn published_checksum(response: &str, version: &str) -> Result<Option<String>> {
    let (body, status) = response.rsplit_once('\n').unwrap_or_default();
    match status {
        "200" => {}
        "404" => return Ok(None),
        _ => bail!("HTTP status {status}"),
    }
    for entry in serde_json::Deserializer::from_str(body).into_iter::<Value>() {
        let entry = entry?;
        if entry["vers"] == version {
            return Ok(Some(entry["cksum"].as_str().context("no checksum")?.to_owned()));
        }
    }
    Ok(None)
}

pub(super) fn pypi(release: &Release) -> Result<Vec<Command>> {
    // Given the index, uv skips a file that is there, and fails if its hash differs.
    let index = std::env::var("UV_PUBLISH_CHECK_URL").unwrap_or_else(|_| PYPI_INDEX.to_owned());
    let mut check = command(
        "uv publish --dry-run --trusted-publishing never --token unused",
        [],
    );
    repo::run(
        check
            .args(["--check-url", &index])
            .args(&release.artifacts.python),
    )?;
    // One at a time, because uv would sort them.
    let upload = |file| command("uv publish --check-url", [index.as_ref(), OsStr::new(file)]);
    Ok(release.artifacts.python.iter().map(upload).collect())
}

pub(super) fn npm(release: &Release) -> Result<Vec<Command>> {
    let mut uploads = Vec::new();
    for (number, archive) in release.artifacts.npm.iter().enumerate() {
        let folder = release.work.join(format!("npm-{number}"));
        fs::create_dir(&folder)?;
        let mut unpack = command("tar --strip-components=1 -xzf", [archive.as_ref()]);
        repo::run(unpack.current_dir(&folder))?;
        let path = folder.join("package.json");
        let mut manifest: Value = serde_json::from_str(&fs::read_to_string(&path)?)?;
        // Trusted publishing requires the repository's address, which the source does not have.
        let url = format!("git+https://github.com/{}.git", release.repository);
        manifest["repository"] = json!({"type": "git", "url": url});
        // The package is built already, so no script may run.
        manifest
            .as_object_mut()
            .and_then(|fields| fields.remove("scripts"));
        fs::write(&path, format!("{manifest:#}\n"))?;

        let name = manifest["name"].as_str().context("an npm package has no name")?;
        let spec = format!("{name}@{}", release.version);
        if read_if_exists(command("npm view", [spec.as_ref(), "version".as_ref()]), "E404")?.is_some() {
            // Checksums would differ with the version of zlib.
            let mut diff = command("npm diff --diff-name-only --diff", [spec.as_ref()]);
            let changed = repo::output(diff.arg("--diff").arg(&folder))?;
            skip_if_same(changed.trim().is_empty(), "npm", name, release.version)?;
        } else {
            uploads.push(command("npm publish", [folder.as_ref()]));
        }
    }
    Ok(uploads)
}

/// Pushing the same image again changes nothing.
pub(super) fn image(release: &Release) -> Vec<Command> {
    let (image, version) = (image_name(release), release.version);
    let mut uploads = Vec::new();
    let mut join = command("docker buildx imagetools create", []);
    join.args([version, "latest"].map(|tag| format!("--tag={image}:{tag}")));
    for (architecture, file) in &release.artifacts.images {
        let (saved, tag) = (
            format!("laneway:{architecture}"),
            format!("{image}:{version}-{architecture}"),
        );
        uploads.push(command("docker load --input", [file.as_ref()]));
        uploads.push(command("docker tag", [saved.as_ref(), tag.as_ref()]));
        uploads.push(command("docker push", [tag.as_ref()]));
        join.arg(tag);
    }
    uploads.push(join);
    uploads
}

/// The published chart uses the published image by default. Pushing it again replaces it with the same files.
pub(super) fn chart(release: &Release) -> Result<Vec<Command>> {
    const NO_IMAGE: &str = "repository: \"\"";
    let folder = release.work.join("chart");
    repo::run(&mut command(
        "cp -R cluster-config/helm/laneway",
        [folder.as_ref()],
    ))?;
    let path = folder.join("values.yaml");
    let values = fs::read_to_string(&path)?;
    ensure!(
        values.matches(NO_IMAGE).count() == 1,
        "values.yaml must have {NO_IMAGE} once"
    );
    let image = format!("repository: {:?}", image_name(release));
    fs::write(&path, values.replace(NO_IMAGE, &image))?;
    repo::output(command("helm package", [folder.as_ref()]).current_dir(&release.work))?;
    let package = release.work.join(format!("laneway-{}.tgz", release.version));
    let (owner, _) = release.repository.split_once('/').unwrap_or_default();
    let registry = format!("oci://{CONTAINER_REGISTRY}/{}/charts", owner.to_lowercase());
    Ok(vec![command("helm push", [package.as_ref(), registry.as_ref()])])
}

/// The release stays a draft until it has all its files.
pub(super) fn github(release: &Release) -> Result<Vec<Command>> {
    let Release { tag, repository, .. } = *release;
    let gh = |words: &str| command(&format!("gh release {words} {tag} --repo"), [repository.as_ref()]);
    let mut sums = String::new();
    for file in &release.artifacts.downloads {
        let name = file.file_name().unwrap_or_default();
        sums += &format!("{}  {}\n", sha256(file)?, name.display());
    }
    let (sums_file, notes_file) = (release.work.join("SHA256SUMS"), release.work.join("notes.md"));
    fs::write(&sums_file, &sums)?;
    let manual = format!("](https://github.com/{repository}/blob/{tag}/docs/");
    fs::write(&notes_file, release.notes.replace("](docs/", &manual))?;

    let mut uploads = Vec::new();
    match read_if_exists(gh("view --json=isDraft --jq=.isDraft"), "release not found")? {
        Some(is_draft) if is_draft.trim() == "false" => {
            let published = repo::output(&mut gh("download --pattern=SHA256SUMS --output=-"))?;
            skip_if_same(published == sums, "GitHub", "the release", release.version)?;
            return Ok(uploads);
        }
        Some(_) => {}
        None => uploads.push(gh("create --draft --verify-tag")),
    }
    let (mut upload, mut finish) = (gh("upload --clobber"), gh("edit --draft=false"));
    upload.args(&release.artifacts.downloads).arg(sums_file);
    finish.args(["--title", tag, "--notes-file"]).arg(notes_file);
    uploads.extend([upload, finish]);
    Ok(uploads)
}

fn image_name(release: &Release) -> String {
    format!("{CONTAINER_REGISTRY}/{}", release.repository.to_lowercase())
}

fn skip_if_same(is_same: bool, registry: &str, name: &str, version: &str) -> Result<()> {
    ensure!(
        is_same,
        "{registry} already has {name} {version}, with other content"
    );
    say(format_args!("{registry} already has {name} {version}"));
    Ok(())
}

/// The output of a look-up, or `None` if it fails with the message `not_found`.
fn read_if_exists(mut lookup: Command, not_found: &str) -> Result<Option<String>> {
    let shown = repo::shown(&lookup);
    let output = lookup.output().with_context(|| format!("cannot start {shown}"))?;
    if output.status.success() {
        return Ok(Some(String::from_utf8(output.stdout)?));
    }
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(error.contains(not_found), "{shown}: {error}");
    Ok(None)
}

/// `words` are split at spaces, and `arguments` follow as they are.
fn command<const N: usize>(words: &str, arguments: [&OsStr; N]) -> Command {
    let mut words = words.split(' ');
    let mut command = repo::command(words.next().unwrap_or_default());
    command.args(words).args(arguments);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crate_is_missing_only_if_the_index_says_so() {
        let index = "{\"vers\":\"1.0.0\",\"cksum\":\"aa\"}\n{\"vers\":\"1.1.0\",\"cksum\":\"bb\"}\n\n200";
        assert_eq!(published_checksum(index, "1.1.0").unwrap().unwrap(), "bb");
        assert_eq!(published_checksum(index, "1.2.0").unwrap(), None);
        assert_eq!(published_checksum("<Error/>\n404", "1.0.0").unwrap(), None);
        for response in ["busy\n503", "<html>\n200", ""] {
            assert!(published_checksum(response, "1.0.0").is_err(), "{response}");
        }
    }

    #[test]
    fn failed_lookup_is_not_taken_for_a_missing_package() {
        let lookup = |script: &str| read_if_exists(command("sh -c", [script.as_ref()]), "E404");
        assert_eq!(lookup("echo 1.0.0").unwrap().unwrap(), "1.0.0\n");
        assert_eq!(lookup("echo code E404 >&2; exit 1").unwrap(), None);
        let error = lookup("echo code E$((500 + 3)) >&2; exit 1").unwrap_err();
        assert!(error.to_string().contains("E503"), "{error}");
    }
}
