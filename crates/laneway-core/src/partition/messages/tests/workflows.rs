mod children;
mod details;
mod dormant;
mod packing;
mod record_packs;
mod start;

use super::*;
use crate::ids::MessageId;
use crate::messages::controls::{ControlItem, ControlOp, Due, OnDuplicate, Requeue, RequeueTo, Unchanged};
use crate::messages::jobs::*;
use crate::messages::workflows::*;
use crate::partition::messages::ROUND_JOBS_MAX;
use crate::state::value_lane;

const FLOW: WorkflowId = WorkflowId(7);
const KEEP: u32 = 100_000;

fn new_job(step: u8, seed: u128) -> NewJob {
    NewJob {
        step,
        key: Some(seed),
        queue: SOURCE,
        seed,
        priority: 0,
        delay_seconds: None,
        block: Block::default(),
    }
}

fn plan(steps: &[(&[u8], When)]) -> Plan {
    let steps = steps.iter().enumerate().map(|(at, (after, when))| StepPlan {
        name: format!("s{at}"),
        after: after.to_vec(),
        when: *when,
    });
    Plan {
        project: "default".into(),
        key: None,
        keep_seconds: KEEP,
        timeout_seconds: 10_000_000,
        parks: false,
        group: None,
        owner: None,
        steps: steps.collect(),
    }
}

/// A step, one that runs if it succeeds, and one that runs if it fails.
fn branches() -> Plan {
    plan(&[
        (&[], When::Succeeded),
        (&[0], When::Succeeded),
        (&[0], When::Failed),
    ])
}

impl Driver {
    fn wall(&self) -> WallTime {
        self.machine.stamps().wall
    }

