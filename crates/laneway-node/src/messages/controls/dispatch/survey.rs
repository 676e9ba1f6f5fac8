//! A dispatcher's *survey*: it asks the partitions what they hold of the queue.
//!
//! This can happen for every receive, so one [`SurveyNode`] covers all partitions that a node leads, and
//! skips the actors of those without messages. A partition that it leaves out gets its own [`Survey`].

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join;
use laneway_core::ids::{CatalogVersion, PartitionId, QueueId};
use laneway_core::messages::Operation;
use laneway_core::messages::controls::{ControlOp, FencingToken};
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::partition::PartitionHandle;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::ledger::{Question, Status};
use super::scope::Scope;
use super::{Dispatcher, SURVEY_TIMEOUT};
use crate::api::RequestError;
use crate::messages::leader::Leader;
use crate::messages::{Error, Messages, Queue};
use crate::routing::fanout::batched;
use crate::routing::join::join_all;
use crate::routing::{AtLeader, AtNode, Route, RouteTable};

/// A partition that takes longer is left out of its node's response.
const PARTITION_TIMEOUT: Duration = Duration::from_millis(200);

/// After this long, a node's partitions are asked one by one, which notices a change of leader.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_millis(400);

/// A partition reports when this many of its next messages were stored.
const STAMPS_MAX: usize = 16;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    status: Status,
    /// Oldest first. Empty if the partition's lanes take turns instead.
    stamps: Vec<WallTime>,
}

/// Surveys partitions that one node leads. The response has an `Option<Report>` for each.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SurveyNode {
    queue: QueueId,
    version: CatalogVersion,
    /// The partition count of the dispatcher's slot table.
    routed_by: u16,
    /// The dispatcher wants to hear of sends with a higher priority.
    notify_above: Option<u8>,
    /// Limits need a quorum's confirmation: an old leader could report too few messages in flight, or hide a
    /// later dispatcher.
    linearizable: bool,
    parts: Vec<Part>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Part {
    partition: PartitionId,
    fence: Option<FencingToken>,
    /// The report must reflect this entry. The dispatcher's replica may have applied it before the leader,
    /// and woken a long poll for it.
    index_min: u64,
}

impl Messages {
    /// Surveys the scope. If there is none, or it does not suffice, it drops it and surveys all partitions.
    pub(super) async fn survey_among(
        &self,
        dispatcher: &Dispatcher,
        queue: &Queue,
        table: &RouteTable,
        scope: &mut Option<Scope>,
    ) -> Result<(), Error> {
        // The partitions that are not asked could show a later dispatcher, which would spend the rate too.
        let needs_claim = queue.limit().rate.is_some();
        let may_limit = dispatcher.with_ledger(|ledger| !ledger.misses_partition())
            && (!needs_claim || self.router.why_unavailable(PartitionId::CATALOG).is_none());
        if let Some(scope) = scope.as_ref().filter(|_| may_limit) {
            let questions = dispatcher.with_ledger(|ledger| ledger.begin_survey_of(scope));
            let asked = self.ask_partitions(dispatcher, queue, table, questions, None);
            if !needs_claim {
                asked.await;
                return Ok(());
            }
            let surveyed = dispatcher.with_ledger(|ledger| ledger.surveyed.take());
            let claim = timeout(NODE_TIMEOUT, self.confirm_claim(dispatcher, queue.queue_id()));
            if let (_, Ok(Ok(()))) = join(asked, Box::pin(claim)).await {
                dispatcher.with_ledger(|ledger| ledger.surveyed = surveyed);
                return Ok(());
            }
        }
        *scope = None;
        self.survey(dispatcher, queue, table).await.map(drop)
    }

