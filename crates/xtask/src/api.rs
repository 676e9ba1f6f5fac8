//! Compares the public Rust API with the previous release. The rules are in docs/upgrading.md.

mod listing;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

use self::listing::Listing;
use crate::repo::{self, run, say};
use crate::{release, rustdoc};

/// The crates that promise an API.
pub(crate) const PUBLIC_CRATES: [&str; 2] = ["laneway-client", "laneway-wire"];

/// The types and methods that this release removes on purpose. The changelog names their successors. A new
/// release starts with an empty list.
const REMOVED: &[&str] = &[
    "laneway_client::Client::audit",
    "laneway_client::Client::control_details",
    "laneway_client::Client::controls",
    "laneway_client::Client::create_key",
    "laneway_client::Client::create_message_queue",
    "laneway_client::Client::create_message_queue_with",
    "laneway_client::Client::dead_letters",
    "laneway_client::Client::finalize_upgrade",
    "laneway_client::Client::keys",
    "laneway_client::Client::letters",
    "laneway_client::Client::message_queue_details",
    "laneway_client::Client::message_queues",
    "laneway_client::Client::queue",
    "laneway_client::Client::replay",
    "laneway_client::Client::set_controls",
    "laneway_client::Client::set_controls_with",
    "laneway_client::MessageQueue::details",
    "laneway_client::MessageQueue::get",
    "laneway_client::MessageQueue::pause_subscription",
    "laneway_client::MessageQueue::peek",
    "laneway_client::MessageQueue::redrive",
    "laneway_client::MessageQueue::send",
    "laneway_client::MessageQueue::send_jobs",
    "laneway_client::MessageQueue::start_redrive",
    "laneway_client::MessageQueue::subscribe",
    "laneway_client::MessageQueue::subscription",
    "laneway_client::MessageQueue::subscriptions",
    "laneway_client::MessageQueue::update",
    "laneway_client::MessageQueue::update_with",
    "laneway_wire::ReplayDestination",
    "laneway_wire::controls::Controls",
    "laneway_wire::controls::ControlsPatch",
    "laneway_wire::inspect::Letters",
    "laneway_wire::queues::PeekPage",
    "laneway_wire::queues::Queue",
    "laneway_wire::queues::QueueDetails",
    "laneway_wire::queues::QueueDetailsPage",
    "laneway_wire::queues::QueuePage",
    "laneway_wire::queues::QueueRequest",
    "laneway_wire::queues::QueueSpec",
    "laneway_wire::queues::ReceiveOptions",
    "laneway_wire::queues::ReceiveResults",
    "laneway_wire::queues::RedriveRequest",
    "laneway_wire::queues::SendMessage",
    "laneway_wire::queues::SendRequest",
    "laneway_wire::queues::SubscriptionPage",
    "laneway_wire::queues::SubscriptionRequest",
    "laneway_wire::queues::WithOnExhausted",
];

/// The previous release's listing, which takes minutes to compute. Delete it after a change to [`Listing`].
const RECORD: &str = "crates/xtask/released-api.json.gz";
const MANUAL: &str = "docs/upgrading.md";

pub(crate) fn check() -> Result<()> {
    let problems = compare(&list_released()?, &list(&repo::root())?, REMOVED);
    problems.iter().for_each(say);
    ensure!(
        problems.is_empty(),
        "{} change(s) to the public API break the rules in {MANUAL}",
        problems.len()
    );
    say(format_args!(
        "the public API of {} is unchanged, apart from {} listed removal(s)",
        release::PREVIOUS,
        REMOVED.len()
    ));
    Ok(())
}

