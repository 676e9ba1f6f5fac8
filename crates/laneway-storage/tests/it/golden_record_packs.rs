//! The stored forms of record packs: their commands, their row and their frame.

use laneway_core::command::{Block, Command, Entry};
use laneway_core::ids::{LaneId, Offset, QueueId, Slot};
use laneway_core::messages::jobs::*;
use laneway_core::messages::workflows::*;
use laneway_core::messages::{MessageCommand, MessageKey, MessageRow};
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::{Stamps, WallTime};
use laneway_storage::codec::{decode, decode_entry, encode, encode_entry};

use crate::golden::{golden, origin};

const PACK: PackId = PackId {
    slot: Slot(7),
    frame: Offset(8),
};

fn labels() -> [[u8; 4]; 4] {
    let state = Label::state(JobState::Succeeded);
    [Label::queue("q"), Label::name("n"), Label::tenant("t"), state].map(Label::to_bytes)
}

fn entries(labels: &[[u8; 4]]) -> [PackEntry<'_>; 2] {
    [1, 2].map(|number: u8| PackEntry {
        kind: EntryKind::Job,
        is_chosen: number == 2,
        id: u128::from(number) << 100 | 7,
        time: WallTime(20 + u64::from(number)),
        sent: WallTime(10),
        expires: WallTime(30),
        labels,
        body: b"body",
        lists: &[],
    })
}

fn pack() -> (Vec<u8>, PackSummary) {
    let mut writer = PackWriter::default();
    entries(&labels()).iter().for_each(|entry| writer.push(entry));
    writer.finish()
}

#[test]
fn frame_of_a_record_pack_is_golden() {
    let stored = golden("record-pack-frame-1.bin", &pack().0);
    let frame = PackFrame::new(stored.clone().into()).unwrap();
    assert!(frame.entries().eq(entries(&labels())));
    for cut in [0, 3, 5, 60, stored.len() - 1] {
        assert_eq!(PackFrame::new(stored[..cut].to_vec().into()), Err(MalformedPack));
    }
}

#[test]
fn entry_and_source_of_packed_lists_are_golden() {
    let (labels, mut writer) = (labels(), PackWriter::default());
    let mut entries = entries(&labels);
    entries[1].lists = b"lists";
    entries.iter().for_each(|entry| writer.push(entry));
    let stored = golden("packed-lists-frame-1.bin", &writer.finish().0);
    let frame = PackFrame::new(stored.clone().into()).unwrap();
    assert!(frame.entries().eq(entries));
    for cut in stored.len() - 9..stored.len() {
        assert_eq!(PackFrame::new(stored[..cut].to_vec().into()), Err(MalformedPack));
    }

    let source = PackSource::Lists {
        job: JobId(7),
        base: LaneId(8),
        memos: 9,
    };
    let stored = golden("packed-lists-source-1.bin", &encode(&source));
    assert_eq!(decode(&stored).ok(), Some(source));
}

#[test]
fn commands_of_record_packs_are_golden() {
    let (frame, summary) = (Offset(3), pack().1);
    let plan = PackPlan {
        slot: PACK.slot,
        project: "p".into(),
        keep_seconds: 60,
        sources: vec![
            PackSource::Record((WallTime(21), JobId(7))),
            PackSource::LegacyPack {
                number: 2,
                frame,
                jobs: 4,
            },
            PackSource::Pack { frame, remaining: 5 },
        ],
    };
    let block = Block { at: 0, bytes: 0 };
    let deleted = PackedEntries {
        pack: PACK,
        entries: vec![(1, 9)],
    };
    let commands = [
        MessageCommand::StorePacks(vec![NewRecordPack { plan, summary, block }]),
        MessageCommand::DeletePacked(deleted),
    ];
    let entry = Entry {
        stamps: Stamps::default(),
        commands: commands.map(Command::Messages).into(),
        blob: bytes::Bytes::new(),
    };
    let stored = golden("record-packs-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

/// The filter in the row also pins the hashes of ids and labels.
#[test]
fn row_of_a_record_pack_and_a_repeated_id_are_golden() {
    let pack = RecordPack {
        project: "p".into(),
        keep_seconds: 60,
        queue: QueueId(1),
        bytes: 136,
        summary: pack().1,
        deleted: Box::new([1]),
    };
    let all = (
        RowKey::Messages(MessageKey::RecordPack(PACK)),
        Row::Messages(MessageRow::RecordPack(Box::new(pack))),
        Keep::Repeated(WallTime(10)),
    );
    assert_eq!(
        decode(&golden("record-packs-rows-1.bin", &encode(&all))).ok(),
        Some(all)
    );
}

#[test]
fn entries_and_source_of_a_packed_workflow_are_golden() {
    let (id, ended) = (WorkflowId(7), WallTime(20));
    let step = StepPlan {
        name: "s".into(),
        after: Vec::new(),
        when: When::Succeeded,
    };
    let plan = Plan {
        project: "p".into(),
        key: Some("k".into()),
        keep_seconds: 60,
        timeout_seconds: 90,
        parks: false,
        steps: vec![step],
        group: Some("t".into()),
        owner: None,
    };
    let workflow = Workflow {
        plan,
        created: WallTime(10),
        state: WorkflowState::Succeeded,
        ended: Some(ended),
        steps: vec![(StepState::Succeeded, ended)],
        queues: vec!["q".into()],
        jobs: 300,
    };
    let packed = PackedWorkflow {
        workflow,
        counts: vec![[0, 0, 0, 300, 0, 0, 0]],
        blocks: vec![vec![0, 299 / BLOCK_JOBS]],
    };
    let (mut writer, block) = (PackWriter::default(), [Label::block(id, 1).to_bytes()]);
    writer.push(&PackEntry::of_workflow(
        id,
        &packed.workflow,
        &encode(&packed),
        &mut Vec::new(),
    ));
    let kind = EntryKind::Member;
    writer.push(&PackEntry {
        kind,
        ..entries(&block)[0]
    });
    let frame = writer.finish().0;
    let stored = golden("packed-workflow-frame-1.bin", &frame);
    assert_eq!(stored, frame);
    let stored = PackFrame::new(stored.into()).unwrap();
    let entries: Vec<_> = stored.entries().collect();
    assert!(entries[0].is_workflow(id) && entries[1].kind == kind);
    assert_eq!(decode(entries[0].body).ok(), Some(packed));

    let source = PackSource::Workflow(WorkflowPart {
        id,
        ended,
        skipped: 256,
        jobs: 44,
    });
    let stored = golden("packed-workflow-source-1.bin", &encode(&source));
    assert_eq!(decode(&stored).ok(), Some(source));
}
