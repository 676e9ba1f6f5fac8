//! Bytes of each persisted version still decode, and are still what is written. `LANEWAY_BLESS=1` writes
//! files that are missing; a file that exists is never changed: a new format gets a new version and a new
//! file.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use laneway_core::catalog::{
    CatalogCommand, CatalogEntry, CatalogLimits, CatalogMachine, Patch, SettingsPatch,
};
use laneway_core::command::*;
use laneway_core::ids::{
    BundleId, CatalogVersion, DeadLetterId, LaneId, LeaseId, Offset, PartitionId, QueueId,
};
use laneway_core::settings::{GroupRow, GroupStart, QueueRow, QueueSettings};
use laneway_core::time::{LeaseTime, Stamps, WallTime};
use laneway_storage::codec::{
    Origin, decode, decode_catalog_entry, decode_entry, encode, encode_catalog_entry, encode_entry,
    push_frame,
};
use laneway_storage::vfs::{SimVfs, Vfs};

use crate::wal::support::{DIR, Node, P0, P1, SMALL, entry as wal_entry, newest_path, segment_path};

fn golden_path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name)
}

/// Compares `bytes` with the golden file of that name, and returns the file's.
pub(crate) fn golden(name: &str, bytes: &[u8]) -> Vec<u8> {
    let kept = read_golden(name, bytes);
    assert!(kept == bytes, "{name} is no longer what is written");
    kept
}

/// Returns the golden file without comparing it, for bytes that depend on the version of zstd.
pub(crate) fn read_golden(name: &str, bytes: &[u8]) -> Vec<u8> {
    let path = golden_path(name);
    if std::env::var_os("LANEWAY_BLESS").is_some() && !path.exists() {
        std::fs::write(&path, bytes).unwrap();
    }
    std::fs::read(&path).unwrap_or_else(|error| panic!("{name}: {error}; see LANEWAY_BLESS"))
}

/// Stores and applies the creation of queue `q` and `command`. Returns the catalog that its stored rows give.
pub(crate) fn stored_catalog(name: &str, command: CatalogCommand) -> CatalogMachine {
    let create = CatalogCommand::CreateQueue {
        name: "q".to_owned(),
        listed: true,
    };
    let entry = CatalogEntry {
        stamps: Stamps::default(),
        commands: vec![create, command],
    };
    let entry = encode_catalog_entry(origin(), &entry);
    let stored = golden(&format!("catalog-{name}-entry-1.bin"), &entry);
    let [mut machine, mut loaded] = [CatalogLimits::default(); 2].map(CatalogMachine::new);
    for command in decode_catalog_entry(&stored.into()).unwrap().1.commands {
        machine.apply(command);
    }
    machine.begin_checkpoint(true);
    let rows = encode(&machine.checkpoint_step(100).rows);
    for (key, row) in decode::<Vec<_>>(&golden(&format!("catalog-{name}-rows-1.bin"), &rows)).unwrap() {
        loaded.load_row(key, row);
    }
    loaded.finish_load().unwrap();
    loaded
}

pub(crate) fn origin() -> Origin {
    Origin {
        node: 0x0001_aabb_ccdd_eeff,
        proposal: 77,
    }
}

fn stamps() -> Stamps {
    Stamps {
        lease: LeaseTime(5_000_000),
        wall: WallTime(1_700_000_000_000_001),
    }
}

fn request() -> Option<RequestKey> {
    Some(RequestKey {
        id: "request-1".to_owned(),
        part: 3,
        content: 0xfeed_f00d,
    })
}

fn queue_row() -> QueueRow {
    QueueRow {
        id: QueueId(12),
        name: "orders.eu".to_owned(),
        settings: QueueSettings {
            priority: -4,
            ..QueueSettings::implicit("orders.eu")
        },
        version: CatalogVersion(14),
        listed: true,
        created: WallTime(1_699_999_999_000_000),
    }
}

