//! Pop: resolve the queues, claim where work is ready, and wait if there is none.

mod deliver;
mod room;
mod round;
mod settle;
mod sources;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::settings::GroupStart;
use tokio::time::Instant;

use super::Lanes;
use crate::api::{Conflation, ErrorClass, ErrorCode, PopRequest, PopSource, QUEUE_MODE_GROUP, RequestError};
use crate::lanes::PopReply;
use crate::waiting::Waiter;

pub(crate) use deliver::Claim;
#[cfg(test)]
pub(crate) use deliver::Delivered;
pub(super) use deliver::to_message;
use round::Round;
pub(super) use sources::SourceCache;
use sources::{PopQueue, Sources};

/// Before a waiting pop registers again after its queue or group was deleted several times in a row.
const OUTDATED_PAUSE: Duration = Duration::from_millis(20);

impl Lanes {
    /// Claims deliverable messages, waiting for some if asked to.
    pub(crate) async fn pop(&self, request: PopRequest) -> Result<PopReply, RequestError> {
        self.pop_until(request, Box::pin(std::future::pending())).await
    }

    /// `Node::pop` that no longer waits once `stop_waiting` resolves: the answer is then empty. It ends the wait only; what
    /// is being claimed or settled at that time is finished and answered, as nobody else could give those messages.
    pub(crate) async fn pop_until(
        &self,
        request: PopRequest,
        stop_waiting: BoxFuture<'static, ()>,
    ) -> Result<PopReply, RequestError> {
        let (group, auto_ack) = (Arc::clone(&request.group), request.auto_ack);
        let mut reply = self.claim(request, stop_waiting).await?;
        self.open_lanes(&mut reply)?;
        if auto_ack {
            self.settle(&group, reply).await
        } else {
            Ok(reply)
        }
    }

    /// Decrypts the claimed messages. A lane that no node can read stays leased, so that the next pops get other lanes.
    fn open_lanes(&self, reply: &mut PopReply) -> Result<(), RequestError> {
        let mut unreadable = None;
        for lane in &mut reply.lanes {
            let Err(error) = self.keyring.open_in_order(&mut lane.messages) else {
                continue;
            };
            if self.keyring.lacks_key_of_peer() {
                // The caller drops the reply, which releases its leases for the other nodes.
                return Err(RequestError::of(
                    ErrorClass::Unavailable,
                    ErrorCode::Retry,
                    error.message,
                ));
            }
            unreadable = Some(error);
            reply
                .guards
                .iter_mut()
                .for_each(|guard| guard.keep_lane(lane.lane));
        }
        reply.lanes.retain(|lane| !lane.messages.is_empty());
        match unreadable {
            Some(error) if reply.lanes.is_empty() => Err(error),
            _ => Ok(()),
        }
    }

    /// Claims and reads.
    async fn claim(
        &self,
        mut request: PopRequest,
        stop_waiting: impl Future<Output = ()>,
    ) -> Result<PopReply, RequestError> {
        self.check_pop_names(&request)?;
        if &*request.group == QUEUE_MODE_GROUP {
            request.start = GroupStart::Beginning;
        }
        request.batch = request.batch.clamp(1, self.replicas.limits.pop_messages_max);
        let deadline = request.wait.map(|wait| Instant::now() + wait);
        let patience = Patience::new(
            deadline,
            Duration::from_millis(self.replicas.limits.leader_wait_ms),
        );
        let mut sources = self.sources(&request, None, patience).await?;
        let mut waiter = self.waiters.wait_for(sources.interest.clone());
        let mut stop_waiting = pin!(stop_waiting);
        let mut slot = None;
        let mut may_refresh = true;
        loop {
            let wait_until = deadline.filter(|deadline| Instant::now() < *deadline);
            let mut round = Round::new(self, &request, &sources, patience);
            round.claim_ready(&waiter).await;
            if wait_until.is_none() {
                round.ask_leaders().await;
            }
            if let Some(reply) = round.take_reply()? {
                return Ok(reply);
            }
            match wait_until {
                // A leader knows a newer catalog, in which the names may stand for other queues.
                None if round.catalog_version > sources.version && std::mem::take(&mut may_refresh) => {
                    self.router.catalog_reaches(round.catalog_version.0).await?;
                }
                None => return round.into_empty_reply(),
                Some(deadline) => {
                    if slot.is_none() {
                        slot = Some(self.waiters.parking_slot()?);
                    }
                    tokio::select! {
                        biased;
                        () = &mut stop_waiting => return Ok(empty(&request, &sources.queues)),
                        () = self.wait_for_change(&waiter, &sources) => {}
                        () = tokio::time::sleep_until(deadline) => {}
                    }
                }
            }
            let seen = sources.seen.filter(|_| deadline.is_some());
            sources = self.sources(&request, seen, patience).await?;
            if *waiter.interest() != sources.interest {
                waiter = self.waiters.wait_for(sources.interest.clone());
            }
        }
    }

