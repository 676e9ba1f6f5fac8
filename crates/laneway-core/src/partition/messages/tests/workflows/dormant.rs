//! Dormant jobs read as before, take little memory, and leave nothing behind.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

use super::details::retrying;
use super::*;
use crate::messages::controls::SCHEDULED_GROUP;

pub(super) const USUAL: DormantPolicy = DormantPolicy {
    awake_max: 8_192,
    attempt_bytes_max: 1 << 20,
    is_eager: false,
};
const EAGER: DormantPolicy = DormantPolicy {
    is_eager: true,
    ..USUAL
};

impl Driver {
    /// Sends jobs with five attempts each, in one batch.
    pub(super) fn send_jobs(&mut self, numbers: Range<u32>, due: Option<Due>) {
        let item = |n: u32| ControlItem {
            seed: xxh3_128(&n.to_le_bytes()),
            due,
            ..ControlItem::default()
        };
        let keep = |n: u32| {
            let spec = JobSpec {
                name: format!("job{}", n % 3).into(),
                ..retrying(5, None)
            };
            let arguments = Block {
                at: 0,
                bytes: 200 + n % 50,
            };
            Keep::Detailed(KEEP, Box::new(JobOptions { spec, arguments }))
        };
        let lane = SendLane {
            slot: Slot(7),
            group: due.map_or("", |_| SCHEDULED_GROUP).to_owned(),
            items: vec![SendItem::default(); numbers.len()],
            block: Block::default(),
        };
        let send = SendBatch {
            version: self.next_version(),
            idempotency: None,
            lanes: vec![lane],
        };
        let send = ControlOp::SendKept(
            send,
            numbers.clone().map(item).collect(),
            numbers.map(keep).collect(),
        );
        self.run(SOURCE, Operation::Control(send));
    }

    fn plan_dormant(&self, policy: DormantPolicy) -> MessageCommand {
        let due = self.tables().dormant_due(policy, self.wall());
        let attempts = due.dead.iter().map(|(id, record)| NewAttempts {
            id: *id,
            ended: record.idle_from().unwrap(),
            receives: record.attempts,
            block: Block { at: 0, bytes: 1_300 },
        });
        MessageCommand::MakeJobsDormant(MakeJobsDormant {
            attempts: attempts.collect(),
            spans: due.spans,
        })
    }

    /// Returns the number of dormant jobs.
    pub(super) fn make_dormant(&mut self, policy: DormantPolicy) -> usize {
        self.apply(self.plan_dormant(policy));
        self.check_values();
        self.tables().dormant_jobs()
    }

    /// Takes one entry either way, because each entry moves the clock.
    fn make_dormant_if(&mut self, packs: bool) {
        if packs {
            assert!(self.make_dormant(EAGER) > 0);
        } else {
            self.pass(0);
        }
    }

    fn all_views(&self) -> Vec<JobView> {
        let listed = self.listed(JobFilter::default());
        listed.into_iter().map(|(_, id)| self.view(id)).collect()
    }

    fn fail_times(&mut self, times: usize, error: Option<&str>) {
        for _ in 0..times {
            let leased = self.receive(SOURCE, 100);
            let nack = SettleAction::Nack {
                delay_seconds: None,
                error: error.map(Into::into),
            };
            self.settle(&leased, nack).unwrap();
            self.pass(1);
        }
        self.dead_letter();
    }

    fn replay_all(&mut self) {
        self.pass(1);
        let letters = self.tables().queue_messages_from(DLQ, Position::MIN);
        let transfers = letters.map(|it| Transfer {
            receipt: it.receipt(),
            to: Some((SOURCE, Block::default())),
        });
        self.run(DLQ, Operation::Transfer(transfers.collect()));
    }

    fn assert_all_expire(&mut self) {
        self.pass(KEEP.into());
        while self.tables().needs_workflow_round(self.wall()) {
            self.apply(MessageCommand::Trim);
        }
        let tables = self.tables();
        assert!(!tables.has_records());
        assert_eq!((tables.job_value_bytes(), tables.record_bytes("default")), (0, 0));
        let (head, tail) = self.machine.payload_span(value_lane(Slot(7))).unwrap();
        assert_eq!(head, tail);
    }
}

