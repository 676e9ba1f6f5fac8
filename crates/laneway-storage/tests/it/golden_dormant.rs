//! The stored forms of dormant lanes.

use bytes::Bytes;
use laneway_core::command::{
    Block, Claim, Command, Entry, Push, PushItem, RegisterGroup, RegisterGroupV2, Seek, SeekTo,
};
use laneway_core::ids::{CatalogVersion, LaneId, LeaseId, Offset, PartitionId, QueueId, Slot};
use laneway_core::lane_offsets::LaneOffsets;
use laneway_core::partition::{Limits, PartitionMachine};
use laneway_core::rows::{Row, RowKey};
use laneway_core::settings::{GroupRow, GroupStart, QueueRow, QueueSettings};
use laneway_core::time::{Stamps, WallTime};
use laneway_storage::codec::{decode, decode_entry, encode, encode_entry};

use crate::golden::{golden, origin};

const QUEUE: QueueId = QueueId(1);

#[test]
fn pack_lanes_is_golden() {
    let entry = Entry {
        stamps: Stamps::default(),
        commands: vec![Command::MakeLanesDormant(vec![LaneId(3), LaneId(1 << 30)])],
        blob: Bytes::new(),
    };
    let stored = golden("entry-pack-lanes-v2.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn packed_offsets_are_golden() {
    let Command::RegisterGroup(mut register) = commands().remove(0) else {
        panic!("the group is registered first");
    };
    register.group.start = GroupStart::At(WallTime(7));
    register.starts = (0..300).map(|at| (LaneId(at * at), Offset(at % 5))).collect();
    let seek = Seek {
        request: None,
        queue: QUEUE,
        group: "g".to_owned(),
        lane: None,
        to: SeekTo::Offsets(Vec::new()),
    };
    let offsets = LaneOffsets::of(&register.starts[..3]);
    let entry = Entry {
        stamps: Stamps::default(),
        commands: vec![
            Command::RegisterGroupV2(RegisterGroupV2::of(register)),
            Command::SeekV2(seek, offsets),
        ],
        blob: Bytes::new(),
    };
    let stored = golden("entry-packed-offsets-v2.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn packed_offsets_are_small_and_validated() {
    let list: Vec<_> = (0..10_000).map(|at| (LaneId(at), Offset(at % 100))).collect();
    assert!(encode(&LaneOffsets::of(&list)).len() < 21_000);
    // One page: its length, and two columns that each have a base, a width and bytes.
    let page = |len: u8, lanes: [u8; 2]| {
        decode::<LaneOffsets>(&encode(&[1, len, 0, 1, 2, lanes[0], lanes[1], 0, 0, 0]))
    };
    assert_eq!(page(2, [4, 5]).unwrap().count(), 2);
    for (len, lanes) in [(0, [4, 5]), (3, [4, 5]), (2, [5, 5])] {
        assert!(page(len, lanes).is_err(), "{len} lanes: {lanes:?}");
    }
}

/// Three lanes of one slot: a settled one, a half-settled one and an unread one.
fn commands() -> Vec<Command> {
    let version = CatalogVersion(1);
    let mut commands = vec![Command::RegisterGroup(RegisterGroup {
        queue: QueueRow {
            id: QUEUE,
            name: "q".to_owned(),
            settings: QueueSettings::configured(),
            version,
            listed: true,
            created: WallTime(1),
        },
        group: GroupRow {
            name: "g".to_owned(),
            start: GroupStart::Beginning,
            registered: WallTime(1),
            version,
        },
        starts: Vec::new(),
    })];
    let names = (0..).map(|number| format!("ü{number}"));
    for (lane, count) in names
        .filter(|name| Slot::of(QUEUE, name) == Slot(3))
        .zip([2, 300, 1])
    {
        commands.push(Command::Push(Push {
            request: None,
            queue: QUEUE,
            lane,
            rider: None,
            items: vec![PushItem::Store; count],
            block: Block::default(),
        }));
    }
    commands.push(Command::Claim(Claim {
        lease_id: LeaseId(1),
        queue: QUEUE,
        group: "g".to_owned(),
        lane: None,
        lanes_max: 2,
        messages_max: 9,
        lease_ms: None,
        auto_ack: true,
    }));
    commands
}

#[test]
fn a_stored_pack_holds_the_lanes_that_were_packed() {
    let [mut machine, mut loaded] =
        [0, 0].map(|id| PartitionMachine::new(PartitionId(id), Limits::default()));
    for command in commands() {
        machine.begin_entry(Stamps::default());
        machine.apply(command);
    }
    let awake = machine.dump();
    machine.apply(Command::MakeLanesDormant(
        awake.lanes.iter().map(|lane| lane.id).collect(),
    ));
    machine.begin_checkpoint(true);
    let stored = golden(
        "rows-lane-pack-v1.bin",
        &encode(&machine.checkpoint_step(100).rows),
    );
    for (key, row) in decode::<Vec<(RowKey, Option<Row>)>>(&stored).unwrap() {
        loaded.load_row(key, row);
    }
    loaded.finish_load().unwrap();
    assert_eq!((loaded.dormant_lanes(), loaded.dump()), (3, awake));
}