fn ack() -> Ack {
    let item = |status, candidates: &[u64], text: Option<&str>| AckItem {
        status,
        candidates: candidates.iter().map(|&offset| Offset(offset)).collect(),
        transaction_id: text.map(str::to_owned),
        error: text.map(|text| format!("error of {text}")),
    };
    Ack {
        request: None,
        lane: LaneId(0x1_0000_0001),
        group: "workers".to_owned(),
        lease_id: Some(LeaseId(u128::MAX / 3)),
        items_hash: u128::MAX / 7,
        items: vec![
            item(AckStatus::Completed, &[1, 300], None),
            item(AckStatus::Retry, &[], None),
            item(AckStatus::Failed, &[70_000], Some("t-2")),
            item(AckStatus::DeadLetter, &[5_000_000_000], Some("t-3")),
        ],
    }
}

fn register(name: &str, start: GroupStart) -> Command {
    let registered = WallTime(1_700_000_000_000_000);
    let group = GroupRow {
        name: name.to_owned(),
        start,
        registered,
        version: CatalogVersion(15),
    };
    Command::RegisterGroup(RegisterGroup {
        queue: queue_row(),
        group,
        starts: vec![(LaneId(9), Offset(4))],
    })
}

fn claim() -> Claim {
    Claim {
        lease_id: LeaseId(1 << 100),
        queue: QueueId(12),
        group: "workers".to_owned(),
        lane: Some(LaneId(9)),
        lanes_max: 10,
        messages_max: 1000,
        lease_ms: Some(30_000),
        auto_ack: true,
    }
}

fn push(bytes: u32) -> Push {
    Push {
        request: request(),
        queue: QueueId(12),
        lane: "eu-1".to_owned(),
        rider: Some(queue_row()),
        items: vec![
            PushItem::Store,
            PushItem::DuplicateOf {
                offset: Offset(3),
                wall: WallTime(1_690_000_000_000_000),
            },
            PushItem::DuplicateOfItem(0),
            PushItem::Store,
        ],
        block: Block { at: 0, bytes },
    }
}

/// Every command, with every variant of its parts.
pub(crate) fn entry() -> Entry {
    let mut blob = Vec::new();
    push_frame(&mut blob, "t-1", None, None, b"{\"a\":1}");
    push_frame(&mut blob, "", None, None, b"two");
    let pushed = u32::try_from(blob.len()).unwrap();
    push_frame(&mut blob, "dlq:5", None, None, b"replayed");
    let replayed = u32::try_from(blob.len()).unwrap() - pushed;
    let lanes = vec![(LaneId(9), Some(Offset(11))), (LaneId(10), None)];
    let commands = vec![
        Command::Push(push(pushed)),
        Command::Claim(claim()),
        Command::Claim(Claim {
            lane: None,
            lease_ms: None,
            auto_ack: false,
            ..claim()
        }),
        Command::Ack(ack()),
        Command::Extend(Extend {
            request: request(),
            lease_id: LeaseId(5),
            lease_ms: 60_000,
        }),
        Command::ReleaseClaim(ReleaseClaim {
            lease_id: LeaseId(6),
            lanes,
        }),
        Command::ReplayDeadLetter(ReplayDeadLetter {
            request: None,
            id: DeadLetterId(5),
            block: Block {
                at: pushed,
                bytes: replayed,
            },
        }),
        Command::DeleteDeadLetter(DeleteDeadLetter {
            request: request(),
            id: DeadLetterId(u64::MAX),
        }),
        Command::PutQueue(PutQueue {
            row: queue_row(),
            version: CatalogVersion(16),
        }),
        Command::DeleteQueue(DeleteQueue {
            queue: QueueId(12),
            version: CatalogVersion(17),
        }),
        register("all", GroupStart::Beginning),
        register("new", GroupStart::Registration),
        register("at", GroupStart::At(WallTime(1))),
        Command::Tick,
        Command::Sweep(Sweep { rows_max: 500 }),
        Command::Trim(Trim {
            queue: QueueId(12),
            completed_only: true,
            lanes: vec![(LaneId(9), Offset(2))],
        }),
    ];
    Entry {
        stamps: stamps(),
        commands,
        blob: blob.into(),
    }
}

