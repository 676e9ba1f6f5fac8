//! One summary per queue or realm.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use laneway_core::ids::QueueId;
use laneway_core::messages::Setting;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::timeline::{Counter, Depth, Point, Readings};
use super::{Inspector, Kind, Member, Scope};
use crate::access::{Permission, Principal};
use crate::api::unsettled::Unsettled;
use crate::api::{GroupInfo, RequestError};
use crate::lanes::reports::backlog::Backlogs;
use crate::messages::{Error, Queue, QueueCounts};
use crate::routing::partial::counts_are_partial;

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

/// What is measured of one queue or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    pub depth: Depth,
    /// Nodes exchange it as an `Option`.
    #[serde(serialize_with = "as_some", deserialize_with = "from_option")]
    pub unsettled: Unsettled,
}

fn as_some<S: Serializer>(unsettled: &Unsettled, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_some(unsettled)
}

fn from_option<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Unsettled, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

impl Figures {
    /// The sum over queues, as in [`Depth::total`].
    pub fn total(queues: &[QueueReport]) -> Self {
        let sources = queues.iter().filter(|queue| !queue.summary.is_dead_letter_queue);
        Self::sum(sources.map(QueueReport::figures))
    }

    pub(super) fn sum(all: impl IntoIterator<Item = Self>) -> Self {
        let mut sum = Self::default();
        for figures in all {
            sum.depth.add(figures.depth);
            sum.unsettled.add(figures.unsettled);
        }
        sum
    }
}

/// A [`QueueSummary`] with the signs of trouble.
#[derive(Clone, Debug)]
pub struct QueueReport {
    pub summary: QueueSummary,
    pub unsettled: Unsettled,
    /// Webhooks that are not paused and whose last attempt failed.
    pub failing_webhooks: u64,
}

impl QueueReport {
    fn figures(&self) -> Figures {
        Figures {
            depth: self.summary.depth,
            unsettled: self.unsettled,
        }
    }
}

/// A message queue of any project, for metrics.
#[derive(Clone, Debug)]
pub struct MessageQueueReport {
    pub queue: Arc<Queue>,
    pub counts: QueueCounts,
    pub unsettled: Unsettled,
    pub is_dead_letter_queue: bool,
}

type Overview<Q> = (Vec<Q>, Vec<Point>);

type GroupReport = (GroupInfo, Unsettled);

impl Inspector {
    /// The queues in a scope, by name.
    pub fn queues<'a>(&'a self, scope: Scope<'a>) -> BoxFuture<'a, Result<Vec<QueueSummary>, Error>> {
        Box::pin(async move { Ok(summaries(self.queue_reports(scope).await?)) })
    }

    /// [`Self::queues`] with the signs of trouble.
    pub fn queue_reports<'a>(&'a self, scope: Scope<'a>) -> BoxFuture<'a, Result<Vec<QueueReport>, Error>> {
        Box::pin(async move { Ok(self.report(scope).await?.0) })
    }

