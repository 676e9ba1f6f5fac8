//! What the workers have seen and done, against which the broker's deliveries and records are checked.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

/// The jobs of a workflow have numbers: first the parts, then the job that adds them if there is one, then
/// the join.
pub(super) const PARTS: u64 = 50;
pub(super) const PAGER: u64 = PARTS;
pub(super) const JOIN: u64 = PARTS + 1;

/// One delivery of a job.
#[derive(Clone, Debug)]
pub(super) struct Delivery {
    pub(super) flow: u64,
    pub(super) number: u64,
    pub(super) id: String,
    pub(super) attempt: u64,
    pub(super) receipt: Value,
}

impl Delivery {
    /// It names the attempt, so that a record shows which ack wrote it.
    pub(super) fn result(&self, value: u64) -> Value {
        json!({"value": value, "attempt": self.attempt})
    }

    /// What a part computes, and what the join must arrive at.
    pub(super) fn value(&self) -> u64 {
        let part = |number: u64| (self.flow + 1) * 10_000 + number * number;
        match self.number {
            PAGER => 0,
            JOIN => (0..PARTS).map(part).sum(),
            number => part(number),
        }
    }
}

#[derive(Debug)]
struct Job {
    id: String,
    attempts: BTreeMap<u64, Delivery>,
    /// The attempts whose ack was sent.
    finished: BTreeSet<u64>,
}

/// The jobs that have been delivered, by workflow and number.
#[derive(Debug, Default)]
pub(super) struct Ledger(BTreeMap<(u64, u64), Job>);

impl Ledger {
    /// Fails if the delivery shows that its step started twice or early. Returns the receipt of an earlier
    /// attempt.
    pub(super) fn deliver(&mut self, delivery: &Delivery) -> Result<Option<Value>> {
        let job = self
            .0
            .entry((delivery.flow, delivery.number))
            .or_insert_with(|| Job {
                id: delivery.id.clone(),
                attempts: BTreeMap::new(),
                finished: BTreeSet::new(),
            });
        ensure!(
            job.id == delivery.id && !job.attempts.contains_key(&delivery.attempt),
            "a job started twice: {delivery:?} after {job:?}"
        );
        let earlier = job.attempts.range(..delivery.attempt).next_back();
        let stale = earlier.map(|(_, earlier)| earlier.receipt.clone());
        job.attempts.insert(delivery.attempt, delivery.clone());
        if delivery.number == JOIN {
            let inputs = self.0.range((delivery.flow, 0)..(delivery.flow, JOIN));
            let finished: Vec<_> = inputs.map(|(_, job)| !job.finished.is_empty()).collect();
            ensure!(
                finished.len() as u64 >= PARTS && !finished.contains(&false),
                "a join started early: {delivery:?} after {finished:?}"
            );
        }
        Ok(stale)
    }

    /// Call it before the ack is sent.
    pub(super) fn finish(&mut self, delivery: &Delivery) {
        if let Some(job) = self.0.get_mut(&(delivery.flow, delivery.number)) {
            job.finished.insert(delivery.attempt);
        }
    }

    /// Checks that a workflow has one record for each job, with the result of the first ack of its last
    /// attempt.
    pub(super) fn check_records(&self, flow: u64, records: &[Value]) -> Result<()> {
        let jobs = self.0.range((flow, 0)..=(flow, JOIN));
        let (delivered, recorded) = (jobs.clone().count(), records.len());
        ensure!(delivered == recorded, "{delivered} jobs have {recorded} records");
        for ((_, number), job) in jobs {
            let record = records.iter().find(|record| record["id"] == job.id.as_str());
            let record = record.with_context(|| format!("{job:?} has no record"))?;
            let last = job
                .attempts
                .values()
                .next_back()
                .context("a job has no attempt")?;
            ensure!(
                record["state"] == "succeeded"
                    && record["attempts"] == last.attempt
                    && record["result"] == last.result(last.value())
                    && job.finished.contains(&last.attempt),
                "job {number} is {record} after {job:?}"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delivery(number: u64, attempt: u64) -> Delivery {
        Delivery {
            flow: 7,
            number,
            id: number.to_string(),
            attempt,
            receipt: attempt.into(),
        }
    }

    #[test]
    fn a_second_or_early_start_is_found() {
        let mut ledger = Ledger::default();
        for number in 0..PARTS {
            assert!(ledger.deliver(&delivery(JOIN, number)).is_err(), "early");
            ledger.deliver(&delivery(number, 1)).unwrap();
            ledger.finish(&delivery(number, 1));
        }
        ledger.deliver(&delivery(JOIN, 100)).unwrap();
        ledger.deliver(&delivery(PAGER, 1)).unwrap();
        assert!(ledger.deliver(&delivery(JOIN, 101)).is_err(), "before the pager");
        assert!(ledger.deliver(&delivery(0, 1)).is_err(), "the same attempt");
        let mut twin = delivery(0, 2);
        twin.id = "twin".into();
        assert!(ledger.deliver(&twin).is_err(), "another job");
    }

    #[test]
    fn a_wrong_record_is_found() {
        let (mut ledger, first, last) = (Ledger::default(), delivery(3, 1), delivery(3, 2));
        for delivery in [&first, &last] {
            ledger.deliver(delivery).unwrap();
            ledger.finish(delivery);
        }
        let passes = |result: Value, copies| {
            let record = json!({"id": "3", "state": "succeeded", "attempts": 2, "result": result});
            ledger.check_records(7, &vec![record; copies]).is_ok()
        };
        assert!(passes(last.result(last.value()), 1));
        assert!(!passes(last.result(last.value()), 2), "recorded twice");
        assert!(!passes(last.result(0), 1), "wrong value");
        assert!(
            !passes(first.result(first.value()), 1),
            "written by an old receipt"
        );
    }
}