/// Every catalog command.
pub(crate) fn catalog_entry() -> CatalogEntry {
    let patch = SettingsPatch {
        namespace: Patch::Set("eu".to_owned()),
        lease_seconds: Patch::Reset,
        retry_limit: Patch::Set(9),
        ..SettingsPatch::keep()
    };
    let name = || "orders".to_owned();
    let register = |start| CatalogCommand::RegisterGroup {
        queue: name(),
        group: "workers".to_owned(),
        start,
    };
    let commands = vec![
        CatalogCommand::CreateQueue {
            name: name(),
            listed: true,
        },
        CatalogCommand::Configure {
            name: name(),
            patch,
            merge: true,
        },
        CatalogCommand::DeleteQueue { name: name() },
        register(GroupStart::Beginning),
        register(GroupStart::At(WallTime(2))),
        CatalogCommand::ForgetTombstones {
            up_to: CatalogVersion(40),
        },
        CatalogCommand::Tick,
    ];
    CatalogEntry {
        stamps: stamps(),
        commands,
    }
}

#[test]
fn partition_entry_is_golden() {
    let tags: std::collections::BTreeSet<u8> = entry().commands.iter().map(Command::tag).collect();
    assert_eq!(
        tags.into_iter().collect::<Vec<_>>(),
        [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 15]
    );
    let kept = Bytes::from(golden("entry-v1.bin", &encode_entry(origin(), &entry())));
    let (found_origin, found, _) = decode_entry(&kept).unwrap();
    assert_eq!((found_origin, found), (origin(), entry()));
}

/// A seek, which came later than the other commands.
#[test]
fn entry_with_seeks_is_golden() {
    let seek = |lane, to| {
        Command::Seek(Seek {
            request: request(),
            queue: QueueId(12),
            group: "workers".to_owned(),
            lane,
            to,
        })
    };
    let offsets = vec![(LaneId(9), Offset(2))];
    let entry = Entry {
        stamps: stamps(),
        commands: vec![
            seek(None, SeekTo::Tail),
            seek(Some(LaneId(9)), SeekTo::Offsets(offsets)),
        ],
        blob: Bytes::new(),
    };
    assert_eq!(entry.commands[0].tag(), 13);
    let kept = Bytes::from(golden("entry-seek-v1.bin", &encode_entry(origin(), &entry)));
    let (found_origin, found, _) = decode_entry(&kept).unwrap();
    assert_eq!((found_origin, found), (origin(), entry));
}

/// A push that its gateway sends again, which came later than the others.
#[test]
fn entry_with_a_push_sent_again_is_golden() {
    let again = Push {
        request: Some(RequestKey::of_gateway((0xfeed, 0xf00d))),
        queue: QueueId(12),
        lane: "eu-1".to_owned(),
        rider: None,
        items: vec![PushItem::StoredBefore {
            offset: Offset(300),
            wall: WallTime(1_690_000_000_000_000),
        }],
        block: Block::default(),
    };
    let entry = Entry {
        stamps: stamps(),
        commands: vec![Command::Push(again)],
        blob: Bytes::new(),
    };
    let kept = Bytes::from(golden("entry-push-again-v1.bin", &encode_entry(origin(), &entry)));
    let (found_origin, found, _) = decode_entry(&kept).unwrap();
    assert_eq!((found_origin, found), (origin(), entry));
}

/// The commands of transactions, which came later than the others.
#[test]
fn entry_with_bundles_is_golden() {
    let frame = {
        let mut frame = Vec::new();
        push_frame(&mut frame, "order-7", None, None, b"{}");
        Bytes::from(frame)
    };
    let block = Block {
        at: 0,
        bytes: u32::try_from(frame.len()).unwrap(),
    };
    let push = Push {
        request: None,
        queue: QueueId(12),
        lane: "eu".to_owned(),
        rider: None,
        items: vec![PushItem::Store],
        block,
    };
    let ack = Ack {
        request: None,
        lane: LaneId(9),
        group: "workers".to_owned(),
        lease_id: Some(LeaseId(5)),
        items_hash: 3,
        items: vec![AckItem {
            status: AckStatus::Completed,
            candidates: vec![Offset(2)],
            transaction_id: None,
            error: None,
        }],
    };
    let bundle = Bundle {
        leases: vec![LeaseId(5)],
        acks: vec![ack],
        pushes: vec![push],
    };
    let id = BundleId(0x77);
    let commands = vec![
        Command::Bundle(bundle.clone()),
        Command::PrepareBundle(PrepareBundle {
            id,
            decider: PartitionId(1),
            bundle,
            payload: frame.clone(),
            keys: vec![0xabcd],
        }),
        Command::FinishBundle(FinishBundle {
            id,
            commit: true,
            others: vec![PartitionId(2), PartitionId(3)],
            block,
        }),
        Command::ForgetBundle(ForgetBundle { id }),
    ];
    let entry = Entry {
        stamps: stamps(),
        commands,
        blob: frame,
    };
    let tags: Vec<u8> = entry.commands.iter().map(Command::tag).collect();
    assert_eq!(tags, [20, 21, 22, 23]);
    let kept = Bytes::from(golden("entry-bundle-v1.bin", &encode_entry(origin(), &entry)));
    let (found_origin, found, _) = decode_entry(&kept).unwrap();
    assert_eq!((found_origin, found), (origin(), entry));
}

