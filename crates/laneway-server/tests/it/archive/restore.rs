//! Restores to a time.

use std::fs;
use std::time::{Duration, SystemTime};

use super::bucket::{Bucket, files_under};
use super::load::{Load, lane_payloads};
use super::site::{Node, PUSH, Site, format_time, times_in};
use crate::broker::{eventually, occurrences, retry_write};
use crate::deployed::run;

const ORDERS: &str = r#"POST /api/v1/push {"items":[{"queue":"orders","payload":"first order"},{"queue":"orders","payload":"second order"}]}"#;

#[tokio::test]
async fn purged_queue_is_restored_to_the_second_before() {
    let bucket = Bucket::new();
    let live = Site::new(1, &bucket, "");
    let node = live.serve(1).await.remove(0);
    node.archived().await;
    node.http.expect(201, ORDERS).await;
    let stored = node.archived().await + Duration::from_secs(1);
    node.reaches("/admin/v1/archive", "ok", "newestPointAt", stored)
        .await;
    let purged = SystemTime::now();
    live.ctl(&node, "queue purge orders", 0, "");
    let newest = node.archived().await;

    let (site, copy, _) = Site::restored(&bucket, purged - Duration::from_secs(1)).await;
    let popped = site.ctl(&copy, "pop orders --batch 10 --ack", 0, "first order");
    assert!(popped.contains("second order"), "{popped}");
    // The copy has the live cluster's settings, and must leave its archive alone.
    copy.http.until(200, "foreign", "GET /admin/v1/archive").await;
    site.ctl(&copy, "overview", 0, "give this one its own archive.url");
    node.archived().await;
    live.run("archive verify --config 1.toml", 0, "");

    let (site, copy, _) = Site::restored(&bucket, newest).await;
    site.ctl(&copy, "pop orders", 3, "no messages");
}

