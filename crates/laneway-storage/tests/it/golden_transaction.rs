//! The stored forms of transactions with message queues. The rows come from a machine that has applied the
//! commands.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::command::{Block, Bundle, Command, Entry, PrepareBundle, WithNacks};
use laneway_core::ids::{BundleId, CatalogVersion, PartitionId, QueueId, Slot};
use laneway_core::messages::controls::ControlItem;
use laneway_core::messages::jobs::Keep;
use laneway_core::messages::*;
use laneway_core::partition::{Limits, PartitionMachine};
use laneway_core::reply::Reply;
use laneway_core::rows::{Row, RowKey};
use laneway_core::state::{LaneWork, MessagePart, StateCommand, StatePart, Transaction};
use laneway_core::time::{LeaseTime, Stamps, WallTime};
use laneway_storage::codec::{decode, decode_entry, encode, encode_entry};

use crate::golden::{golden, origin};

const QUEUE: QueueId = QueueId(1);
const FRAME: Block = Block { at: 0, bytes: 5 };
const STAMPS: Stamps = Stamps {
    lease: LeaseTime(1_000),
    wall: WallTime(2_000),
};

fn send(block: Block) -> SendBatch {
    let item = SendItem {
        dedup_key: Some(3),
        ..SendItem::default()
    };
    SendBatch {
        version: CatalogVersion(1),
        idempotency: None,
        lanes: vec![SendLane {
            slot: Slot(4),
            group: String::new(),
            items: vec![item],
            block,
        }],
    }
}

/// A machine with one message in flight.
fn machine() -> (PartitionMachine, Receipt) {
    let mut machine = PartitionMachine::new(PartitionId(0), Limits::default());
    machine.begin_entry(STAMPS);
    machine.apply(Command::Messages(MessageCommand::PutQueue(Arc::new(Queue {
        id: ResourceId::new(WallTime(0), CatalogVersion(QUEUE.0)),
        project: "default".into(),
        name: "q".into(),
        queue_type: QueueType::Standard,
        settings: Settings::default(),
        single_slot: false,
        redrive: None,
        created: WallTime(0),
        updated: WallTime(0),
        version: CatalogVersion(1),
    }))));
    let mut run = |operation| {
        machine
            .apply(Command::Messages(MessageCommand::on(QUEUE, operation)))
            .reply
    };
    run(Operation::Send(send(FRAME)));
    let Reply::Messages(MessageReply::Received(received)) = run(Operation::Receive(Receive {
        nonce: 128,
        messages_max: 1,
        visibility_seconds: Some(5),
        in_flight_max: 1,
    })) else {
        panic!("a receive has this reply")
    };
    (machine, received.messages[0].receipt)
}

fn entry(receipt: Receipt, block: Block) -> Entry {
    let command = PrepareBundle {
        id: BundleId(6),
        decider: PartitionId(0),
        bundle: Bundle::default(),
        payload: Bytes::from_static(b"frame"),
        keys: vec![3],
    };
    let transaction = Transaction {
        lanes: LaneWork::Prepare(WithNacks {
            command,
            contexts: Vec::new(),
        }),
        state: StatePart::default(),
        frames: FRAME,
    };
    let part = MessagePart {
        queue: QUEUE,
        acks: vec![receipt],
        send: send(block),
        controls: vec![ControlItem {
            seed: 7,
            ttl_ms: Some(8),
            ..ControlItem::default()
        }],
        keeps: vec![Keep::Seconds(9)],
    };
    Entry {
        stamps: STAMPS,
        commands: vec![Command::State(StateCommand::TransactMessages(
            Box::new(transaction),
            vec![part],
        ))],
        blob: Bytes::new(),
    }
}

#[test]
fn message_transaction_is_golden() {
    let (_, receipt) = machine();
    let stored = golden(
        "message-transaction-entry-1.bin",
        &encode_entry(origin(), &entry(receipt, FRAME)),
    );
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry(receipt, FRAME));
    let outside = entry(receipt, Block { at: 1, ..FRAME });
    assert!(decode_entry(&encode_entry(origin(), &outside)).is_err());
}

#[test]
fn prepared_messages_are_golden() {
    let (mut machine, receipt) = machine();
    for command in entry(receipt, FRAME).commands {
        machine.apply(command);
    }
    machine.begin_checkpoint(true);
    let stored = golden(
        "message-transaction-rows-1.bin",
        &encode(&machine.checkpoint_step(100).rows),
    );
    let rows: Vec<(RowKey, Option<Row>)> = decode(&stored).unwrap();
    let mut loaded = PartitionMachine::new(PartitionId(0), Limits::default());
    for (key, row) in rows {
        loaded.load_row(key, row);
    }
    loaded.finish_load().unwrap();
    assert_eq!(loaded.digest(), machine.digest());
    assert_eq!(
        loaded.messages().state_at(QUEUE, receipt.position),
        Some(DeliveryState::PREPARED)
    );
}
