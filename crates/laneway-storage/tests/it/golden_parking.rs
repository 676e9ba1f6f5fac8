//! The stored form of parking and of an operator's actions.

use laneway_core::catalog::{CatalogChange, CatalogCommand};
use laneway_core::command::{Block, Command, Entry};
use laneway_core::controls::{ControlCommand, ControlKey, ControlRow};
use laneway_core::ids::{CatalogVersion, LaneId, Offset, QueueId};
use laneway_core::messages::{MessageCommand, MessageKey, MessageRow, Operation, Position, QueuePatch};
use laneway_core::parking::{Correction, Intervention, LaneAction, MessageAction, Parked, Parking};
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::{Stamps, WallTime};
use laneway_storage::codec::{decode, decode_entry, encode, encode_entry};

use crate::golden::{golden, origin, stored_catalog};

const QUEUE: QueueId = QueueId(1);
const LANE: LaneId = LaneId(9);

fn actions() -> Vec<Command> {
    let dead_letter = LaneAction::DeadLetter {
        transaction_id: "t".to_owned(),
        reason: "boom".to_owned(),
    };
    let of_lanes = [
        LaneAction::Retry,
        LaneAction::Skip,
        dead_letter,
        LaneAction::Resume(Some("1".into())),
    ];
    let of_lanes = of_lanes.map(|action| {
        Command::Controls(ControlCommand::Intervene(Intervention {
            lane: LANE,
            group: "g".to_owned(),
            first: Offset(4),
            offset: Offset(6),
            action,
        }))
    });
    let dead_letter = MessageAction::DeadLetter {
        target: QueueId(2),
        block: Block { at: 0, bytes: 0 },
    };
    let of_messages = [
        MessageAction::Retry,
        MessageAction::Delete,
        dead_letter,
        MessageAction::Resume(Some("2".into())),
    ];
    let of_messages = of_messages.map(|action| (Position::start_of(LANE), action));
    let of_messages = MessageCommand::on(QUEUE, Operation::Intervene(of_messages.into()));
    of_lanes
        .into_iter()
        .chain([Command::Messages(of_messages)])
        .collect()
}

#[test]
fn option_passes_from_a_stored_catalog_to_a_stored_partition_log() {
    let mut loaded = stored_catalog("parking", CatalogCommand::SetParking(QUEUE, true));
    let Some(CatalogChange::PutParking(queue, row)) = loaded.changes_since(CatalogVersion(0)).pop() else {
        panic!("the change is not listed");
    };
    assert!(row.parks && loaded.parks(QUEUE));
    loaded.apply(CatalogCommand::DeleteQueue { name: "q".to_owned() });
    assert_eq!(
        (loaded.parks(QUEUE), loaded.changes_since(CatalogVersion(0)).len()),
        (false, 1)
    );

    let mut commands = actions();
    commands.push(Command::Controls(ControlCommand::PutParking(queue, row)));
    let entry = Entry {
        stamps: Stamps::default(),
        commands,
        blob: "".into(),
    };
    let stored = golden("parking-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn partition_rows_and_the_fifo_option_are_golden() {
    let parking = Parking {
        parked: Some(Parked {
            offset: Offset(5),
            error: "boom".to_owned(),
            attempts: 4,
            at: WallTime(11),
        }),
        backlog_end: Offset(8),
        correction: Some(Correction {
            offset: Offset(5),
            payload: "fixed".into(),
        }),
    };
    let by_group = ControlRow::Parking([("g".to_owned(), parking.clone())].into());
    let rows = [
        (
            RowKey::Controls(ControlKey::Parks(QUEUE)),
            Row::Controls(ControlRow::Parks),
        ),
        (
            RowKey::Controls(ControlKey::Parking(LANE)),
            Row::Controls(by_group),
        ),
        (
            RowKey::Messages(MessageKey::Parking(LANE)),
            Row::Messages(MessageRow::Parking(Box::new(parking))),
        ),
    ];
    let mut patch = QueuePatch::default();
    patch.set_parks(true);
    let stored = (rows, patch);
    assert_eq!(
        decode(&golden("parking-rows-1.bin", &encode(&stored))).ok(),
        Some(stored)
    );
}
