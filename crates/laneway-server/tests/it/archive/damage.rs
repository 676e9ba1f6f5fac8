//! Objects that are deleted or damaged in the archive, and a standby whose own data is incomplete.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::bucket::{Bucket, files_under};
use super::failover::push;
use super::load::lane_payloads;
use super::site::{Node, Site, times_in};
use crate::broker::eventually;

const ARCHIVE: &str = "/admin/v1/archive";
const VERIFY: &str = "archive verify --config 1.toml";

const FREQUENT_BASES: &str = "archive.base_every = '2s'\n";

/// Changes four bytes in the middle of a file.
fn corrupt(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle..middle + 4]
        .iter_mut()
        .for_each(|byte| *byte ^= 0xff);
    fs::write(file, bytes).unwrap();
}

/// Sorted by name, which puts the newest record of `chain` first.
fn objects_in(bucket: &Bucket, folder: &str) -> Vec<PathBuf> {
    let mut files = files_under(&bucket.path().join(folder));
    files.sort();
    files
}

async fn promote_with_twenty_messages(new: &Site) {
    let standby = new.start("standby", 1);
    let promote = "POST /admin/v1/standby/promote {}";
    standby
        .http
        .retrying_after(409)
        .until(200, "\"handedOver\":true", promote)
        .await;
    assert_eq!(
        lane_payloads(&standby.http, "q", "Default").await,
        Vec::<u32>::from_iter(0..20)
    );
}

async fn push_twenty(node: &Node) {
    for payload in 0..20 {
        push(node, payload).await;
    }
}

/// Turns the archive on only after `write`, so that every base has those messages in a backlog file.
/// Frequent bases share the first one's snapshot, and have later messages only as log entries.
async fn archive_after(site: &Site, write: impl AsyncFnOnce(&Node)) -> Node {
    let path = site.path("1.toml");
    let settings = fs::read_to_string(&path).unwrap();
    let others = Vec::from_iter(settings.lines().filter(|line| !line.starts_with("archive.")));
    fs::write(&path, others.join("\n")).unwrap();
    write(&site.serve(1).await[0]).await;
    fs::write(&path, settings).unwrap();
    site.serve(1).await.remove(0)
}

async fn next_base(node: &Node) {
    node.reaches(ARCHIVE, "ok", "newestBaseAt", SystemTime::now())
        .await;
}

#[tokio::test]
async fn standby_with_a_damaged_backlog_file_reloads_before_it_is_promoted() {
    let bucket = Bucket::directory();
    let (old, new) = (Site::new(1, &bucket, FREQUENT_BASES), Site::new(1, &bucket, ""));
    let node = archive_after(&old, push_twenty).await;
    next_base(&node).await;
    let standby = new.start("standby", 1);
    standby.applied().await;
    old.hand_over(&node);
    let corrupt_backlog = || {
        let mut files = files_under(&new.path("1"));
        files.retain(|file| file.extension().is_some_and(|ending| ending == "backlog"));
        assert!(!files.is_empty());
        files.iter().for_each(|file| corrupt(file));
    };

    corrupt_backlog();
    new.ctl(&standby, "standby promote --force --yes", 1, "damaged");
    let dry_run = r#"POST /admin/v1/standby/promote {"dryRun":true}"#;
    standby
        .http
        .retrying_after(409)
        .until(200, "\"handedOver\":true", dry_run)
        .await;
    old.ctl(&node, "archive status", 0, "handed over");

    drop(standby);
    corrupt_backlog();
    promote_with_twenty_messages(&new).await;
}

#[tokio::test]
async fn damaged_standby_reloads_through_an_older_base_if_the_newest_is_damaged_too() {
    let bucket = Bucket::directory();
    let (old, new) = (Site::new(1, &bucket, FREQUENT_BASES), Site::new(1, &bucket, ""));
    let node = archive_after(&old, push_twenty).await;
    next_base(&node).await;
    let first_bases = objects_in(&bucket, "bases");
    next_base(&node).await;
    next_base(&node).await;
    let standby = new.start("standby", 1);
    standby.applied().await;
    old.hand_over(&node);
    drop((node, standby));

    let mut files = files_under(&new.path("1"));
    files.retain(|file| file.extension().is_some_and(|ending| ending == "backlog"));
    assert!(!files.is_empty());
    files.extend(objects_in(&bucket, "bases"));
    files.retain(|file| !first_bases.contains(file));
    files.iter().for_each(|file| corrupt(file));
    promote_with_twenty_messages(&new).await;
}

#[tokio::test]
async fn standby_without_the_key_of_a_base_is_promoted_only_by_force() {
    let bucket = Bucket::directory();
    let settings = format!("{FREQUENT_BASES}encryption_key_file = 'data.key'");
    let [old, new] = ["2b", "2c"].map(|digits| {
        let site = Site::new(1, &bucket, &settings);
        fs::write(site.path("data.key"), digits.repeat(32)).unwrap();
        site
    });
    let encrypt = r#"POST /api/v1/configure {"queue":"q","options":{"encryptionEnabled":true}}"#;
    let push_encrypted = async |node: &Node| {
        node.http.until(200, "", encrypt).await;
        push(node, 1).await;
    };
    let node = archive_after(&old, push_encrypted).await;
    next_base(&node).await;
    next_base(&node).await;
    old.hand_over(&node);

    let standby = new.start("standby", 1);
    standby
        .http
        .until(200, "\"appliedPointAt\":\"", "GET /admin/v1/standby")
        .await;
    new.ctl(&standby, "standby promote --yes", 1, "encryption key");
    let report = new.ctl(&standby, "standby promote --force --yes", 0, "encryption key");
    assert!(!report.contains("nothing is lost"), "{report}");
}