/// Reads [`RECORD`], or writes it if it is missing or was computed from other inputs.
fn list_released() -> Result<Listing> {
    let rustc = repo::output(repo::command("rustc").arg("--version"))?;
    let inputs = format!("{} {PUBLIC_CRATES:?} {rustc}", release::PREVIOUS);
    let record = repo::root().join(RECORD);
    if record.exists() {
        let json = repo::output(repo::command("gzip").arg("-dc").arg(&record))?;
        let (recorded_inputs, listing): (String, Listing) = serde_json::from_str(&json)?;
        if recorded_inputs == inputs {
            return Ok(listing);
        }
    }
    let listing = list(&release::source()?)?;
    let plain = record.with_extension("");
    fs::write(&plain, serde_json::to_vec_pretty(&(inputs, &listing))?)?;
    run(repo::command("gzip").args(["--force", "--no-name"]).arg(plain))?;
    say(format_args!("wrote {RECORD}; commit it"));
    Ok(listing)
}

/// Lists the public API of the workspace at `root`.
fn list(root: &Path) -> Result<Listing> {
    let output = repo::target_dir().join("xtask/api");
    let flags = "-Z unstable-options --output-format json --cap-lints allow";
    rustdoc::write(root, &PUBLIC_CRATES, flags, &output)?;
    let mut listing = Listing::default();
    for name in PUBLIC_CRATES {
        listing.add(&output.join(format!("{}.json", name.replace('-', "_"))))?;
    }
    Ok(listing)
}

fn compare(old: &Listing, new: &Listing, removed: &[&str]) -> Vec<String> {
    let mut problems = Vec::new();
    for item in missing(&old.items, &new.items) {
        if !removed
            .iter()
            .any(|path| is_at(item, path) || is_impl_of(item, path))
        {
            problems.push(format!("removed or changed: {item}"));
        }
    }
    for path in removed {
        let has_it = |listing: &Listing| listing.items.iter().any(|item| is_at(item, path));
        if !has_it(old) || has_it(new) {
            problems.push(format!(
                "listed as removed, but still there or never released: {path}"
            ));
        }
    }
    for (item, members) in &old.exhaustive {
        if new.items.contains(item) && new.exhaustive.get(item) != Some(members) {
            problems.push(format!(
                "gained or lost a field, variant or required item: {item}"
            ));
        }
    }
    let added = new.exhaustive.keys().filter(|item| !old.items.contains(*item));
    problems.extend(added.map(|item| format!("new, so it must be #[non_exhaustive]: {item}")));
    problems
}

/// Whether `item` is the type or method at `path`, or one of its members. One that only uses the type is not.
fn is_at(item: &str, path: &str) -> bool {
    let head = item.split_once('(').map_or(item, |(head, _)| head);
    let head = head.split_once(": ").map_or(head, |(head, _)| head);
    !item.starts_with("impl") && mentions(head, path)
}

/// Whether `item` is an impl or conversion of the type at `path`. Those name it without its module.
fn is_impl_of(item: &str, path: &str) -> bool {
    let (Some((owner, _)), Some((_, name))) = (path.split_once("::"), path.rsplit_once("::")) else {
        return false;
    };
    (item.starts_with("impl") || item.contains("::from(")) && mentions(item, &format!("{owner}::{name}"))
}

