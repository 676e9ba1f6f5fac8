//! Compares the public Rust API with the previous release. The rules are in docs/upgrading.md.
//!
//! That release passed the same check, so it has the items of the releases before it.

mod listing;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use self::listing::Listing;
use crate::release;
use crate::repo::{self, run, say};

/// The crates meant for users. They may gain public items.
const USER_CRATES: [&str; 2] = ["laneway-client", "laneway-wire"];

const INTERNAL_CRATES: [&str; 11] = [
    "laneway-console",
    "laneway-core",
    "laneway-http",
    "laneway-node",
    "laneway-raft",
    "laneway-replica",
    "laneway-server",
    "laneway-storage",
    "laneway-tls",
    "laneway-tyo",
    "laneway-webhook",
];

const RUSTDOC: &str = "crates/xtask/scripts/unstable-rustdoc";
const MANUAL: &str = "docs/upgrading.md";
const GROWING_ENUMS_START: &str = "These enums of `laneway-core` gain variants:";

pub(crate) fn check() -> Result<()> {
    let source = release::source()?;
    let released = source.join("rustdoc");
    if !released.exists() {
        fs::rename(document(&source)?, &released)?;
    }
    let current = document(&repo::root())?;
    let growing = growing_enums(&repo::read(Path::new(MANUAL))?)?;
    let mut count = 0;
    for name in USER_CRATES.into_iter().chain(INTERNAL_CRATES) {
        let file = format!("{}.json", name.replace('-', "_"));
        let [old, new] = [&released, &current].map(|dir| Listing::read(&dir.join(&file), &growing));
        for problem in compare(&old?, &new?, USER_CRATES.contains(&name)) {
            say(format_args!("{name}: {problem}"));
            count += 1;
        }
    }
    ensure!(
        count == 0,
        "{count} change(s) to the public API break the rules in {MANUAL}"
    );
    say(format_args!(
        "the public API of {} is unchanged",
        release::PREVIOUS
    ));
    Ok(())
}

/// Writes rustdoc's JSON for the workspace at `root`, and returns its directory.
fn document(root: &Path) -> Result<PathBuf> {
    let flags = "-Z unstable-options --output-format json --cap-lints allow";
    run_rustdoc(root, RUSTDOC, flags)
}

/// Documents the workspace at `root` with the script `rustdoc`, and returns the output's directory.
pub(crate) fn run_rustdoc(root: &Path, rustdoc: &str, flags: &str) -> Result<PathBuf> {
    let output = repo::target_dir().join("doc");
    if output.exists() {
        fs::remove_dir_all(&output)?;
    }
    let mut cargo = repo::cargo();
    // With the packages, features, profile and flags of CI's clippy, both versions reuse its dependencies.
    cargo.args("doc --quiet --locked --lib --no-deps --workspace --all-features --profile ci".split(' '));
    if root == repo::root() {
        // With these settings of `cargo clippy`, our own crates need no second check either.
        let sysroot = repo::output(repo::command("rustc").args(["--print", "sysroot"]))?;
        cargo.env(
            "RUSTC_WORKSPACE_WRAPPER",
            Path::new(sysroot.trim()).join("bin/clippy-driver"),
        );
        cargo.env("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__");
    } else {
        // The release lacks this feature, so all that depends on libc would be checked again.
        cargo.args(["--features", "libc/extra_traits"]);
    }
    cargo.env("RUSTFLAGS", crate::sim::rustflags());
    cargo.env("RUSTDOC", repo::root().join(rustdoc));
    cargo.env("RUSTDOCFLAGS", flags);
    run(cargo
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_TARGET_DIR", repo::target_dir())
        .current_dir(root))?;
    Ok(output)
}

/// The names in the manual's paragraph.
fn growing_enums(manual: &str) -> Result<BTreeSet<String>> {
    let (_, rest) = manual
        .split_once(GROWING_ENUMS_START)
        .with_context(|| format!("{MANUAL} lacks {GROWING_ENUMS_START:?}"))?;
    let paragraph = rest.split("\n\n").next().unwrap_or_default();
    Ok(paragraph
        .split('`')
        .skip(1)
        .step_by(2)
        .map(str::to_owned)
        .collect())
}

