//! Chosen ids, own retries, attempts, packs and listings.

use super::*;

const SLOT: Slot = Slot(7);

pub(super) fn retrying(attempts_max: u32, delay_seconds: Option<u32>) -> JobSpec {
    let backoff = delay_seconds.map(|delay_seconds| RetryPolicy {
        delay_seconds,
        ..RetryPolicy::default()
    });
    let retry = JobRetry {
        is_binding: false,
        attempts_max: Some(attempts_max),
        backoff,
    };
    JobSpec {
        retry,
        ..JobSpec::default()
    }
}

impl Driver {
    /// Returns the job's id, and whether it is a duplicate.
    pub(super) fn send_chosen(&mut self, chosen: u128, spec: JobSpec) -> (JobId, bool) {
        let lane = SendLane {
            slot: SLOT,
            group: String::new(),
            items: vec![SendItem::default()],
            block: Block::default(),
        };
        let send = SendBatch {
            version: self.next_version(),
            idempotency: None,
            lanes: vec![lane],
        };
        let options = JobOptions {
            spec: JobSpec {
                chosen_id: Some(chosen),
                ..spec
            },
            arguments: Block { at: 0, bytes: 9 },
        };
        let item = ControlItem {
            seed: chosen,
            ..ControlItem::default()
        };
        let send = ControlOp::SendKept(send, vec![item], vec![Keep::Detailed(KEEP, Box::new(options))]);
        let MessageReply::Sent(sent) = self.run(SOURCE, Operation::Control(send)) else {
            panic!("not sent")
        };
        self.check_values();
        (
            JobId::of_chosen("default", chosen).in_slot(SLOT),
            sent[0].duplicate,
        )
    }

    pub(super) fn check_values(&mut self) {
        self.machine.check_gauge();
        let tables = &mut self.machine.tables;
        tables.state.finish_load(tables.messages.values(), 1).unwrap();
    }

