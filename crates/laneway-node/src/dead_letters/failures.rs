//! The recent failures of a message: adding a worker's details to one, and reading them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::command::Command;
use laneway_core::controls::ControlCommand;
use laneway_core::history::{
    Attempt, Details, FAILURE_TEXT_BYTES_MAX, Failure, HistoryCommand, HistoryKey, STACK_BYTES_MAX,
};
use laneway_core::ids::{LaneId, LeaseId, Offset, PartitionId, QueueId};
use laneway_core::messages::{Position, Receipt};
use laneway_replica::partition::{Ask, Running};
use serde::{Deserialize, Serialize};

use super::messages::position;
use super::{DeadLetters, Kind};
use crate::api::RequestError;
use crate::api::triage::LetterId;
use crate::lanes::resolve::resolve;
use crate::messages::leader::Leader;
use crate::routing::AtLeader;
use crate::routing::join::join_all;

/// How long a nack waits for its details to be stored.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The failures of one request whose details are kept.
const DESCRIBED_MAX: usize = 100;

/// A message whose failures are read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Subject {
    /// In a message queue, which may be a dead-letter queue.
    Message(Position),
    /// In a lane queue, and not settled by that group.
    Lane {
        lane: LaneId,
        group: String,
        offset: Offset,
    },
    /// A dead letter of a lane queue.
    LaneLetter(LetterId),
}

/// A delivery, as its consumer names it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum FailedDelivery {
    /// No longer sent, because a nack carries its details. It keeps the next variant's tag.
    Message(QueueId, Receipt),
    Lane {
        lane: LaneId,
        group: Arc<str>,
        lease: LeaseId,
        transaction_id: Arc<str>,
    },
}

/// The class and stack trace of a failure that is about to be reported.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DescribeFailure {
    delivery: FailedDelivery,
    details: Details,
}

impl DescribeFailure {
    pub fn new(delivery: FailedDelivery, details: Details) -> Self {
        Self { delivery, details }
    }
}

/// Cuts both to their limits. `None` if both are empty.
pub fn failure_details(class: Option<&str>, stack: Option<&str>) -> Option<Details> {
    let class = class.unwrap_or_default();
    let details = Details {
        class: class[..class.floor_char_boundary(FAILURE_TEXT_BYTES_MAX)].to_owned(),
        stack: shorten(stack.unwrap_or_default()).into(),
    };
    (details != Details::default()).then_some(details)
}

/// Keeps both ends, because languages differ in which has the innermost call.
fn shorten(stack: &str) -> String {
    const GAP: &str = "\n...\n";
    if stack.len() <= STACK_BYTES_MAX {
        return stack.to_owned();
    }
    let half = (STACK_BYTES_MAX - GAP.len()) / 2;
    let start = &stack[..stack.floor_char_boundary(half)];
    [start, GAP, &stack[stack.ceil_char_boundary(stack.len() - half)..]].concat()
}

impl DeadLetters {
    /// Hands details to the partitions ahead of their nacks. It never fails: a nack must go on without them.
    pub fn describe_failures(&self, mut failures: Vec<DescribeFailure>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            failures.truncate(DESCRIBED_MAX);
            let calls = failures.into_iter().map(|failure| {
                let lane = match &failure.delivery {
                    FailedDelivery::Message(_, receipt) => receipt.position.lane,
                    FailedDelivery::Lane { lane, .. } => *lane,
                };
                self.at_lane(LetterId { lane, number: 0 }, failure)
            });
            drop(tokio::time::timeout(DESCRIBE_TIMEOUT, join_all(calls.collect::<Vec<_>>())).await);
        })
    }

    /// Oldest first. Empty for a message that is gone.
    pub fn failures(&self, subject: Subject) -> BoxFuture<'_, Result<Vec<Failure>, RequestError>> {
        Box::pin(async move {
            let lane = subject.key().lane();
            let mut failures = self.at_lane(LetterId { lane, number: 0 }, subject).await?;
            for details in failures.iter_mut().filter_map(Failure::details_mut) {
                self.lanes.keyring.show_body(&mut details.stack);
            }
            Ok(failures)
        })
    }
}

impl Subject {
    /// `None` in a realm, whose dead letters keep no failures.
    pub fn of_letter(kind: Kind, id: LetterId) -> Option<Self> {
        match kind {
            Kind::Lane => Some(Self::LaneLetter(id)),
            Kind::Message => Some(Self::Message(position(id))),
            Kind::Realm => None,
        }
    }

    fn key(&self) -> HistoryKey {
        match self {
            Self::Message(position) => HistoryKey::of_message(*position),
            Self::Lane { lane, group, offset } => HistoryKey::in_lane(*lane, group, *offset),
            Self::LaneLetter(id) => HistoryKey::DeadLetter(id.lane, id.row()),
        }
    }
}

impl AtLeader<DeadLetters> for Subject {
    const WRITES: bool = false;
    type Answer = Vec<Failure>;

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Vec<Failure>, RequestError> {
        let (partition, key) = (owner.synced(group).await?, self.key());
        let recent = partition.look(move |running| running.machine.history(key).to_vec());
        let recent = recent.await?;
        let Self::Message(position) = self else {
            return Ok(recent);
        };
        let leader = Leader::new(&owner.lanes.replicas, partition)?;
        let stored = leader.read(vec![position], u64::MAX).await?.pop().flatten();
        // A dead letter shows why it became one, however often it is received in the dead-letter queue.
        let letter = stored.filter(|stored| stored.envelope.dead_letter.is_some());
        Ok(letter.map_or(recent, |letter| letter.failures.decode()))
    }
}

impl AtLeader<DeadLetters> for DescribeFailure {
    // Idempotent, so it is retried like a read.
    const WRITES: bool = false;
    type Answer = ();

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<(), RequestError> {
        let (replicas, mut details) = (&owner.lanes.replicas, self.details);
        let partition = replicas.own_partition(group)?;
        let attempt = match self.delivery {
            FailedDelivery::Message(queue, receipt) => Attempt::Message(queue, receipt),
            FailedDelivery::Lane {
                lane,
                group,
                lease,
                transaction_id,
            } => {
                let ids = [transaction_id];
                let found = Box::pin(resolve(replicas, partition, lane, &group, Some(lease), &ids)).await?;
                let Some(&offset) = found.candidates.first().and_then(|offsets| offsets.last()) else {
                    return Ok(());
                };
                Attempt::Lane {
                    lane,
                    group: group.to_string(),
                    lease,
                    offset,
                }
            }
        };
        let asked = attempt.clone();
        let encrypts = partition.look(move |running| is_encrypted(running, &asked));
        // A stack trace quotes errors and their causes, which often quote the payload.
        let encrypts = encrypts.await? && !details.stack.is_empty();
        if let Some(sealed) = owner.lanes.keyring.seal_body("", &details.stack, encrypts)? {
            details.stack = sealed.into();
        }
        let bytes = details.stack.len();
        let command = Command::Controls(ControlCommand::History(HistoryCommand::Describe(
            attempt, details,
        )));
        partition
            .ask(Ask::Command(command, Bytes::new()), bytes)
            .await
            .map(drop)
    }
}

fn is_encrypted(running: &Running, attempt: &Attempt) -> bool {
    let machine = &running.machine;
    match attempt {
        Attempt::Message(queue, _) => machine
            .messages()
            .queue(*queue)
            .is_some_and(|row| row.is_encrypted()),
        Attempt::Lane { lane, .. } => {
            let queue = machine.lane(*lane).and_then(|lane| machine.queue(lane.queue));
            queue.is_some_and(|row| row.settings.encryption_enabled)
        }
    }
}