fn compare(old: &Listing, new: &Listing, is_for_users: bool) -> Vec<String> {
    let mut problems = Vec::new();
    for item in old.items.difference(&new.items) {
        problems.push(format!("removed or changed: {item}"));
    }
    for (item, members) in &old.exhaustive {
        if new.items.contains(item) && new.exhaustive.get(item) != Some(members) {
            problems.push(format!(
                "gained or lost a field, variant or required item: {item}"
            ));
        }
    }
    if is_for_users {
        let added = new.exhaustive.keys().filter(|item| !old.items.contains(*item));
        problems.extend(added.map(|item| format!("new, so it must be #[non_exhaustive]: {item}")));
    } else {
        let added = new.named.difference(&old.items);
        problems.extend(added.map(|item| format!("new, so it must be #[doc(hidden)]: {item}")));
    }
    problems
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const RELEASED: &str = "
        mod inner { pub struct Id(pub u8); }
        pub use inner::Id;
        pub struct Plain { pub a: u8 }
        #[non_exhaustive] pub struct Open { pub b: u8 }
        pub struct Opaque(u16);
        pub enum Mode { On { level: u8 } }
        pub enum Command { Push }
        pub trait Sink { fn put(&self); }
        pub fn find(id: Id) -> u32 { 0 }";

    /// rustdoc is slow to start, so all versions are in one crate, and a suffix keeps their names apart.
    fn listings(versions: &[String]) -> Vec<Listing> {
        let suffixes = Vec::from_iter((0..versions.len()).map(|at| format!("V{at}V")));
        let (mut source, mut manual) = (String::new(), GROWING_ENUMS_START.to_owned());
        for (version, suffix) in versions.iter().zip(&suffixes) {
            let names = "inner moved Id Plain Open Opaque Mode Command Sink New find new".split(' ');
            source += &names.fold(version.clone(), |text, name| {
                text.replace(name, &format!("{name}{suffix}"))
            });
            manual = format!("{manual} `Command{suffix}`");
        }
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("laneway_x.rs"), source).unwrap();
        let mut rustdoc = Command::new(repo::root().join(RUSTDOC));
        rustdoc.args("laneway_x.rs --edition 2024 -Z unstable-options --output-format json -o".split(' '));
        rustdoc.arg(dir.path());
        run(rustdoc.current_dir(&dir)).unwrap();
        let growing = growing_enums(&format!("{manual}\n\n`ModeV0V`")).unwrap();
        let all = Listing::read(&dir.path().join("laneway_x.json"), &growing).unwrap();
        let version = |suffix: &String| {
            let own = |item: &String| item.contains(suffix).then(|| item.replace(suffix, ""));
            let exhaustive = all.exhaustive.iter();
            Listing {
                items: all.items.iter().filter_map(own).collect(),
                named: all.named.iter().filter_map(own).collect(),
                exhaustive: exhaustive
                    .filter_map(|(item, members)| Some((own(item)?, members.clone())))
                    .collect(),
            }
        };
        suffixes.iter().map(version).collect()
    }

    #[test]
    fn breaking_changes_are_rejected_and_others_pass() {
        let changes = [
            ("pub fn find", "fn find", true, "removed or changed"),
            ("-> u32", "-> u64", true, "removed or changed"),
            (
                "pub struct Plain",
                "#[non_exhaustive] pub struct Plain",
                true,
                "removed or changed",
            ),
            (
                "pub b: u8",
                "pub b: u8, c: std::rc::Rc<u8>",
                true,
                "impl core::marker::Send",
            ),
            ("pub a: u8", "pub a: u8, pub c: u8", true, "gained or lost"),
            ("pub a: u8", "pub a: u8, c: u8", true, "gained or lost"),
            ("level: u8 }", "level: u8 }, Off", true, "gained or lost"),
            ("level: u8", "level: u8, c: u8", true, "gained or lost"),
            (
                "fn put(&self);",
                "fn put(&self); fn flush(&self);",
                true,
                "gained or lost",
            ),
            (
                "pub fn find",
                "pub struct New { pub c: u8 } pub fn find",
                true,
                "non_exhaustive",
            ),
            ("pub fn find", "pub fn new() {} pub fn find", false, "doc(hidden)"),
            ("pub fn find", "pub fn new() {} pub fn find", true, ""),
            (
                "pub fn find",
                "#[doc(hidden)] pub fn new() {} pub fn find",
                false,
                "",
            ),
            ("pub b: u8", "pub b: u8, pub c: u8", false, ""),
            ("Push", "Push, Pop", false, ""),
            ("inner", "moved", false, ""),
            ("Opaque(u16);", "Opaque { d: u16 }", true, ""),
            ("Id(pub u8)", "Id(u8)", true, "removed or changed"),
        ];
        let changed = changes.map(|(from, to, ..)| RELEASED.replace(from, to));
        let listings = listings(&[&[RELEASED.to_owned()], &changed[..]].concat());
        for ((_, to, is_for_users, expected), new) in changes.into_iter().zip(&listings[1..]) {
            let problems = compare(&listings[0], new, is_for_users).join("\n");
            assert!(
                problems.contains(expected) && problems.is_empty() == expected.is_empty(),
                "{to}: {problems}"
            );
        }
    }
}
