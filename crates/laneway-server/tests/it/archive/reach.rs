//! Nodes that cannot reach the archive, or find it missing.

use std::fs;
use std::os::unix::fs::symlink;

use super::bucket::Bucket;
use super::failover::push;
use super::site::{Node, PUSH, Site};

/// Starts a standby, waits until it is current, runs `before`, and promotes it.
async fn promote_after(bucket: &Bucket, before: impl FnOnce()) -> (Node, Site) {
    let site = Site::new(1, bucket, "");
    let standby = site.start("standby", 1);
    standby.applied().await;
    before();
    site.ctl(&standby, "standby promote --force --yes", 0, "Promoted");
    (standby, site)
}

#[tokio::test]
async fn another_node_archives_when_the_leader_loses_the_bucket_and_all_learn_of_a_promotion() {
    let bucket = Bucket::directory();
    let site = Site::new(3, &bucket, "");
    let mount_of = |node: u16| site.path(&format!("mount-{node}"));
    let mount = |node| symlink(bucket.path().parent().unwrap(), mount_of(node)).unwrap();
    let unmount = |node| fs::remove_file(mount_of(node)).unwrap();
    let nodes = [1, 2, 3].map(|node| {
        mount(node);
        let url = format!("file://{}/prod", mount_of(node).display());
        site.start(&format!("serve --archive-url {url}"), node)
    });
    nodes[0].archived().await;

    // Whichever node leads the catalog loses the bucket in one of the two steps.
    unmount(1);
    unmount(2);
    nodes[0].archived().await;
    mount(1);
    unmount(3);
    nodes[2].archived().await;
    assert_eq!(site.ranges().len(), 1, "the archive has a gap");

    // The leader is cut off again, and only a follower can see the promotion.
    let _promoted = promote_after(&bucket, || {
        unmount(1);
        mount(2);
    })
    .await;
    for node in &nodes {
        node.http.retrying_after(201).until(503, "superseded", PUSH).await;
    }
}

#[tokio::test]
async fn node_that_saw_a_promotion_without_a_quorum_fences_the_others_after_a_restart() {
    let bucket = Bucket::directory();
    let site = Site::new(2, &bucket, "");
    let mut nodes = site.serve(2).await;
    let promoted = promote_after(&bucket, || nodes.truncate(1)).await;
    nodes[0]
        .http
        .until(200, "superseded", "GET /admin/v1/archive")
        .await;
    drop((nodes, promoted));

    bucket.break_down();
    let nodes = [site.start("serve", 1), site.start("serve", 2)];
    nodes[0].assert_refuses("superseded").await;
    nodes[1]
        .http
        .until(200, "superseded", "GET /admin/v1/archive")
        .await;
}

#[tokio::test]
async fn replaced_cluster_reports_a_missing_mount_and_starts_no_archive() {
    let bucket = Bucket::directory();
    // A new cluster creates the directory.
    fs::remove_dir(bucket.path()).unwrap();
    let site = Site::new(1, &bucket, "");
    let node = site.serve(1).await.remove(0);
    node.archived().await;
    drop(promote_after(&bucket, || drop(node)).await);

    let away = bucket.path().with_extension("away");
    fs::rename(bucket.path(), &away).unwrap();
    let node = site.start("serve", 1);
    let missing = "the archive is missing";
    node.http.until(200, missing, "GET /admin/v1/archive").await;
    site.ctl(&node, "archive status", 1, missing);
    assert!(!bucket.path().exists());

    fs::rename(away, bucket.path()).unwrap();
    node.http.retrying_after(201).until(503, "superseded", PUSH).await;
}

#[tokio::test]
async fn emptied_directory_takes_no_promotion_and_a_new_archive_only_on_request() {
    let bucket = Bucket::directory();
    let [old, new] = [(); 2].map(|()| Site::new(1, &bucket, ""));
    let node = old.serve(1).await.remove(0);
    node.archived().await;
    let standby = new.start("standby", 1);
    standby.applied().await;
    drop(node);
    fs::rename(bucket.path(), bucket.path().with_extension("away")).unwrap();
    fs::create_dir(bucket.path()).unwrap();
    new.ctl(&standby, "standby promote --force --yes", 1, "missing");

    let node = old.serve(1).await.remove(0);
    old.ctl(&node, "archive base", 0, "requested");
    push(&node, 1).await;
    node.http.until(200, "is missing", "GET /admin/v1/archive").await;
    assert!(bucket.objects().is_empty());
    old.ctl(&node, "archive base --start-over --yes", 0, "requested");
    node.archived().await;
    standby.applied().await;
}

#[tokio::test]
async fn starting_over_is_refused_until_the_directory_can_be_read() {
    let bucket = Bucket::directory();
    let site = Site::new(1, &bucket, "");
    let node = site.serve(1).await.remove(0);
    node.archived().await;
    // The catalog notes the directory only in the round after the first record.
    node.archived().await;
    fs::rename(bucket.path(), bucket.path().with_extension("away")).unwrap();
    node.http
        .until(200, "does not exist", "GET /admin/v1/archive")
        .await;
    site.ctl(
        &node,
        "archive base --start-over --yes",
        1,
        "create the archive's directory",
    );

    fs::create_dir(bucket.path()).unwrap();
    node.http.until(200, "is missing", "GET /admin/v1/archive").await;
    site.ctl(&node, "archive base --start-over --yes", 0, "requested");
    node.archived().await;
}
