//! The stored form of lane queue controls.

use laneway_core::catalog::{CatalogChange, CatalogCommand, CatalogEntry, CatalogLimits, CatalogMachine};
use laneway_core::command::{Command, Entry};
use laneway_core::controls::*;
use laneway_core::ids::{CatalogVersion, LaneId, Offset, QueueId};
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::{Stamps, WallTime};
use laneway_storage::codec::{
    decode, decode_catalog_entry, decode_entry, encode, encode_catalog_entry, encode_entry,
};

use crate::golden::{golden, origin};

const QUEUE: QueueId = QueueId(1);
const EXPIRIES: Expiries = Expiries {
    offset: Offset(4),
    count: 2,
    batch_end: Offset(7),
    exhausted: true,
};

#[test]
fn controls_pass_from_a_stored_catalog_to_a_stored_partition_log() {
    let patch = ControlsPatch {
        paused: Some(true),
        backoff_ms: Some(5),
        backoff_ms_max: Some(60),
        lease_expiry_limit: Some(3),
    };
    let create = CatalogCommand::CreateQueue {
        name: "q".to_owned(),
        listed: true,
    };
    let entry = CatalogEntry {
        stamps: Stamps::default(),
        commands: vec![create, CatalogCommand::Controls(QUEUE, patch)],
    };
    let stored = golden(
        "catalog-controls-entry-1.bin",
        &encode_catalog_entry(origin(), &entry),
    );
    let [mut machine, mut loaded] = [CatalogLimits::default(); 2].map(CatalogMachine::new);
    for command in decode_catalog_entry(&stored.into()).unwrap().1.commands {
        machine.apply(command);
    }
    machine.begin_checkpoint(true);
    let stored = golden(
        "catalog-controls-rows-1.bin",
        &encode(&machine.checkpoint_step(100).rows),
    );
    for (key, row) in decode::<Vec<_>>(&stored).unwrap() {
        loaded.load_row(key, row);
    }
    loaded.finish_load().unwrap();
    let Some(CatalogChange::PutControls(queue, row)) = loaded.changes_since(CatalogVersion(0)).pop() else {
        panic!("the change is not listed");
    };
    assert!(row.controls.paused);
    loaded.apply(CatalogCommand::DeleteQueue { name: "q".to_owned() });
    assert!(!loaded.has_controls());
    assert_eq!(loaded.changes_since(CatalogVersion(0)).len(), 1);

    let expired = DeadLetterExpired {
        lane: LaneId(9),
        group: "g".to_owned(),
        expiries: EXPIRIES,
        offset: Offset(6),
        transaction_id: "t".to_owned(),
    };
    let commands = [
        ControlCommand::Put(queue, row),
        ControlCommand::Purge(QUEUE, vec![(LaneId(9), Offset(8))]),
        ControlCommand::DeadLetterExpired(expired),
    ];
    let entry = Entry {
        stamps: Stamps::default(),
        commands: commands.map(Command::Controls).into(),
        blob: "".into(),
    };
    let stored = golden("controls-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn partition_rows_are_golden() {
    let nack = LastNack {
        offset: Offset(5),
        error: Some("boom".to_owned()),
        at: WallTime(11),
    };
    let failures = Failures {
        nack: Some(nack),
        expiries: Some(EXPIRIES),
    };
    let rows = [
        (ControlKey::Queue(QUEUE), ControlRow::Queue(Controls::default())),
        (
            ControlKey::Failures(LaneId(9)),
            ControlRow::Failures([("g".to_owned(), failures)].into()),
        ),
    ]
    .map(|(key, row)| (RowKey::Controls(key), Row::Controls(row)));
    assert_eq!(
        decode(&golden("controls-rows-1.bin", &encode(&rows))).ok(),
        Some(rows)
    );
}
