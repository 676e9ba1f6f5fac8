//! One summary per queue or realm.

use std::collections::BTreeMap;
use std::sync::PoisonError;

use futures_util::future::BoxFuture;
use laneway_core::ids::{PartitionId, QueueId};

use super::timeline::{Counter, Point};
use super::{Inspector, Kind, Member, Scope};
use crate::access::{Permission, Principal};
use crate::api::{GroupInfo, RequestError};
use crate::lanes::backlog::{Backlog, MeasureBacklog};
use crate::messages::{Error, QueueCounts};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Depth {
    /// Messages that wait for a consumer, including delayed ones.
    pub backlog: u64,
    pub in_flight: u64,
    pub dead_letters: u64,
    pub oldest_age_ms: u64,
}

impl Depth {
    /// The sum over queues. A dead-letter queue's messages count as the dead letters of their sources.
    pub fn total(queues: &[QueueSummary]) -> Self {
        let mut total = Self::default();
        for queue in queues.iter().filter(|queue| !queue.is_dead_letter_queue) {
            total.add(queue.depth);
        }
        total
    }

    fn add(&mut self, other: Self) {
        self.backlog += other.backlog;
        self.in_flight += other.in_flight;
        self.dead_letters += other.dead_letters;
        self.oldest_age_ms = self.oldest_age_ms.max(other.oldest_age_ms);
    }
}

#[derive(Clone, Debug)]
pub struct QueueSummary {
    pub kind: Kind,
    pub name: String,
    pub depth: Depth,
    pub paused: bool,
    /// Where a message queue sends its dead letters.
    pub dead_letter_queue: Option<String>,
    pub is_dead_letter_queue: bool,
}

type Backlogs = Vec<(PartitionId, Backlog)>;

type Overview = (Vec<QueueSummary>, Vec<Point>);

impl Inspector {
    /// The queues in a scope, by name.
    pub fn queues<'a>(&'a self, scope: Scope<'a>) -> BoxFuture<'a, Result<Vec<QueueSummary>, Error>> {
        Box::pin(async move { Ok(self.measure(scope).await?.0) })
    }

    /// The caller's queues and, if it may monitor the cluster, the timeline with a point for now.
    pub fn overview<'a>(&'a self, caller: &'a Principal) -> BoxFuture<'a, Result<Overview, Error>> {
        Box::pin(async move {
            let (queues, backlogs) = self
                .measure(Scope {
                    caller,
                    kind: None,
                    name: None,
                })
                .await?;
            if caller.check(Permission::Monitor).is_err() {
                return Ok((queues, Vec::new()));
            }
            let nodes = self
                .nodes()
                .await
                .into_iter()
                .map(|usage| (Counter::Node(usage.node), (usage.sent, usage.acknowledged)));
            let partitions = backlogs
                .iter()
                .map(|(id, backlog)| (Counter::Partition(*id), (backlog.pushed, backlog.completed)));
            let now = backlogs
                .iter()
                .map(|(_, backlog)| backlog.now)
                .max()
                .unwrap_or_default();
            let mut timeline = self.timeline.lock().unwrap_or_else(PoisonError::into_inner);
            timeline.record(now, Depth::total(&queues), nodes.chain(partitions).collect());
            Ok((queues, timeline.points()))
        })
    }

    /// The consumer groups of one lane queue, without their lanes.
    pub fn groups<'a>(&'a self, queue: &'a str) -> BoxFuture<'a, Result<Vec<GroupInfo>, RequestError>> {
        Box::pin(self.lanes.groups_on(Some(queue), None, false))
    }

    async fn measure(&self, scope: Scope<'_>) -> Result<(Vec<QueueSummary>, Backlogs), Error> {
        let members = self.members(scope).await?;
        let rows: Vec<_> = members.iter().filter_map(|member| member.row.clone()).collect();
        let mut counts = self.messages.counts(&rows).await?.into_iter();
        let backlogs = match members.iter().find(|member| member.kind == Kind::Lane) {
            None if scope.kind.is_some() => Vec::new(),
            first => {
                self.router
                    .ask_all(MeasureBacklog(scope.name.and(first).map(|only| only.id)))
                    .await?
            }
        };
        let mut summaries = BTreeMap::new();
        for member in members {
            let depth = match member.kind {
                Kind::Lane => lane_depth(member.id, &backlogs),
                _ => message_depth(&member, counts.next().unwrap_or_default()),
            };
            let summary = summaries
                .entry((member.name.clone(), member.kind))
                .or_insert_with(|| QueueSummary {
                    kind: member.kind,
                    name: member.name,
                    depth: Depth::default(),
                    paused: member.paused,
                    dead_letter_queue: member
                        .row
                        .and_then(|row| Some(row.settings.dead_letter.as_ref()?.queue_name.clone())),
                    is_dead_letter_queue: member.is_dead_letter_queue && member.kind == Kind::Message,
                });
            summary.depth.add(depth);
        }
        Ok((summaries.into_values().collect(), backlogs))
    }
}

fn lane_depth(queue: QueueId, backlogs: &Backlogs) -> Depth {
    let mut depth = Depth::default();
    for (_, part) in backlogs {
        let Some(counts) = part.counts.get(&queue) else {
            continue;
        };
        depth.add(Depth {
            backlog: counts.ready_messages,
            in_flight: counts.processing,
            dead_letters: counts.dead_letters,
            oldest_age_ms: part
                .oldest
                .get(&queue)
                .map_or(0, |pushed| part.now.0.saturating_sub(pushed.0) / 1000),
        });
    }
    depth
}

fn message_depth(member: &Member, counts: QueueCounts) -> Depth {
    if member.kind == Kind::Realm && member.is_dead_letter_queue {
        return Depth {
            dead_letters: counts.visible,
            ..Depth::default()
        };
    }
    Depth {
        backlog: counts.visible + counts.delayed,
        in_flight: counts.in_flight,
        dead_letters: counts.dead_lettered,
        oldest_age_ms: counts.oldest_visible_age_ms.unwrap_or(0),
    }
}
