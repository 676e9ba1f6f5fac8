//! A job's cost, and its correction by the worker.

use crate::ids::QueueId;
use crate::messages::costs::JobCost;
use crate::messages::{Position, Receipt};
use crate::partition::messages::{Engine, MessageTables};

impl MessageTables {
    /// `None` unless the message is a job whose record has details.
    pub fn job_cost(&self, queue: QueueId, position: Position) -> Option<JobCost> {
        Some(self.open_job_at(queue, position)?.1.spec()?.cost)
    }

    /// What a delivery of the message costs.
    pub fn cost_at(&self, queue: QueueId, position: Position) -> u32 {
        self.job_cost(queue, position).unwrap_or_default().estimate
    }
}

impl Engine<'_> {
    /// Corrects the rate of the job's key. The gateway tells the dispatcher, which has the queue's rate.
    pub(crate) fn apply_charge(&mut self, queue: QueueId, receipt: Receipt, charge: u32) {
        let position = receipt.position;
        let job = self.tables.job_id_at(queue, position);
        let job = job.filter(|_| self.check_receipt(queue, receipt).is_ok());
        let Some((id, cost)) = job.zip(self.tables.job_cost(queue, position)) else {
            return;
        };
        self.edit_record(id, |record| {
            if let Some(details) = &mut record.details {
                details.spec.cost.charged = Some(charge);
            }
        });
        if let Some(bucket) = self.tables.key_bucket(position.lane, self.now.lease) {
            let debt_us = bucket
                .rate
                .correct(bucket.debt_us, cost.correction(bucket.rate, charge));
            if debt_us != bucket.debt_us {
                self.store_bucket(bucket.with_debt(debt_us), 1);
            }
        }
    }
}
