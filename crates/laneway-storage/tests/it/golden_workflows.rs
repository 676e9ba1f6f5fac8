//! The stored forms of job records and workflows.

use bytes::Bytes;
use laneway_core::command::{Block, Command, Entry};
use laneway_core::ids::{CatalogVersion, LaneId, MessageId, Offset, QueueId, Slot};
use laneway_core::messages::controls::{ControlItem, ControlOp, LaneChoice};
use laneway_core::messages::jobs::*;
use laneway_core::messages::workflows::*;
use laneway_core::messages::*;
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::{LeaseTime, Stamps, WallTime};
use laneway_storage::codec::{decode, decode_entry, encode, encode_entry};

use crate::golden::{golden, origin};

const QUEUE: QueueId = QueueId(1);
const RECEIPT: Receipt = Receipt {
    position: Position {
        lane: LaneId(2),
        offset: Offset(3),
    },
    nonce: 4,
};
const FRAME: Block = Block { at: 0, bytes: 5 };
const WORKFLOW: WorkflowId = WorkflowId(6);
const JOB: JobId = JobId(7);

fn plan() -> Plan {
    let step = |name: &str, after: &[u8], when| StepPlan {
        name: name.to_owned(),
        after: after.to_vec(),
        when,
    };
    Plan {
        project: "shop".to_owned(),
        key: Some("album".to_owned()),
        keep_seconds: 8,
        timeout_seconds: 9,
        parks: true,
        group: None,
        owner: None,
        steps: vec![
            step("a", &[], When::Succeeded),
            step("b", &[0], When::Failed),
            step("c", &[0, 1], When::Ended),
        ],
    }
}

/// The commands that store a frame.
fn storing(block: Block) -> [MessageCommand; 4] {
    let jobs = NewJobs {
        version: CatalogVersion(10),
        jobs: vec![NewJob {
            step: 2,
            key: Some(11),
            queue: QUEUE,
            seed: 12,
            priority: 3,
            delay_seconds: Some(13),
            block,
        }],
    };
    let new = NewWorkflow {
        id: WORKFLOW,
        plan: plan(),
        jobs: jobs.clone(),
    };
    let send = SendBatch {
        version: CatalogVersion(14),
        idempotency: None,
        lanes: vec![SendLane {
            slot: Slot(15),
            group: String::new(),
            items: vec![SendItem::default()],
            block,
        }],
    };
    let on_queue = |operation| MessageCommand::on(QUEUE, Operation::Control(operation));
    [
        MessageCommand::Workflow(WorkflowCommand::Create(Box::new(new))),
        MessageCommand::Workflow(WorkflowCommand::Add(WORKFLOW, RECEIPT, jobs)),
        on_queue(ControlOp::SendKept(
            send,
            vec![ControlItem::default()],
            vec![Keep::Seconds(16)],
        )),
        on_queue(ControlOp::Report(ack(), vec![Some(block)])),
    ]
}

fn ack() -> Settle {
    Settle {
        receipts: vec![(RECEIPT, SettleAction::Ack)],
        lenient: false,
    }
}

fn entry(commands: impl IntoIterator<Item = MessageCommand>) -> Entry {
    Entry {
        stamps: Stamps::default(),
        commands: commands.into_iter().map(Command::Messages).collect(),
        blob: Bytes::from_static(b"frame"),
    }
}

