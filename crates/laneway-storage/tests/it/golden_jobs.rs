//! The stored forms of job controls.

use bytes::Bytes;
use laneway_core::command::{Block, Command, Entry};
use laneway_core::ids::{CatalogVersion, LaneId, MessageId, Offset, PartitionId, QueueId, Slot};
use laneway_core::messages::controls::*;
use laneway_core::messages::limits::*;
use laneway_core::messages::*;
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::{LeaseTime, Stamps, WallTime};
use laneway_storage::codec::{decode, decode_entry, encode, encode_entry};

use crate::golden::{golden, origin};

const QUEUE: QueueId = QueueId(1);
const AT: Position = Position {
    lane: LaneId(2),
    offset: Offset(3),
};
const BLOCK: Block = Block { at: 0, bytes: 5 };
const TOKEN: FencingToken = FencingToken {
    epoch: 4,
    owner: 5,
    round: 6,
};
const VERSION: CatalogVersion = CatalogVersion(7);

fn send() -> ControlOp {
    let lane = SendLane {
        slot: Slot(8),
        group: lane_group(9, "k"),
        items: vec![SendItem::default(); 2],
        block: BLOCK,
    };
    let first = ControlItem {
        seed: 10,
        due: Some(Due::At(WallTime(11))),
        unique: Some(OnDuplicate::Ignore),
        ttl_ms: Some(12),
        once: Some(Once {
            source: 13,
            sequence: 14,
        }),
    };
    let second = ControlItem {
        unique: Some(OnDuplicate::Replace),
        ..ControlItem::default()
    };
    ControlOp::Send(
        SendBatch {
            version: VERSION,
            idempotency: None,
            lanes: vec![lane],
        },
        vec![first, second],
    )
}

#[test]
fn job_commands_are_golden() {
    let receive = Receive {
        nonce: 15,
        messages_max: 16,
        visibility_seconds: None,
        in_flight_max: 17,
    };
    let grant = Grant {
        version: VERSION,
        token: Some(TOKEN),
        priority_min: 1,
        debt_us: 18,
    };
    let copies = [
        RequeueTo::Ready("g".to_owned()),
        RequeueTo::Later(Due::AfterSeconds(19)),
    ];
    let copies = copies.map(|to| Requeue {
        from: AT,
        tag: 20,
        sent: WallTime(21),
        to,
        block: BLOCK,
    });
    let prefix = ExpiredPrefix {
        lane: AT.lane,
        end: AT.offset,
        cutoff: WallTime(22),
        oldest: WallTime(23),
    };
    let import = Import {
        redrive: ResourceId(24),
        from: PartitionId(25),
        batch: 26,
        messages: Vec::new(),
    };
    let transfer = Transfer {
        receipt: Receipt {
            position: AT,
            nonce: 27,
        },
        to: Some((QUEUE, BLOCK)),
    };
    let key = MovedKey {
        from: AT,
        key: 28,
        sent: Some(WallTime(29)),
    };
    let operations = [
        send(),
        ControlOp::Receive(receive, grant),
        ControlOp::Fence(TOKEN),
        ControlOp::Requeue(copies.into()),
        ControlOp::Cancel(AT),
        ControlOp::Expire,
        ControlOp::Retention(vec![prefix]),
        ControlOp::Import(import, true, vec![key]),
        ControlOp::Transfer(vec![transfer], vec![key]),
        ControlOp::ForgetSource(30),
    ];
    let commands = operations.map(|it| Command::Messages(MessageCommand::on(QUEUE, Operation::Control(it))));
    let entry = Entry {
        stamps: Stamps::default(),
        commands: commands.into(),
        blob: Bytes::from_static(b"frame"),
    };
    let stored = golden("jobs-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn supersede_is_golden() {
    let command = MessageCommand::on(QUEUE, Operation::Control(ControlOp::Supersede));
    let entry = Entry {
        stamps: Stamps::default(),
        commands: vec![Command::Messages(command)],
        blob: Bytes::new(),
    };
    let stored = golden("supersede-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn job_rows_replies_and_settings_are_golden() {
    let job = Controls {
        tag: 1,
        sent: WallTime(2),
        due: WallTime(3),
        unique: Some(4),
        ttl_ms: Some(5),
        check: Some(WallTime(6)),
        follows: true,
    };
    let state = ControlState {
        fence: TOKEN,
        busy_until: LeaseTime(7),
        expired: 8,
    };
    let key = SlotKey {
        queue: QUEUE,
        hash: 9,
        slot: Slot(10),
    };
    let bucket = KeyRate {
        busy_until: LeaseTime(11),
        blocked_until: Some(LeaseTime(12)),
    };
    let changes = [
        Ok(WallTime(13)),
        Err(Unchanged::Gone),
        Err(Unchanged::InFlight),
        Err(Unchanged::DeadLetter),
    ];
    let reply = |reply| (MessageKey::Reply(14), MessageRow::Reply(LeaseTime(15), reply));
    let rows = [
        (MessageKey::Controls(AT), MessageRow::Controls(Box::new(job))),
        (MessageKey::ControlState(QUEUE), MessageRow::ControlState(state)),
        (MessageKey::KeyRate(key), MessageRow::KeyRate(bucket)),
        (MessageKey::Source(key), MessageRow::Source(16)),
        reply(MessageReply::Changed(changes.into())),
        reply(MessageReply::Rejected(Rejection::ControlsFull)),
    ];
    let rows = rows.map(|(key, row)| (RowKey::Messages(key), Row::Messages(row)));
    let limit = |count| Limit {
        rate: Some(Rate::new(count, 17)),
        in_flight_max: Some(count + 1),
    };
    let mut patch = QueuePatch::default();
    patch.set_limits(limit(18), Some(limit(20)));
    // Release 0.3 had no bursts to remove.
    patch.metadata.retain(|_, value| value.is_some());
    for flag in [Flag::Encrypted, Flag::DeadLetterOnExpiry, Flag::Priorities] {
        patch.set_flag(flag, true);
    }
    // Stored rows also depend on these names and on this hash.
    let names = [SCHEDULED_GROUP, REASON_EXPIRED].map(str::to_owned);
    let stored = (rows, patch, names, id_tag(MessageId(22)));
    assert_eq!(
        decode(&golden("jobs-rows-1.bin", &encode(&stored))).ok(),
        Some(stored)
    );
}