#[tokio::test]
async fn forced_promotion_after_a_hand_over_with_a_missing_point_names_its_time() {
    let bucket = Bucket::directory();
    let [old, new] = [(); 2].map(|()| Site::new(1, &bucket, ""));
    let node = old.serve(1).await.remove(0);
    push(&node, 1).await;
    let standby = new.start("standby", 1);
    standby.applied().await;
    drop(standby);
    let known = objects_in(&bucket, "points");
    push(&node, 2).await;
    let pushed = SystemTime::now();
    old.hand_over(&node);
    let lacking = objects_in(&bucket, "points")
        .into_iter()
        .filter(|object| !known.contains(object));
    lacking.for_each(|object| fs::remove_file(object).unwrap());

    let standby = new.start("standby", 1);
    new.ctl(&standby, "standby promote --yes", 1, "later data");
    for flags in ["--dry-run", "--yes"] {
        let report = new.ctl(
            &standby,
            &format!("standby promote --force {flags}"),
            0,
            "Writes after it are lost",
        );
        assert!(
            times_in(&report)[0] < pushed && report.contains("is missing"),
            "{report}"
        );
    }
    assert_eq!(lane_payloads(&standby.http, "q", "Default").await, [1]);
}

#[tokio::test]
async fn standby_goes_on_after_records_that_it_applied_are_deleted() {
    let bucket = Bucket::directory();
    let [old, new] = [(); 2].map(|()| Site::new(1, &bucket, ""));
    let mut node = old.serve(1).await.remove(0);
    let mut standby = new.start("standby", 1);
    for (deleted, payload) in [(1, 1), (2, 2)] {
        standby.applied().await;
        standby.applied().await;
        drop(node);
        let before_newest = old.ranges()[0].1 - Duration::from_millis(1);
        standby
            .reaches("/admin/v1/standby", "following", "appliedPointAt", before_newest)
            .await;
        // Stopped, it does not see the chain get shorter.
        drop(standby);
        for record in &objects_in(&bucket, "chain")[..deleted] {
            fs::remove_file(record).unwrap();
        }
        node = old.serve(1).await.remove(0);
        push(&node, payload).await;
        node.archived().await;
        standby = new.start("standby", 1);
    }
    standby.applied().await;
    old.hand_over(&node);
    new.ctl(&standby, "standby promote --yes", 0, "nothing is lost");
    assert_eq!(lane_payloads(&standby.http, "q", "Default").await, [1, 2]);
}

#[tokio::test]
async fn archive_starts_a_new_base_after_its_only_one_is_deleted_or_on_request() {
    let bucket = Bucket::directory();
    let site = Site::new(1, &bucket, "");
    let node = site.serve(1).await.remove(0);
    push(&node, 1).await;
    node.archived().await;
    for object in objects_in(&bucket, "bases") {
        fs::remove_file(object).unwrap();
    }
    next_base(&node).await;
    site.run(VERIFY, 0, "");

    let requested = SystemTime::now();
    site.ctl(&node, "archive base", 0, "requested");
    node.reaches(ARCHIVE, "ok", "newestBaseAt", requested).await;
    node.http
        .until(200, "\"baseRequested\":false", "GET /admin/v1/archive")
        .await;
    node.http
        .expect(400, r#"POST /admin/v1/archive/base {"dryRun":true}"#)
        .await;
    let point = node.archived().await;
    assert_eq!(objects_in(&bucket, "bases").len(), 2);
    let (_site, copy, _) = Site::restored(&bucket, point).await;
    assert_eq!(lane_payloads(&copy.http, "q", "Default").await, [1]);
}

#[tokio::test]
async fn archive_goes_on_with_a_new_base_after_its_newest_record_is_damaged() {
    let bucket = Bucket::directory();
    let site = Site::new(1, &bucket, "");
    let node = site.serve(1).await.remove(0);
    push(&node, 1).await;
    node.archived().await;
    node.archived().await;
    drop(node);
    corrupt(&objects_in(&bucket, "chain")[0]);
    let node = site.serve(1).await.remove(0);
    node.archived().await;
    site.run(VERIFY, 0, "");
    assert_eq!(site.ranges().len(), 2);

    // A running archiver does not read its own newest record before it appends the next.
    node.archived().await;
    corrupt(&objects_in(&bucket, "chain")[0]);
    next_base(&node).await;
    eventually(|| (site.try_run(VERIFY).0 == Some(0)).then_some(()));
    let (_site, copy, _) = Site::restored(&bucket, node.archived().await).await;
    assert_eq!(lane_payloads(&copy.http, "q", "Default").await, [1]);
}
