//! Compares the public Rust API with the previous release. The rules are in docs/upgrading.md.
//!
//! That release passed the same check, so it has the items of the releases before it.

mod listing;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use self::listing::Listing;
use crate::repo::{self, run, say};
use crate::{release, rustdoc};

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

/// The previous release's listings, which take minutes to compute. Delete it after a change to [`Listing`].
const RECORD: &str = "crates/xtask/released-api.json.gz";
const MANUAL: &str = "docs/upgrading.md";
const GROWING_ENUMS_START: &str = "These enums of `laneway-core` gain variants:";

/// By the crate's name.
type Listings = BTreeMap<String, Listing>;

pub(crate) fn check() -> Result<()> {
    let growing = growing_enums(&repo::read(Path::new(MANUAL))?)?;
    let released = list_released(&growing)?;
    let mut count = 0;
    for (name, new) in list(&repo::root(), &growing)? {
        for problem in compare(&released[&name], &new, USER_CRATES.contains(&name.as_str())) {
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

/// Reads [`RECORD`], or writes it if it is missing or was computed from other inputs.
fn list_released(growing: &BTreeSet<String>) -> Result<Listings> {
    let rustc = repo::output(repo::command("rustc").arg("--version"))?;
    let inputs = format!(
        "{} {USER_CRATES:?} {INTERNAL_CRATES:?} {growing:?} {rustc}",
        release::PREVIOUS
    );
    let record = repo::root().join(RECORD);
    if record.exists() {
        let json = repo::output(repo::command("gzip").arg("-dc").arg(&record))?;
        let (recorded_inputs, listings): (String, Listings) = serde_json::from_str(&json)?;
        if recorded_inputs == inputs {
            return Ok(listings);
        }
    }
    let listings = list(&release::source()?, growing)?;
    let plain = record.with_extension("");
    fs::write(&plain, serde_json::to_vec_pretty(&(inputs, &listings))?)?;
    run(repo::command("gzip").args(["--force", "--no-name"]).arg(plain))?;
    say(format_args!("wrote {RECORD}; commit it"));
    Ok(listings)
}

/// Lists the public API of the workspace at `root`.
fn list(root: &Path, growing: &BTreeSet<String>) -> Result<Listings> {
    let crates = [&USER_CRATES[..], &INTERNAL_CRATES].concat();
    let output = repo::target_dir().join("xtask/api");
    let flags = "-Z unstable-options --output-format json --cap-lints allow";
    rustdoc::write(root, &crates, flags, &output)?;
    let read = |name: &str| {
        let json = output.join(format!("{}.json", name.replace('-', "_")));
        Ok((name.to_owned(), Listing::read(&json, growing)?))
    };
    crates.into_iter().map(read).collect()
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
    for item in missing(&old.items, &new.items) {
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
        let added = missing(&new.named, &old.items);
        problems.extend(added.map(|item| format!("new, so it must be #[doc(hidden)]: {item}")));
    }
    problems
}

/// The `items` that `others` lacks. A method is the same in `impl<'a> T<'a>` and in `impl T<'_>`.
fn missing<'a>(items: &'a BTreeSet<String>, others: &BTreeSet<String>) -> impl Iterator<Item = &'a String> {
    let elided = |item: &String| item.replacen("<'a>::", "<'_>::", 1);
    let others: BTreeSet<_> = others.iter().map(elided).collect();
    items.iter().filter(move |item| !others.contains(&elided(item)))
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
        pub struct View<'a>(&'a u8);
        impl<'a> View<'a> { pub fn get(&self) -> i8 { 0 } }
        pub enum Mode { On { level: u8 } }
        pub enum Command { Push }
        pub trait Sink { fn put(&self); }
        pub fn find(id: Id) -> u32 { 0 }";

    /// rustdoc is slow to start, so all versions are in one crate, and a suffix keeps their names apart.
    fn listings(versions: &[String]) -> Vec<Listing> {
        let suffixes = Vec::from_iter((0..versions.len()).map(|at| format!("V{at}V")));
        let (mut source, mut manual) = (String::new(), GROWING_ENUMS_START.to_owned());
        for (version, suffix) in versions.iter().zip(&suffixes) {
            let names = "inner moved Id Plain Open Opaque View Mode Command Sink New find new".split(' ');
            source += &names.fold(version.clone(), |text, name| {
                text.replace(name, &format!("{name}{suffix}"))
            });
            manual = format!("{manual} `Command{suffix}`");
        }
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("laneway_x.rs"), source).unwrap();
        let mut rustdoc = Command::new("rustdoc");
        rustdoc.env("RUSTC_BOOTSTRAP", "1");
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
            ("impl<'a> View<'a>", "impl View<'_>", false, ""),
            ("impl<'a> View<'a>", "impl View<'static>", false, "removed"),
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
