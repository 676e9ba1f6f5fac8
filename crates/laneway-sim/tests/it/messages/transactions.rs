//! The generator's transactions. Other commands come between a prepare and its decision.

use laneway_core::ids::{BundleId, CatalogVersion, QueueId};
use laneway_core::messages::SendBatch;
use laneway_core::messages::controls::ControlOp;
use laneway_core::state::{MessageFailure, MessagePart, Rejection};
use rand::Rng;
use rand::seq::IteratorRandom;

use super::generator::Generator;

impl Generator {
    /// Applies, prepares or decides a transaction, and returns the case that this covers.
    pub(super) fn transact(&mut self) -> Result<String, String> {
        let outcome = if !self.prepared.is_empty() && self.rng.random_ratio(1, 3) {
            let id = self
                .prepared
                .remove(self.rng.random_range(0..self.prepared.len()));
            let commit = self.rng.random();
            self.pair.decide(id, commit)?;
            if commit { "committed" } else { "aborted" }.to_owned()
        } else {
            self.begin_transaction()?
        };
        self.pair.compare()?;
        Ok(format!("transaction {outcome}"))
    }

    fn begin_transaction(&mut self) -> Result<String, String> {
        let mut queues = vec![self.receipts.last().map_or(self.queues[1], |last| last.0)];
        queues.push(self.pick(&self.queues.clone()));
        queues.dedup();
        let parts: Vec<_> = queues.into_iter().map(|queue| self.part(queue)).collect();
        let prepare = self.rng.random_ratio(2, 3).then(|| BundleId(self.rng.random()));
        let rejection = self.pair.apply_parts(prepare, &parts);
        Ok(match rejection.map_err(|why| format!("{why}\n{parts:?}"))? {
            None => {
                self.prepared.extend(prepare);
                prepare.map_or("applied", |_| "prepared").to_owned()
            }
            Some(Rejection::Messages(_, MessageFailure::Queue(why))) => format!("{why:?}"),
            Some(Rejection::Messages(_, MessageFailure::Receipt(_, why))) => format!("{why:?}"),
            Some(other) => format!("{other:?}"),
        })
    }

    fn part(&mut self, queue: QueueId) -> MessagePart {
        let count = self.pick(&[0, 1, 1, 1, 2]);
        let recent = self.receipts.iter().rev().take(4).filter(|it| it.0 == queue);
        let acks = recent.map(|it| it.1).choose_multiple(&mut self.rng, count);
        let row = self.pair.machine.messages().queue(queue).cloned();
        let row = row.filter(|_| self.rng.random_ratio(2, 3));
        let (send, jobs) = if let Some(ControlOp::Send(send, jobs)) = row.map(|row| self.send_jobs(&row)) {
            (send, jobs)
        } else {
            let empty = SendBatch {
                version: CatalogVersion(0),
                idempotency: None,
                lanes: Vec::new(),
            };
            (empty, Vec::new())
        };
        MessagePart {
            queue,
            acks,
            keeps: self.keeps(&send, &jobs),
            send,
            controls: jobs,
        }
    }
}
