//! Groups parked lanes by error, and resumes those that match. The cost depends on the parked lanes only.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::command::Command;
use laneway_core::controls::ControlCommand;
use laneway_core::ids::{LaneId, PartitionId, QueueId};
use laneway_core::messages::{MessageCommand, MessageReply, Operation, Position};
use laneway_core::parking::{Intervened, Intervention, LaneAction, MessageAction, ParkedLane};
use laneway_core::partition::PartitionMachine;
use laneway_core::reply::Reply;
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::partition::Ask;
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::api::error_pattern::common_error;
use crate::api::triage::ErrorGroup;
use crate::inspect::{Inspector, Kind, Scope};
use crate::routing::join::join_all;
use crate::routing::{AtLeader, refused};
use crate::stuck::{Stepped, StuckFilter, group_key, in_steps, pattern_key};

/// Parked lanes visited in one turn of the partition's actor, and resumed in one step.
const LANES_PER_STEP: usize = 256;

/// Limit on the error groups of one partition. Further lanes are counted but not grouped.
const GROUPS_MAX: usize = 1_000;

#[derive(Debug)]
pub struct ParkedGroups {
    /// Each group with its queue's kind and name and its key, largest first.
    pub groups: Vec<(Kind, String, u64, ErrorGroup)>,
    pub lanes: u64,
    pub last_parked: Option<WallTime>,
}

impl Inspector {
    pub fn parked_groups<'a>(
        &'a self,
        scope: Scope<'a>,
        filter: StuckFilter,
        by_pattern: bool,
    ) -> BoxFuture<'a, Result<ParkedGroups, RequestError>> {
        Box::pin(async move {
            let queues = self.queues_with_heads(scope).await?;
            let selection = Selection::new(queues.keys(), filter);
            let parts = if by_pattern {
                self.router.ask_all(GroupParkedByPattern(selection)).await?
            } else {
                self.router.ask_all(GroupParked(selection)).await?
            };
            let mut all = Tally::default();
            for part in parts {
                all.lanes += part.lanes;
                all.last_parked = all.last_parked.max(part.last_parked);
                for (key, group) in part.groups {
                    all.add_group(key, group);
                }
            }
            let groups = all.groups.into_iter();
            let mut groups: Vec<_> = groups
                .map(|((id, key), group)| (queues[&id].kind, queues[&id].name.clone(), key, group))
                .collect();
            groups.sort_by_key(|(.., group)| Reverse(group.count));
            Ok(ParkedGroups {
                groups,
                lanes: all.lanes,
                last_parked: all.last_parked,
            })
        })
    }

    /// Returns how many lanes it is known to have resumed. After an error some may be done, and a repeat does
    /// the rest.
    pub fn resume_parked<'a>(
        &'a self,
        scope: Scope<'a>,
        filter: StuckFilter,
    ) -> BoxFuture<'a, Result<u64, RequestError>> {
        Box::pin(async move {
            let selection = Selection::new(self.queues_with_heads(scope).await?.keys(), filter);
            let step = move |from: Position| ResumeParked(Arc::clone(&selection), from.lane);
            in_steps(&self.router, &step).await
        })
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Selection {
    queues: BTreeSet<QueueId>,
    filter: StuckFilter,
}

impl Selection {
    fn new<'a>(queues: impl Iterator<Item = &'a QueueId>, filter: StuckFilter) -> Arc<Self> {
        let queues = queues.copied().collect();
        Arc::new(Self { queues, filter })
    }

    /// Visits the matches among the next parked lanes, each with its origin. Returns where to go on.
    fn step(
        &self,
        machine: &PartitionMachine,
        from: LaneId,
        mut visit: impl FnMut(ParkedLane<'_>, &str),
    ) -> Option<LaneId> {
        let mut last = None;
        for (visited, lane) in machine.parked_lanes(from).enumerate() {
            // A step ends between lanes, not between the groups of one.
            if visited >= LANES_PER_STEP && last != Some(lane.lane) {
                return Some(lane.lane);
            }
            last = Some(lane.lane);
            let queue_name = || Some(machine.messages().queue(lane.queue)?.name.as_str());
            let origin = lane.group.or_else(queue_name).unwrap_or_default();
            if self.queues.contains(&lane.queue)
                && self.filter.until.is_none_or(|until| lane.parked.at <= until)
                && self.filter.matches(origin, lane.name, &lane.parked.error)
            {
                visit(lane, origin);
            }
        }
        None
    }
}

