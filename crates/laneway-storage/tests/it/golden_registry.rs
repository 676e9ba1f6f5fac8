//! The registry's rules and stored form, and the stored form of a transfer.

use laneway_core::catalog::{CatalogCommand, CatalogEntry, CatalogLimits, CatalogMachine, CatalogReply};
use laneway_core::command::Block;
use laneway_core::ids::{LaneId, QueueId};
use laneway_core::messages::{Operation, Position, Receipt, Transfer};
use laneway_core::registry::{Table, Write, WriteError};
use laneway_core::time::Stamps;
use laneway_storage::codec::{decode, decode_catalog_entry, encode, encode_catalog_entry};

use crate::golden::{golden, origin};

#[test]
fn registry_entry_survives_a_checkpoint_until_it_expires() {
    let claim = CatalogCommand::Registry(Write {
        table: Table(2),
        key: 7,
        value: Some("value".into()),
        if_revision: Some(0),
        ttl_seconds: Some(60),
    });
    let entry = CatalogEntry {
        stamps: Stamps::default(),
        commands: vec![claim.clone()],
    };
    let stored = golden(
        "catalog-registry-entry-1.bin",
        &encode_catalog_entry(origin(), &entry),
    );
    assert_eq!(decode_catalog_entry(&stored.into()).unwrap().1, entry);

    let mut machine = CatalogMachine::new(CatalogLimits::default());
    assert_eq!(machine.apply(claim.clone()), CatalogReply::Registry(Ok(1)));
    machine.begin_checkpoint(true);
    let stored = golden(
        "catalog-registry-rows-1.bin",
        &encode(&machine.checkpoint_step(100).rows),
    );
    let mut loaded = CatalogMachine::new(CatalogLimits::default());
    let rows: Vec<_> = decode(&stored).unwrap();
    for (key, row) in rows {
        loaded.load_row(key, row);
    }
    loaded.finish_load().unwrap();
    assert_eq!(loaded.digest(), machine.digest());
    for (seconds, expected) in [(59, Err(WriteError::Conflict)), (60, Ok(3))] {
        loaded.begin_entry(Stamps {
            wall: entry.stamps.wall.plus_seconds(seconds),
            ..entry.stamps
        });
        assert_eq!(loaded.apply(claim.clone()), CatalogReply::Registry(expected));
        assert_eq!(loaded.registry_header(Table(2)).entries, 1);
    }
}

#[test]
fn transfer_is_golden() {
    let receipt = Receipt {
        position: Position::start_of(LaneId(3)),
        nonce: 128,
    };
    let transfer = Operation::Transfer(vec![Transfer {
        receipt,
        to: Some((QueueId(2), Block::default())),
    }]);
    assert_eq!(
        decode(&golden("transfer-1.bin", &encode(&transfer))).ok(),
        Some(transfer)
    );
}