#[test]
fn nacks_and_lane_reclamation_are_golden() {
    use laneway_core::ids::Slot;
    use laneway_core::rows::{Row, RowKey};
    use laneway_storage::codec::{decode, encode};

    let context = NackContext {
        unacked: vec![(Offset(1), "a".to_owned())],
        conflated: false,
        request_error: Some("boom".to_owned()),
    };
    let contexts = vec![context.clone()];
    let bundle = Bundle {
        acks: vec![ack()],
        ..Bundle::default()
    };
    let prepare = PrepareBundle {
        id: BundleId(7),
        decider: PartitionId(1),
        bundle: bundle.clone(),
        payload: Bytes::new(),
        keys: vec![],
    };
    let commands = vec![
        Command::Nack(Nack { ack: ack(), context }),
        Command::BundleV2(WithNacks {
            command: bundle,
            contexts: contexts.clone(),
        }),
        Command::PrepareBundleV2(WithNacks {
            command: prepare,
            contexts: contexts.clone(),
        }),
        Command::ReclaimLanes(ReclaimLanes {
            lanes: vec![LaneId(9)],
        }),
    ];
    let entry = Entry {
        stamps: stamps(),
        commands,
        blob: Bytes::new(),
    };
    let kept = Bytes::from(golden(
        "entry-nack-reclaim-v1.bin",
        &encode_entry(origin(), &entry),
    ));
    assert_eq!(decode_entry(&kept).unwrap().1, entry);
    let rows = vec![
        (RowKey::NackContexts(BundleId(7)), Row::NackContexts(contexts)),
        (
            RowKey::OffsetFloor(QueueId(12), Slot(3)),
            Row::OffsetFloor(Offset(40)),
        ),
        (RowKey::LaneStart(LaneId(9)), Row::LaneStart(Offset(30))),
    ];
    let kept = golden("rows-nack-reclaim-v1.bin", &encode(&rows));
    assert_eq!(decode::<Vec<(RowKey, Row)>>(&kept).unwrap(), rows);
}

/// The deletion of a group, which came later than the other commands, in both logs.
#[test]
fn deletion_of_a_group_is_golden() {
    let delete = DeleteGroup {
        queue: QueueId(12),
        group: "workers".to_owned(),
        version: CatalogVersion(18),
    };
    let entry = Entry {
        stamps: stamps(),
        commands: vec![Command::DeleteGroup(delete)],
        blob: Bytes::new(),
    };
    assert_eq!(entry.commands[0].tag(), 14);
    let kept = Bytes::from(golden(
        "entry-delete-group-v1.bin",
        &encode_entry(origin(), &entry),
    ));
    let (found_origin, found, _) = decode_entry(&kept).unwrap();
    assert_eq!((found_origin, found), (origin(), entry));

    let (queue, group) = ("orders".to_owned(), "workers".to_owned());
    let entry = CatalogEntry {
        stamps: stamps(),
        commands: vec![CatalogCommand::DeleteGroup { queue, group }],
    };
    let bytes = encode_catalog_entry(origin(), &entry);
    let kept = Bytes::from(golden("catalog-entry-delete-group-v1.bin", &bytes));
    assert_eq!(decode_catalog_entry(&kept), Ok((origin(), entry)));
}

#[test]
fn change_of_a_groups_start_is_golden() {
    let start = GroupStart::At(WallTime(1_790_000_000_000_000));
    let (queue, group) = ("orders".to_owned(), "workers".to_owned());
    let entry = CatalogEntry {
        stamps: stamps(),
        commands: vec![CatalogCommand::SetGroupStart { queue, group, start }],
    };
    let bytes = encode_catalog_entry(origin(), &entry);
    let kept = Bytes::from(golden("catalog-entry-group-start-v1.bin", &bytes));
    assert_eq!(decode_catalog_entry(&kept), Ok((origin(), entry)));
}