/// The key of the group for an origin and an error.
type KeyOf = fn(&str, &str) -> u64;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    lanes: u64,
    last_parked: Option<WallTime>,
    groups: BTreeMap<(QueueId, u64), ErrorGroup>,
}

impl Tally {
    fn add(&mut self, lane: ParkedLane<'_>, origin: &str, key_of: KeyOf) {
        let (error, at) = (&lane.parked.error, lane.parked.at);
        let key = (lane.queue, key_of(origin, error));
        self.lanes += 1;
        self.last_parked = self.last_parked.max(Some(at));
        if self.groups.len() < GROUPS_MAX || self.groups.contains_key(&key) {
            let group = ErrorGroup {
                origin: origin.to_owned(),
                error: error.clone(),
                count: 1,
                first: at,
                last: at,
            };
            self.add_group(key, group);
        }
    }

    fn add_group(&mut self, key: (QueueId, u64), group: ErrorGroup) {
        if let Some(sum) = self.groups.get_mut(&key) {
            sum.count += group.count;
            if sum.error != group.error {
                sum.error = common_error(&sum.error, &group.error);
            }
            (sum.first, sum.last) = (sum.first.min(group.first), sum.last.max(group.last));
        } else {
            self.groups.insert(key, group);
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GroupParked(Arc<Selection>);

impl AtLeader for GroupParked {
    const WRITES: bool = false;
    type Answer = Tally;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Tally, RequestError> {
        self.0.tally(replicas, group, group_key).await
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GroupParkedByPattern(Arc<Selection>);

impl AtLeader for GroupParkedByPattern {
    const WRITES: bool = false;
    type Answer = Tally;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Tally, RequestError> {
        self.0.tally(replicas, group, pattern_key).await
    }
}

impl Selection {
    async fn tally(
        self: Arc<Self>,
        replicas: &Replicas,
        group: PartitionId,
        key_of: KeyOf,
    ) -> Result<Tally, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        let (mut tally, mut next) = (Tally::default(), Some(LaneId(0)));
        while let Some(from) = next {
            let selection = Arc::clone(&self);
            let step = partition.look(move |running| {
                let next = selection.step(&running.machine, from, |lane, origin| {
                    tally.add(lane, origin, key_of)
                });
                (tally, next)
            });
            (tally, next) = step.await?;
            tokio::task::yield_now().await;
        }
        Ok(tally)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ResumeParked(Arc<Selection>, LaneId);

impl AtLeader for ResumeParked {
    const WRITES: bool = true;
    type Answer = Stepped;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Stepped, RequestError> {
        let partition = replicas.own_partition(group)?;
        let planned = partition.look_linear(move |running| {
            let (machine, mut commands) = (&running.machine, Vec::new());
            let next = self
                .0
                .step(machine, self.1, |lane, _| commands.extend(resume(machine, lane)));
            (commands, next)
        });
        let (commands, next) = planned.await?;
        let mut proposals = Vec::new();
        for command in commands {
            proposals.push(partition.ask(Ask::Command(command, Bytes::new()), 0));
        }
        let mut resumed = 0;
        for reply in join_all(proposals).await {
            resumed += match reply?.answer {
                Reply::Refused(refusal) => return Err(refused(refusal)),
                Reply::Intervened(Intervened::Done) => 1,
                Reply::Messages(MessageReply::Intervened(results)) => {
                    u64::from(results == [Intervened::Done])
                }
                _ => 0,
            };
        }
        Ok((resumed, next.map(Position::start_of)))
    }
}

fn resume(machine: &PartitionMachine, parked: ParkedLane<'_>) -> Option<Command> {
    let (lane, offset) = (parked.lane, parked.parked.offset);
    let Some(group) = parked.group else {
        let resume = Operation::Intervene(vec![(Position { lane, offset }, MessageAction::Resume(None))]);
        return Some(Command::Messages(MessageCommand::on(parked.queue, resume)));
    };
    Some(Command::Controls(ControlCommand::Intervene(Intervention {
        lane,
        group: group.to_owned(),
        first: machine.group(lane, group)?.cursor.max(machine.lane(lane)?.head),
        offset,
        action: LaneAction::Resume(None),
    })))
}
