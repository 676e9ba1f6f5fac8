//! The stored forms of a split, and the slot table that they imply.

use laneway_core::command::{Command, Entry};
use laneway_core::ids::{PartitionId, SLOTS, Slot};
use laneway_core::rows::{Row, RowKey};
use laneway_core::slots::{Growth, Split};
use laneway_core::time::Stamps;
use laneway_storage::codec::{decode, decode_split, encode, encode_entry};

use crate::golden::{golden, origin};

#[test]
fn split_is_golden() {
    let split = Split {
        initial: 3,
        child: PartitionId(10),
    };
    let entry = Entry {
        stamps: Stamps::default(),
        commands: vec![Command::Split(split)],
        blob: bytes::Bytes::new(),
    };
    let stored = golden("split-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_split(&stored.into()), Some(split));

    let table = split.table();
    let owners: Vec<_> = (0..SLOTS).map(|slot| table.owner(Slot(slot))).collect();
    let rows = (
        RowKey::Split,
        Row::Split(split),
        Growth {
            from: 3,
            count: 11,
            target: 12,
        },
        owners,
    );
    assert_eq!(
        decode(&golden("split-rows-1.bin", &encode(&rows))).ok(),
        Some(rows)
    );
}
