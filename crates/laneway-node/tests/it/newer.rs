//! Data of a newer release, and peers of a much older one, stop a start and change nothing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::time::WallTime;
use laneway_node::backup::{BackupHeader, FEATURE_LEVEL, restore_on};
use laneway_node::{FeatureLevel, Node, PeerNetOptions};
use laneway_raft::{
    GENERATION_TAKEOVER, NodeIntroduction, PeerOptions, PeerService, Peers, TcpTransport, node_id,
};
use laneway_replica::seams::Seams;
use laneway_storage::backup::{BackupEncoder, Record};
use xxhash_rust::xxh3::xxh3_64;

use crate::support::filled;

fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .flat_map(|entry| contents(&entry.path()))
            .collect(),
        Err(_) => [(
            path.to_owned(),
            std::fs::read(path).expect("the file is readable"),
        )]
        .into(),
    }
}

#[test]
fn newer_backup_is_rejected_as_too_new_whatever_else_it_holds() {
    let dir = tempfile::tempdir().unwrap();
    let level = u64::from(FeatureLevel::LATEST.0) + 1;
    let backup = BackupEncoder::default().encode(&Record::Header(BackupHeader {
        cluster: "c".to_owned(),
        cluster_id: 1,
        created: WallTime(0),
        partitions: 1,
        settings: vec![("unknown".to_owned(), 1), (FEATURE_LEVEL.to_owned(), level)],
    }));
    let error = restore_on(
        Seams::machine().vfs,
        &backup[..],
        &crate::test_util::options(dir.path()),
        || Ok(()),
    )
    .unwrap_err();
    let expected = format!("the backup is too new: it has feature level {level}");
    assert!(error.to_string().starts_with(&expected), "{error}");
    assert!(contents(dir.path()).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_file_of_any_kind_stops_the_start_and_nothing_changes() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = filled(dir.path()).await;
    // One of three voters, with a reason to move its data aside.
    std::fs::write(dir.path().join("voter-count"), "3\n").unwrap();
    std::fs::write(dir.path().join("condemned"), "a file is missing").unwrap();
    options.peers = Some(PeerNetOptions {
        listen: "127.0.0.1:0".to_owned(),
        addresses: BTreeMap::new(),
        fingerprint: 1,
        takeover_ms: 500,
    });
    let original = contents(dir.path());
    for kind in [
        "identity",
        ".wal",
        "newest",
        "manifest",
        ".checkpoint",
        ".backlog",
        ".dedup",
    ] {
        let (file, bytes) = original
            .iter()
            .find(|(file, _)| file.to_string_lossy().ends_with(kind))
            .expect(kind);
        let newer = match kind {
            "identity" => {
                let body = "laneway-identity 99\nzone a\n";
                format!("{body}sum {:016x}\n", xxh3_64(body.as_bytes())).into_bytes()
            }
            ".wal" => [&bytes[..8], &[99], &bytes[9..]].concat(),
            _ => [&bytes[..4], &[99, 1, 2, 3], &bytes[5..]].concat(),
        };
        std::fs::write(file, newer).unwrap();
        let before = contents(dir.path());
        let error = Node::start(options.clone()).await.unwrap_err();
        assert_eq!(error.too_new().map(|error| &error.file), Some(file), "{error}");
        assert!(
            error
                .to_string()
                .contains("newer version of Laneway (format version 99)"),
            "{error}"
        );
        assert!(contents(dir.path()) == before, "{kind}");
        std::fs::write(file, bytes).unwrap();
    }
}

/// A peer that only shakes hands.
struct Silent;

impl PeerService for Silent {
    fn call(&self, _: u16, _: Bytes) -> BoxFuture<'_, Result<Vec<Bytes>, String>> {
        unreachable!("a greeting makes no call")
    }

    fn reverted(&self, _: u64, _: String) {}
}

/// Starts node 2, which has pinned the level before the floor and supports levels up to `max`.
async fn start_old_peer(max: FeatureLevel) -> (Peers, String) {
    let address = format!("127.0.0.1:{}", laneway_rig::free_port().expect("a port is free"));
    let options = PeerOptions {
        introduction: NodeIntroduction {
            cluster: "dev".to_owned(),
            cluster_id: 1,
            fingerprint: 1,
            raft_id: node_id(2, 1),
            process: 1,
            founded: true,
            has_data_aside: false,
        },
        addresses: BTreeMap::new(),
        listen: address.clone(),
        takeover: GENERATION_TAKEOVER,
    };
    let levels = FeatureLevel(FeatureLevel::FLOOR.0 - 1)..=max;
    let peer = Peers::start_with_levels(Arc::new(TcpTransport), options, Arc::new(Silent), levels);
    (peer.await.expect("the peer starts"), address)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_below_the_floor_stops_the_start_until_the_floor_is_pinned() {
    let (dir, empty) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut options = filled(dir.path()).await;
    let level_file = dir.path().join("feature-level");
    let pinned = std::fs::read(&level_file).unwrap();
    // An older release, and the previous one before it is finalized.
    for max in [FeatureLevel(FeatureLevel::FLOOR.0 - 1), FeatureLevel::FLOOR] {
        let (peer, address) = start_old_peer(max).await;
        options.peers = Some(PeerNetOptions {
            listen: "127.0.0.1:0".to_owned(),
            addresses: BTreeMap::from([(2, address)]),
            fingerprint: 1,
            takeover_ms: 500,
        });
        std::fs::remove_file(&level_file).unwrap();
        for data in [dir.path(), empty.path()] {
            let (mut options, before) = (options.clone(), contents(data));
            options.data_dir = data.to_owned();
            let error = Node::start(options).await.unwrap_err().to_string();
            for part in ["node 2 at", "one release at a time", "stop all nodes"] {
                assert!(error.contains(part), "{error}");
            }
            assert!(contents(data) == before);
        }
        // A migrated node must be able to restart beside a member that has returned with an old release.
        std::fs::write(&level_file, &pinned).unwrap();
        Node::start(options.clone()).await.unwrap().0.shutdown().await;
        peer.shutdown();
    }
}