fn mentions(text: &str, path: &str) -> bool {
    let continues_name = |c: char| c.is_alphanumeric() || c == '_';
    text.split(path)
        .skip(1)
        .any(|rest| !rest.starts_with(continues_name))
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
        pub trait Sink { fn put(&self); }
        pub fn find(id: Id) -> u32 { 0 }";

    /// rustdoc is slow to start, so all versions are in one crate, and a suffix keeps their names apart.
    fn listings(versions: &[String]) -> Vec<Listing> {
        let suffixes = Vec::from_iter((0..versions.len()).map(|at| format!("V{at}V")));
        let mut source = String::new();
        for (version, suffix) in versions.iter().zip(&suffixes) {
            let names = "inner moved Id Plain Open Opaque View Mode Sink New find new".split(' ');
            source += &names.fold(version.clone(), |text, name| {
                text.replace(name, &format!("{name}{suffix}"))
            });
        }
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("laneway_x.rs"), source).unwrap();
        let mut rustdoc = Command::new("rustdoc");
        rustdoc.env("RUSTC_BOOTSTRAP", "1");
        rustdoc.args("laneway_x.rs --edition 2024 -Z unstable-options --output-format json -o".split(' '));
        rustdoc.arg(dir.path());
        run(rustdoc.current_dir(&dir)).unwrap();
        let mut all = Listing::default();
        all.add(&dir.path().join("laneway_x.json")).unwrap();
        let version = |suffix: &String| {
            let own = |item: &String| item.contains(suffix).then(|| item.replace(suffix, ""));
            let exhaustive = all.exhaustive.iter();
            Listing {
                items: all.items.iter().filter_map(own).collect(),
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
            ("pub fn find", "fn find", "removed or changed"),
            ("-> u32", "-> u64", "removed or changed"),
            (
                "pub struct Plain",
                "#[non_exhaustive] pub struct Plain",
                "removed or changed",
            ),
            (
                "pub b: u8",
                "pub b: u8, c: std::rc::Rc<u8>",
                "impl core::marker::Send",
            ),
            ("pub a: u8", "pub a: u8, pub c: u8", "gained or lost"),
            ("pub a: u8", "pub a: u8, c: u8", "gained or lost"),
            ("level: u8 }", "level: u8 }, Off", "gained or lost"),
            ("level: u8", "level: u8, c: u8", "gained or lost"),
            (
                "fn put(&self);",
                "fn put(&self); fn flush(&self);",
                "gained or lost",
            ),
            (
                "pub fn find",
                "pub struct New { pub c: u8 } pub fn find",
                "non_exhaustive",
            ),
            ("pub fn find", "pub fn new() {} pub fn find", ""),
            ("pub b: u8", "pub b: u8, pub c: u8", ""),
            ("inner", "moved", ""),
            ("impl<'a> View<'a>", "impl View<'_>", ""),
            ("impl<'a> View<'a>", "impl View<'static>", "removed"),
            ("Opaque(u16);", "Opaque { d: u16 }", ""),
            ("Id(pub u8)", "Id(u8)", "removed or changed"),
        ];
        let changed = changes.map(|(from, to, ..)| RELEASED.replace(from, to));
        let listings = listings(&[&[RELEASED.to_owned()], &changed[..]].concat());
        for ((_, to, expected), new) in changes.into_iter().zip(&listings[1..]) {
            let problems = compare(&listings[0], new, &[]).join("\n");
            assert!(
                problems.contains(expected) && problems.is_empty() == expected.is_empty(),
                "{to}: {problems}"
            );
        }
    }

    #[test]
    fn only_the_listed_removals_are_accepted() {
        let listing = |items: &[&str]| Listing {
            items: items.iter().map(ToString::to_string).collect(),
            ..Listing::default()
        };
        let (user, other) = ("pub fn x::Client::get(&self) -> x::Old", "pub struct x::m::Older");
        let own = [
            "pub struct x::m::Old",
            "pub x::m::Old::id: u8",
            "impl Clone for x::Old",
            "pub fn x::New::from(x::Old) -> Self",
        ];
        let old = listing(&[&own[..], &[user, other]].concat());
        let both = ["x::m::Old", "x::Client::get"];
        for (kept, removed, expected) in [
            (&[other][..], &both[..], ""),
            (&[other], &both[..1], "removed or changed: pub fn x::Client::get"),
            (&[], &both, "removed or changed: pub struct x::m::Older"),
            (&[other, own[0]], &both, "never released: x::m::Old"),
            (
                &[other],
                &[both[0], both[1], "x::Typo"],
                "never released: x::Typo",
            ),
        ] {
            let problems = compare(&old, &listing(kept), removed);
            assert_eq!(problems.len(), usize::from(!expected.is_empty()), "{problems:?}");
            assert!(problems.concat().contains(expected), "{problems:?}");
        }
    }
}
