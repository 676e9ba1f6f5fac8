//! A purge that spares the messages in flight. It visits each message, in steps.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use laneway_core::messages::controls::{ControlOp, PurgeWaiting};
use laneway_core::messages::{Idempotency, MessageReply, Operation, Position};

use super::idempotency::{hash128, idempotency};
use super::leader::Apply;
use super::{Error, ErrorCode, Messages, Queue, QueueRef};
use crate::routing::{Route, RouteError};

const STEP_MESSAGES_MAX: u16 = 4_096;

impl Messages {
    /// Deletes the messages that wait only for a consumer, or also the delayed ones, and returns how many.
    pub fn purge_waiting<'a>(
        &'a self,
        queue: &'a QueueRef,
        includes_delayed: bool,
        key: Option<&'a str>,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            let queue = self.queue(queue).await?;
            let given = idempotency(key, ("purge waiting", queue.id, includes_delayed), &())?;
            self.purge_in_steps(&queue, None, includes_delayed, given).await
        })
    }

    /// Deletes one group's messages that wait only for a consumer, and returns how many.
    pub fn purge_group<'a>(
        &'a self,
        queue: &'a QueueRef,
        group: &'a str,
        key: Option<&'a str>,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            let queue = self.queue_of_groups(queue, Some(group)).await?;
            let given = idempotency(key, ("purge group", queue.id, group), &())?;
            self.purge_in_steps(&queue, Some(group), false, given).await
        })
    }

    async fn purge_in_steps(
        &self,
        queue: &Queue,
        group: Option<&str>,
        includes_delayed: bool,
        given: Option<Idempotency>,
    ) -> Result<u64, Error> {
        let purge = Purge {
            owner: self,
            queue,
            group,
            key: given.map_or_else(rand::random, |given| given.key),
            includes_delayed,
            has_deleted: AtomicBool::new(false),
        };
        let mut purged = 0;
        let mut errors = Vec::new();
        for result in self.router.on_each_partition(|route| purge.run(route)).await {
            match result {
                Ok(MessageReply::Purged(count)) => purged += count,
                Ok(other) => errors.push(Error::of_reply(&other)),
                Err(error) => errors.push(error.into()),
            }
        }
        match Error::worst(errors) {
            None => Ok(purged),
            Some(error) if purge.has_deleted.load(Ordering::Relaxed) => Err(Error::new(
                ErrorCode::OutcomeUnknown,
                format!("only some messages were purged: {error}"),
            )),
            Some(error) => Err(error),
        }
    }
}

struct Purge<'a> {
    owner: &'a Messages,
    queue: &'a Queue,
    group: Option<&'a str>,
    /// Each step's reply is recorded under it, so a purge that restarts after a split still counts them all.
    key: u128,
    includes_delayed: bool,
    has_deleted: AtomicBool,
}

impl Purge<'_> {
    async fn run(&self, route: Route) -> Result<MessageReply, RouteError> {
        let mut purged = 0;
        let mut next = Some(Position::MIN);
        while let Some(from) = next {
            let step = PurgeWaiting {
                from,
                messages_max: STEP_MESSAGES_MAX,
                includes_delayed: self.includes_delayed,
            };
            let step = self.group.map_or(ControlOp::PurgeWaiting(step), |group| {
                ControlOp::PurgeGroup(step, group.to_owned())
            });
            let apply = Apply::new(
                self.queue,
                Some(hash128(&(self.key, from))),
                Operation::Control(step),
            );
            let reply = Box::pin(self.owner.apply(route, apply)).await?;
            let MessageReply::PurgedWaiting(count, rest) = reply else {
                return Ok(reply);
            };
            self.has_deleted.fetch_or(count > 0, Ordering::Relaxed);
            purged += count;
            next = rest;
        }
        Ok(MessageReply::Purged(purged))
    }
}