#[tokio::test]
async fn wrong_bucket_key_or_time_and_damage_fail_and_change_nothing() {
    let bucket = Bucket::directory();
    let [live, copy] = [(); 2].map(|()| Site::new(1, &bucket, ""));
    let node = live.serve(1).await.remove(0);
    let good = node.archived().await;
    let before = bucket.objects();
    let large: String = (0..20_000_u64)
        .map(|n| format!("{:x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
        .collect();
    let push = format!(r#"POST /api/v1/push {{"items":[{{"queue":"orders","payload":"{large}"}}]}}"#);
    node.http.expect(201, &push).await;
    node.archived().await;
    drop(node);
    let objects = bucket.objects();
    assert_eq!(
        occurrences(&bucket.path(), "orders"),
        0,
        "an object is not encrypted"
    );

    fs::write(copy.path("other.key"), "2b".repeat(32)).unwrap();
    fs::create_dir(copy.path("empty")).unwrap();
    let empty = format!("--archive-url file://{}", copy.path("empty").display());
    let fails = |flags: &str, expected: &str| {
        let [_, restore] = ["archive verify", "restore --archive"]
            .map(|command| copy.run(format!("{command} --config 1.toml {flags}").trim(), 1, expected));
        let left = files_under(&copy.path("1"));
        assert!(
            left.iter().all(|file| file.ends_with("lock")),
            "{flags} left {left:?}"
        );
        restore
    };
    fails(&empty, "no restorable point");
    fails("--archive-url file:///dev/null/gone", "/dev/null/gone");
    fails("--archive-key-file other.key", "key");
    let (oldest, newest) = live.ranges()[0];
    fails("--at 2001-01-01T00:00:00Z", &format_time(oldest));
    fails("--at 2999-01-01T00:00:00Z", &format_time(newest));
    copy.run("restore --archive --config 1.toml --at teatime", 2, "teatime");
    live.run("restore --archive --config 1.toml", 1, "not empty");
    assert_eq!(bucket.objects(), objects);

    let new = objects.iter().filter(|object| !before.contains(object));
    let largest = new.max_by_key(|object| object.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(largest).unwrap();
    bytes[1000] ^= 1;
    fs::write(largest, bytes).unwrap();
    fails("", "damaged");
    fs::remove_file(largest).unwrap();
    let last_good = *times_in(&fails("", "missing")).last().unwrap();
    assert!((good..newest).contains(&last_good));
    Site::restored(&bucket, last_good).await;
}

#[tokio::test]
async fn every_listed_time_restores_after_kills_during_uploads_and_deletions() {
    let bucket = Bucket::directory();
    let site = Site::new(1, &bucket, "archive.retain = '3s'\narchive.base_every = '1s'");
    let mut pushed: Vec<SystemTime> = Vec::new();
    let mut node = site.serve(1).await.remove(0);
    node.archived().await;
    for round in 0..6 {
        node.http.expect(201, PUSH).await;
        pushed.push(SystemTime::now());
        kill_at_next_change(node, &bucket, round % 2 == 1);
        for (from, to) in site.ranges() {
            for at in [from, to] {
                site.run(
                    &format!("archive verify --config 1.toml --at {}", format_time(at)),
                    0,
                    "",
                );
            }
        }
        node = site.serve(1).await.remove(0);
    }
    node.archived().await;
    drop(node);
    let [(from, to)] = site.ranges()[..] else {
        panic!("restarts left a gap: {:?}", site.ranges());
    };
    for at in [from, to] {
        let (_site, copy, point) = Site::restored(&bucket, at).await;
        let due = pushed.iter().filter(|at| **at < point).count();
        let found = lane_payloads(&copy.http, "probe", "Default").await.len();
        assert!((due..=pushed.len()).contains(&found), "{found} of {due}");
    }
}

/// Polls without a pause, so that the kill tends to fall between two requests of one upload or deletion.
fn kill_at_next_change(node: Node, bucket: &Bucket, at_deletion: bool) {
    let mut known = bucket.objects();
    eventually(|| {
        (0..200).find(|_| {
            let before = std::mem::replace(&mut known, bucket.objects());
            let (from, to) = if at_deletion {
                (&before, &known)
            } else {
                (&known, &before)
            };
            from.iter().any(|object| !to.contains(object))
        })
    });
    drop(node);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn points_are_whole_around_a_split_and_a_recovery() {
    let bucket = Bucket::new();
    let site = Site::new(2, &bucket, "");
    let mut nodes = site.serve(2).await;
    let load = Load::start(&nodes).await;
    let before = nodes[0].archived().await;
    site.ctl(&nodes[0], "--yes cluster grow --partitions 3", 0, "");
    load.progress();
    nodes[0].archived().await;
    let acknowledged = load.stop().await;

    // Of two voters each holds every write, so this recovery loses none.
    nodes.truncate(1);
    let said = retry_write(&[], || {
        run(&mut nodes[0].http.ctl("--yes cluster recover --lost 2"))
    });
    assert!(said.contains("Recovered"), "{said}");
    nodes[0].http.until(201, "\"offset\"", ORDERS).await;
    let recovered = nodes[0].archived().await;
    drop(nodes);

    let ranges = site.ranges();
    assert!(ranges.len() >= 3, "the list shows no gaps: {ranges:?}");
    let (last_before_split, first_after) = (ranges[0].1, ranges[1].0);
    assert!(before <= last_before_split);
    let in_gap = format_time(first_after - Duration::from_millis(1));
    let error = site.run(&format!("archive verify --config 1.toml --at {in_gap}"), 1, "");
    assert!(
        times_in(&error).ends_with(&[last_before_split, first_after]),
        "{error}"
    );
    for at in [last_before_split, first_after, recovered] {
        let (_site, copy, point) = Site::restored(&bucket, at).await;
        acknowledged.check(&copy.http, point).await;
        let orders = lane_payloads(&copy.http, "orders", "Default").await;
        assert_eq!(orders.is_empty(), at != recovered);
    }
}