    /// Returns how many partitions responded. The caller has the turn, so the ledger stays the same one.
    pub(super) async fn survey(
        &self,
        dispatcher: &Dispatcher,
        queue: &Queue,
        table: &RouteTable,
    ) -> Result<usize, Error> {
        if queue.limit().is_set() && !dispatcher.with_ledger(|ledger| ledger.is_claimed) {
            Box::pin(self.claim_shares(dispatcher, queue.queue_id(), table)).await?;
        }
        // The messages of the last survey's top priority may be gone, so any priority can be news.
        let notify_above = dispatcher
            .with_ledger(|ledger| ledger.top_priority())
            .and(Some(0));
        let questions = dispatcher.with_ledger(|ledger| ledger.begin_survey(Instant::now()));
        let responses = self
            .ask_partitions(dispatcher, queue, table, questions, notify_above)
            .await;
        // Shares bound what two dispatchers put in flight, but each would spend the whole rate.
        if queue.limit().rate.is_some() && responses < table.routes().len() {
            let surveyed = dispatcher.with_ledger(|ledger| ledger.surveyed.take());
            Box::pin(self.confirm_claim(dispatcher, queue.queue_id())).await?;
            dispatcher.with_ledger(|ledger| ledger.surveyed = surveyed);
        }
        Ok(responses)
    }

    /// Returns how many responded.
    async fn ask_partitions(
        &self,
        dispatcher: &Dispatcher,
        queue: &Queue,
        table: &RouteTable,
        questions: Vec<Question>,
        notify_above: Option<u8>,
    ) -> usize {
        let routes: Vec<_> = table.routes().collect();
        let asked: Vec<_> = questions.iter().map(|question| question.partition).collect();
        let mut by_leader: BTreeMap<u16, Vec<_>> = BTreeMap::new();
        for question in questions {
            let route = routes[usize::from(question.partition.0)];
            if let Some(node) = self.router.leader_of(route.partition()) {
                by_leader.entry(node).or_default().push((route, question));
            }
        }
        let mut calls = Vec::new();
        for (node, questions) in by_leader {
            let parts = questions.iter().map(|(_, question)| Part {
                partition: question.partition,
                fence: question.fence,
                index_min: self
                    .replicas
                    .partition(question.partition)
                    .map_or(0, |it| published_index(it)),
            });
            let request = SurveyNode {
                queue: queue.queue_id(),
                version: queue.version,
                routed_by: table.count(),
                notify_above,
                linearizable: queue.limit().is_set(),
                parts: parts.collect(),
            };
            calls.push(self.survey_node(dispatcher, node, request, questions));
        }
        let responses = join_all(calls).await.into_iter().sum();
        self.record_outages(dispatcher, queue, &asked);
        responses
    }

    /// Returns how many of the node's partitions responded.
    async fn survey_node(
        &self,
        dispatcher: &Dispatcher,
        node: u16,
        request: SurveyNode,
        questions: Vec<(Route, Question)>,
    ) -> usize {
        let mut reports = self
            .ask_node(node, &request)
            .await
            .unwrap_or_default()
            .into_iter();
        let mut responses = 0;
        let mut left_out = Vec::new();
        dispatcher.with_ledger(|ledger| {
            let now = Instant::now();
            for (route, question) in questions {
                if let Some(Report { status, stamps }) = reports.next().flatten() {
                    ledger.report(question, status, now);
                    ledger.report_stamps(question.partition, stamps);
                    responses += 1;
                } else {
                    left_out.push((route, question));
                }
            }
        });
        left_out.retain(|(route, _)| self.router.why_unavailable(route.partition()).is_none());
        let mut calls = Vec::new();
        for (route, question) in left_out {
            let call = self
                .router
                .at_route_by(Instant::now(), route, request.survey(question.fence));
            calls.push(async move {
                let Ok(Ok(status)) = timeout(SURVEY_TIMEOUT, call).await else {
                    return 0;
                };
                dispatcher.with_ledger(|ledger| ledger.report(question, status, Instant::now()));
                1
            });
        }
        responses + batched(join_all(calls)).await.into_iter().sum::<usize>()
    }

    async fn ask_node(&self, node: u16, request: &SurveyNode) -> Option<Vec<Option<Report>>> {
        let router = &self.router;
        if router.outsider_refusal().is_some() {
            return None;
        }
        if node == router.local.identity().node {
            return Some(self.survey_here(request).await);
        }
        if !router.liveness.answers(node) {
            return None;
        }
        router.ask_node(node, NODE_TIMEOUT, request).await.ok()
    }

