//! Stored formats of message queues.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::catalog::{CatalogCommand, CatalogEntry, CatalogRow, CatalogRowKey};
use laneway_core::command::{Block, Command, Entry};
use laneway_core::ids::{CatalogVersion, LaneId, Offset, PartitionId, QueueId, Slot};
use laneway_core::messages::{OnExpired, *};
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::{LeaseTime, Stamps, WallTime};
use laneway_storage::codec::{self, Attribute, DeadLetterInfo, DecodeError, Envelope};

use crate::golden::{golden, origin};

const ID: ResourceId = ResourceId(0x0190_0000_0000_7000_8000_0000_0000_000c);
const QUEUE: QueueId = QueueId(12);
const WALL: WallTime = WallTime(1_700_000_000_000_001);
const AT: Position = Position {
    lane: LaneId(1 << 34),
    offset: Offset(33),
};
const AGE: Option<Age> = Some(Age {
    since: WALL,
    rank: Offset(4),
});
const BLOCK: Block = Block { at: 1, bytes: 2 };
const RECEIPT: Receipt = Receipt {
    position: AT,
    nonce: 129,
};
const KEY: Option<Idempotency> = Some(Idempotency { key: 5, content: 6 });
const COUNTS: RedriveCounts = RedriveCounts {
    total: 10,
    moved: 1,
    skipped: 2,
    expired: 3,
    remaining: 4,
};

fn queue() -> Arc<Queue> {
    Arc::new(Queue {
        id: ID,
        project: "shop".into(),
        name: "orders".into(),
        queue_type: QueueType::Fifo,
        settings: Settings {
            dead_letter: Some(DeadLetterPolicy {
                queue: ResourceId(3),
                queue_name: "dlq".into(),
                receives_max: 5,
            }),
            retry: Some(RetryPolicy::default()),
            metadata: [("k".into(), "v".into())].into(),
            delay_seconds: 7,
            paused: true,
            ..Settings::default()
        },
        single_slot: false,
        redrive: Some(ActiveRedrive {
            id: ResourceId(8),
            destination: Some(QueueId(9)),
            destination_slot: Some(Slot(2)),
            as_new_messages: true,
            stopping: false,
        }),
        created: WallTime(1),
        updated: WALL,
        version: CatalogVersion(14),
    })
}

fn imported() -> Imported {
    Imported {
        moved: 1,
        expired: 2,
        rejected: vec![AT],
    }
}

fn webhook() -> NewSubscription {
    NewSubscription {
        url: "https://example.com".into(),
        in_flight_max: 10,
        timeout_seconds: 30,
        sealed_secret: Some("sealed".into()),
    }
}

fn send() -> Operation {
    let known = Some(Sent {
        offset: Offset(4),
        wall: WALL,
        duplicate: true,
    });
    let items = vec![SendItem {
        delay_seconds: Some(1),
        dedup_key: Some(2),
        retry_key: Some(3),
        known,
    }];
    let lanes = vec![SendLane {
        slot: queue().hashed_slot(70),
        group: "g".into(),
        items,
        block: BLOCK,
    }];
    Operation::Send(SendBatch {
        version: CatalogVersion(14),
        idempotency: KEY,
        lanes,
    })
}

fn operations() -> [Operation; 9] {
    let nack = SettleAction::Nack {
        delay_seconds: Some(1),
        error: Some("boom".into()),
    };
    let actions = [
        SettleAction::Ack,
        nack,
        SettleAction::Release,
        SettleAction::Visibility { seconds: 2 },
    ];
    let copy = RedriveCopy {
        from: AT,
        queue: QUEUE,
        slot: Slot(3),
        group: "g".into(),
        age: AGE,
        block: BLOCK,
    };
    [
        send(),
        Operation::Receive(Receive {
            nonce: 1,
            messages_max: 2,
            visibility_seconds: Some(3),
            in_flight_max: 4,
        }),
        Operation::Settle(Settle {
            receipts: actions.map(|action| (RECEIPT, action)).into(),
            lenient: true,
        }),
        Operation::Purge,
        Operation::Expire(vec![ExpiredPrefix {
            lane: AT.lane,
            end: AT.offset,
            cutoff: WallTime(1),
            oldest: WALL,
        }]),
        Operation::DeadLetter {
            target: QueueId(3),
            messages: vec![DeadLetterCopy {
                from: AT,
                age: AGE,
                block: BLOCK,
            }],
        },
        Operation::Hold {
            redrive: ID,
            through: AT,
        },
        Operation::Import(Import {
            redrive: ID,
            from: PartitionId(1),
            batch: 2,
            messages: vec![copy],
        }),
        Operation::FinishBatch(FinishBatch {
            redrive: ID,
            batch: 2,
            result: imported(),
        }),
    ]
}