    fn receive_as(&mut self, worker: &str) -> Vec<Leased> {
        let receive = ControlOp::ReceiveBy(self.receive_request(100), None, worker.into());
        match self.run(SOURCE, Operation::Control(receive)) {
            MessageReply::Received(received) => received.messages,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn end_of(&self, id: JobId) -> Option<JobEnd> {
        self.view(id).record.end.map(|(_, end)| end)
    }

    /// Sends jobs, which succeed. Every third is named `rare`.
    fn run_jobs(&mut self, chosen: std::ops::Range<u128>) -> Vec<JobId> {
        let name = |n| if n % 3 == 0 { "rare" } else { "usual" }.into();
        let ids = chosen
            .map(|n| {
                self.send_chosen(
                    n,
                    JobSpec {
                        name: name(n),
                        ..JobSpec::default()
                    },
                )
                .0
            })
            .collect();
        while let leased @ [_, ..] = &self.receive(SOURCE, 50)[..] {
            self.settle(leased, SettleAction::Ack).unwrap();
        }
        ids
    }

    pub(super) fn pack(&mut self, jobs: Vec<JobKey>) {
        let block = Block { at: 0, bytes: 1_000 };
        self.apply(MessageCommand::StoreLegacyPacks(vec![NewLegacyPack {
            jobs,
            block,
        }]));
        self.check_values();
    }

    /// The oldest finished jobs that are in no pack yet.
    pub(super) fn next_pack(&self) -> Option<Vec<JobKey>> {
        let records = self.tables().records.iter();
        let mut jobs = Vec::from_iter(records.filter_map(|(id, record)| Some((record.end?.0, *id))));
        jobs.sort_unstable();
        jobs.truncate(LEGACY_PACK_JOBS_MAX);
        (!jobs.is_empty()).then_some(jobs)
    }

    pub(super) fn listed(&self, mut filter: JobFilter) -> Vec<JobKey> {
        filter.project = "default".into();
        let mut all = Vec::new();
        loop {
            let (page, end) = self.tables().list_jobs(&filter, 7, self.wall());
            all.extend(page.into_iter().map(|(key, _)| key));
            filter.before = end;
            if end.is_none() {
                return all;
            }
        }
    }
}

#[test]
fn a_chosen_id_is_a_duplicate_for_as_long_as_its_record_lasts() {
    let mut driver = Driver::new(QueueType::Standard);
    let ids = driver.run_jobs(0..70);
    assert_eq!(driver.send_chosen(3, JobSpec::default()), (ids[3], true));
    driver.pass(2);
    driver.pack(driver.next_pack().unwrap());
    assert_eq!(driver.send_chosen(3, JobSpec::default()), (ids[3], true));
    assert_eq!(driver.counts(SOURCE), [0; 3]);
    let elsewhere = ids[3].in_slot(Slot(9));
    assert_eq!(
        driver.tables().job_in_any_slot(elsewhere, driver.wall()),
        Some(ids[3])
    );
    driver.pass(KEEP.into());
    assert_eq!(driver.send_chosen(3, JobSpec::default()), (ids[3], false));
    assert_eq!(
        (driver.tables().legacy_jobs(), driver.counts(SOURCE)),
        (0, [1, 0, 0])
    );
}

#[test]
fn own_retries_replace_the_queues_and_count_an_expired_lease() {
    let mut driver = Driver::new(QueueType::Standard);
    let (id, _) = driver.send_chosen(1, retrying(3, Some(60)));
    let leased = driver.receive_as("released");
    driver.settle(&leased, SettleAction::Release).unwrap();
    for worker in ["first", "second"] {
        let leased = driver.receive_as(worker);
        let nack = SettleAction::Nack {
            delay_seconds: None,
            error: Some("é".repeat(200)),
        };
        driver.settle(&leased, nack).unwrap();
        let wait = driver
            .tables()
            .job_wait(&driver.view(id), driver.machine.stamps());
        assert_eq!(wait, Some(JobWait::Retry(driver.wall().plus_seconds(60))));
        driver.pass(60);
    }
    assert_eq!(driver.receive_as("third").len(), 1);
    driver.pass(3_600);
    driver.dead_letter();
    assert_eq!(driver.end_of(id), Some(JobEnd::DeadLettered));
    let record = driver.view(id).record;
    assert_eq!(
        (record.attempts, record.error.as_deref()),
        (3, Some(LEASE_EXPIRED))
    );
    let attempts = record.details.unwrap().attempts.into_iter();
    let attempts: Vec<_> = attempts
        .map(|it| (it.number, it.worker.unwrap(), it.end.unwrap().1))
        .collect();
    let failed = || AttemptEnd::Failed(Some("é".repeat(128).into()));
    let expected = [
        (1, "first".into(), failed()),
        (2, "second".into(), failed()),
        (3, "third".into(), AttemptEnd::LeaseExpired),
    ];
    assert_eq!(attempts, expected);
}

#[test]
fn a_job_without_attempts_left_keeps_retrying_without_a_dead_letter_queue() {
    for kind in [QueueType::Standard, QueueType::Fifo] {
        let mut driver = Driver::new(kind);
        driver.change(SOURCE, |queue| queue.settings.dead_letter = None);
        let [nacked, silent] = [1, 2].map(|chosen| driver.send_chosen(chosen, retrying(1, None)).0);
        let leased = driver.receive(SOURCE, 2);
        driver.settle(&leased[..1], NACK).unwrap();
        driver.pass(3_600);
        assert_eq!([nacked, silent].map(|id| driver.end_of(id)), [None, None]);
        assert_eq!(driver.receive(SOURCE, 2).len(), 2);
    }
}

#[test]
fn packing_changes_no_listing_and_frees_everything_at_the_end() {
    let mut driver = Driver::new(QueueType::Standard);
    let ids = driver.run_jobs(0..210);
    let (ready, _) = driver.send_chosen(999, JobSpec::default());
    let named = || JobFilter {
        name: Some("rare".into()),
        ..JobFilter::default()
    };
    let listings = |driver: &Driver| [JobFilter::default(), named()].map(|filter| driver.listed(filter));
    let before = listings(&driver);
    assert_eq!(
        (before[0].len(), before[0][0].1, before[1].len()),
        (211, ready, 70)
    );
    assert!(before[0].is_sorted_by(|a, b| a > b));
    driver.pass(2);
    while let Some(jobs) = driver.next_pack() {
        driver.pack(jobs);
        assert_eq!(listings(&driver), before);
    }
    assert_eq!(
        (driver.tables().legacy_jobs(), driver.tables().record_count()),
        (210, 1)
    );
    let refused = WorkflowReply::Refused(WorkflowRefusal::Succeeded);
    assert_eq!(driver.flow(WorkflowCommand::CancelJob(ids[0])), refused);

    let finished = driver.finished(RecordKind::Job, 0);
    assert!(finished.len() == 100 && finished.is_sorted());
    driver.delete_records(RecordKind::Job, 0, finished);
    let succeeded = JobFilter {
        state: Some(JobState::Succeeded),
        ..JobFilter::default()
    };
    assert_eq!(driver.listed(succeeded).len(), 110);
    driver.flow(WorkflowCommand::CancelJob(ready));
    driver.pass(KEEP.into());
    assert!(driver.listed(JobFilter::default()).is_empty());
    driver.apply(MessageCommand::Trim);
    driver.check_values();
    let tables = driver.tables();
    assert_eq!(
        (
            tables.has_records(),
            tables.job_value_bytes(),
            tables.record_bytes("default")
        ),
        (false, 0, 0)
    );
}

#[test]
fn a_pack_whose_jobs_have_changed_is_refused() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.run_jobs(0..70);
    driver.pass(2);
    let jobs = driver.next_pack().unwrap();
    driver.pack(jobs[1..].to_vec());
    driver.delete_records(RecordKind::Job, 0, vec![jobs[5].1.0]);
    driver.pack(jobs);
    assert_eq!(
        (driver.tables().legacy_jobs(), driver.tables().record_count()),
        (0, 69)
    );
}

#[test]
fn a_large_result_stays_out_of_packs() {
    for (bytes, is_packed) in [(65 << 10, 1), (1 << 20, 0)] {
        let mut driver = Driver::new(QueueType::Standard);
        let (id, _) = driver.send_chosen(1, JobSpec::default());
        let ack = Settle {
            receipts: vec![(driver.receive(SOURCE, 1)[0].receipt, SettleAction::Ack)],
            lenient: false,
        };
        let result = Some(Block { at: 0, bytes });
        driver.run(SOURCE, Operation::Control(ControlOp::Report(ack, vec![result])));
        let (ended, _) = driver.view(id).record.end.unwrap();
        driver.pass(3);
        driver.pack(vec![(ended, id)]);
        assert_eq!(driver.tables().legacy_jobs(), is_packed);
    }
}

#[test]
fn an_expired_record_is_restored_unless_its_id_was_taken() {
    for (is_swept, is_taken) in [(false, false), (true, false), (true, true)] {
        let mut driver = Driver::new(QueueType::Standard);
        let (id, _) = driver.send_chosen(1, retrying(1, None));
        let leased = driver.receive(SOURCE, 1);
        driver.settle(&leased, NACK).unwrap();
        driver.dead_letter();
        let dead = driver.view(id).record;
        driver.pass(KEEP.into());
        if is_swept {
            driver.apply(MessageCommand::Trim);
        }
        if is_taken {
            driver.send_chosen(1, retrying(2, None));
        }
        let job = RestoredJob {
            dead_letter: dead.position.unwrap(),
            id,
            queue: SOURCE,
            sent: dead.sent,
            seed: 1,
            keep_seconds: KEEP,
            options: JobOptions {
                spec: dead.spec().unwrap().clone(),
                arguments: Block { at: 0, bytes: 9 },
            },
        };
        let holder = driver.tables().dead_letter_target(SOURCE).unwrap();
        driver.run(holder, Operation::Control(ControlOp::RestoreJobs(vec![job])));
        driver.check_values();
        driver.replay();
        let JobView { state, record, .. } = driver.view(id);
        assert_eq!(
            (state, record.message == dead.message),
            (JobState::Ready, !is_taken)
        );
    }
}
