//! Publishes a release. It makes every check before the first upload and skips what a registry already has,
//! so it can be run again after a failure.

mod artifacts;
mod registries;
mod versions;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use self::artifacts::Artifacts;
use crate::broker::scratch;
use crate::repo::{self, command, say};

#[derive(Args, Debug)]
pub(crate) struct PublishArgs {
    /// The release's tag, such as v1.2.3.
    tag: String,
    /// Publish only to these.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Destination>,
    /// Make every check, which reads from the registries, and print the uploads instead of running them.
    #[arg(long)]
    dry_run: bool,
    /// Only compare the tag with the versions in the source and with the changelog. The tag need not exist
    /// yet.
    #[arg(long)]
    versions_only: bool,
    /// The release workflow's artifacts, each in a folder of its own.
    #[arg(long, default_value = "target/artifacts")]
    artifacts: PathBuf,
    /// The repository on GitHub.
    #[arg(long, env = "GITHUB_REPOSITORY", value_name = "OWNER/NAME")]
    repository: Option<String>,
}

/// In the order of publishing. The GitHub release is last, because it announces the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Destination {
    Crates,
    Pypi,
    Npm,
    Image,
    Chart,
    Github,
}

/// A release whose source and files have been checked.
struct Release<'a> {
    tag: &'a str,
    version: &'a str,
    repository: &'a str,
    /// The release's section of the changelog.
    notes: String,
    artifacts: Artifacts,
    /// A folder for the files that are made for an upload.
    work: PathBuf,
}

pub(crate) fn run(args: &PublishArgs) -> Result<()> {
    let version = versions::of_tag(&args.tag)?;
    versions::check_source(version)?;
    let notes = versions::release_notes(&repo::read("CHANGELOG.md".as_ref())?, version)?;
    say(format_args!("the source and the changelog are at {version}"));
    if args.versions_only {
        return Ok(());
    }
    let repository = args.repository.as_deref().filter(|name| name.contains('/'));
    let repository = repository.context("pass --repository OWNER/NAME, or set GITHUB_REPOSITORY")?;
    check_checkout(&args.tag)?;
    let release = Release {
        tag: &args.tag,
        version,
        repository,
        notes,
        artifacts: Artifacts::read(&repo::root().join(&args.artifacts), version)?,
        work: scratch("publish")?,
    };
    let mut uploads = Vec::new();
    for destination in Destination::value_variants() {
        if args.only.is_empty() || args.only.contains(destination) {
            uploads.extend(destination.plan(&release).context("nothing was uploaded")?);
        }
    }
    for mut upload in uploads {
        if args.dry_run {
            say(format_args!("would run {}", repo::shown(&upload)));
        } else {
            say(format_args!("=== {}", repo::shown(&upload)));
            repo::run(&mut upload).context("an upload failed; run the same command again to continue")?;
        }
    }
    Ok(fs::remove_dir_all(release.work)?)
}

/// The crates and the chart are packaged from the checkout, so it must be exactly the tag.
fn check_checkout(tag: &str) -> Result<()> {
    let commit = |name: &str| repo::output(command("git").args(["rev-list", "-n1", name, "--"]));
    ensure!(
        commit(&format!("refs/tags/{tag}"))? == commit("HEAD")?,
        "another commit is checked out than {tag}"
    );
    let changes = repo::output(command("git").args(["status", "--porcelain"]))?;
    ensure!(changes.is_empty(), "the checkout has changes:\n{changes}");
    Ok(())
}

impl Destination {
    /// Returns the commands that upload what is missing. It changes nothing in a registry.
    fn plan(self, release: &Release) -> Result<Vec<Command>> {
        match self {
            Self::Crates => registries::crates(release),
            Self::Pypi => registries::pypi(release),
            Self::Npm => registries::npm(release),
            Self::Image => Ok(registries::image(release)),
            Self::Chart => registries::chart(release),
            Self::Github => registries::github(release),
        }
    }
}