    async fn survey_here(&self, request: &SurveyNode) -> Vec<Option<Report>> {
        let replicas = &*self.replicas;
        let mut reports = Vec::new();
        reports.resize_with(request.parts.len(), || None);
        let mut reads = Vec::new();
        for (&part, report) in request.parts.iter().zip(&mut reports) {
            let partition = replicas.partition(part.partition);
            let Some(partition) = partition.filter(|it| it.serving.load(Ordering::Acquire)) else {
                continue;
            };
            let linearizable = request.linearizable || published_index(partition) < part.index_min;
            if !linearizable {
                // A split may have moved the messages to a partition that the dispatcher does not know yet.
                let read = || std::future::ready(Ok(vacant(partition, request.queue)));
                let read = replicas.fenced(part.partition, request.routed_by, false, read);
                *report = read.await.ok().flatten();
            }
            if report.is_none() && self.router.serves(part.partition) {
                reads.push(async move {
                    let read = || {
                        request
                            .survey(part.fence)
                            .read(replicas, part.partition, linearizable)
                    };
                    let read = replicas.fenced(part.partition, request.routed_by, false, read);
                    *report = timeout(PARTITION_TIMEOUT, read).await.ok().and_then(Result::ok);
                });
            }
        }
        join_all(reads).await;
        reports
    }
}

impl SurveyNode {
    fn survey(&self, fence: Option<FencingToken>) -> Survey {
        Survey {
            queue: self.queue,
            version: self.version,
            fence,
        }
    }
}

/// The last entry whose messages the replica has announced.
fn published_index(partition: &PartitionHandle) -> u64 {
    partition.occupancy.idle(&[], 0).map_or(0, |at| at.position.index)
}

/// The report of a partition that has nothing of the queue.
fn vacant(partition: &PartitionHandle, queue: QueueId) -> Option<Report> {
    let status = Status {
        fence: partition.occupancy.vacant(queue)?,
        ..Status::default()
    };
    Some(Report {
        status,
        stamps: Vec::new(),
    })
}

/// Asks a partition what it holds, after raising its fence if one is given. It is safe to repeat.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Survey {
    queue: QueueId,
    version: CatalogVersion,
    fence: Option<FencingToken>,
}

impl AtLeader for Survey {
    const WRITES: bool = false;
    type Answer = Status;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Status, RequestError> {
        Ok(self.read(replicas, group, true).await?.status)
    }
}

impl Survey {
    async fn read(
        self,
        replicas: &Replicas,
        group: PartitionId,
        linearizable: bool,
    ) -> Result<Report, RequestError> {
        let queue = self.queue;
        let leader = Leader::at_version(replicas, group, self.version).await?;
        if let Some(token) = self.fence {
            Box::pin(leader.run(queue, Operation::Control(ControlOp::Fence(token)))).await?;
        }
        if linearizable {
            leader.partition.read_index().await?;
        }
        if let Some(report) = vacant(leader.partition, queue) {
            return Ok(report);
        }
        let report = leader.partition.look(move |running| {
            let tables = running.machine.messages();
            let (state, counts) = (tables.control_state(queue), tables.counts(queue));
            let oldest = running.oldest_messages(queue, STAMPS_MAX).unwrap_or_default();
            Report {
                status: Status {
                    fence: state.fence,
                    in_flight: counts.in_flight,
                    visible: counts.visible,
                    top_priority: running.top_priority(queue),
                    debt_us: state.busy_until.0.saturating_sub(running.now().lease.0),
                },
                stamps: oldest.into_iter().map(|(stamp, _)| stamp).collect(),
            }
        });
        report.await
    }
}

impl AtNode for SurveyNode {
    type Host = Messages;
    type Answer = Vec<Option<Report>>;

    async fn run(self, messages: &Messages, from: u16) -> Result<Self::Answer, String> {
        if let Some(priority) = self.notify_above {
            messages.dispatcher(self.queue).listeners.add(from, priority);
        }
        Ok(messages.survey_here(&self).await)
    }
}
