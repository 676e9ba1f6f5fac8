//! A client that sends one request at a time and records every attempt in the history.

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{AckTarget, Broker, Claim, Failure, LaneDrafts, Pop, Sent};
use crate::oracle::history::{
    AckedItem, DeadLetterSeen, Op, Operation, Outcome, Popped, Record, Reply, SeekTo,
};

/// Attempts of one logical request.
const ATTEMPTS_MAX: u32 = 4;

/// How an attempt ended for its client.
pub type Attempt<T> = Result<T, Failure>;

/// One client. Its number is unique in the run.
#[derive(Debug)]
pub struct Client<B> {
    /// Requests sent directly through it are not recorded.
    pub broker: B,
    pub(crate) rng: StdRng,
    number: u32,
    requests: u64,
    /// The transaction that recorded operations belong to.
    pub(super) transaction: Option<String>,
}

impl<B: Broker> Client<B> {
    /// `connect` gets a random generator of its own, derived from the run's seed.
    pub fn new(seed: u64, number: u32, connect: impl FnOnce(StdRng) -> B) -> Self {
        let mut rng = StdRng::seed_from_u64(seed.wrapping_mul(1_000_003).wrapping_add(number.into()));
        Self {
            broker: connect(StdRng::from_rng(&mut rng)),
            rng,
            number,
            requests: 0,
            transaction: None,
        }
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    /// How many request ids it has made.
    pub fn requests(&self) -> u64 {
        self.requests
    }

    /// A new id for a logical request.
    pub fn request_id(&mut self) -> String {
        self.requests += 1;
        format!("request-{}-{}", self.number, self.requests)
    }

    pub(crate) fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    /// Sleeps for a random time.
    pub async fn pause(&mut self, ms: RangeInclusive<u64>) {
        tokio::time::sleep(Duration::from_millis(self.rng.random_range(ms))).await;
    }

    /// Counts an attempt and decides whether to repeat it. Most clients retry an unknown outcome; some give
    /// up.
    pub(super) fn retries<T>(&mut self, attempt: &Attempt<T>, attempts: &mut u32) -> bool {
        match attempt {
            Ok(_) | Err(Failure::Refused(_)) => false,
            Err(Failure::NotSent) => true,
            Err(Failure::Unknown(_)) => self.tries_again(attempts),
        }
    }

    pub(super) fn tries_again(&mut self, attempts: &mut u32) -> bool {
        *attempts += 1;
        *attempts < ATTEMPTS_MAX && self.chance(85)
    }

    /// Pushes to any number of lanes, and records one operation for each.
    pub async fn push(&mut self, queue: &str, lanes: &[LaneDrafts], request_id: Option<&str>) -> Attempt<()> {
        let sent = self.broker.push(queue, lanes, request_id).await;
        let mut attempt = Ok(());
        for (at, lane) in lanes.iter().enumerate() {
            let recorded = self.record(lane.op(queue), request_id, &sent, |lanes| {
                lanes[at].clone().map(Reply::Pushed)
            });
            attempt = recorded.and(attempt);
        }
        attempt
    }

    pub async fn pop(&mut self, pop: &Pop<'_>) -> Attempt<Claim> {
        let sent = self.broker.pop(pop).await;
        let op = Op::Pop {
            queue: pop.queue.to_owned(),
            group: pop.group.to_owned(),
            lane: pop.lane.map(str::to_owned),
            auto_ack: pop.auto_ack,
            lease_ms: pop.lease_ms(),
        };
        self.record(op, None, &sent, |claim| {
            let messages = claim.lanes.iter().flat_map(|lane| &lane.messages);
            Ok(Reply::Popped(Popped {
                lease_id: claim.lease_id.clone(),
                messages: messages.map(|message| message.delivery.clone()).collect(),
            }))
        })?;
        sent.result
    }

    /// Acks any number of targets, and records one operation for each.
    pub async fn ack(
        &mut self,
        queue: &str,
        group: &str,
        targets: &[AckTarget],
        request_id: Option<&str>,
    ) -> Attempt<Vec<AckedItem>> {
        let sent = self.broker.ack(group, targets, request_id).await;
        let mut range = 0..0;
        for target in targets {
            range = range.end..range.end + target.items.len();
            let _ = self.record(target.op(queue, group), request_id, &sent, |items| {
                let items: Attempt<_> = items[range.clone()].iter().cloned().collect();
                items.map(Reply::Acked)
            });
        }
        sent.result?.into_iter().collect()
    }

    /// Returns the number of lanes renewed.
    pub(super) async fn extend(
        &mut self,
        lease_id: &str,
        seconds: u64,
        request_id: Option<&str>,
    ) -> Attempt<u32> {
        let sent = self.broker.extend(lease_id, seconds, request_id).await;
        let op = Op::Extend {
            lease_id: lease_id.to_owned(),
            lease_ms: seconds * 1000,
        };
        self.record(op, request_id, &sent, |lanes| Ok(Reply::Extended(*lanes)))?;
        sent.result
    }

    pub(super) async fn seek(
        &mut self,
        queue: &str,
        group: &str,
        lane: Option<&str>,
        to: SeekTo,
        request_id: &str,
    ) -> Attempt<()> {
        let sent = self.broker.seek(queue, group, lane, to, request_id).await;
        let op = Op::Seek {
            queue: queue.to_owned(),
            group: group.to_owned(),
            lane: lane.map(str::to_owned),
            to,
        };
        self.record(op, Some(request_id), &sent, |lanes| Ok(Reply::Sought(*lanes)))
    }

    /// Lists a queue's dead letters. Several pages are consistent only while the queue is `quiet`; otherwise
    /// only the first page is read, and it is recorded only if it is the whole listing.
    pub async fn list_dead_letters(&mut self, queue: &str, quiet: bool) -> Attempt<Vec<DeadLetterSeen>> {
        let mut rows = Vec::new();
        loop {
            let sent = self.broker.dead_letters(queue, rows.len()).await;
            let page = sent.result.as_deref().unwrap_or_default();
            rows.extend_from_slice(page);
            if page.len() < B::PROFILE.page_rows {
                let op = Op::ListDeadLetters {
                    queue: queue.to_owned(),
                };
                self.record(op, None, &sent, |_| Ok(Reply::DeadLetters(rows.clone())))?;
            } else if quiet {
                continue;
            }
            return Ok(rows);
        }
    }

    /// Records one operation of an attempt. `reply` extracts its part of a successful response.
    pub(super) fn record<T>(
        &self,
        op: Op,
        request_id: Option<&str>,
        sent: &Sent<T>,
        reply: impl FnOnce(&T) -> Attempt<Reply>,
    ) -> Attempt<()> {
        let reply = sent.result.as_ref().map_err(Clone::clone).and_then(reply);
        let attempt = reply.as_ref().map(|_| ()).map_err(Clone::clone);
        let outcome = match reply {
            Err(Failure::NotSent) => return attempt,
            Err(Failure::Refused(why)) => Outcome::Refused(why),
            Err(Failure::Unknown(why)) => Outcome::Unknown(why),
            Ok(reply) => Outcome::Ok(reply),
        };
        self.broker.record(Record::Operation(Operation {
            client: self.number,
            op,
            request_id: request_id.map(str::to_owned),
            transaction: self.transaction.clone(),
            node: sent.node.into(),
            invoked: sent.invoked,
            returned: sent.returned,
            outcome,
            positions: match self.transaction {
                Some(_) => Vec::new(),
                None => sent.positions.clone(),
            },
        }));
        attempt
    }
}
