//! The commands that a recovery adds to the logs.

use laneway_core::catalog::{CatalogCommand, CatalogEntry};
use laneway_core::command::RecoveryCommand::{AdoptSplit, SkipIds, UnblockSplit};
use laneway_core::command::{Command, Entry};
use laneway_core::ids::{CatalogVersion, LaneId, PartitionId, QueueId};
use laneway_core::messages::{MessageCommand, Operation, Position, ResourceId};
use laneway_core::slots::Split;
use laneway_core::time::Stamps;
use laneway_storage::codec::{decode_catalog_entry, decode_entry, encode_catalog_entry, encode_entry};

use crate::golden::{golden, origin};

#[test]
fn partition_commands_are_golden() {
    let split = Split {
        initial: 3,
        child: PartitionId(10),
    };
    let hold = Operation::HoldV2 {
        redrive: ResourceId(77),
        through: Position::start_of(LaneId(9)),
    };
    let mut commands = Vec::from([SkipIds, UnblockSplit(split), AdoptSplit(split)].map(Command::Recovery));
    commands.push(Command::Messages(MessageCommand::on(QueueId(5), hold)));
    let entry = Entry {
        stamps: Stamps::default(),
        commands,
        blob: bytes::Bytes::new(),
    };
    let stored = golden("recovery-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn catalog_repair_is_golden() {
    let entry = CatalogEntry {
        stamps: Stamps::default(),
        commands: vec![CatalogCommand::Repair {
            newest: CatalogVersion(12),
            present: vec![QueueId(11)],
            deleted: vec![QueueId(2), QueueId(3)],
        }],
    };
    let stored = golden(
        "catalog-repair-entry-1.bin",
        &encode_catalog_entry(origin(), &entry),
    );
    assert_eq!(decode_catalog_entry(&stored.into()).unwrap().1, entry);
}
