//! The stored forms of a replay to one consumer group, and of the end of a redirected replay.

use bytes::Bytes;
use laneway_core::command::{Block, Command, Entry, FinishRedirect, ReplayDeadLetter, RequestKey};
use laneway_core::ids::{DeadLetterId, LaneId, Offset};
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::{Stamps, WallTime};
use laneway_storage::codec::{decode, decode_entry, encode, encode_entry};

use crate::golden::{golden, origin};

#[test]
fn replay_commands_are_golden() {
    let request = Some(RequestKey {
        id: "r".to_owned(),
        part: 1,
        content: 2,
    });
    let to_group = ReplayDeadLetter {
        request: request.clone(),
        id: DeadLetterId(3),
        block: Block { at: 1, bytes: 4 },
    };
    let redirect = FinishRedirect {
        request,
        id: DeadLetterId(5),
        lane: LaneId(6),
        offset: Offset(7),
        wall: WallTime(8),
    };
    let entry = Entry {
        stamps: Stamps::default(),
        commands: vec![
            Command::ReplayToGroup(to_group),
            Command::FinishRedirect(redirect),
        ],
        blob: Bytes::from_static(b"frame"),
    };
    let stored = golden("entry-replay-v2.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn addressee_row_is_golden() {
    let row = (
        RowKey::Addressee(LaneId(6), Offset(7)),
        Row::Addressee("billing".to_owned()),
    );
    assert_eq!(
        decode(&golden("rows-addressee-v1.bin", &encode(&row))).ok(),
        Some(row)
    );
}