    async fn wait_for_change(&self, waiter: &Waiter<'_>, sources: &Sources) {
        if !sources.missing.is_empty() {
            tokio::time::sleep(OUTDATED_PAUSE).await;
        } else if self.replicas.catalog.version() <= sources.version {
            waiter.changed().await;
        }
    }

    fn check_pop_names(&self, request: &PopRequest) -> Result<(), RequestError> {
        match &request.source {
            PopSource::Queue(queue) => self.check_names(queue, &[&request.group]),
            PopSource::Lane(queue, lane) => self.check_names(queue, &[&request.group, lane]),
            PopSource::Discovery { .. } => self.check_names("", &[&request.group]),
        }
    }
}

/// How long the steps of one pop wait for leaders: each for `leader_wait_ms`, all together for that beyond the pop's own wait.
#[derive(Clone, Copy, Debug)]
struct Patience {
    each: Duration,
    end: Instant,
}

impl Patience {
    /// Of a pop that waits for messages until `deadline`, if at all.
    fn new(deadline: Option<Instant>, each: Duration) -> Self {
        let end = deadline.unwrap_or_else(Instant::now) + each;
        Self { each, end }
    }

    /// Until when a step that begins `now` looks for a leader.
    fn leader_by(self, now: Instant) -> Instant {
        self.end.min(now + self.each)
    }
}

/// Nothing of any of `queues`.
fn empty(request: &PopRequest, queues: &[PopQueue]) -> PopReply {
    let asked = request.conflation;
    let conflation = Conflation {
        applied: queues.iter().any(|queue| queue.conflates.is_some())
            || (queues.is_empty() && asked == Some(true)),
        conflict: queues
            .iter()
            .any(|queue| asked.is_some_and(|asked| asked != queue.conflates.is_some())),
    };
    PopReply {
        lease_id: None,
        lanes: Vec::new(),
        conflation,
        guards: Vec::new(),
    }
}

fn pinned(source: &PopSource) -> Option<&Arc<str>> {
    match source {
        PopSource::Lane(_, lane) => Some(lane),
        PopSource::Queue(_) | PopSource::Discovery { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::catalog::{CatalogCommand, CatalogLimits, CatalogMachine};

    use super::*;
    use crate::api::PopLanes;

    #[test]
    fn namespace_is_resolved_once_per_catalog_version() {
        let request = PopRequest {
            source: PopSource::Discovery {
                namespace: Some("shop".into()),
                task: None,
            },
            group: QUEUE_MODE_GROUP.into(),
            start: GroupStart::Beginning,
            batch: 1,
            lanes: PopLanes::One,
            conflation: None,
            wait: None,
            auto_ack: false,
            lease_ms: None,
        };
        let (cache, mut catalog) = (
            SourceCache::default(),
            CatalogMachine::new(CatalogLimits::default()),
        );
        let first = cache.resolve(&catalog, &request);
        assert!(Arc::ptr_eq(&first, &cache.resolve(&catalog, &request)));
        catalog.apply(CatalogCommand::CreateQueue {
            name: "shop.q".into(),
            listed: true,
        });
        assert_eq!(cache.resolve(&catalog, &request).missing.len(), 1);
    }

    #[test]
    fn steps_of_a_pop_share_one_wait_for_leaders() {
        let second = Duration::from_secs(1);
        let began = Instant::now();
        let at_once = Patience {
            each: 3 * second,
            end: began + 3 * second,
        };
        assert_eq!(at_once.leader_by(began), began + 3 * second);
        assert_eq!(at_once.leader_by(began + 2 * second), began + 3 * second);
        let waits = Patience {
            each: 3 * second,
            end: began + 8 * second,
        };
        assert_eq!(waits.leader_by(began), began + 3 * second);
        assert_eq!(waits.leader_by(began + 7 * second), began + 8 * second);
    }
}
