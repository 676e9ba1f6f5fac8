//! The stored forms of dormant and sleeping jobs.

use std::sync::Arc;

use laneway_core::command::{Block, Command, Entry};
use laneway_core::ids::{CatalogVersion, LaneId, PartitionId, QueueId, Slot};
use laneway_core::messages::controls::{ControlItem, ControlOp, PurgeWaiting};
use laneway_core::messages::jobs::*;
use laneway_core::messages::*;
use laneway_core::partition::{Limits, PartitionMachine};
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::{Stamps, WallTime};
use laneway_storage::codec::{decode, decode_entry, encode, encode_entry};

use crate::golden::{golden, origin};

const QUEUE: QueueId = QueueId(1);
const DEAD: QueueId = QueueId(2);

fn block(bytes: u32) -> Block {
    Block { at: 0, bytes }
}

#[test]
fn pack_dormant_is_golden() {
    let command = MakeJobsDormant {
        attempts: vec![NewAttempts {
            id: JobId(1),
            ended: WallTime(2),
            receives: 3,
            block: block(5),
        }],
        spans: vec![Position::start_of(LaneId(4))],
    };
    let entry = Entry {
        stamps: Stamps::default(),
        commands: vec![Command::Messages(MessageCommand::MakeJobsDormant(command))],
        blob: "frame".into(),
    };
    let stored = golden("dormant-jobs-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

fn apply(machine: &mut PartitionMachine, command: MessageCommand) {
    let mut stamps = machine.stamps();
    stamps.wall = stamps.wall.plus_seconds(1);
    machine.begin_entry(stamps);
    machine.apply(Command::Messages(command));
}

fn put_queue(queue: QueueId) -> MessageCommand {
    let id = |queue: QueueId| ResourceId::new(WallTime(0), CatalogVersion(queue.0));
    let dead_letter = (queue == QUEUE).then(|| DeadLetterPolicy {
        queue: id(DEAD),
        queue_name: "q2".into(),
        receives_max: 1,
    });
    MessageCommand::PutQueue(Arc::new(Queue {
        id: id(queue),
        project: "shop".into(),
        name: format!("q{queue}"),
        queue_type: QueueType::Standard,
        settings: Settings {
            dead_letter,
            ..Settings::default()
        },
        single_slot: false,
        redrive: None,
        created: WallTime(0),
        updated: WallTime(0),
        version: CatalogVersion(queue.0),
    }))
}

fn send(number: u32) -> MessageCommand {
    let lane = SendLane {
        slot: Slot(3),
        group: String::new(),
        items: vec![SendItem::default()],
        block: block(0),
    };
    let send = SendBatch {
        version: CatalogVersion(2),
        idempotency: None,
        lanes: vec![lane],
    };
    let seed = u128::MAX / u128::from(number + 7);
    let spec = JobSpec {
        name: "resize".into(),
        chosen_id: number.is_multiple_of(2).then_some(seed),
        ..JobSpec::default()
    };
    let keep = Keep::Detailed(
        600,
        Box::new(JobOptions {
            spec,
            arguments: block(10 + number),
        }),
    );
    let item = ControlItem {
        seed,
        ..ControlItem::default()
    };
    MessageCommand::on(
        QUEUE,
        Operation::Control(ControlOp::SendKept(send, vec![item], vec![keep])),
    )
}

fn first_of(machine: &PartitionMachine, queue: QueueId) -> Receipt {
    let mut messages = machine.messages().queue_messages_from(queue, Position::MIN);
    messages.next().expect("the queue has a message").receipt()
}

fn fail_one(machine: &mut PartitionMachine) {
    let receive = Receive {
        nonce: 128,
        messages_max: 1,
        visibility_seconds: None,
        in_flight_max: 9,
    };
    apply(machine, MessageCommand::on(QUEUE, Operation::Receive(receive)));
    let receipt = first_of(machine, QUEUE);
    let nack = SettleAction::Nack {
        delay_seconds: None,
        error: Some("boom".into()),
    };
    let settle = Settle {
        receipts: vec![(receipt, nack)],
        lenient: false,
    };
    let copy = DeadLetterCopy {
        from: receipt.position,
        age: Some(Age::default()),
        block: block(0),
    };
    for operation in [
        Operation::Control(ControlOp::Report(settle, vec![Some(block(20))])),
        Operation::DeadLetter {
            target: DEAD,
            messages: vec![copy],
        },
    ] {
        apply(machine, MessageCommand::on(QUEUE, operation));
    }
}

/// Two jobs wait, one is dead, and one has been replayed.
#[test]
fn stored_packs_hold_the_jobs_that_became_dormant() {
    let [mut machine, mut loaded] =
        [0, 0].map(|id| PartitionMachine::new(PartitionId(id), Limits::default()));
    for command in [QUEUE, DEAD].map(put_queue).into_iter().chain((0..4).map(send)) {
        apply(&mut machine, command);
    }
    (0..2).for_each(|_| fail_one(&mut machine));
    let policy = DormantPolicy {
        awake_max: 0,
        attempt_bytes_max: u64::MAX,
        is_eager: true,
    };
    let now = machine.stamps().wall;
    let due = machine.messages().dormant_due(policy, now);
    let attempts = due.dead.iter().map(|(id, record)| NewAttempts {
        id: *id,
        ended: record.end.unwrap().0,
        receives: record.attempts,
        block: block(30),
    });
    let command = MakeJobsDormant {
        attempts: attempts.collect(),
        spans: due.spans,
    };
    apply(&mut machine, MessageCommand::MakeJobsDormant(command));
    let replay = Transfer {
        receipt: first_of(&machine, DEAD),
        to: Some((QUEUE, block(0))),
    };
    apply(
        &mut machine,
        MessageCommand::on(DEAD, Operation::Transfer(vec![replay])),
    );

    machine.begin_checkpoint(true);
    let stored = golden(
        "dormant-jobs-rows-1.bin",
        &encode(&machine.checkpoint_step(100).rows),
    );
    for (key, row) in decode::<Vec<(RowKey, Option<Row>)>>(&stored).unwrap() {
        loaded.load_row(key, row);
    }
    loaded.finish_load().unwrap();
    let filter = JobFilter {
        project: "shop".into(),
        ..JobFilter::default()
    };
    let [before, after] = [&machine, &loaded].map(|it| it.messages().list_jobs(&filter, 9, now).0);
    assert_eq!((loaded.messages().dormant_jobs(), after.len()), (3, 4));
    assert_eq!(after, before);
}

fn sleep(receipt: Receipt) -> ControlOp {
    let copy = SleepCopy {
        tag: receipt.nonce,
        sent: WallTime(2),
        block: block(3),
    };
    ControlOp::Sleep(vec![Sleep {
        receipt,
        seconds: 600,
        copy: Some(copy),
    }])
}

#[test]
fn sleep_wake_and_purge_are_golden() {
    let position = Position::start_of(LaneId(4));
    let purge = PurgeWaiting {
        from: position,
        messages_max: 7,
        includes_delayed: true,
    };
    let operations = [
        sleep(Receipt { position, nonce: 5 }),
        ControlOp::Wake(JobId(6), block(4)),
        ControlOp::PurgeWaiting(purge),
    ];
    let entry = Entry {
        stamps: Stamps::default(),
        commands: operations
            .map(|it| Command::Messages(MessageCommand::on(QUEUE, Operation::Control(it))))
            .into(),
        blob: "frame".into(),
    };
    let stored = golden("sleeping-jobs-entry-1.bin", &encode_entry(origin(), &entry));
    assert_eq!(decode_entry(&stored.into()).unwrap().1, entry);
}

/// Two jobs sleep in a pack, and then one is woken.
#[test]
fn stored_rows_hold_sleeps_and_signals() {
    let [mut machine, mut loaded] =
        [0, 0].map(|id| PartitionMachine::new(PartitionId(id), Limits::default()));
    for command in [QUEUE, DEAD].map(put_queue).into_iter().chain((0..2).map(send)) {
        apply(&mut machine, command);
    }
    let control = |operation| MessageCommand::on(QUEUE, Operation::Control(operation));
    let receive = Receive {
        nonce: 128,
        messages_max: 2,
        visibility_seconds: Some(60),
        in_flight_max: 9,
    };
    apply(
        &mut machine,
        MessageCommand::on(QUEUE, Operation::Receive(receive)),
    );
    let receipts: Vec<_> = machine.messages().receipts_in_flight(QUEUE).collect();
    let ids = [0, 1].map(|at| machine.messages().job_id(receipts[at].position).unwrap());
    for receipt in receipts {
        apply(&mut machine, control(sleep(receipt)));
    }
    let from = first_of(&machine, QUEUE).position;
    let purge = PurgeWaiting {
        from,
        messages_max: 1,
        includes_delayed: false,
    };
    for command in [
        MessageCommand::MakeJobsDormant(MakeJobsDormant {
            attempts: Vec::new(),
            spans: vec![from],
        }),
        MessageCommand::Queue {
            queue: QUEUE,
            replay_key: Some(1),
            operation: Operation::Control(ControlOp::PurgeWaiting(purge)),
        },
        control(ControlOp::Wake(ids[0], block(40))),
    ] {
        apply(&mut machine, command);
    }

    machine.begin_checkpoint(true);
    let stored = golden(
        "sleeping-jobs-rows-1.bin",
        &encode(&machine.checkpoint_step(100).rows),
    );
    for (key, row) in decode::<Vec<(RowKey, Option<Row>)>>(&stored).unwrap() {
        loaded.load_row(key, row);
    }
    loaded.finish_load().unwrap();
    let states = ids.map(|id| loaded.messages().stored_job(id).unwrap().sleep_state());
    assert_eq!(
        states.map(|it| (it.sleeps, it.saved_receives, it.unseen.map(|signal| signal.bytes))),
        [(1, Some(0), Some(40)), (1, Some(0), None)]
    );
    assert_eq!(loaded.messages().dormant_jobs(), 1);
}