    /// The caller's queues and, if it may monitor the cluster, the timeline of the last hour with a point for
    /// now.
    pub fn overview<'a>(
        &'a self,
        caller: &'a Principal,
    ) -> BoxFuture<'a, Result<Overview<QueueSummary>, Error>> {
        Box::pin(async move {
            let (queues, timeline) = self.overview_report(caller).await?;
            Ok((summaries(queues), timeline))
        })
    }

    /// [`Self::overview`] with the signs of trouble.
    pub fn overview_report<'a>(
        &'a self,
        caller: &'a Principal,
    ) -> BoxFuture<'a, Result<Overview<QueueReport>, Error>> {
        Box::pin(async move {
            let scope = Scope {
                caller,
                kind: None,
                name: None,
            };
            let (queues, backlogs) = self.report(scope).await?;
            if caller.check(Permission::Monitor).is_err() {
                return Ok((queues, Vec::new()));
            }
            let mut readings = partition_readings(&backlogs);
            for usage in self.nodes().await {
                readings.insert(Counter::Node(usage.node), (usage.sent, usage.acknowledged));
            }
            let now = backlogs.iter().map(|(_, backlog)| backlog.now).max();
            let mut timeline = self.timeline.lock();
            // A point has no way to say that it lacks partitions.
            if !counts_are_partial() {
                timeline.record(now.unwrap_or_default(), Figures::total(&queues).depth, readings);
            }
            Ok((queues, self.history().timeline(timeline.points())))
        })
    }

    /// The consumer groups of one lane queue, without their lanes.
    pub fn groups<'a>(&'a self, queue: &'a str) -> BoxFuture<'a, Result<Vec<GroupInfo>, RequestError>> {
        Box::pin(self.lanes.groups_on(Some(queue), None, false))
    }

    /// The consumer groups of one lane queue or of all.
    pub fn group_reports<'a>(
        &'a self,
        queue: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<GroupReport>, RequestError>> {
        Box::pin(self.lanes.groups_with_unsettled(queue, None, false))
    }

    /// The message queues of every project, including those of realms.
    pub fn message_queue_reports(&self) -> BoxFuture<'_, Result<Vec<MessageQueueReport>, Error>> {
        Box::pin(async move {
            let members = self.local_members(|kind, _, _| kind != Kind::Lane);
            let queues = rows(&members);
            let counted = self.messages.counts_with_unsettled(&queues).await?;
            let mut reports = Vec::with_capacity(queues.len());
            for ((queue, member), (counts, unsettled)) in queues.into_iter().zip(members).zip(counted) {
                reports.push(MessageQueueReport {
                    queue,
                    counts,
                    unsettled,
                    is_dead_letter_queue: member.is_dead_letter_queue,
                });
            }
            Ok(reports)
        })
    }

    async fn report(&self, scope: Scope<'_>) -> Result<(Vec<QueueReport>, Backlogs), Error> {
        let members = self.members(scope).await?;
        let (figures, backlogs) = self.measure(&members, scope.kind.is_none()).await?;
        let failing = self.messages.failing_webhooks(&rows(&members)).await;
        let mut reports = BTreeMap::new();
        for (member, figures) in members.into_iter().zip(figures) {
            let policy = member
                .row
                .as_ref()
                .and_then(|row| row.settings.dead_letter.as_ref());
            let report = reports
                .entry((member.name.clone(), member.kind))
                .or_insert_with(|| QueueReport {
                    summary: QueueSummary {
                        kind: member.kind,
                        name: member.name,
                        depth: Depth::default(),
                        paused: member.paused,
                        dead_letter_queue: policy.map(|policy| policy.queue_name.clone()),
                        is_dead_letter_queue: member.is_dead_letter_queue && member.kind == Kind::Message,
                    },
                    unsettled: Unsettled::default(),
                    failing_webhooks: failing.get(&member.id).copied().unwrap_or(0),
                });
            report.summary.depth.add(figures.depth);
            report.unsettled.add(figures.unsettled);
        }
        Ok((reports.into_values().collect(), backlogs))
    }

    /// The figures of each member. With `wants_backlogs`, the backlogs are read even if no member is a lane
    /// queue.
    pub(super) async fn measure(
        &self,
        members: &[Member],
        wants_backlogs: bool,
    ) -> Result<(Vec<Figures>, Backlogs), Error> {
        let mut counted = self
            .messages
            .counts_with_unsettled(&rows(members))
            .await?
            .into_iter();
        let lane_queues: Vec<_> = members
            .iter()
            .filter(|member| member.kind == Kind::Lane)
            .collect();
        let (backlogs, unsettled) = match lane_queues[..] {
            [] if !wants_backlogs => (Vec::new(), BTreeMap::new()),
            [only] => Box::pin(self.lanes.backlogs(Some(only.id))).await?,
            _ => Box::pin(self.lanes.backlogs(None)).await?,
        };
        let figures = members.iter().map(|member| match member.kind {
            Kind::Lane => Figures {
                depth: lane_depth(member.id, &backlogs),
                unsettled: unsettled.get(&member.id).copied().unwrap_or_default(),
            },
            _ => message_figures(member, counted.next().unwrap_or_default()),
        });
        Ok((figures.collect(), backlogs))
    }
}

fn summaries(reports: Vec<QueueReport>) -> Vec<QueueSummary> {
    reports.into_iter().map(|report| report.summary).collect()
}

fn rows(members: &[Member]) -> Vec<Arc<Queue>> {
    members.iter().filter_map(|member| member.row.clone()).collect()
}

pub(super) fn partition_readings(backlogs: &Backlogs) -> Readings {
    backlogs
        .iter()
        .map(|(id, backlog)| (Counter::Partition(*id), (backlog.pushed, backlog.completed)))
        .collect()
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
            oldest_age_ms: part.oldest_age_ms(queue),
        });
    }
    depth
}

fn message_figures(member: &Member, (counts, unsettled): (QueueCounts, Unsettled)) -> Figures {
    // No other queue reports these messages as its dead letters.
    let is_of_topic = (member.row.as_ref()).is_some_and(|row| row.get(Setting::FAILED_COPIES_OF).is_some());
    if is_of_topic || member.kind == Kind::Realm && member.is_dead_letter_queue {
        return Figures {
            depth: Depth {
                dead_letters: counts.visible,
                ..Depth::default()
            },
            unsettled: Unsettled::default(),
        };
    }
    let depth = Depth {
        backlog: counts.visible + counts.delayed,
        in_flight: counts.in_flight,
        dead_letters: counts.dead_lettered,
        oldest_age_ms: counts.oldest_visible_age_ms.unwrap_or(0),
    };
    Figures { depth, unsettled }
}
