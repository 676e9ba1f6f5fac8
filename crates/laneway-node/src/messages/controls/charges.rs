//! What an outcome does outside its partition: a charge corrects the queue's rate, and a retry may pause.
//!
//! Whatever slows deliveries comes before the outcome, and refunds come after it. So a failure in between
//! never lets more through than the rate allows.

use std::collections::BTreeMap;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::costs::{CHARGE_MAX, JobCost};
use laneway_core::messages::{AdminAction, QueueAction};
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use crate::api::{ErrorClass, RequestError};
use crate::messages::by_partition::Results;
use crate::messages::leader::{Indexed, Leader};
use crate::messages::records::settling::Extras;
use crate::messages::{
    Error, ErrorCode, Messages, Queue, QueuePatch, Receipt, SettleError, WallTime, validate,
};
use crate::routing::AtLeader;
use crate::routing::join::join_all;

/// The index of a receipt in its request, and the tokens that its success gives back, as a negative number.
pub(in crate::messages) type Refunds = Vec<(usize, i64)>;

impl Messages {
    /// Precedes the outcomes of `receipts`. It moves those whose partition cannot be read to `results`, as
    /// failures. Pass what it returns to [`Self::refund`] afterwards.
    pub(in crate::messages) async fn apply_charges(
        &self,
        queue: &Queue,
        receipts: &mut Vec<Indexed>,
        extras: &[Extras],
        results: &mut Results,
    ) -> Result<Refunds, Error> {
        if extras
            .iter()
            .all(|it| it.charge.is_none() && it.pause_seconds.is_none())
        {
            return Ok(Vec::new());
        }
        Box::pin(self.charge_and_pause(queue, receipts, extras, results)).await
    }

    async fn charge_and_pause(
        &self,
        queue: &Queue,
        receipts: &mut Vec<Indexed>,
        extras: &[Extras],
        results: &mut Results,
    ) -> Result<Refunds, Error> {
        let level = self
            .router
            .require_level(FeatureLevel::RELEASE_0_10, "an outcome with charge or pause");
        level.await.map_err(|error| match error.class {
            ErrorClass::Conflict => Error::invalid(error.message),
            _ => error.into(),
        })?;
        for it in extras {
            validate::range("charge", it.charge, 0..=CHARGE_MAX)?;
            if it.pause_seconds == Some(0) {
                return Err(Error::invalid("pause needs a delay of at least 1 second"));
            }
        }
        let rate = queue.limit().rate;
        let mut wanted = receipts.clone();
        wanted
            .retain(|(at, _)| extras[*at].pause_seconds.is_some() || rate.and(extras[*at].charge).is_some());
        // A request may name a receipt twice.
        wanted.sort_by_key(|(_, receipt)| (receipt.position, receipt.nonce));
        wanted.dedup_by_key(|(_, receipt)| *receipt);
        let (mut surcharge, mut refunds, mut pauses) = (0, Vec::new(), BTreeMap::new());
        for (at, delivery) in self.read_deliveries(queue, wanted).await {
            let delivery = match delivery {
                Ok(delivery) => delivery,
                Err(error) => {
                    receipts.retain(|(other, _)| *other != at);
                    results[at] = Err(SettleError::Failed(error));
                    continue;
                }
            };
            if let Some(((rate, charge), cost)) = rate.zip(extras[at].charge).zip(delivery.cost) {
                match cost.correction(rate, charge) {
                    tokens @ ..0 => refunds.push((at, tokens)),
                    tokens => surcharge += tokens,
                }
            }
            if let Some(seconds) = extras[at].pause_seconds {
                let longest = pauses.entry(delivery.tenant).or_insert(seconds);
                *longest = seconds.max(*longest);
            }
        }
        unless_hopeless(queue, self.pause_for_retries(queue, pauses).await)?;
        unless_hopeless(queue, self.correct_rate(queue, surcharge).await)?;
        Ok(refunds)
    }

