//! The forms of feature level 9 that can gain a part, and those of level 10 for dead jobs.

use bytes::Bytes;
use laneway_core::command::Block;
use laneway_core::history::Details;
use laneway_core::ids::{LaneId, Offset, QueueId};
use laneway_core::messages::controls::{ControlOp, MovedKey};
use laneway_core::messages::jobs::*;
use laneway_core::messages::settlement::*;
use laneway_core::messages::*;
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::WallTime;
use laneway_storage::codec::{decode, encode};

use crate::golden::golden;

const RECEIPT: Receipt = Receipt {
    position: Position {
        lane: LaneId(2),
        offset: Offset(3),
    },
    nonce: 4 << 32,
};

fn settlement(parts: Vec<SettlePart>) -> Settlement {
    let settle = Settle {
        receipts: vec![(RECEIPT, SettleAction::Ack)],
        lenient: false,
    };
    Settlement { settle, parts }
}

#[test]
fn settle_with_every_part_is_golden() {
    use NackReason::{DeadLetter, Error, Interrupted, Release, UnknownJob};
    let block = Block { at: 5, bytes: 6 };
    let details = Details {
        class: "KeyError".to_owned(),
        stack: Bytes::from("at main"),
    };
    let mut parts = vec![
        SettlePart::Value(7, block),
        SettlePart::Details(RECEIPT, details),
        SettlePart::Log(RECEIPT, Some(Offset(8)), block),
        SettlePart::LogLeftOut(RECEIPT),
    ];
    parts.extend([Error, UnknownJob, Release, Interrupted, DeadLetter].map(|it| SettlePart::Reason(9, it)));
    let both = (
        MessageCommand::on(
            QueueId(1),
            Operation::Control(ControlOp::SettleWith(settlement(parts))),
        ),
        QueueAction::KeepDeadJobs,
    );
    let stored = golden("settlement-1.bin", &encode(&both));
    assert_eq!(decode::<(MessageCommand, QueueAction)>(&stored).unwrap(), both);
}

#[test]
fn kept_jobs_and_edited_replays_are_golden() {
    let edit = EditedReplay {
        transfer: Transfer {
            receipt: RECEIPT,
            to: Some((QueueId(5), Block { at: 6, bytes: 7 })),
        },
        key: Some(MovedKey {
            from: RECEIPT.position,
            key: 8,
            sent: None,
        }),
        arguments: Block { at: 9, bytes: 10 },
        is_truncated: true,
    };
    let replay = Operation::Control(ControlOp::ReplayEdited(Box::new(edit)));
    let all = (
        [MessageCommand::KeepJobs, MessageCommand::on(QueueId(1), replay)],
        RowKey::Messages(MessageKey::KeepsJobs),
        Row::Messages(MessageRow::KeepsJobs),
    );
    assert_eq!(decode(&golden("kept-jobs-1.bin", &encode(&all))).ok(), Some(all));
}

#[test]
fn waits_are_golden() {
    let signal = Signal {
        frame: Offset(5),
        bytes: 6,
    };
    let states = [
        WaitState::Open(Some(WallTime(7))),
        WaitState::Woken(signal),
        WaitState::TimedOut,
    ];
    let kinds = [WaitKind::Children, WaitKind::Wake, WaitKind::Sleep];
    let waits = states.into_iter().zip(kinds).map(|(state, kind)| Wait {
        key: "k".into(),
        kind,
        state,
        is_awaited: kind == WaitKind::Wake,
    });
    let spec = JobSpec {
        waits: waits.collect(),
        replayed: Some(WallTime(8)),
        ..JobSpec::default()
    };
    let sleep = Sleep {
        receipt: RECEIPT,
        seconds: 9,
        copy: None,
    };
    let wait = NewWait {
        key: "k".into(),
        kind: WaitKind::Sleep,
        timeout_seconds: Some(10),
    };
    let wake = NamedWake {
        id: JobId(11),
        name: "k".into(),
        value: Block { at: 12, bytes: 13 },
    };
    let commands = vec![
        ControlOp::Wait(vec![(sleep, vec![wait])]),
        ControlOp::WakeNamed(wake),
        ControlOp::ForgetLists(JobId(14)),
    ];
    let refusals = [
        WakeError::Gone,
        WakeError::AlreadyWoken,
        WakeError::TimedOut,
        WakeError::Full,
        WakeError::Unsupported,
    ];
    let replies = refusals.map(|why| MessageReply::Woken(Err(why))).to_vec();
    let all = (spec, AttemptEnd::Slept, commands, replies, SleepError::Full);
    assert_eq!(decode(&golden("waits-1.bin", &encode(&all))).ok(), Some(all));
}

#[test]
fn later_fields_of_a_job_are_golden() {
    let mut spec = JobSpec {
        group: Some("acme".into()),
        log_gap: Some(LogGap::of(RECEIPT)),
        ..JobSpec::default()
    };
    (spec.retry.attempts_max, spec.retry.is_binding) = (Some(10), true);
    let failed = AttemptEnd::FailedWith {
        is_unknown: true,
        error: Some("boom".into()),
    };
    let all = (spec, AttemptEnd::Released, failed);
    let stored = golden("job-parts-1.bin", &encode(&all));
    assert_eq!(decode::<(JobSpec, AttemptEnd, AttemptEnd)>(&stored).unwrap(), all);
}

#[test]
fn empty_list_costs_one_byte_and_an_unknown_part_is_an_error() {
    let empty = settlement(Vec::new());
    let mut bytes = encode(&empty);
    assert_eq!(bytes, [&encode(&empty.settle)[..], &[0]].concat());
    bytes.pop();
    bytes.extend([1, 99]);
    assert!(decode::<Settlement>(&bytes).is_err());
}
