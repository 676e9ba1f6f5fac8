//! Checks a message's job controls, and turns on what they need in its queue.

use laneway_core::ids::QueueId;
use laneway_core::messages::controls::{ControlOp, Due, PRIORITY_MAX};
use laneway_core::messages::costs::COST_MAX;
use laneway_core::messages::{AdminAction, Flag, Operation, QueueAction};
use laneway_raft::FeatureLevel;
use laneway_replica::clock::Clock;
use tokio::time::timeout_at;

use crate::messages::leader::Apply;
use crate::messages::outgoing::{Controls, Outgoing};
use crate::messages::{Error, Messages, NewMessage, Queue, QueuePatch, WallTime, records as jobs, validate};
use crate::routing::features::level_too_low;

impl Messages {
    /// Whether a send would accept the message.
    pub fn check_outgoing(&self, queue: &Queue, outgoing: &Outgoing) -> Result<(), Error> {
        self.check_controls(queue, outgoing)?;
        validate::message(queue, &outgoing.message, self.attribute_prefix())
    }

    pub(crate) fn check_controls(&self, queue: &Queue, outgoing: &Outgoing) -> Result<(), Error> {
        let (message, controls) = (&outgoing.message, &outgoing.controls);
        validate::range("priority", u32::from(controls.priority), 0..=PRIORITY_MAX.into())?;
        let ttl_seconds = controls
            .ttl_ms
            .map(|ms| u32::try_from(ms.div_ceil(1000)).unwrap_or(u32::MAX));
        validate::range("ttl", ttl_seconds, 1..=validate::DUE_SECONDS_MAX)?;
        validate::range("keep", outgoing.keep_seconds, validate::KEEP_SECONDS)?;
        jobs::request::check(outgoing)?;
        if let Some(cost) = outgoing.job.cost {
            self.check_cost(queue, message, cost)?;
        }
        if let Some(seconds) = controls.wait_seconds_max {
            self.check_longest_wait(controls, seconds)?;
        }
        controls.due.map_or(Ok(()), |due| self.check_due(due))?;
        if queue.is_fifo() && controls.priority > 0 {
            return Err(Error::invalid("priority applies only to standard queues"));
        }
        let Some(unique) = &controls.unique else {
            return Ok(());
        };
        if queue.is_fifo() {
            return Err(Error::invalid(
                "uniqueKey applies only to standard queues; in a fifo queue, use dedupId",
            ));
        }
        if message.dedup_id.is_some() {
            return Err(Error::invalid("uniqueKey and dedupId cannot be combined"));
        }
        validate::text("uniqueKey", Some(&unique.key), validate::ID_CHARS_MAX)
    }

    fn check_cost(&self, queue: &Queue, message: &NewMessage, cost: u32) -> Result<(), Error> {
        validate::range("cost", cost, 1..=COST_MAX)?;
        let group = message.group_id.as_deref().or(message.tenant.as_deref());
        let of_group = group.map(|group| queue.group_limit(group).unwrap_or_else(|| queue.key_limit()));
        for (whose, limit) in [("the queue", Some(queue.limit())), ("its groupId", of_group)] {
            if let Some(rate) = limit
                .and_then(|limit| limit.rate)
                .filter(|rate| cost > rate.count)
            {
                return Err(Error::invalid(format!(
                    "cost {cost} is more than the whole rate of {whose}, which is {} per {} s",
                    rate.count, rate.per_seconds
                )));
            }
        }
        self.check_cost_level("cost")
    }

    fn check_longest_wait(&self, controls: &Controls, seconds: u32) -> Result<(), Error> {
        validate::range("maxWait", seconds, 1..=validate::DUE_SECONDS_MAX)?;
        if !controls.unique.as_ref().is_some_and(|unique| unique.replaces) {
            return Err(Error::invalid(
                "maxWait needs a uniqueKey, and onDuplicate \"replace\"",
            ));
        }
        if matches!(controls.due, Some(Due::At(_))) {
            return Err(Error::invalid(
                "maxWait and deliverAt cannot be combined; use delay",
            ));
        }
        self.check_cost_level("maxWait")
    }

    /// Whether an outcome may have a charge or a pause.
    pub fn takes_costs(&self) -> bool {
        self.router.feature_level() >= FeatureLevel::RELEASE_0_10
    }

    /// This node's level may be stale, so a caller brings its catalog up to date before it reports the error.
    fn check_cost_level(&self, field: &str) -> Result<(), Error> {
        let (level, needed) = (self.router.feature_level(), FeatureLevel::RELEASE_0_10);
        if level >= needed {
            return Ok(());
        }
        Err(Error::invalid(level_too_low(field, needed, level)))
    }

    pub(in crate::messages) fn check_due(&self, due: Due) -> Result<(), Error> {
        match due {
            Due::AfterSeconds(seconds) => validate::range("delay", seconds, 0..=validate::DUE_SECONDS_MAX),
            Due::At(time) if time > self.now().plus_seconds(validate::DUE_SECONDS_MAX.into()) => {
                Err(Error::invalid("deliverAt must be at most 366 days ahead"))
            }
            Due::At(_) => Ok(()),
        }
    }

    pub fn now(&self) -> WallTime {
        WallTime(self.replicas.clock.wall_us())
    }

    /// Makes receives compare the priorities of all partitions. If this fails, the partitions' upkeep repeats
    /// it.
    pub(crate) async fn enable_priorities(&self, queue: QueueId) {
        self.enable(queue, Flag::Priorities).await;
    }

    /// Turns on a flag that a send calls for. A failure does not fail the send.
    pub(in crate::messages) async fn enable(&self, queue: QueueId, flag: Flag) {
        if let Err(error) = self.turn_on(queue, flag).await {
            tracing::debug!(%queue, ?flag, %error, "the queue's flag is not set yet");
        }
    }

    /// Does nothing while another request takes too long to turn a flag on.
    pub(super) async fn turn_on(&self, queue: QueueId, flag: Flag) -> Result<(), Error> {
        // Each change of the queue makes the sends that are under way start again.
        let dispatcher = self.dispatcher(queue);
        let turn = timeout_at(self.router.leader_deadline(), dispatcher.enabling.lock()).await;
        if turn.is_err() || self.catalog(|catalog| catalog.queue(queue).is_none_or(|row| row.has(flag))) {
            return Ok(());
        }
        let mut patch = QueuePatch::default();
        patch.set_flag(flag, true);
        let change = AdminAction::Change(queue, QueueAction::Update(patch));
        Box::pin(self.administer(None, change)).await.map(drop)
    }

    /// Removes the sequence numbers of a source that has ended. An error only leaves a small row behind.
    pub async fn forget_source(&self, queue: &Queue, source: u128) {
        let forget = Apply::new(queue, None, Operation::Control(ControlOp::ForgetSource(source)));
        Box::pin(
            self.router
                .on_each_partition(|route| self.apply(route, forget.clone())),
        )
        .await;
    }
}