    /// A refund that fails only leaves the rate lower than it could be.
    pub(in crate::messages) async fn refund(&self, queue: &Queue, refunds: Refunds, results: &Results) {
        let due = refunds.into_iter().filter(|(at, _)| results[*at].is_ok());
        let tokens = due.map(|(_, tokens)| tokens).sum();
        if tokens < 0 {
            drop(Box::pin(self.correct_rate(queue, tokens)).await);
        }
    }

    /// Leaves out the receipts that are not live.
    async fn read_deliveries(
        &self,
        queue: &Queue,
        mut pending: Vec<Indexed>,
    ) -> Vec<(usize, Result<LiveDelivery, Error>)> {
        let mut found = Vec::new();
        while !pending.is_empty() {
            let (table, mut parts) = (self.router.slots(), BTreeMap::<_, Vec<Indexed>>::new());
            for item in pending.drain(..) {
                parts
                    .entry(table.route(item.1.position.lane.slot()))
                    .or_default()
                    .push(item);
            }
            let calls = parts.iter().map(|(route, part)| {
                let receipts = part.iter().map(|(_, receipt)| *receipt).collect();
                self.router
                    .at_route(*route, ReadDeliveries(queue.queue_id(), receipts))
            });
            let replies = join_all(Vec::from_iter(calls)).await;
            for (part, reply) in parts.into_values().zip(replies) {
                match reply {
                    Ok(live) => found.extend(
                        part.iter()
                            .zip(live)
                            .filter_map(|((at, _), it)| Some((*at, Ok(it?)))),
                    ),
                    Err(error) if self.router.await_new_route(&error).await => pending.extend(part),
                    Err(error) => {
                        let error = Error::from(error.into_error());
                        found.extend(part.iter().map(|(at, _)| (*at, Err(error.clone()))));
                    }
                }
            }
        }
        found
    }

    /// Pauses each tenant, or with `None` the queue, for so many seconds.
    async fn pause_for_retries(
        &self,
        queue: &Queue,
        pauses: BTreeMap<Option<String>, u32>,
    ) -> Result<(), Error> {
        if pauses.is_empty() {
            return Ok(());
        }
        // In whole seconds, the pauses of jobs that fail together are equal, and only the first is written.
        let now = WallTime(self.now().0.next_multiple_of(1_000_000));
        let mut patch = QueuePatch::default();
        for (tenant, seconds) in pauses {
            patch.set_retry_pause(tenant.as_deref(), now.plus_seconds(seconds.into()));
        }
        let change = AdminAction::Change(queue.queue_id(), QueueAction::Update(patch));
        self.administer(None, change).await.map(drop)
    }
}

/// An outcome must get through even if the catalog is full, so only an error that a retry can cure fails it.
fn unless_hopeless(queue: &Queue, result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(error)
            if !matches!(
                error.code,
                ErrorCode::NoLeader | ErrorCode::OutcomeUnknown | ErrorCode::QueueNotFound
            ) =>
        {
            tracing::warn!(queue = %queue.name, %error, "an outcome's pause or charge was left out");
            Ok(())
        }
        result => result,
    }
}

/// Reads what the gateway must know of the deliveries with these receipts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadDeliveries(QueueId, Vec<Receipt>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LiveDelivery {
    /// `None` unless it is a job.
    cost: Option<JobCost>,
    tenant: Option<String>,
}

impl AtLeader for ReadDeliveries {
    const WRITES: bool = false;
    /// `None` for a receipt that is not live.
    type Answer = Vec<Option<LiveDelivery>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let Self(queue, receipts) = self;
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let found = leader.query(move |tables, now| {
            Vec::from_iter(receipts.into_iter().map(|receipt| {
                tables.check_receipt(queue, receipt, now.lease).ok()?;
                let (_, key) = tables.lane(queue, receipt.position.lane)?.name.priority_and_key();
                Some(LiveDelivery {
                    cost: tables.job_cost(queue, receipt.position),
                    tenant: (!key.is_empty() && !tables.queue(queue)?.is_fifo()).then(|| key.to_owned()),
                })
            }))
        });
        found.await
    }
}
