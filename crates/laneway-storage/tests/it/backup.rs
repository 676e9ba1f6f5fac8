//! The backup file format.

use laneway_core::ids::PartitionId;
use laneway_core::time::WallTime;
use laneway_storage::backup::{BackupEncoder, BackupError, BackupHeader, Record, verify};
use laneway_storage::snapshot::{SnapshotFile, SnapshotOffer};
use laneway_storage::wal::WalEntry;
use xxhash_rust::xxh3::xxh3_64;

use crate::golden::golden;

fn records() -> Vec<Record> {
    let header = BackupHeader {
        cluster: "shop".to_owned(),
        cluster_id: 7,
        created: WallTime(1),
        partitions: 1,
        settings: vec![("partitions".to_owned(), 1)],
    };
    let mut records = vec![Record::Header(header.clone())];
    for partition in header.groups() {
        let files = vec![SnapshotFile {
            name: "manifest".to_owned(),
            bytes: 4,
            hash: xxh3_64(b"abcd"),
        }];
        let offer = SnapshotOffer {
            id: 5,
            partition,
            applied: (9, 3, 1),
            files,
        };
        records.push(Record::Group {
            offer: offer.encode().into(),
            last_index: 11,
        });
        records.extend(["ab", "cd"].map(|chunk| Record::Chunk(chunk.into())));
        for index in [10, 11] {
            let entry = WalEntry {
                index,
                term: 3,
                leader: 1,
                kind: 1,
                body: "entry".into(),
            };
            records.push(Record::Entries(vec![entry.into()]));
        }
    }
    records
}

fn encode(records: &[Record]) -> Vec<u8> {
    let mut encoder = BackupEncoder::default();
    records.iter().flat_map(|record| encoder.encode(record)).collect()
}

#[test]
fn backup_is_golden() {
    let summary = verify(&golden("backup-v1.bin", &encode(&records()))[..]).unwrap();
    assert_eq!(
        summary.last_indexes,
        [(PartitionId(0), 11), (PartitionId::CATALOG, 11)]
    );
    assert_eq!(Record::Header(summary.header), records()[0]);
}

#[test]
fn every_truncation_and_bit_flip_is_rejected() {
    let mut bytes = encode(&records());
    for at in 0..bytes.len() {
        assert!(
            matches!(verify(&bytes[..at]), Err(BackupError::Truncated(_))),
            "cut at {at}"
        );
        for bit in 0..8 {
            bytes[at] ^= 1 << bit;
            assert!(verify(&bytes[..]).is_err(), "bit {bit} of byte {at}");
            bytes[at] ^= 1 << bit;
        }
    }
}

#[test]
fn missing_or_repeated_record_is_rejected_despite_valid_checksums() {
    for at in 0..records().len() {
        let (mut fewer, mut more) = (records(), records());
        more.insert(at, fewer.remove(at));
        assert!(verify(&encode(&fewer)[..]).is_err(), "without record {at}");
        assert!(verify(&encode(&more)[..]).is_err(), "record {at} twice");
    }
}