#[test]
fn registration_of_a_conflating_group_is_golden() {
    let (queue, group) = ("orders".to_owned(), "dashboard".to_owned());
    let start = GroupStart::Registration;
    let entry = CatalogEntry {
        stamps: stamps(),
        commands: vec![CatalogCommand::RegisterConflatingGroup { queue, group, start }],
    };
    let bytes = encode_catalog_entry(origin(), &entry);
    let kept = Bytes::from(golden("catalog-entry-conflating-group-v1.bin", &bytes));
    assert_eq!(decode_catalog_entry(&kept), Ok((origin(), entry)));
}

#[test]
fn catalog_entry_is_golden() {
    let kept = Bytes::from(golden(
        "catalog-entry-v1.bin",
        &encode_catalog_entry(origin(), &catalog_entry()),
    ));
    assert_eq!(decode_catalog_entry(&kept), Ok((origin(), catalog_entry())));
}

/// Two segments with a record of every kind.
fn wal() -> Node {
    let mut node = Node::new(SMALL);
    node.vote(P1, b"vote").unwrap();
    node.append(P0, (0..4).map(|index| wal_entry(index, 1, 2700)).collect());
    node.wal.save_committed(P0, Bytes::from_static(b"committed"));
    node.purge(P0, 1).unwrap();
    // The second segment begins with the facts of the first.
    node.append(P0, (4..6).map(|index| wal_entry(index, 1, 900)).collect());
    node.truncate(P0, Some(4));
    node.truncate(P1, None);
    node
}

/// Opens files of a log as they were kept; the log must be that of [`wal`], and go on.
fn check_wal(files: &[(PathBuf, Vec<u8>)]) {
    let vfs = SimVfs::new();
    vfs.create_dir_all(Path::new(DIR)).unwrap();
    for (path, bytes) in files {
        vfs.create(path).unwrap().write_at(bytes, 0).unwrap();
    }
    let mut node = Node::open(&vfs, SMALL).unwrap();
    let p0 = &node.recovery.partitions[&P0];
    assert_eq!((p0.purged, p0.last), (Some((1, 1, 7)), Some((4, 1, 7))));
    assert_eq!(p0.committed.as_deref(), Some(&b"committed"[..]));
    assert_eq!(node.recovery.partitions[&P1].vote.as_deref(), Some(&b"vote"[..]));
    let wanted = vec![wal_entry(2, 1, 2700), wal_entry(3, 1, 2700), wal_entry(4, 1, 900)];
    assert_eq!(node.dump()[&P0].entries, wanted);
    node.append(P0, (5..12).map(|index| wal_entry(index, 2, 2700)).collect());
    let node = node.reopen(SMALL).unwrap();
    assert_eq!(node.dump()[&P0].entries.len(), 10);
}

#[test]
fn wal_is_golden() {
    let node = wal();
    let file = |path: PathBuf| node.vfs.read(&path).unwrap();
    check_wal(&[
        (
            segment_path(1),
            golden("wal-segment-v2-1.bin", &file(segment_path(1))),
        ),
        (
            segment_path(2),
            golden("wal-segment-v2-2.bin", &file(segment_path(2))),
        ),
        (newest_path(), golden("wal-newest-v1.bin", &file(newest_path()))),
    ]);
}

#[test]
fn wal_from_before_the_newest_segment_was_named_opens_and_gets_the_file() {
    let kept = |name| std::fs::read(golden_path(name)).unwrap();
    check_wal(&[
        (segment_path(1), kept("wal-segment-v1-1.bin")),
        (segment_path(2), kept("wal-segment-v1-2.bin")),
    ]);
}

#[test]
fn entry_with_a_nack_that_needs_no_lease() {
    let nack = Nack {
        ack: Ack {
            lease_id: None,
            ..ack()
        },
        context: NackContext::default(),
    };
    let entry = Entry {
        stamps: stamps(),
        commands: vec![Command::NackV2(nack)],
        blob: Bytes::new(),
    };
    let kept = golden("entry-nack-v2.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&kept.into()).unwrap().1, entry);
}
