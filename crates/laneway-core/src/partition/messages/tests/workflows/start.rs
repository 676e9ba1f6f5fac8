//! Confirming the start of a last attempt.

use super::details::retrying;
use super::*;

const PAST_THE_LEASE: u64 = 31;

impl Driver {
    fn receive_confirming(&mut self) -> Leased {
        let worker = Recipient {
            name: None,
            confirms: Confirms::Last,
        };
        let receive = ControlOp::ReceiveFor(self.receive_request(1), None, worker);
        match self.run(SOURCE, Operation::Control(receive)) {
            MessageReply::Received(received) => received.messages[0],
            other => panic!("{other:?}"),
        }
    }

    fn confirm(&mut self, leased: Leased) -> Result<(), ReceiptError> {
        match self.run(SOURCE, Operation::Control(ControlOp::Start(vec![leased.receipt]))) {
            MessageReply::Settled { results, .. } => results[0],
            other => panic!("{other:?}"),
        }
    }

    /// Also passes the job through its row, as a checkpoint or a split does.
    fn expire_lease(&mut self, id: JobId) {
        let tables = &mut self.machine.tables.messages;
        let key = MessageKey::JobRecord(id);
        assert!(tables.put(key, tables.row(key).unwrap()));
        self.pass(PAST_THE_LEASE);
        self.dead_letter();
        self.machine.check_gauge();
    }
}

#[test]
fn a_last_attempt_counts_only_after_its_start() {
    for kind in [QueueType::Standard, QueueType::Fifo] {
        let mut driver = Driver::new(kind);
        let (id, _) = driver.send_chosen(1, retrying(1, Some(600)));
        let lost = driver.receive_confirming();
        driver
            .settle(&[lost], SettleAction::Visibility { seconds: 5 })
            .unwrap();
        driver.expire_lease(id);
        let JobView { state, record, .. } = driver.view(id);
        assert_eq!((state, record.attempts, record.error), (JobState::Ready, 0, None));
        assert_eq!(record.details.unwrap().attempts, []);
        assert_eq!(driver.confirm(lost), Err(ReceiptError::Expired));

        let leased = driver.receive_confirming();
        assert_eq!(driver.confirm(lost), Err(ReceiptError::Superseded));
        assert_eq!([driver.confirm(leased), driver.confirm(leased)], [Ok(()); 2]);
        driver.expire_lease(id);
        assert_eq!(driver.end_of(id), Some(JobEnd::DeadLettered));
        assert_eq!(driver.view(id).record.error.as_deref(), Some(LEASE_EXPIRED));
    }
}

#[test]
fn only_the_last_attempt_is_given_back_and_only_five_times() {
    let mut driver = Driver::new(QueueType::Standard);
    let (id, _) = driver.send_chosen(1, JobSpec::default());
    for attempt in [1, 2, 2, 2, 2, 2, 2] {
        assert_eq!(driver.receive_confirming().receive_count, attempt);
        driver.expire_lease(id);
    }
    assert_eq!(driver.end_of(id), Some(JobEnd::DeadLettered));
    let record = driver.view(id).record;
    assert_eq!(
        (record.attempts, record.error.as_deref()),
        (2, Some(NEVER_STARTED))
    );
}

#[test]
fn an_old_worker_and_a_nack_use_the_last_attempt() {
    let mut driver = Driver::new(QueueType::Standard);
    for (chosen, action, left) in [(1, SettleAction::Release, 1), (2, NACK, 0)] {
        let (id, _) = driver.send_chosen(chosen, retrying(1, None));
        let leased = driver.receive_confirming();
        driver.settle(&[leased], action).unwrap();
        assert_eq!(driver.receive(SOURCE, 1).len(), left);
        driver.expire_lease(id);
        assert_eq!(driver.end_of(id), Some(JobEnd::DeadLettered));
    }
}

#[test]
fn a_jobs_own_last_attempt_is_given_back_without_a_dead_letter_queue() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.change(SOURCE, |queue| queue.settings.dead_letter = None);
    let (id, _) = driver.send_chosen(1, retrying(1, None));
    for attempt in [1, 1, 1, 1, 1, 1, 2, 3] {
        assert_eq!(driver.receive_confirming().receive_count, attempt);
        driver.expire_lease(id);
    }
}

#[test]
fn an_unknown_job_gets_ten_deliveries_beside_its_lost_ones() {
    for limit in [1, 3, 10] {
        let mut driver = Driver::new(QueueType::Standard);
        let (id, _) = driver.send_chosen(1, retrying(limit, None));
        for delivery in 1..=10 {
            if delivery == 10 {
                driver.receive_confirming();
                driver.expire_lease(id);
            }
            assert_eq!(
                driver.end_of(id),
                None,
                "delivery {delivery} of a job with {limit}"
            );
            let nack = SettleAction::Nack {
                delay_seconds: Some(1),
                error: Some("unknown job \"a\"".to_owned()),
            };
            let settle = Settle {
                receipts: vec![(driver.receive_confirming().receipt, nack)],
                lenient: false,
            };
            driver.run(
                SOURCE,
                Operation::Control(ControlOp::GiveBack(settle, GiveBack::UnknownJobs)),
            );
            if delivery + limit <= 10 {
                driver.pass((1 << (delivery - 1)) - 1);
            }
            assert_eq!(driver.receive(SOURCE, 1), []);
            driver.expire_lease(id);
        }
        assert_eq!(driver.end_of(id), Some(JobEnd::DeadLettered));
        assert_eq!(driver.view(id).record.attempts, limit);
    }
}
