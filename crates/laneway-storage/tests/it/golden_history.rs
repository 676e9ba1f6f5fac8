//! The stored form of the histories of failures.

use laneway_core::command::{Command, Entry};
use laneway_core::controls::{ControlCommand, ControlKey, ControlRow};
use laneway_core::history::{Attempt, Cause, Details, Failure, History, HistoryCommand, HistoryKey};
use laneway_core::ids::{DeadLetterId, LaneId, LeaseId, Offset, QueueId};
use laneway_core::messages::{Position, Receipt};
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::{Stamps, WallTime};
use laneway_storage::codec::{decode, decode_entry, encode, encode_entry};

use crate::golden::{golden, origin};

const POSITION: Position = Position {
    lane: LaneId(9),
    offset: Offset(5),
};

fn details() -> Details {
    Details {
        class: "KeyError".to_owned(),
        stack: "at f".into(),
    }
}

#[test]
fn history_commands_are_golden() {
    let receipt = Receipt {
        position: POSITION,
        nonce: 128,
    };
    let in_lane = Attempt::Lane {
        lane: POSITION.lane,
        group: "g".to_owned(),
        lease: LeaseId(7),
        offset: POSITION.offset,
    };
    let commands = [
        HistoryCommand::Enable,
        HistoryCommand::Describe(Attempt::Message(QueueId(1), receipt), details()),
        HistoryCommand::Describe(in_lane, details()),
    ];
    let entry = Entry {
        stamps: Stamps::default(),
        commands: commands
            .map(|command| Command::Controls(ControlCommand::History(command)))
            .into(),
        blob: "".into(),
    };
    let stored = golden("history-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn history_rows_are_golden() {
    let reported = Cause::Reported {
        error: "boom".to_owned(),
        details: details(),
    };
    let failures = [(1, Cause::Expired), (2, reported)].map(|(attempt, cause)| Failure {
        at: WallTime(11),
        attempt,
        cause,
    });
    let history = History {
        queue: QueueId(1),
        changed: WallTime(12),
        failures: failures.into(),
        pending: Some((7, details())),
    };
    let keys = [
        HistoryKey::of_message(POSITION),
        HistoryKey::in_lane(POSITION.lane, "g", POSITION.offset),
        HistoryKey::DeadLetter(POSITION.lane, DeadLetterId(3)),
    ];
    let row = |key| {
        (
            ControlKey::History(key),
            ControlRow::History(Box::new(history.clone())),
        )
    };
    let rows = keys
        .map(row)
        .into_iter()
        .chain([(ControlKey::KeepsHistories, ControlRow::KeepsHistories)]);
    let rows: Vec<_> = rows
        .map(|(key, row)| (RowKey::Controls(key), Row::Controls(row)))
        .collect();
    assert_eq!(
        decode(&golden("history-rows-1.bin", &encode(&rows))).ok(),
        Some(rows)
    );
}