#[test]
fn jobs_become_dormant_only_when_idle_or_crowded() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send_jobs(0..20, None);
    driver.receive(SOURCE, 5);
    driver.pass(9);
    assert_eq!(driver.make_dormant(USUAL), 0);
    driver.pass(1);
    assert_eq!(driver.make_dormant(USUAL), 15);
    driver.send_jobs(20..23, None);
    assert_eq!(
        driver.make_dormant(DormantPolicy {
            awake_max: 3,
            ..USUAL
        }),
        15
    );
    assert_eq!(
        driver.make_dormant(DormantPolicy {
            awake_max: 2,
            ..USUAL
        }),
        18
    );
    assert_eq!(driver.tables().dormant.len(), 1);
}

#[test]
fn dormant_jobs_read_and_run_like_others() {
    let run = |packs: bool| {
        let mut driver = Driver::new(QueueType::Standard);
        let steps: [fn(&mut Driver); 6] = [
            |driver| driver.send_jobs(0..20, Some(Due::AfterSeconds(3))),
            |driver| assert!(!driver.send_chosen(u128::MAX, retrying(1, Some(7))).1),
            |driver| driver.send_jobs(20..300, None),
            |driver| assert!(driver.send_chosen(u128::MAX, JobSpec::default()).1),
            |driver| {
                let leased = driver.take_ready();
                driver.settle(&leased[..50], SettleAction::Ack).unwrap();
                assert!(driver.report(leased[50], SettleAction::Release));
            },
            |driver| {
                let newest = driver
                    .all_views()
                    .into_iter()
                    .find(|it| it.state == JobState::Ready);
                driver.flow(WorkflowCommand::CancelJob(newest.unwrap().id));
            },
        ];
        steps.map(|step| {
            step(&mut driver);
            driver.pass(1);
            driver.make_dormant_if(packs);
            (driver.all_views(), driver.tables().record_bytes("default"))
        })
    };
    assert_eq!(run(true), run(false));
}

#[test]
fn a_purge_wakes_no_dormant_job() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send_jobs(0..10, None);
    driver.fail_times(5, Some("boom"));
    driver.send_jobs(10..300, None);
    assert_eq!(driver.make_dormant(EAGER), 300);
    driver.run(SOURCE, Operation::Purge);
    driver.run(DLQ, Operation::Purge);
    driver.apply(MessageCommand::Trim);
    assert_eq!(driver.tables().record_count(), 0);
    let views = driver.all_views();
    let count = |end| views.iter().filter(|it| it.record.end.unwrap().1 == end).count();
    assert_eq!([JobEnd::Purged, JobEnd::DeadLettered].map(count), [290, 10]);

    let finished = driver.finished(RecordKind::Job, 0);
    assert!(finished.len() == 100 && finished.is_sorted());
    driver.delete_records(RecordKind::Job, 0, finished);
    assert_eq!(driver.tables().dormant_jobs(), 200);
    driver.assert_all_expire();
}

#[test]
fn retention_ends_dormant_jobs_in_steps_and_wakes_none() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send_jobs(0..8_200, None);
    assert_eq!(
        [(); 3].map(|()| driver.make_dormant(EAGER)),
        [4_096, 8_192, 8_200]
    );
    let lane = driver.tables().lane_ids_from(SOURCE, LaneId(0)).next().unwrap();
    for left in [9, 1] {
        driver.expire(lane, Offset(8_199));
        assert_eq!(
            (driver.counts(SOURCE)[0], driver.tables().record_count()),
            (left, 0)
        );
    }
}

#[test]
fn a_dormant_dead_job_keeps_its_timeline_through_replays() {
    let run = |packs: bool| {
        let mut driver = Driver::new(QueueType::Standard);
        let (id, _) = driver.send_chosen(1, retrying(2, None));
        let mut frame = PastAttempts::default();
        let mut seen = Vec::new();
        for error in [Some("first"), None, Some("third"), Some("fourth")] {
            driver.fail_times(2, error);
            let mut record = driver.view(id).record;
            record.join_attempts(frame);
            seen.push((record.clone(), driver.tables().record_bytes("default")));
            frame = record.take_attempts();
            driver.make_dormant_if(packs);
            driver.replay_all();
            driver.make_dormant_if(packs);
        }
        driver.flow(WorkflowCommand::CancelJob(id));
        driver.assert_all_expire();
        seen
    };
    assert_eq!(run(true), run(false));
}

