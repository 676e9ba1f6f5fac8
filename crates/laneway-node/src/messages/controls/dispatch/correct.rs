//! Corrects a queue's rate at its dispatcher, after jobs have reported what they cost.

use laneway_core::ids::{CatalogVersion, PartitionId, QueueId};
use laneway_core::messages::controls::{ControlOp, Grant};
use laneway_core::messages::{Flag, MessageReply, Operation, Rejection};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::ledger::Ledger;
use super::{ATTEMPTS_MAX, Dispatcher, retry};
use crate::api::RequestError;
use crate::messages::leader::Apply;
use crate::messages::{Error, ErrorCode, Messages, Queue};
use crate::routing::{AtLeader, RetryDeadline};

impl Messages {
    /// Takes further tokens from the queue's rate, or gives some back. Only tokens that are taken are
    /// durable, and a failover may take them twice.
    pub(in crate::messages) async fn correct_rate(&self, queue: &Queue, tokens: i64) -> Result<(), Error> {
        if tokens == 0 {
            return Ok(());
        }
        let request = CorrectRate {
            queue: queue.queue_id(),
            version: queue.version,
            tokens,
        };
        let (router, mut backoff) = (&self.router, RetryDeadline::new(&self.replicas.limits));
        loop {
            let partition = self.dispatching_partition(queue, &router.slots());
            let response = router.at_group_with(self, router.leader_deadline(), partition, request);
            match response.await.map_err(Error::from).and_then(|result| result) {
                Err(error)
                    if tokens > 0
                        && matches!(error.code, ErrorCode::NoLeader | ErrorCode::OutcomeUnknown)
                        && backoff.wait().await => {}
                result => return result,
            }
        }
    }

    async fn correct_here(&self, request: CorrectRate) -> Result<(), Error> {
        self.router.catalog_reaches(request.version.0).await?;
        let dispatcher = self.dispatcher(request.queue);
        for _ in 0..ATTEMPTS_MAX {
            let queue = self.catalog(|catalog| catalog.queue(request.queue).cloned());
            let queue = queue.ok_or(Rejection::QueueGone)?;
            if queue.limit().rate.is_none() {
                return Ok(());
            }
            if !queue.has(Flag::Costs) {
                self.turn_on(request.queue, Flag::Costs).await?;
                continue;
            }
            let Some(grant) = self.correct_ledger(&dispatcher, &queue, request.tokens).await? else {
                continue;
            };
            dispatcher.poke.notify_one();
            if request.tokens < 0 {
                return Ok(());
            }
            let table = self.router.slots();
            let route = table
                .routes()
                .nth(self.dispatching_partition(&queue, &table).0.into());
            let record = Apply::new(&queue, None, Operation::Control(ControlOp::Debt(grant)));
            match self
                .apply_by(route.expect("the partition is in the table"), record)
                .await
                .transpose()?
            {
                Some(MessageReply::Done) => return Ok(()),
                // The next ledger starts from the debts in the partitions, which lack this one.
                _ => dispatcher.with_ledger(|ledger| ledger.retire(grant)),
            }
        }
        Err(retry("the queue's dispatcher is changing; retry"))
    }

    /// Returns the debt to record. `None` if the queue has changed meanwhile.
    async fn correct_ledger(
        &self,
        dispatcher: &Dispatcher,
        queue: &Queue,
        tokens: i64,
    ) -> Result<Option<Grant>, Error> {
        let table = self.router.slots();
        if !self.may_dispatch(queue, &table) {
            return Err(retry("another node dispatches the queue by now; retry"));
        }
        let is_current = |ledger: &Ledger| self.is_current(ledger, queue, &table);
        if let Some(ledger) = dispatcher
            .ledger()
            .as_mut()
            .filter(|it| is_current(it) && !it.misses_partition())
        {
            return Ok(Some(ledger.correct(tokens, Instant::now())));
        }
        // A survey would overwrite the correction with the debts that it finds, so it comes first.
        let _turn = dispatcher.turn.lock().await;
        {
            let mut slot = dispatcher.ledger();
            if slot.as_ref().is_some_and(|ledger| ledger.version > queue.version) {
                return Ok(None);
            }
            if !slot.as_ref().is_some_and(is_current) {
                *slot = Some(self.new_ledger(slot.as_ref(), queue, &table));
            }
        }
        self.survey(dispatcher, queue, &table).await?;
        Ok(dispatcher
            .with_ledger(|ledger| is_current(ledger).then(|| ledger.correct(tokens, Instant::now()))))
    }
}

/// Asks a queue's dispatcher to correct its rate.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CorrectRate {
    queue: QueueId,
    version: CatalogVersion,
    tokens: i64,
}

impl AtLeader<Messages> for CorrectRate {
    /// Like `Dispatch`, it writes only through calls of its own.
    const WRITES: bool = false;
    const REPEATABLE: bool = false;
    type Answer = Result<(), Error>;

    async fn run(self, owner: &Messages, _: PartitionId) -> Result<Self::Answer, RequestError> {
        Ok(Box::pin(owner.correct_here(self)).await)
    }
}
