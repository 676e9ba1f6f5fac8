//! Data of a newer version is rejected and left as it is, even where corrupt data would be replaced.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use laneway_core::time::WallTime;
use laneway_node::backup::{BackupHeader, FEATURE_LEVEL, restore};
use laneway_node::{FeatureLevel, Node, PeerNetOptions};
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
    let error = restore(&backup[..], &crate::test_util::options(dir.path())).unwrap_err();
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