#[test]
fn workflow_commands_are_golden() {
    let others = [
        MessageCommand::Workflow(WorkflowCommand::Cancel(WORKFLOW)),
        MessageCommand::Workflow(WorkflowCommand::CancelJob(JOB)),
        MessageCommand::on(QUEUE, Operation::Control(ControlOp::SettleExpired(ack()))),
    ];
    let entry = entry(storing(FRAME).into_iter().chain(others));
    let stored = golden("workflows-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn deleting_records_is_golden() {
    let entry = entry([RecordKind::Job, RecordKind::Workflow].map(|kind| {
        MessageCommand::DeleteRecords(DeleteRecords {
            kind,
            age_seconds: 35,
            ids: vec![36, u128::MAX],
        })
    }));
    let stored = golden("delete-records-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn workflow_command_with_a_frame_outside_its_entry_is_refused() {
    let outside = Block { at: 1, ..FRAME };
    for command in storing(outside).into_iter().chain(detailed(outside)) {
        let entry = entry([command]);
        assert!(
            decode_entry(&encode_entry(origin(), &entry)).is_err(),
            "{entry:?}"
        );
    }
}

/// One for each way to end, which between them have every phase.
fn records() -> Vec<JobRecord> {
    let cases = [
        (JobEnd::Succeeded, Phase::Succeeded),
        (JobEnd::DeadLettered, Phase::Parked),
        (JobEnd::Expired, Phase::Failed),
        (JobEnd::Purged, Phase::Started),
        (JobEnd::QueueDeleted, Phase::Held(17)),
        (JobEnd::Cancelled, Phase::Failed),
        (JobEnd::Skipped, Phase::Failed),
    ];
    let record = |(end, phase)| JobRecord {
        queue: QUEUE,
        project: "shop".into(),
        queue_name: "media".into(),
        message: MessageId(18),
        sent: WallTime(19),
        keep_seconds: 20,
        position: Some(RECEIPT.position),
        end: Some((WallTime(21), end)),
        attempts: 22,
        error: Some("failed".into()),
        progress: Some(Offset(23)),
        result: Some(Offset(24)),
        value_bytes: [40, 41],
        member: Some(Member {
            workflow: WORKFLOW,
            step: 1,
            number: 25,
            key: Some(26),
            phase,
        }),
        details: None,
        start: JobStart::default(),
        stored_attempts: None,
        sleep: None,
    };
    cases.map(record).into()
}

fn workflows() -> Vec<Workflow> {
    use StepState::*;
    let steps = [Waiting, Running, Succeeded, Failed, Cancelled, Skipped];
    let workflow = |state| Workflow {
        plan: plan(),
        created: WallTime(27),
        state,
        ended: Some(WallTime(28)),
        steps: steps.map(|step| (step, WallTime(29))).into(),
        queues: vec!["media".to_owned()],
        jobs: 30,
    };
    let states = [
        WorkflowState::Running,
        WorkflowState::Parked,
        WorkflowState::Succeeded,
        WorkflowState::Failed,
        WorkflowState::Cancelled,
    ];
    states.map(workflow).into()
}

fn replies() -> Vec<MessageReply> {
    let refusals = [
        WorkflowRefusal::NotFound,
        WorkflowRefusal::Succeeded,
        WorkflowRefusal::Invalid,
        WorkflowRefusal::Receipt(ReceiptError::Expired),
        WorkflowRefusal::WrongStep,
        WorkflowRefusal::TooManyJobs,
        WorkflowRefusal::TooManyQueues,
    ];
    let replies = [
        WorkflowReply::Created { duplicate: true },
        WorkflowReply::Added(vec![(JOB, true)]),
        WorkflowReply::Cancelled,
    ];
    let replies = replies.into_iter().chain(refusals.map(WorkflowReply::Refused));
    let full = MessageReply::Rejected(Rejection::RecordsFull);
    replies.map(MessageReply::Workflow).chain([full]).collect()
}

#[test]
fn workflow_rows_and_replies_are_golden() {
    let mut rows = Vec::new();
    let mut add = |key, row| rows.push((RowKey::Messages(key), Row::Messages(row)));
    for record in records() {
        add(
            MessageKey::JobRecord(JOB),
            MessageRow::JobRecord(Box::new(record)),
        );
    }
    for workflow in workflows() {
        add(
            MessageKey::Workflow(WORKFLOW),
            MessageRow::Workflow(Box::new(workflow)),
        );
    }
    for reply in replies() {
        add(MessageKey::Reply(31), MessageRow::Reply(LeaseTime(32), reply));
    }
    // Users store ids, so their hash and their text never change either.
    let id = JobId::of(Slot(33), QUEUE, MessageId(34));
    assert_eq!(id.slot(), Slot(33));
    let stored = (rows, id.to_string(), WORKFLOW.to_string());
    assert_eq!(
        decode(&golden("workflows-rows-1.bin", &encode(&stored))).ok(),
        Some(stored)
    );
}

fn spec() -> JobSpec {
    JobSpec {
        name: "resize".into(),
        chosen_id: Some(42),
        retry: JobRetry {
            attempts_max: Some(43),
            backoff: Some(RetryPolicy::default()),
            is_binding: false,
        },
        is_truncated: true,
        ..JobSpec::default()
    }
}

/// The commands of feature level 5 that store a frame of their own.
fn detailed(arguments: Block) -> [MessageCommand; 4] {
    let options = JobOptions {
        spec: spec(),
        arguments,
    };
    let [create, add, send, _] = storing(FRAME);
    let (
        MessageCommand::Workflow(WorkflowCommand::Create(new)),
        MessageCommand::Workflow(WorkflowCommand::Add(id, receipt, jobs)),
        MessageCommand::Queue {
            operation: Operation::Control(ControlOp::SendKept(send, items, _)),
            ..
        },
    ) = (create, add, send)
    else {
        panic!("the commands have changed")
    };
    let keeps = vec![Keep::Detailed(44, Box::new(options.clone()))];
    let pack = NewLegacyPack {
        jobs: vec![(WallTime(45), JOB)],
        block: arguments,
    };
    [
        MessageCommand::Workflow(WorkflowCommand::CreateDetailed(new, vec![options.clone()])),
        MessageCommand::Workflow(WorkflowCommand::AddDetailed(id, receipt, jobs, vec![options])),
        MessageCommand::on(QUEUE, Operation::Control(ControlOp::SendKept(send, items, keeps))),
        MessageCommand::StoreLegacyPacks(vec![pack]),
    ]
}

#[test]
fn commands_of_detailed_jobs_are_golden() {
    let receive = Receive {
        nonce: 46,
        messages_max: 47,
        visibility_seconds: None,
        in_flight_max: 48,
    };
    let receive = MessageCommand::on(
        QUEUE,
        Operation::Control(ControlOp::ReceiveBy(receive, None, "web:1".into())),
    );
    let entry = entry(detailed(FRAME).into_iter().chain([receive]));
    let stored = golden("job-details-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
    assert_eq!(
        encode(&[Keep::No, Keep::Seconds(49)]),
        encode(&[None, Some(49_u32)])
    );
}

#[test]
fn tenants_of_jobs_and_workflows_are_golden() {
    let group = Some("acme".into());
    let both = (
        JobSpec {
            group: group.clone(),
            ..spec()
        },
        Plan {
            group,
            parks: false,
            ..plan()
        },
    );
    let stored = golden("job-tenants-1.bin", &encode(&both));
    assert_eq!(decode::<(JobSpec, Plan)>(&stored).unwrap(), both);
}

#[test]
fn owners_of_jobs_and_workflows_are_golden() {
    let owner = Some(SenderId(77.try_into().unwrap()));
    let both = (JobSpec { owner, ..spec() }, Plan { owner, ..plan() });
    let stored = golden("job-owners-1.bin", &encode(&both));
    assert_eq!(decode::<(JobSpec, Plan)>(&stored).unwrap(), both);
}

#[test]
fn rows_of_detailed_jobs_are_golden() {
    let ends = [
        AttemptEnd::Succeeded,
        AttemptEnd::Failed(Some("boom".into())),
        AttemptEnd::LeaseExpired,
        AttemptEnd::Interrupted,
    ];
    let attempt = |end| Attempt {
        number: 50,
        worker: Some("web:1".into()),
        started: WallTime(51),
        end: Some((WallTime(52), end)),
    };
    let details = JobDetails {
        spec: spec(),
        arguments: Offset(53),
        argument_bytes: 54,
        ready: WallTime(55),
        waited_us: 56,
        attempts: ends.map(attempt).into(),
    };
    let pack = LegacyPack {
        slot: JOB.slot(),
        queue: QUEUE,
        project: "shop".into(),
        queue_name: "media".into(),
        keep_seconds: 57,
        end: JobEnd::Purged,
        frame: Offset(58),
        bytes_each: 59,
        first: (WallTime(60), JOB),
        newest: WallTime(61),
        jobs: vec![LegacyJob {
            id: JOB,
            ended: WallTime(62),
            sent_and_name: 63,
        }],
    };
    let rows = [
        (
            MessageKey::JobRecord(JOB),
            MessageRow::DetailedJob(Box::new(records().remove(0)), Box::new(details)),
        ),
        (MessageKey::LegacyPack(64), MessageRow::LegacyPack(Box::new(pack))),
    ];
    // A chosen id must lead to its record in every release.
    let stored = (rows, JobId::of_chosen("shop", 65));
    assert_eq!(
        decode(&golden("job-details-rows-1.bin", &encode(&stored))).ok(),
        Some(stored)
    );
}

#[test]
fn confirmed_starts_are_golden() {
    let receive = Receive {
        nonce: 66,
        messages_max: 67,
        visibility_seconds: None,
        in_flight_max: 68,
    };
    let worker = Recipient {
        name: Some("web:1".into()),
        confirms: Confirms::Last,
    };
    let operations = [
        ControlOp::ReceiveFor(receive, None, worker),
        ControlOp::Start(vec![RECEIPT]),
    ];
    let entry = entry(operations.map(|it| MessageCommand::on(QUEUE, Operation::Control(it))));
    let stored = golden("job-start-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);

    let start = JobStart {
        is_pending: true,
        returns: 3,
    };
    let row = MessageRow::StartingJob(Box::new(records().remove(0)), None, start);
    assert_eq!(
        decode(&golden("job-start-row-1.bin", &encode(&row))).ok(),
        Some(row)
    );
}

#[test]
fn returned_attempts_and_restored_jobs_are_golden() {
    let receive = Receive {
        nonce: 90,
        messages_max: 91,
        visibility_seconds: None,
        in_flight_max: 92,
    };
    let worker = Recipient {
        name: None,
        confirms: Confirms::Declared(vec![DeclaredLimit::new("resize", 93)]),
    };
    let job = RestoredJob {
        dead_letter: RECEIPT.position,
        id: JobId(94),
        queue: QUEUE,
        sent: WallTime(95),
        seed: 96,
        keep_seconds: 97,
        options: JobOptions {
            spec: spec(),
            arguments: FRAME,
        },
    };
    let operations = [
        ControlOp::ReceiveFor(receive, None, worker),
        ControlOp::GiveBack(ack(), GiveBack::All),
        ControlOp::GiveBack(ack(), GiveBack::UnknownJobs),
        ControlOp::RestoreJobs(vec![job]),
    ];
    let entry = entry(operations.map(|it| MessageCommand::on(QUEUE, Operation::Control(it))));
    let stored = golden("job-returns-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn receive_of_the_oldest_is_golden() {
    let receive = Receive {
        nonce: 69,
        messages_max: 70,
        visibility_seconds: None,
        in_flight_max: 71,
    };
    let worker = Recipient::named("web:1".into());
    let operation = ControlOp::ReceiveOldest(receive, None, worker, vec![(LaneId(72), 73)]);
    let entry = entry([MessageCommand::on(QUEUE, Operation::Control(operation))]);
    let stored = golden("receive-oldest-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn choice_of_all_retries_is_golden() {
    let choice = LaneChoice::AllRetries(vec![LaneId(84)]);
    let stored = golden("all-retries-1.bin", &encode(&choice));
    assert_eq!(decode::<LaneChoice>(&stored).unwrap(), choice);
}

#[test]
fn fair_receive_is_golden() {
    let receive = Receive {
        nonce: 78,
        messages_max: 79,
        visibility_seconds: None,
        in_flight_max: 80,
    };
    let choices = [
        LaneChoice::Oldest(vec![(LaneId(81), 82)]),
        LaneChoice::Retries(vec![LaneId(83)]),
    ];
    let entry = entry(choices.map(|lanes| {
        let operation = ControlOp::ReceiveFair(receive, None, Recipient::default(), lanes);
        MessageCommand::on(QUEUE, Operation::Control(operation))
    }));
    let stored = golden("receive-fair-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn receive_of_retries_is_golden() {
    let receive = Receive {
        nonce: 74,
        messages_max: 75,
        visibility_seconds: None,
        in_flight_max: 76,
    };
    let operation = ControlOp::ReceiveRetries(receive, None, Recipient::default(), vec![LaneId(77)]);
    let entry = entry([MessageCommand::on(QUEUE, Operation::Control(operation))]);
    let stored = golden("receive-retries-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

#[test]
fn raised_record_limits_are_golden() {
    let entry = entry([MessageCommand::RaiseRecordLimits]);
    let stored = golden("raised-limits-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
    let row = (
        RowKey::Messages(MessageKey::RaisedLimits),
        Row::Messages(MessageRow::RaisedLimits),
    );
    assert_eq!(
        decode(&golden("raised-limits-row-1.bin", &encode(&row))).ok(),
        Some(row)
    );
}

#[test]
fn free_cancels_are_golden() {
    let entry = entry([MessageCommand::FreeCancels]);
    let stored = golden("free-cancels-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
    let row = (
        RowKey::Messages(MessageKey::FreeCancels),
        Row::Messages(MessageRow::FreeCancels),
    );
    assert_eq!(
        decode(&golden("free-cancels-row-1.bin", &encode(&row))).ok(),
        Some(row)
    );
}

#[test]
fn storing_a_log_is_golden() {
    let operation = ControlOp::StoreLogs(vec![NewLog {
        receipt: RECEIPT,
        replaces: Offset(5),
        block: Block { at: 6, bytes: 7 },
    }]);
    let stored = golden("job-log-1.bin", &encode(&operation));
    assert_eq!(decode(&stored).ok(), Some(operation));
}

#[test]
fn output_and_memos_are_golden() {
    let append = |kind| Append {
        receipt: RECEIPT,
        kind,
        at: 3,
        count: 4,
        output_needed: 5,
        block: Block { at: 6, bytes: 7 },
    };
    let refusals = [
        AppendError::Receipt(ReceiptError::Superseded),
        AppendError::NoJob,
        AppendError::Misplaced(8),
        AppendError::OutputMissing,
        AppendError::Full,
    ];
    let commands = (
        ControlOp::Append(vec![append(ListKind::Output), append(ListKind::Memos)]),
        ControlOp::ForgetMemos(JobId(9)),
        MessageReply::Appended(refusals.map(Err).into()),
    );
    let stored = golden("job-lists-1.bin", &encode(&commands));
    assert_eq!(decode(&stored).ok(), Some(commands));

    let list = |head, length, bytes| List { head, length, bytes };
    let lists = JobLists {
        base: LaneId(1 << 34),
        queue: QueueId(2),
        project: "p".into(),
        output: list(0, 3, 4),
        memos: list(5, 6, 7),
        expires: Some(WallTime(8)),
    };
    assert_eq!(
        [ListKind::Output, ListKind::Memos].map(|kind| lists.lane(kind).0),
        [0x2000_0004_0000_0000, 0x3000_0004_0000_0000]
    );
    let row = (
        RowKey::Messages(MessageKey::JobLists(JobId(9))),
        Row::Messages(MessageRow::JobLists(Box::new(lists))),
    );
    assert_eq!(
        decode(&golden("job-lists-row-1.bin", &encode(&row))).ok(),
        Some(row)
    );
}
