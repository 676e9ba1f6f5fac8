//! Data of a newer version is told from current and from corrupt data.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_storage::snapshot::Generation;
use laneway_storage::vfs::{RealVfs, Vfs};
use laneway_storage::wal::{Wal, WalEntry, WalOptions};
use laneway_storage::{TooNew, check_versions, codec};

fn golden(name: &str) -> Vec<u8> {
    std::fs::read(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/golden")
            .join(name),
    )
    .unwrap()
}

/// Checks a data directory that holds this one file, and returns what is unknown in it.
fn unknown(name: &str, bytes: &[u8]) -> Option<String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, bytes).unwrap();
    let checked = check_versions(&RealVfs, &dir.path().join("wal"), &[dir.path().join("p")]);
    let TooNew { file, what } = checked.err()?;
    assert_eq!(file, path);
    Some(what)
}

fn current_file() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let vfs: Arc<dyn Vfs> = Arc::new(RealVfs);
    Generation::switch(&vfs, dir.path(), 1, (1, 1, 1)).unwrap();
    std::fs::read(dir.path().join("current")).unwrap()
}

#[test]
fn every_file_kind_tells_a_newer_version_from_a_corrupt_version_byte() {
    for (name, mut bytes) in [
        ("p/0/1.backlog", golden("backlog-v1.bin")),
        ("p/0/1.checkpoint", golden("checkpoint-v1.bin")[..28].to_vec()),
        ("p/0/snapshot-1/1.dedup", golden("dedup-v1.bin")),
        ("p/0/manifest", golden("manifest-v1.bin")),
        ("p/0/current", current_file()),
        ("wal/newest", golden("wal-newest-v1.bin")),
    ] {
        assert_eq!(unknown(name, &bytes), None, "{name}");
        bytes[4] = 200;
        assert_eq!(unknown(name, &bytes), None, "{name} is corrupt");
        bytes.splice(5..5, *b"a new field");
        assert_eq!(unknown(name, &bytes).unwrap(), "format version 200", "{name}");
        assert_eq!(
            unknown(name, &bytes[..5]).unwrap(),
            "format version 200",
            "{name}"
        );
    }
}

#[test]
fn intact_checkpoint_row_that_cannot_be_decoded_is_too_new() {
    // The rows of this file are arbitrary bytes.
    let mut bytes = golden("checkpoint-v1.bin");
    assert!(
        unknown("p/1.checkpoint", &bytes)
            .unwrap()
            .starts_with("unknown row")
    );
    bytes[40] ^= 1;
    assert_eq!(unknown("p/1.checkpoint", &bytes), None);
}

const SEGMENT: &str = "wal/0000000001.wal";

/// A segment with one entry, and the position of its body.
fn segment(kind: u8, body: &[u8]) -> (Vec<u8>, usize) {
    let vfs = Arc::new(laneway_storage::vfs::SimVfs::new());
    let options = WalOptions {
        segment_bytes: 1 << 20,
        ..WalOptions::default()
    };
    let (wal, mut writer, _) = Wal::open_stepped(vfs.clone(), "/wal".into(), options).unwrap();
    let entry = WalEntry {
        index: 1,
        term: 1,
        leader: 1,
        kind,
        body: Bytes::copy_from_slice(body),
    };
    wal.append(PartitionId(0), vec![entry], Box::new(Result::unwrap));
    writer.step();
    let at = wal.locate(PartitionId(0), 1).unwrap().body_at;
    (
        vfs.read(&PathBuf::from("/").join(SEGMENT)).unwrap(),
        usize::try_from(at).unwrap(),
    )
}

#[test]
fn newer_segment_or_record_is_too_new() {
    let (current, body_at) = segment(1, &golden("entry-v1.bin"));
    assert_eq!(unknown(SEGMENT, &current), None);
    let mut bytes = current.clone();
    bytes[8] = 3;
    assert_eq!(unknown(SEGMENT, &bytes).unwrap(), "format version 3");
    let header_at = body_at - 64;
    for version_or_kind in [4, 5] {
        let mut bytes = current.clone();
        bytes[header_at + version_or_kind] = 200;
        assert_eq!(unknown(SEGMENT, &bytes), None, "a torn write");
        let crc = codec::checksum([&bytes[header_at + 4..body_at]]);
        bytes[header_at..][..4].copy_from_slice(&crc.to_le_bytes());
        assert!(unknown(SEGMENT, &bytes).unwrap().starts_with("unknown record"));
    }
}

#[test]
fn newer_entry_is_too_new() {
    for (at, expected) in [
        (0, "format version 250"),
        (codec::ENTRY_HEADER_BYTES, "command tag 250"),
    ] {
        let mut body = golden("entry-v1.bin");
        body[at] = 250;
        let (mut bytes, body_at) = segment(1, &body);
        let found = unknown(SEGMENT, &bytes).unwrap();
        assert!(found.contains(expected), "{found}");
        bytes[body_at + 3] ^= 1;
        assert_eq!(unknown(SEGMENT, &bytes), None, "a torn write");
    }
    assert!(
        unknown(SEGMENT, &segment(3, b"").0)
            .unwrap()
            .contains("entry kind 3")
    );
}