#[test]
fn partition_commands_are_golden() {
    let commands = operations().map(|operation| MessageCommand::Queue {
        queue: QUEUE,
        replay_key: Some(7),
        operation,
    });
    let commands = commands
        .into_iter()
        .chain([MessageCommand::PutQueue(queue()), MessageCommand::Trim]);
    let entry = Entry {
        stamps: Stamps::default(),
        commands: commands.map(Command::Messages).collect(),
        blob: "abc".into(),
    };
    let kept = Bytes::from(golden(
        "entry-messages-v1.bin",
        &codec::encode_entry(origin(), &entry),
    ));
    assert_eq!(codec::decode_entry(&kept).unwrap().1, entry);
    assert_eq!(
        codec::decode_entry(&kept.slice(..kept.len() - 1)),
        Err(DecodeError::Block)
    );
}

#[test]
fn catalog_commands_are_golden() {
    let patch = QueuePatch {
        delay_seconds: Some(1),
        dedup_scope: Some(DedupScope::Queue),
        dead_letter: Some(Some((QueueKey::Id(ID), 5))),
        retry: Some(None),
        ..QueuePatch::default()
    };
    let redrive = NewRedrive {
        destination: Some(QueueKey::parse("d")),
        rate: Some(9),
        dry_run: true,
        as_new_messages: false,
    };
    let changes = [
        QueueAction::Update(patch),
        QueueAction::Delete { force: true },
        QueueAction::StartRedrive(
            redrive,
            RedriveEstimate {
                counts: COUNTS,
                has_dead_letters: true,
            },
        ),
        QueueAction::CancelRedrive(ID),
        QueueAction::FinishRedrive(ID, COUNTS),
        QueueAction::Subscribe(webhook()),
        QueueAction::PauseSubscription(ID, true),
        QueueAction::Unsubscribe(ID),
    ];
    let create = AdminAction::Create(NewQueue {
        name: "orders".into(),
        single_lane: true,
        ..NewQueue::default()
    });
    let actions = changes
        .into_iter()
        .map(|change| AdminAction::Change(QUEUE, change))
        .chain([create]);
    let commands = actions.map(|action| {
        CatalogCommand::Messages(Box::new(AdminCommand {
            idempotency: KEY,
            action,
        }))
    });
    let entry = CatalogEntry {
        stamps: Stamps::default(),
        commands: commands.collect(),
    };
    let kept = golden(
        "catalog-entry-messages-v1.bin",
        &codec::encode_catalog_entry(origin(), &entry),
    );
    assert_eq!(codec::decode_catalog_entry(&kept.into()), Ok((origin(), entry)));
}

fn lane_rows() -> [(MessageKey, MessageRow); 2] {
    use DeliveryState::{Delayed, Done, Exhausted, Held, InFlight, Visible};
    let name = LaneName {
        slot: Slot(1),
        source: Some(QueueId(2)),
        group: "g".into(),
    };
    let lane = MessageLane {
        queue: QUEUE,
        generation: 1,
        name,
        head: Offset(2),
        next: Offset(3),
        tail: Offset(4),
        unread: 5,
        garbage: 6,
        oldest: WallTime(7),
        newest: WALL,
        turn: Some(8),
        redrive_end: Some((ID, Offset(9))),
    };
    let records = [
        Visible,
        InFlight(LeaseTime(1)),
        Delayed(LeaseTime(2)),
        Exhausted,
        Held,
        Done,
    ]
    .map(|state| Delivery {
        offset: AT.offset,
        state,
        nonce: 3,
        receive_count: 4,
        first_received: WALL,
        last_received: LeaseTime(5),
        last_error: Some("boom".into()),
        age: AGE,
    });
    [
        (MessageKey::Lane(AT.lane), MessageRow::Lane(Box::new(lane))),
        (MessageKey::Page(AT.page()), MessageRow::Page(records.into())),
    ]
}

#[test]
fn partition_rows_are_golden() {
    let redrive = Some(RedriveProgress {
        counts: COUNTS,
        cursor: AT,
        batch: 1,
        held: vec![AT],
        imports: [(PartitionId(2), (3, imported()))].into(),
    });
    let state = QueueState {
        queue: queue(),
        generation: 1,
        tail_max: Offset(2),
        turn_next: 3,
        dead_lettered: 4,
        redrive,
    };
    let messages = vec![Leased {
        receipt: RECEIPT,
        receive_count: 2,
        first_received: WALL,
    }];
    let replies = [
        MessageReply::Received(Received {
            messages,
            visible_at: WALL,
            at: WallTime(1),
            ..Received::default()
        }),
        MessageReply::Settled {
            results: vec![Ok(()), Err(ReceiptError::Gone)],
            dead_letters_due: true,
        },
        MessageReply::Purged(3),
    ];
    let rows = [
        (MessageKey::LaneCounter, MessageRow::LaneCounter(9)),
        (MessageKey::Queue(QUEUE), MessageRow::Queue(Box::new(state))),
        (MessageKey::Acks(1), MessageRow::Acks(LeaseTime(2), 3)),
    ];
    let replies = replies.map(|reply| (MessageKey::Reply(1), MessageRow::Reply(LeaseTime(2), reply)));
    let rows = rows.into_iter().chain(lane_rows()).chain(replies);
    let rows: Vec<_> = rows
        .map(|(key, row)| (RowKey::Messages(key), Row::Messages(row)))
        .collect();
    assert_eq!(
        codec::decode(&golden("rows-messages-v1.bin", &codec::encode(&rows))),
        Ok(rows)
    );
}