#[test]
fn a_job_that_died_again_since_the_leader_read_it_does_not_become_dormant() {
    let mut driver = Driver::new(QueueType::Standard);
    let (id, _) = driver.send_chosen(1, retrying(1, None));
    driver.fail_times(1, Some("first"));
    let stale = driver.plan_dormant(EAGER);
    driver.replay_all();
    driver.fail_times(1, Some("second"));
    let before = driver.view(id);
    driver.apply(stale);
    assert_eq!(driver.view(id), before);
}

#[test]
fn dormant_jobs_are_charged_little_memory() {
    let later = Some(Due::AfterSeconds(86_400));
    // A waiting job must outweigh its finished record by far, so that a full node gains room as it drains.
    for (kind, due, failures, expected) in [
        ("waiting", None, 0, 128..150),
        ("delayed", later, 0, 128..330),
        ("dead", None, 5, 48..400),
    ] {
        let mut driver = Driver::new(QueueType::Standard);
        let empty = driver.machine.measure_memory();
        for batch in 0..16 {
            driver.send_jobs(batch * 64..(batch + 1) * 64, due);
            driver.fail_times(failures, Some(&"e".repeat(200)));
            driver.pass(10);
            driver.make_dormant(USUAL);
        }
        let bytes = (driver.machine.measure_memory() - empty) / 1_024;
        assert!(expected.contains(&bytes), "a {kind} job is charged {bytes} bytes");
    }
}

/// Otherwise a backlog that goes to sleep would outgrow a full node, or could never end on one.
#[test]
fn sleeping_jobs_count_as_deliveries_and_return_as_retries() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.pass(1);
    driver.send_jobs(0..80, None);
    let leased = driver.receive(SOURCE, 64);
    let first = leased[0].receipt.position;
    let id = driver.tables().job_id(first).unwrap();
    let sleeps = leased.iter().map(|it| Sleep {
        receipt: it.receipt,
        seconds: 600,
        copy: Some(SleepCopy {
            tag: it.receipt.nonce,
            sent: WallTime(1),
            block: Block::default(),
        }),
    });
    driver.run(SOURCE, Operation::Control(ControlOp::Sleep(sleeps.collect())));
    assert_eq!(driver.make_dormant(EAGER), 80);
    driver.machine.measure_memory();
    assert!(driver.machine.delivery_bytes(SOURCE) > 64 * 32);
    assert!(driver.tables().messages_due(SOURCE, driver.wall(), 2).is_empty());

    driver.run(SOURCE, Operation::Control(ControlOp::Wake(id, Block::default())));
    assert_eq!(driver.tables().messages_due(SOURCE, driver.wall(), 2).len(), 1);
    assert!(!driver.machine.has_retry_due(SOURCE, first.lane, None));
    let asleep = driver.view(id).record.position.unwrap();
    driver.move_to(asleep, RequeueTo::Ready(String::new()));
    assert!(driver.machine.has_retry_due(SOURCE, first.lane, None));
    driver.check_values();
}

/// What a dormant job is charged after a sleep that `operation` makes. Jobs sleep eight at a time, so their
/// deadlines differ.
fn bytes_asleep(has_value: bool, operation: impl Fn(Vec<Sleep>) -> ControlOp) -> u64 {
    let mut driver = Driver::new(QueueType::Standard);
    let empty = driver.machine.measure_memory();
    for batch in 0..128 {
        driver.send_jobs(batch * 8..(batch + 1) * 8, None);
        let mut sleeps = Vec::new();
        for Leased { receipt, .. } in driver.receive(SOURCE, 8) {
            if has_value {
                let wake = NamedWake {
                    id: driver.tables().job_id(receipt.position).unwrap(),
                    name: "earlier".into(),
                    value: Block { at: 0, bytes: 30 },
                };
                driver.run(SOURCE, Operation::Control(ControlOp::WakeNamed(wake)));
            }
            let copy = SleepCopy {
                tag: receipt.nonce,
                sent: WallTime(1),
                block: Block::default(),
            };
            sleeps.push(Sleep {
                receipt,
                seconds: 86_400,
                copy: Some(copy),
            });
        }
        driver.run(SOURCE, Operation::Control(operation(sleeps)));
        driver.pass(1);
    }
    driver.pass(3_600);
    driver.apply(MessageCommand::Trim);
    assert_eq!(driver.make_dormant(USUAL), 1_024);
    (driver.machine.measure_memory() - empty) / 1_024
}

