//! The public requests of a [`Node`], each handed to its owner.
//!
//! The futures are boxed so that their bodies are compiled once, here, instead of in every crate that awaits them.

use futures_util::future::BoxFuture;
use laneway_core::ids::{LaneId, LeaseId};
use laneway_core::settings::QueueRow;
use laneway_core::time::WallTime;
use laneway_replica::spans::SpanSink;
use tokio::sync::oneshot;

use super::Node;
use crate::api::*;
use crate::lanes::PopReply;
use crate::lanes::dead_letters::Audience;

impl Node {
    /// Where spans go, if this node traces.
    pub fn span_sink(&self) -> Option<&dyn SpanSink> {
        self.inner.replicas.settings.spans.as_deref()
    }

    /// Stores messages durably, in request order per lane.
    ///
    /// Durability: an item answered `Queued` or `Duplicate` is on stable storage of a quorum. Errors: when only some lanes' parts are
    /// stored, what stood in the way of the others passes, and the request can be told again (it has an id, or each item a transaction
    /// id that is remembered), the call fails as `OutcomeUnknown`: repeat it. Otherwise the items of the others are answered `Refused`,
    /// each with its reason, and the whole call fails only when no part is known to be stored. `OutcomeUnknown`, of an item or the call, means that it may be stored, and
    /// that no leader told for `leader_wait_ms`: repeat it with the same transaction ids. Cancel safety: dropping the future withdraws nothing.
    pub fn push(&self, request: PushRequest) -> BoxFuture<'_, Result<Vec<PushReply>, RequestError>> {
        Box::pin(async move {
            let _reserved = self.inner.access.quotas.admit_push(&request.items).await?;
            self.inner.lanes.push(request).await
        })
    }

    /// Claims deliverable messages, waiting for some if asked to.
    ///
    /// Durability: the lease (or, with auto-ack, the settlement) is on stable storage of a quorum. Cancel safety:
    /// dropping the future or the reply before [`PopReply::delivered`] gives the claim back, uncharged. With auto-ack the
    /// messages are settled once they are read, as the last step: only dropping the future before that gives them back.
    pub fn pop(&self, request: PopRequest) -> BoxFuture<'_, Result<PopReply, RequestError>> {
        Box::pin(self.inner.lanes.pop(request))
    }

    /// [`Node::pop`] that no longer waits once `stop_waiting` resolves: the answer is then empty. It ends the wait only; what
    /// is being claimed or settled at that time is finished and answered, as nobody else could give those messages.
    ///
    /// Durability and cancel safety as [`Node::pop`].
    pub async fn pop_until(
        &self,
        request: PopRequest,
        stop_waiting: impl Future<Output = ()>,
    ) -> Result<PopReply, RequestError> {
        fn boxed(
            node: &Node,
            request: PopRequest,
            stop: Stop,
        ) -> BoxFuture<'_, Result<PopReply, RequestError>> {
            Box::pin(node.inner.lanes.pop_until(request, stop))
        }
        with_stop(stop_waiting, |stop| boxed(self, request, stop)).await
    }

    /// Settles or fails messages; each (lane, group, lease) atomically, none affecting another.
    ///
    /// Durability: what is answered as applied is on stable storage of a quorum; a verdict against an item is an answer, not
    /// an error. Errors: when the partition of at least one (lane, group, lease) has answered, the items of the others are
    /// answered `Refused`, each with its reason; the whole call fails only when none is known to be done, or with `Invalid`
    /// for more than `ack_items_max` items, before anything is. `OutcomeUnknown`, of an item or the call, means that it may
    /// be done. A pure repeat gets the same answers. Cancel safety: dropping the future withdraws nothing.
    pub fn ack(&self, request: AckRequest) -> BoxFuture<'_, Result<Vec<AckReply>, RequestError>> {
        if self.span_sink().is_some() {
            return Box::pin(self.inner.lanes.traced_ack(request));
        }
        Box::pin(self.inner.lanes.ack(request))
    }

    /// [`Node::ack`] and a [`Node::pop`] that neither waits nor auto-acks, in one log entry where they go to one partition.
    ///
    /// Errors and durability: those of the acks. The pop takes only what this node knows to be ready, and is empty if it fails.
    #[doc(hidden)]
    pub fn ack_and_pop(
        &self,
        acks: AckRequest,
        pop: PopRequest,
    ) -> BoxFuture<'_, Result<(Vec<AckReply>, PopReply), RequestError>> {
        Box::pin(async move {
            let lanes = acks.items.iter().flat_map(|item| item.lane);
            let slots = lanes.map(LaneId::slot).collect();
            self.inner.lanes.pop_with_acks(pop, self.ack(acks), &slots).await
        })
    }

    /// Lengthens every live lease with this id; never shortens one.
    ///
    /// Durability and cancel safety as [`Node::ack`].
    pub fn extend(
        &self,
        request_id: Option<RequestId>,
        lease: LeaseId,
        lease_ms: u64,
    ) -> BoxFuture<'_, Result<ExtendReply, RequestError>> {
        Box::pin(self.inner.lanes.extend(request_id, lease, lease_ms))
    }

    /// Acknowledges and pushes all that is asked for, or nothing.
    ///
    /// Durability: what is answered as committed is on stable storage of a quorum of every partition concerned. A rollback is an
    /// answer, not an error. Errors: `OutcomeUnknown` means that it may be, or may yet come to be, carried out, and then as a
    /// whole. A repeat cannot do it twice if it acks anything under a lease or pushes anything with a transaction id. What
    /// another transaction holds is waited for, `leader_wait_ms` at most. Cancel safety: dropping the future withdraws nothing.
    pub fn transact(&self, request: TransactRequest) -> BoxFuture<'_, Result<TransactReply, RequestError>> {
        Box::pin(async move {
            let _reserved = self.inner.access.quotas.admit_push(&request.pushes).await?;
            if self.span_sink().is_some() {
                return Box::pin(self.inner.lanes.traced_transact(request)).await;
            }
            self.inner.lanes.transact(request).await
        })
    }

    /// Reads lanes, in the order asked. Waits until there is enough, a read is refused, or `stop_waiting` resolves.
    ///
    /// All that was acknowledged before the call is seen. Messages over `pop_bytes_max` together are left for the next call.
    /// Errors: `Unavailable` when a partition has no leader. Cancel safe.
    pub async fn fetch(
        &self,
        request: FetchRequest,
        stop_waiting: impl Future<Output = ()>,
    ) -> Result<Vec<Fetched>, RequestError> {
        fn boxed(
            node: &Node,
            request: FetchRequest,
            stop: Stop,
        ) -> BoxFuture<'_, Result<Vec<Fetched>, RequestError>> {
            Box::pin(node.inner.lanes.fetch(request, stop))
        }
        with_stop(stop_waiting, |stop| boxed(self, request, stop)).await
    }

    /// Sets the cursors of a group, either way. Leases on those lanes end, uncharged, and retry budgets start anew.
    ///
    /// Atomic in each partition, not over all. Errors: `NotFound` when there is no such queue or lane; `OutcomeUnknown` when some
    /// cursors may have moved: to be repeated. Cancel safety: dropping the future withdraws nothing.
    pub fn seek(&self, request: SeekRequest) -> BoxFuture<'_, Result<SeekReply, RequestError>> {
        Box::pin(self.inner.lanes.seek(request))
    }

    /// A lane queue as this node's catalog replica has it, which may lag.
    pub fn known_queue(&self, name: &str) -> Option<QueueRow> {
        self.inner.lanes.known_queue(name)
    }

    /// Creates or changes a queue. At the answer every partition has applied it.
    ///
    /// Errors: `OutcomeUnknown` when it is committed but some partition has not taken it in time; that is caught up
    /// later by itself. Idempotent. Cancel safety: dropping the future withdraws nothing.
    pub fn configure(&self, request: ConfigureRequest) -> BoxFuture<'_, Result<QueueRow, RequestError>> {
        Box::pin(async move {
            let _reserved = self.inner.access.quotas.admit_configure(&request.queue).await?;
            self.inner.lanes.configure(request).await
        })
    }

    /// Deletes a queue with all it has. At the answer every partition refuses it. True: it was there. Idempotent.
    ///
    /// Errors and cancel safety as [`Node::configure`].
    pub fn delete_queue<'a>(&'a self, queue: &'a str) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(self.inner.lanes.delete_queue(queue))
    }

    /// All consumer groups on all queues, or the group of that name, by queue name. Sums are exact; `with_lanes` also gives the
    /// lanes, up to ten thousand of each partition.
    pub fn groups<'a>(
        &'a self,
        name: Option<&'a str>,
        with_lanes: bool,
    ) -> BoxFuture<'a, Result<Vec<GroupInfo>, RequestError>> {
        Box::pin(self.inner.lanes.groups(name, with_lanes))
    }

    /// A consumer group on one queue, with up to ten thousand lanes of each partition; `None` when it is not registered there.
    pub fn group_on<'a>(
        &'a self,
        queue: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<GroupInfo>, RequestError>> {
        Box::pin(self.inner.lanes.group_on(queue, name))
    }

    /// Deletes a group on one queue, or on all: its cursors, leases and counters, and where it started. Its next pop is a first one.
    ///
    /// With `keeps_start` it stays registered and begins again where it once did. Idempotent. Errors and cancel safety as
    /// [`Node::configure`]; when it fails, some queues may be done.
    pub fn delete_group<'a>(
        &'a self,
        group: &'a str,
        queue: Option<&'a str>,
        keeps_start: bool,
    ) -> BoxFuture<'a, Result<DeletedGroup, RequestError>> {
        Box::pin(self.inner.lanes.delete_group(group, queue, keeps_start))
    }

    /// Changes where a group starts on all queues that it is on: in lanes yet to come, and when its cursors are deleted. Those
    /// that it has stay. Says how many queues there are.
    ///
    /// Idempotent. Errors and cancel safety as [`Node::configure`]; `Invalid` for a time ahead.
    pub fn set_group_start<'a>(
        &'a self,
        group: &'a str,
        at: WallTime,
    ) -> BoxFuture<'a, Result<u64, RequestError>> {
        Box::pin(self.inner.lanes.set_group_start(group, at))
    }

    /// Dead letters, newest first; fewer than asked for when their messages are over `pop_bytes_max` together.
    pub fn dead_letters(
        &self,
        filter: DeadLetterFilter,
    ) -> BoxFuture<'_, Result<Vec<DeadLetterInfo>, RequestError>> {
        Box::pin(self.inner.lanes.dead_letters(filter))
    }

    /// Moves a dead letter back to the tail of its lane, once. `None`: there is no such row.
    ///
    /// The row goes and the message comes in one entry; its new transaction id is `dlq:<row id>`.
    pub fn replay(
        &self,
        request_id: Option<RequestId>,
        which: DeadLetterRef,
    ) -> BoxFuture<'_, Result<Option<ReplayReply>, RequestError>> {
        Box::pin(self.inner.lanes.replay(request_id, which))
    }

    /// Moves a dead letter to the tail of another lane, or with another payload to that of its own. `None`: there is no such row.
    ///
    /// An edit alone is atomic. Otherwise the message is pushed under the transaction id `dlq:<row id>`, then the row is deleted: a failure in between leaves
    /// both, and a repeat finds the message by its transaction id. Errors as [`Node::push`]; the row stays then. Cancel safety:
    /// dropping the future withdraws nothing.
    pub fn replay_to(
        &self,
        which: DeadLetterRef,
        to: Destination,
    ) -> BoxFuture<'_, Result<Option<ReplayReply>, RequestError>> {
        Box::pin(self.inner.lanes.replay_with(None, which, to, Audience::AllGroups))
    }

    /// Deletes a dead letter's rows; says how many there were.
    pub fn delete_dead_letters(
        &self,
        request_id: Option<RequestId>,
        which: DeadLetterRef,
    ) -> BoxFuture<'_, Result<u64, RequestError>> {
        Box::pin(self.inner.lanes.delete_dead_letters(request_id, which))
    }

    /// Deletes the dead letters that a queue has now, those of one group if it is given; says how many. `None`: there is no
    /// such queue. What is filed meanwhile stays.
    ///
    /// Errors: with any of them some may have been deleted; a repeat deletes the rest.
    pub fn purge_dead_letters<'a>(
        &'a self,
        queue: &'a str,
        group: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Option<u64>, RequestError>> {
        Box::pin(self.inner.lanes.purge_dead_letters(queue, group))
    }

    /// All queues, with counters that are exact sums over the partitions.
    pub fn queues(&self) -> BoxFuture<'_, Result<Vec<QueueInfo>, RequestError>> {
        Box::pin(self.inner.lanes.queues())
    }

    /// Gauges of every queue, for metrics. Errors: `Unavailable` when a partition has no leader.
    pub fn queue_gauges(&self) -> BoxFuture<'_, Result<Vec<QueueMetrics>, RequestError>> {
        Box::pin(self.inner.lanes.queue_gauges())
    }

    /// One queue with its lanes; `None` when there is no such queue.
    pub fn queue<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<QueueInfo>, RequestError>> {
        Box::pin(self.inner.lanes.queue(name))
    }

    /// One message with all that is known of it; `None` when there is none with this transaction id on the lane.
    pub fn message<'a>(
        &'a self,
        lane: LaneId,
        transaction_id: &'a str,
    ) -> BoxFuture<'a, Result<Option<MessageInfo>, RequestError>> {
        Box::pin(self.inner.lanes.message(lane, transaction_id))
    }

    /// Retained messages, newest first; fewer than asked for when they are over `pop_bytes_max` together.
    pub fn messages(&self, filter: MessageFilter) -> BoxFuture<'_, Result<Vec<MessageInfo>, RequestError>> {
        Box::pin(self.inner.lanes.messages(filter))
    }

    /// Lanes of one queue, or of all, those with the most pending messages first; none when there is no such queue.
    pub fn busiest_lanes<'a>(
        &'a self,
        queue: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<BusyLane>, RequestError>> {
        Box::pin(self.inner.lanes.busiest_lanes(queue, limit))
    }

    /// One page of lanes for each listing. In order of lane ids, which is not that of their births: a lane that is born while
    /// somebody pages may be missed, and is found by a listing since the `complete_to` of the first page.
    ///
    /// Errors: `Unavailable` when a partition has no leader. Cancel safe.
    pub fn written_lanes(
        &self,
        listings: Vec<LaneListing>,
    ) -> BoxFuture<'_, Result<WrittenLanes, RequestError>> {
        Box::pin(self.inner.lanes.written_lanes(listings))
    }

    /// Keeps a trace for a week and says its id; `None` when there is no such lane.
    ///
    /// Durability as [`Node::push`]. Errors: `OutcomeUnknown`: repeated, it may be there twice. Cancel safety: dropping the
    /// future withdraws nothing.
    pub fn record_trace(&self, trace: Trace) -> BoxFuture<'_, Result<Option<u128>, RequestError>> {
        Box::pin(self.inner.lanes.record_trace(trace))
    }

    /// Traces of a message, or with a name, newest first. Of very many only the newest are looked at.
    ///
    /// Errors: `Unavailable` when the partition that has them has no leader. Cancel safe.
    pub fn traces(
        &self,
        filter: TraceFilter,
        skip: usize,
        limit: usize,
    ) -> BoxFuture<'_, Result<TracePage, RequestError>> {
        Box::pin(self.inner.lanes.traces(filter, skip, limit))
    }

    /// Names of traces, the newest first, and how many there are. Of very many traces only the newest are looked at.
    ///
    /// Errors: `Unavailable` when a partition has no leader. Cancel safe.
    pub fn trace_names(
        &self,
        skip: usize,
        limit: usize,
    ) -> BoxFuture<'_, Result<(usize, Vec<TraceName>), RequestError>> {
        Box::pin(self.inner.lanes.trace_names(skip, limit))
    }

    /// The cluster as this node and the leaders that it reaches see it. Answers without a quorum, too.
    pub fn cluster(&self) -> BoxFuture<'_, ClusterStatus> {
        Box::pin(self.inner.cluster.cluster())
    }

    /// Adds or removes a node, or moves the lead. Idempotent: what is so already is left alone.
    ///
    /// Errors: `Conflict` says why the change is refused; after any error some groups may be changed and others not: repeat it.
    pub fn change_cluster(
        &self,
        change: ClusterChange,
    ) -> BoxFuture<'_, Result<ClusterChanged, RequestError>> {
        Box::pin(self.inner.cluster.change_cluster(change))
    }

    /// Hands the lead of every group to another node that is there, so that nobody has to notice that this one stops. Returns
    /// within seconds, whatever comes of it; at once when too few others run for any of them to lead.
    pub fn hand_over(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.inner.cluster.hand_over())
    }

    /// Where the replicas are and should be, as far as the reachable nodes report it.
    pub fn placement(&self) -> BoxFuture<'_, crate::api::Placement> {
        Box::pin(self.inner.cluster.placement_with_leaderless())
    }

    /// Starts a change and returns its plan. A dry run checks and plans it, and changes nothing.
    pub fn change_placement(
        &self,
        change: crate::api::PlacementChange,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<crate::api::Placement, RequestError>> {
        Box::pin(self.inner.cluster.change_placement(change, dry_run))
    }

    /// Recovers the groups that lost their quorum with `lost_nodes`, which must be exactly the members that do not
    /// respond. Their data can never rejoin. A dry run only reports.
    ///
    /// Errors: `Conflict` says why it is rejected. After `Unavailable`, or dropping the future, call it again.
    #[doc(hidden)]
    pub fn recover_cluster<'a>(
        &'a self,
        lost_nodes: &'a [u16],
        dry_run: bool,
    ) -> BoxFuture<'a, Result<crate::cluster::recovery::RecoveryReport, RequestError>> {
        Box::pin(self.inner.cluster.recover(lost_nodes, dry_run))
    }

    /// Whether the cluster file of this node lists `node`.
    #[must_use]
    pub fn knows_node(&self, node: u16) -> bool {
        self.inner.cluster.knows_node(node)
    }
}

/// Resolves when a long poll should stop waiting.
pub(super) type Stop = BoxFuture<'static, ()>;

/// Runs a long poll to its end, and relays `stop` to it. The relay lets `stop` be any future, `Send` or not.
pub(super) async fn with_stop<'a, T>(
    stop: impl Future<Output = ()>,
    start: impl FnOnce(Stop) -> BoxFuture<'a, T>,
) -> T {
    let (parks, parked) = oneshot::channel::<()>();
    let (relay, stopped) = oneshot::channel::<()>();
    let mut request = start(Box::pin(async move {
        let _ = parks.send(());
        let _ = stopped.await;
    }));
    // `stop` is first polled when the request begins to wait.
    let stop = async {
        if parked.await.is_ok() {
            stop.await;
        }
    };
    tokio::select! {
        biased;
        response = &mut request => return response,
        () = stop => drop(relay),
    }
    request.await
}