#[test]
fn catalog_rows_are_golden() {
    let redrive = Redrive {
        id: ResourceId(1),
        queue: ID,
        destination: Some(ResourceId(2)),
        rate: Some(3),
        dry_run: false,
        status: RedriveStatus::Failed,
        counts: COUNTS,
        started: WallTime(4),
        finished: Some(WALL),
        failure: Some("gone".into()),
    };
    let subscription = Subscription {
        id: ResourceId(1),
        queue: ID,
        config: webhook(),
        paused: true,
        created: WALL,
    };
    let reply = AdminReply::Queue {
        queue: queue(),
        created: true,
    };
    let rows = [
        (AdminKey::Queue(QUEUE), AdminRow::Queue(queue())),
        (AdminKey::Redrive(QUEUE, ID), AdminRow::Redrive(Box::new(redrive))),
        (
            AdminKey::Subscription(QUEUE, ID),
            AdminRow::Subscription(Box::new(subscription)),
        ),
        (
            AdminKey::Reply(1),
            AdminRow::Reply {
                content: 2,
                expires: WALL,
                reply,
            },
        ),
    ];
    let rows = rows.map(|(key, row)| (CatalogRowKey::Messages(key), CatalogRow::Messages(row)));
    assert_eq!(
        codec::decode(&golden("catalog-rows-messages-v1.bin", &codec::encode(&rows))),
        Ok(rows)
    );
}

#[test]
fn envelope_is_golden_and_survives_corruption() {
    let envelope = Envelope {
        id_seed: 1,
        sent: Some(WallTime(2)),
        retained_since: Some(WALL),
        ttl_ms: Some(3),
        group_id: Some("g".into()),
        dedup_id: Some("d".into()),
        sender: Some("s".into()),
        trace_header: Some("t".into()),
        attributes: vec![Attribute {
            data_type: Some("Binary".into()),
            ..Attribute::text("k", "\0")
        }],
        dead_letter: Some(DeadLetterInfo {
            source: ID,
            source_name: "orders".into(),
            at: WALL,
            reason: "boom".into(),
            receive_count: 5,
        }),
    };
    let mut frame = Vec::new();
    envelope.push_frame(&mut frame, b"\0body");
    let payload = codec::frames(&golden("envelope-v1.bin", &frame).into())
        .next()
        .unwrap()
        .unwrap()
        .payload;
    let intact = Ok((envelope, Bytes::from("\0body")));
    assert_eq!(Envelope::decode(payload.clone()), intact);
    for at in 0..payload.len() {
        assert_ne!(Envelope::decode(payload.slice(..at)), intact);
        for flip in 1..=u8::MAX {
            let mut corrupt = payload.to_vec();
            corrupt[at] ^= flip;
            assert_ne!(Envelope::decode(corrupt.into()), intact);
        }
    }
}

#[test]
fn dead_letter_redrives_are_golden() {
    let import = Import {
        redrive: ID,
        from: PartitionId(2),
        batch: 3,
        messages: Vec::new(),
    };
    let operations = [
        Operation::HoldDeadLetters {
            redrive: ID,
            through: AT,
        },
        Operation::ImportUnexpired(import),
    ];
    let policies = [OnExpired::Drop, OnExpired::Skip, OnExpired::Renew];
    let estimate = RedriveEstimate {
        counts: COUNTS,
        has_dead_letters: true,
    };
    let starts =
        policies.map(|policy| QueueAction::StartDeadLetterRedrive(NewRedrive::default(), estimate, policy));
    let rows = policies.map(|policy| (AdminKey::OnExpired(QUEUE), AdminRow::OnExpired(policy)));
    let forms = (operations, starts, rows);
    assert_eq!(
        codec::decode(&golden("dead-letter-redrive-v1.bin", &codec::encode(&forms))),
        Ok(forms)
    );
}

#[test]
fn paused_subscription_is_golden() {
    let action = QueueAction::SubscribePaused(NewSubscription {
        url: "https://example.com/".into(),
        in_flight_max: 2,
        timeout_seconds: 3,
        sealed_secret: None,
    });
    let stored = golden("subscribe-paused-1.bin", &codec::encode(&action));
    assert_eq!(codec::decode::<QueueAction>(&stored).unwrap(), action);
}

#[test]
fn actions_on_implicit_dead_letter_queues_are_golden() {
    let actions = [
        AdminAction::KeepFailedCopies(TopicSource {
            project: "shop".into(),
            name: "orders.fifo".into(),
            key: 7 << 100,
            queue_type: QueueType::Fifo,
        }),
        AdminAction::Change(QueueId(3), QueueAction::DeleteOrphan),
    ];
    let stored = golden("implicit-queues-1.bin", &codec::encode(&actions));
    assert_eq!(codec::decode::<[AdminAction; 2]>(&stored).unwrap(), actions);
}