    fn flow(&mut self, command: WorkflowCommand) -> WorkflowReply {
        let reply = self.apply(MessageCommand::Workflow(command));
        self.machine.check_gauge();
        match reply {
            MessageReply::Workflow(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn new_jobs(&self, jobs: Vec<NewJob>) -> NewJobs {
        let version = self.next_version();
        NewJobs { version, jobs }
    }

    /// With this many jobs in each step.
    fn create(&mut self, plan: Plan, sizes: &[usize]) -> WorkflowReply {
        let steps = (0..).zip(sizes).flat_map(|(step, size)| vec![step; *size]);
        let jobs = self.new_jobs(steps.zip(0..).map(|(step, seed)| new_job(step, seed)).collect());
        self.flow(WorkflowCommand::Create(Box::new(NewWorkflow {
            id: FLOW,
            plan,
            jobs,
        })))
    }

    fn send_kept(&mut self, item: ControlItem) -> JobId {
        let lane = SendLane {
            slot: Slot(7),
            group: String::new(),
            items: vec![SendItem::default()],
            block: Block::default(),
        };
        let send = SendBatch {
            version: self.next_version(),
            idempotency: None,
            lanes: vec![lane],
        };
        let send = ControlOp::SendKept(send, vec![item], vec![Keep::Seconds(KEEP)]);
        let MessageReply::Sent(sent) = self.run(SOURCE, Operation::Control(send)) else {
            panic!("not sent")
        };
        JobId::of(Slot(7), SOURCE, MessageId(uuid_v7(sent[0].wall, item.seed)))
    }

    fn view(&self, id: JobId) -> JobView {
        self.tables().job_view(id, self.wall()).unwrap()
    }

    fn jobs_of(&self, step: u8) -> Vec<JobView> {
        self.tables().step_jobs(FLOW, step, 0, self.wall()).collect()
    }

    fn states(&self) -> (WorkflowState, Vec<StepState>) {
        let workflow = self.tables().workflow(FLOW, self.wall()).unwrap();
        (workflow.state, workflow.steps.iter().map(|step| step.0).collect())
    }

    fn move_to(&mut self, from: Position, to: RequeueTo) -> MessageReply {
        let (tag, sent, block) = Default::default();
        let copy = Requeue {
            from,
            tag,
            sent,
            to,
            block,
        };
        self.run(SOURCE, Operation::Control(ControlOp::Requeue(vec![copy])))
    }

    /// Releases what is due, as the leader does, and receives all that is ready.
    fn take_ready(&mut self) -> Vec<Leased> {
        for from in self.tables().messages_due(SOURCE, self.wall(), 100) {
            self.move_to(from, RequeueTo::Ready(String::new()));
        }
        self.receive(SOURCE, 100)
    }

    fn report(&mut self, leased: Leased, action: SettleAction) -> bool {
        let settle = Settle {
            receipts: vec![(leased.receipt, action)],
            lenient: false,
        };
        let report = ControlOp::Report(settle, vec![Some(Block::default())]);
        let reply = self.run(SOURCE, Operation::Control(report));
        let tables = &mut self.machine.tables;
        tables.state.finish_load(tables.messages.values(), 1).unwrap();
        matches!(reply, MessageReply::Settled { results, .. } if results == [Ok(())])
    }

    fn fail_ready(&mut self) {
        for _ in 0..2 {
            let leased = self.take_ready();
            self.settle(&leased, NACK).unwrap();
        }
        self.dead_letter();
    }

    fn finished(&self, kind: RecordKind, age_seconds: u32) -> Vec<u128> {
        let filter = RecordFilter {
            kind,
            project: "default".into(),
            queue: Some("q1".into()),
            age_seconds,
        };
        self.tables().finished_records(&filter, 0, 100, self.wall()).0
    }

    fn delete_records(&mut self, kind: RecordKind, age_seconds: u32, ids: Vec<u128>) {
        self.apply(MessageCommand::DeleteRecords(DeleteRecords {
            kind,
            age_seconds,
            ids,
        }));
        self.machine.check_gauge();
    }

    fn replay(&mut self) {
        self.start_redrive();
        let import = self.hold(1);
        self.complete(&import);
    }
}

#[test]
fn only_the_live_receipt_writes_and_the_first_result_stays() {
    let mut driver = Driver::new(QueueType::Standard);
    let id = driver.send_kept(ControlItem::default());
    assert_eq!(driver.view(id).state, JobState::Ready);
    let first = driver.take_ready()[0];
    assert!(driver.report(first, SettleAction::Visibility { seconds: 5 }));
    driver.pass(5);
    let second = driver.take_ready()[0];
    assert!(!driver.report(first, SettleAction::Ack));
    let job = driver.view(id);
    assert_eq!((job.state, job.record.attempts), (JobState::Running, 2));
    assert_eq!((job.record.progress, job.record.result), (Some(Offset(0)), None));
    for _ in 0..2 {
        assert!(driver.report(second, SettleAction::Ack));
        let job = driver.view(id);
        assert_eq!(
            (job.state, job.record.result),
            (JobState::Succeeded, Some(Offset(1)))
        );
    }
    let refused = WorkflowReply::Refused(WorkflowRefusal::Succeeded);
    assert_eq!(driver.flow(WorkflowCommand::CancelJob(id)), refused);

    driver.pass(KEEP.into());
    assert_eq!(driver.tables().job_view(id, driver.wall()), None);
    driver.apply(MessageCommand::Trim);
    assert!(!driver.tables().has_records());
    let span = driver.machine.payload_span(value_lane(Slot(7)));
    assert_eq!(span, Some((Offset(2), Offset(2))));
}

#[test]
fn a_request_that_acks_a_job_twice_keeps_the_first_result() {
    let mut driver = Driver::new(QueueType::Standard);
    let id = driver.send_kept(ControlItem::default());
    let settle = Settle {
        receipts: vec![(driver.take_ready()[0].receipt, SettleAction::Ack); 2],
        lenient: false,
    };
    let report = ControlOp::Report(settle, vec![Some(Block { at: 0, bytes: 9 }); 2]);
    driver.run(SOURCE, Operation::Control(report));
    let record = driver.view(id).record;
    assert_eq!(record.result, Some(Offset(0)));

    let bytes = [&*record.project, "other"].map(|it| driver.tables().record_bytes(it));
    assert_eq!(
        (driver.tables().job_value_bytes(), bytes),
        (9, [JOB_RECORD_BYTES + 9, 0])
    );
    driver.pass(KEEP.into());
    driver.apply(MessageCommand::Trim);
    assert_eq!(driver.tables().job_value_bytes(), 0);
    assert_eq!(driver.tables().record_bytes("default"), 0);
}

#[test]
fn every_end_of_a_message_ends_its_job_and_decides_the_step() {
    type Ending = fn(&mut Driver, &JobView);
    let endings: [(JobEnd, Ending); 7] = [
        (JobEnd::DeadLettered, |driver, _| driver.fail_ready()),
        (JobEnd::Purged, |driver, _| {
            drop(driver.run(SOURCE, Operation::Purge))
        }),
        (JobEnd::QueueDeleted, |driver, _| driver.delete(SOURCE)),
        (JobEnd::Expired, |driver, job| {
            driver.expire(job.record.position.unwrap().lane, Offset(u64::MAX))
        }),
        (JobEnd::Expired, |driver, _| {
            let receipts = vec![(driver.take_ready()[0].receipt, SettleAction::Ack)];
            let settle = Settle {
                receipts,
                lenient: false,
            };
            driver.run(SOURCE, Operation::Control(ControlOp::SettleExpired(settle)));
        }),
        (JobEnd::Cancelled, |driver, job| {
            driver.run(
                SOURCE,
                Operation::Control(ControlOp::Cancel(job.record.position.unwrap())),
            );
        }),
        (JobEnd::Cancelled, |driver, job| {
            let leased = driver.take_ready();
            driver.flow(WorkflowCommand::CancelJob(job.id));
            assert_eq!(driver.settle(&leased, SettleAction::Ack), Err(ReceiptError::Gone));
        }),
    ];
    for (end, cause) in endings {
        let mut driver = Driver::new(QueueType::Standard);
        driver.create(branches(), &[1, 0, 0]);
        let job = driver.jobs_of(0).remove(0);
        cause(&mut driver, &job);
        assert_eq!(driver.view(job.id).state, end.state());
        driver.apply(MessageCommand::Trim);
        assert_eq!(driver.view(job.id).record.end.unwrap().1, end);
        let steps = vec![StepState::Failed, StepState::Skipped, StepState::Succeeded];
        assert_eq!(driver.states(), (WorkflowState::Failed, steps), "{end:?}");
    }
}

#[test]
fn a_step_starts_when_the_last_job_before_it_ends() {
    let mut driver = Driver::new(QueueType::Standard);
    for duplicate in [false, true] {
        let created = driver.create(branches(), &[3, 1, 1]);
        assert_eq!(created, WorkflowReply::Created { duplicate });
    }
    let leased = driver.take_ready();
    assert_eq!(leased.len(), 3);
    driver.settle(&leased[..2], SettleAction::Ack).unwrap();
    driver.settle(&leased[..2], SettleAction::Ack).unwrap();
    assert_eq!(
        driver.tables().step_counts(FLOW, 0, driver.wall()),
        [0, 0, 1, 2, 0, 0, 0]
    );
    let held = driver.jobs_of(1)[0].record.position.unwrap();
    let early = driver.move_to(held, RequeueTo::Later(Due::AfterSeconds(0)));
    assert_eq!(early, MessageReply::Changed(vec![Err(Unchanged::InFlight)]));
    assert_eq!(driver.take_ready(), []);

    driver.settle(&leased[2..], SettleAction::Ack).unwrap();
    assert_eq!(driver.jobs_of(2)[0].state, JobState::Skipped);
    let join = driver.take_ready();
    assert_eq!((join.len(), driver.jobs_of(1)[0].state), (1, JobState::Running));
    driver.settle(&join, SettleAction::Ack).unwrap();
    assert_eq!(
        (driver.states().0, driver.counts(SOURCE)),
        (WorkflowState::Succeeded, [0; 3])
    );

    driver.pass(KEEP.into());
    driver.apply(MessageCommand::Trim);
    assert!(!driver.tables().has_records());
}

#[test]
fn a_replay_continues_a_parked_workflow_and_no_other() {
    for (parks, before, after) in [
        (true, WorkflowState::Parked, WorkflowState::Succeeded),
        (false, WorkflowState::Failed, WorkflowState::Failed),
    ] {
        let mut driver = Driver::new(QueueType::Standard);
        driver.create(Plan { parks, ..branches() }, &[1, 0, 0]);
        driver.fail_ready();
        assert_eq!(
            (driver.states().0, driver.tables().parked_workflows()),
            (before, parks.into())
        );
        driver.replay();
        assert_eq!(driver.jobs_of(0)[0].state, JobState::Ready);
        let leased = driver.take_ready();
        driver.settle(&leased, SettleAction::Ack).unwrap();
        let job = driver.jobs_of(0).remove(0);
        assert_eq!((job.state, job.record.attempts), (JobState::Succeeded, 3));
        assert_eq!(driver.states().0, after);
    }
}

#[test]
fn discarding_the_dead_letter_of_a_parked_job_gives_up() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.create(
        Plan {
            parks: true,
            ..branches()
        },
        &[1, 0, 0],
    );
    driver.fail_ready();
    let leased = driver.receive(DLQ, 1);
    assert_eq!(driver.tables().job_id_at(DLQ, leased[0].receipt.position), None);
    driver.settle_in(DLQ, &leased, &SettleAction::Ack, false);
    assert_eq!(
        (driver.states().0, driver.jobs_of(0)[0].state),
        (WorkflowState::Failed, JobState::Failed)
    );
}

#[test]
fn a_running_job_adds_jobs_once_and_only_to_steps_that_it_holds_open() {
    let mut driver = Driver::new(QueueType::Standard);
    let steps: [(&[u8], _); 4] = [&[][..], &[0], &[1], &[]].map(|after| (after, When::Succeeded));
    driver.create(plan(&steps), &[1]);
    let leased = driver.take_ready();
    let add = |driver: &mut Driver, step| {
        let jobs = driver.new_jobs(vec![new_job(step, 100 + u128::from(step))]);
        driver.flow(WorkflowCommand::Add(FLOW, leased[0].receipt, jobs))
    };
    for (step, duplicate) in [(0, false), (0, true), (2, false)] {
        let reply = add(&mut driver, step);
        let id = driver.jobs_of(step).last().unwrap().id;
        assert_eq!(reply, WorkflowReply::Added(vec![(id, duplicate)]));
    }
    assert_eq!(
        add(&mut driver, 3),
        WorkflowReply::Refused(WorkflowRefusal::WrongStep)
    );
    driver.settle(&leased, SettleAction::Ack).unwrap();
    let gone = WorkflowRefusal::Receipt(ReceiptError::Gone);
    assert_eq!(add(&mut driver, 1), WorkflowReply::Refused(gone));
    assert_eq!(driver.counts(SOURCE), [1, 0, 1]);
}

#[test]
fn a_timeout_cancels_many_jobs_in_bounded_rounds() {
    let mut driver = Driver::new(QueueType::Standard);
    let plan = Plan {
        timeout_seconds: 60,
        ..branches()
    };
    driver.create(plan, &[ROUND_JOBS_MAX, 5]);
    assert!(!driver.tables().needs_workflow_round(driver.wall()));
    driver.pass(60);
    driver.send("", &[]);
    assert_eq!(
        (driver.states().0, driver.counts(SOURCE)),
        (WorkflowState::Cancelled, [1, 0, 5])
    );
    assert!(driver.tables().needs_workflow_round(driver.wall()));
    driver.apply(MessageCommand::Trim);
    assert_eq!(driver.counts(SOURCE), [0; 3]);
    assert_eq!(
        driver.tables().step_counts(FLOW, 1, driver.wall()),
        [0, 0, 0, 0, 0, 5, 0]
    );
}

#[test]
fn an_unsound_workflow_stores_nothing() {
    let mut driver = Driver::new(QueueType::Standard);
    let cycle = plan(&[(&[1], When::Ended), (&[0], When::Ended)]);
    for (plan, sizes) in [
        (cycle, [1, 0]),
        (plan(&[(&[5], When::Ended)]), [1, 0]),
        (plan(&[(&[], When::Ended)]), [1, 1]),
    ] {
        assert_eq!(
            driver.create(plan, &sizes),
            WorkflowReply::Refused(WorkflowRefusal::Invalid)
        );
    }
    assert_eq!(
        (driver.tables().has_records(), driver.counts(SOURCE)),
        (false, [0; 3])
    );
}

#[test]
fn a_replacement_is_the_same_job() {
    let mut driver = Driver::new(QueueType::Standard);
    let item = ControlItem {
        unique: Some(OnDuplicate::Replace),
        ..ControlItem::default()
    };
    let id = driver.send_kept(item);
    driver.pass(1);
    assert_eq!(driver.send_kept(item), id);
    assert_eq!(
        (driver.view(id).state, driver.tables().record_count()),
        (JobState::Ready, 1)
    );
}

#[test]
fn a_job_that_was_replayed_since_it_was_chosen_is_not_deleted() {
    let mut driver = Driver::new(QueueType::Standard);
    let id = driver.send_kept(ControlItem::default());
    driver.fail_ready();
    let chosen = driver.finished(RecordKind::Job, 0);
    assert_eq!(chosen, [id.0]);
    driver.replay();
    driver.delete_records(RecordKind::Job, 0, chosen.clone());
    assert_eq!(driver.view(id).state, JobState::Ready);

    let leased = driver.take_ready()[0];
    assert!(driver.report(leased, SettleAction::Ack));
    driver.pass(9);
    driver.delete_records(RecordKind::Job, 10, chosen.clone());
    assert_eq!(driver.view(id).state, JobState::Succeeded);
    driver.pass(1);
    driver.delete_records(RecordKind::Job, 10, chosen);
    assert!(!driver.tables().has_records());
    let span = driver.machine.payload_span(value_lane(Slot(7)));
    assert_eq!(span, Some((Offset(1), Offset(1))));
}

#[test]
fn a_job_of_a_deleted_queue_can_be_deleted_before_the_trim() {
    let mut driver = Driver::new(QueueType::Standard);
    let id = driver.send_kept(ControlItem::default());
    assert_eq!(driver.finished(RecordKind::Job, 0), []);
    driver.delete(SOURCE);
    assert_eq!(driver.finished(RecordKind::Job, 0), [id.0]);
    driver.delete_records(RecordKind::Job, 0, vec![id.0]);
    assert!(!driver.tables().has_records());
    driver.apply(MessageCommand::Trim);
    assert!(!driver.tables().needs_trim());
}

#[test]
fn an_ended_workflow_is_deleted_at_once_and_freed_in_bounded_rounds() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.create(branches(), &[ROUND_JOBS_MAX + 5]);
    driver.delete_records(RecordKind::Workflow, 0, vec![FLOW.0]);
    assert_eq!(driver.states().0, WorkflowState::Running);
    driver.flow(WorkflowCommand::Cancel(FLOW));
    let job = driver.jobs_of(0)[0].id;
    driver.delete_records(RecordKind::Job, 0, vec![job.0]);
    assert_eq!(driver.view(job).state, JobState::Cancelled);
    let jobs = MEMBER_RECORD_BYTES * (ROUND_JOBS_MAX as u64 + 5);
    assert_eq!(driver.tables().record_bytes("default"), 1_024 + 3 * 512 + jobs);

    assert_eq!(driver.finished(RecordKind::Workflow, 0), [FLOW.0]);
    driver.delete_records(RecordKind::Workflow, 0, vec![FLOW.0]);
    assert_eq!(driver.tables().workflow(FLOW, driver.wall()), None);
    assert_eq!(driver.finished(RecordKind::Workflow, 0), []);
    assert_eq!(driver.tables().record_count(), 6);
    driver.apply(MessageCommand::Trim);
    assert_eq!(driver.tables().record_bytes("default"), 0);
}

#[test]
fn a_step_is_counted_without_reading_its_jobs() {
    fn counts(driver: &mut Driver) -> StepCounts {
        let records = std::mem::take(&mut driver.machine.tables.messages.records);
        let counts = driver.tables().step_counts(FLOW, 0, driver.wall());
        driver.machine.tables.messages.records = records;
        counts
    }
    let mut driver = Driver::new(QueueType::Standard);
    let delayed = |seed| NewJob {
        delay_seconds: Some(if seed < 3 { 5 } else { 0 }),
        ..new_job(0, seed)
    };
    let jobs = driver.new_jobs((0..10).map(delayed).collect());
    let (id, plan) = (FLOW, branches());
    driver.flow(WorkflowCommand::Create(Box::new(NewWorkflow { id, plan, jobs })));
    let leased = driver.receive(SOURCE, 3);
    driver.settle(&leased[..1], SettleAction::Ack).unwrap();
    assert_eq!(counts(&mut driver), [3, 4, 2, 1, 0, 0, 0]);
    driver.pass(5);
    assert_eq!(counts(&mut driver), [0, 7, 2, 1, 0, 0, 0]);
    driver.run(SOURCE, Operation::Purge);
    assert_eq!(counts(&mut driver), [0, 0, 0, 1, 9, 0, 0]);
}