#[test]
fn waiting_jobs_take_about_as_much_memory_as_sleeping_ones() {
    let approval = NewWait {
        key: "approval".into(),
        kind: WaitKind::Wake,
        timeout_seconds: Some(80_000),
    };
    let wait = |sleeps: Vec<Sleep>| {
        ControlOp::Wait(
            sleeps
                .into_iter()
                .map(|it| (it, vec![approval.clone()]))
                .collect(),
        )
    };
    let bytes = [
        bytes_asleep(false, ControlOp::Sleep),
        bytes_asleep(false, wait),
        bytes_asleep(true, wait),
    ];
    let [sleeping, waiting, with_a_value] = bytes;
    // Each pack has the key and the timeout once, and a template for each job with a value.
    assert!(
        waiting <= sleeping + 4 && with_a_value <= sleeping + 450,
        "{bytes:?}"
    );
}

#[test]
fn raised_limits_admit_more_records_also_after_a_restart() {
    let admits = |machine: &mut PartitionMachine| {
        machine
            .message_engine()
            .check_record_room(RECORDS_MAX + 1)
            .is_ok()
    };
    let mut driver = Driver::new(QueueType::Standard);
    assert!(!admits(&mut driver.machine));
    driver.apply(MessageCommand::RaiseRecordLimits);
    assert!(admits(&mut driver.machine));

    let mut loaded = empty_machine();
    for key in driver.tables().keys_after(None) {
        if let crate::rows::RowKey::Messages(key) = key {
            assert!(loaded.tables.messages.put(key, driver.tables().row(key).unwrap()));
        }
    }
    assert!(admits(&mut loaded));
}

#[test]
fn finishing_dormant_jobs_frees_memory_even_with_single_receives() {
    let mut driver = Driver::new(QueueType::Standard);
    for batch in 0..16 {
        driver.send_jobs(batch * 15..(batch + 1) * 15, None);
        driver.pass(1);
    }
    driver.make_dormant(EAGER);
    while driver.counts(SOURCE)[0] > 0 {
        let before = driver.machine.measure_memory();
        for _ in 0..PackPolicy::SMALLEST.jobs_min {
            let leased = driver.receive(SOURCE, 1);
            driver.settle(&leased, SettleAction::Ack).unwrap();
        }
        driver.pack(driver.next_pack().unwrap());
        let after = driver.machine.measure_memory();
        assert!(after <= before, "{before} bytes became {after}");
    }
    driver.machine.check_gauge();
}

type Reorder = fn(&mut [(Position, JobId)]);

/// Cancels all but the oldest of a backlog that nobody receives, and returns its memory before and after.
fn cancel_backlog(packs: bool, by_id: bool, order: Reorder) -> (u64, u64) {
    let mut driver = Driver::new(QueueType::Standard);
    for batch in 0..16 {
        driver.send_jobs(batch * 128..(batch + 1) * 128, None);
        driver.pass(1);
    }
    driver.make_dormant_if(packs);
    driver.apply(MessageCommand::FreeCancels);
    driver.pass(600);
    let messages = driver.tables().queue_messages_from(SOURCE, Position::MIN);
    let job = |at| (at, driver.tables().job_id(at).unwrap());
    let mut jobs: Vec<_> = messages.map(|it| job(it.position)).skip(20).collect();
    order(&mut jobs);
    let first = driver.machine.measure_memory();
    let mut last = first;
    for (at, id) in jobs {
        let command = if by_id {
            MessageCommand::Workflow(WorkflowCommand::CancelJob(id))
        } else {
            MessageCommand::on(SOURCE, Operation::Control(ControlOp::Cancel(at)))
        };
        // The driver's own checks would index every job again for each command.
        driver.pass(0);
        driver.machine.apply(crate::command::Command::Messages(command));
        let bytes = driver.machine.measure_memory();
        assert!(bytes <= last, "cancelling {at:?} made {last} bytes {bytes}");
        last = bytes;
    }
    driver.machine.check_gauge();
    assert_eq!(driver.tables().limited_records(SOURCE), 0);
    assert_eq!(offsets(&driver.receive(SOURCE, 100)), Vec::from_iter(0..20));
    (first, last)
}

#[test]
fn a_cancel_never_adds_memory_in_any_order() {
    let orders: [Reorder; 3] = [
        |jobs| jobs.reverse(),
        |_| {},
        |jobs| jobs.sort_by_key(|(at, _)| at.offset.0 % PAGE_OFFSETS),
    ];
    for order in orders {
        cancel_backlog(false, false, order);
        for by_id in [false, true] {
            let (before, after) = cancel_backlog(true, by_id, order);
            assert!(after < before * 6 / 10, "{before} bytes became {after}");
        }
    }
}

#[test]
fn a_dead_job_that_is_cancelled_stays_dormant_and_is_kept_anew() {
    let mut driver = Driver::new(QueueType::Standard);
    let (id, _) = driver.send_chosen(1, retrying(1, None));
    driver.fail_times(1, Some("first"));
    driver.make_dormant(EAGER);
    driver.apply(MessageCommand::FreeCancels);
    driver.pass(5);
    driver.flow(WorkflowCommand::CancelJob(id));
    let record = driver.view(id).record;
    assert_eq!(record.end, Some((driver.wall(), JobEnd::Cancelled)));
    let packs = driver.tables().dormant.values();
    assert_eq!(Vec::from_iter(packs.map(|it| it.expires)), [record.expires()]);
    driver.assert_all_expire();
}

/// Replicas of two releases must agree on every row and limit.
#[test]
fn cancels_leave_the_same_rows_until_they_are_free() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send_jobs(0..4, None);
    driver.make_dormant(EAGER);
    let last = driver.tables().queue_messages_from(SOURCE, Position::MIN).last();
    let at = last.unwrap().position;
    driver.flow(WorkflowCommand::CancelJob(driver.tables().job_id(at).unwrap()));
    assert_eq!(
        driver.tables().row(MessageKey::Page(at.page())),
        Some(MessageRow::Page(vec![Delivery::new(
            at.offset,
            DeliveryState::Done
        )]))
    );
    assert_eq!(driver.tables().dormant_jobs(), 3);
    assert_eq!(driver.tables().limited_records(SOURCE), 1);
    assert!(driver.tables().needs_free_cancels());

    driver.apply(MessageCommand::FreeCancels);
    let mut loaded = MessageTables::default();
    for key in driver.tables().keys_after(None) {
        if let crate::rows::RowKey::Messages(key) = key {
            assert!(loaded.put(key, driver.tables().row(key).unwrap()));
        }
    }
    loaded.finish_load().unwrap();
    assert!(loaded.pages[&at.page()].is_empty() && loaded.message_at(SOURCE, at).is_none());
    assert_eq!(loaded.limited_records(SOURCE), 0);
    assert!(!loaded.needs_free_cancels());
}

#[test]
fn record_lasts_as_long_as_its_dead_letter() {
    for packs in [false, true] {
        let mut driver = Driver::new(QueueType::Standard);
        driver.apply(MessageCommand::KeepJobs);
        driver.send_jobs(0..20, None);
        for _ in 0..5 {
            let leased = driver.receive(SOURCE, 20);
            driver.settle(&leased, NACK).unwrap();
        }
        driver.dead_letter();
        driver.make_dormant_if(packs);
        let positions = Vec::from_iter(driver.all_views().iter().map(|job| job.record.position.unwrap()));
        let discard = |driver: &mut Driver, at| driver.run(DLQ, Operation::Control(ControlOp::Cancel(at)));

        discard(&mut driver, positions[0]);
        assert_eq!(driver.finished(RecordKind::Job, 0).len(), 1);
        driver.pass(KEEP.into());
        driver.apply(MessageCommand::Trim);
        assert_eq!(driver.all_views().len(), 19);
        assert!(!driver.tables().needs_workflow_round(driver.wall()));

        discard(&mut driver, positions[1]);
        assert_eq!(
            driver.tables().record_count() + driver.tables().dormant_jobs(),
            18
        );
        driver.run(DLQ, Operation::Purge);
        driver.apply(MessageCommand::Trim);
        driver.check_values();
        assert!(!driver.tables().has_records());
    }
}
