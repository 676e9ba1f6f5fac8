//! Runs a transaction at its gateway: validates it, and makes attempts until it commits, is rolled back or
//! runs out of time.

use laneway_core::ids::{BundleId, PartitionId};
use laneway_core::reply::{AckedItem, Refusal};

use super::commit::TwoPhaseCommit;
use super::plan::{
    PartReply, Parts, Plan, Queues, divide, group_request, is_transient, merge_replies, only_route_of,
    rollback, spans_partitions,
};
use super::request::{Aborted, Committed, StateRequest, Transacted};
use super::{AttemptError, Transactions};
use crate::api::{QUEUE_MODE_GROUP, RequestError, Rollback, TransactOutcome, TransactReply, TransactRequest};
use crate::lanes::push::{self, LanePart};
use crate::messages::transaction::{MessageError, MessageOp, MessagePlan};
use crate::routing::{RetryDeadline, Route, RouteError, RouteTable, refused, unexpected};

impl Transactions {
    /// [`Self::transact`], which also records a span for each message that it dead-letters.
    pub(crate) async fn traced_transact(
        &self,
        request: TransactRequest,
    ) -> Result<TransactReply, RequestError> {
        let acks = request.acks.clone();
        let reply = Box::pin(self.transact(request)).await?;
        if let TransactOutcome::Committed { acks: results, .. } = &reply.outcome {
            self.lanes
                .trace_dead_letters(&acks, |at| results[at] == AckedItem::DeadLettered)
                .await;
        }
        Ok(reply)
    }

    /// Applies all acks and pushes of the request, or none.
    pub(crate) async fn transact(&self, request: TransactRequest) -> Result<TransactReply, RequestError> {
        let Transacted { id, outcome } = self
            .transact_with_state(&request, &StateRequest::default())
            .await?;
        let outcome = match outcome {
            Ok(Committed { acks, pushes, .. }) => TransactOutcome::Committed { acks, pushes },
            Err(Aborted::Lanes(rollback)) => TransactOutcome::RolledBack(rollback),
            Err(other) => return Err(unexpected(&other)),
        };
        Ok(TransactReply { id, outcome })
    }

    /// [`Self::transact`], together with operations on the state store.
    pub(crate) async fn transact_with_state(
        &self,
        request: &TransactRequest,
        state: &StateRequest,
    ) -> Result<Transacted, RequestError> {
        self.lanes.check_ack_items(request.acks.len())?;
        for item in &request.pushes {
            self.lanes
                .check_names(&item.queue, &[&item.lane, QUEUE_MODE_GROUP])?;
            self.lanes.check_transaction_id(&item.transaction_id)?;
        }
        let sends = !request.pushes.is_empty() || state.messages.iter().any(MessageOp::is_send);
        if sends && request.acks.is_empty() && !state.has_acks() {
            self.lanes.router.check_gateway_disk()?;
        }
        // A lease may come from a partition that was split off so recently that this node does not know it.
        let newest = request
            .leases
            .iter()
            .flatten()
            .map(|lease| lease.partition())
            .filter(|id| *id != PartitionId::CATALOG)
            .max();
        if let Some(partition) = newest {
            self.lanes.router.discover(partition).await?;
        }
        self.lanes
            .router
            .routed(|table| self.transact_routed(table, request, state))
            .await
    }

    /// Makes attempts with one slot table. Each has a new id, because partitions remember how an id ended.
    async fn transact_routed(
        &self,
        table: RouteTable,
        request: &TransactRequest,
        state: &StateRequest,
    ) -> Result<Transacted, RouteError> {
        let mut id = self.new_transaction_id();
        let aborted = |id, why| Transacted {
            id,
            outcome: Err(why),
        };
        let rolled_back = |id, rollback| aborted(id, Aborted::Lanes(rollback));
        let mut plan = match group_request(request, state) {
            Ok(plan) => plan,
            Err(rollback) => return Ok(rolled_back(id, rollback)),
        };
        push::check_bytes(plan.pushes.iter().map(LanePart::bytes).sum())?;
        let mut retry = RetryDeadline::new(&self.lanes.replicas.limits);
        let mut lease_routes = Vec::new();
        let mut leases_are_routed = false;
        loop {
            if !leases_are_routed {
                lease_routes = match self.route_leases(&table, &plan).await? {
                    Ok(lease_routes) => lease_routes,
                    Err(place) => return Ok(rolled_back(id, Rollback::Lease { place })),
                };
            }
            match self.plan_messages(&table, &mut plan).await {
                Ok(()) => {}
                Err(MessageError::RolledBack(index, why)) => {
                    return Ok(aborted(id, Aborted::Message(index, why)));
                }
                Err(MessageError::Failed(error)) => return Err(error.into()),
            }
            // Groups and queues are created after all checks, so that a refused request creates none.
            for (queue, group, start) in &state.groups {
                Box::pin(self.lanes.ensure_group(queue, group, *start)).await?;
            }
            let queues = self.lanes.queues_for_push(&request.pushes).await?;
            let parts = divide(&table, &plan, &lease_routes, &queues);
            let (part, refusal) = match self.attempt(id, &plan, &queues, &parts).await {
                Ok(replies) => {
                    let outcome = Ok(merge_replies(&plan, &parts, replies));
                    return Ok(Transacted { id, outcome });
                }
                Err(AttemptError::State(why)) => return Ok(aborted(id, why)),
                Err(AttemptError::Failed(error)) => return Err(error),
                // It is retried like a conflict with another transaction.
                Err(AttemptError::Aborted) => (None, Refusal::BundlePending),
                Err(AttemptError::Refused(route, refusal)) => (parts.get(&route), refusal),
            };
            match part.and_then(|part| rollback(&plan, part, refusal)) {
                // The lease may still be live in another partition, so the retry looks it up again.
                Some(Rollback::Lease { place }) if spans_partitions(&table, request, place) => {}
                Some(rollback) => return Ok(rolled_back(id, rollback)),
                None => {}
            }
            if !is_transient(refusal) || !retry.wait().await {
                return Err(refused(refusal).into());
            }
            plan.in_order |= refusal == Refusal::BundlePending && !state.is_empty();
            leases_are_routed = !matches!(refusal, Refusal::BundleLeaseEnded { .. });
            if refusal == Refusal::QueueGone {
                // The queue was deleted meanwhile, and a push creates it again.
                self.lanes.router.catalog_up_to_date().await?;
            }
            id = self.new_transaction_id();
        }
    }

    async fn plan_messages(&self, table: &RouteTable, plan: &mut Plan<'_>) -> Result<(), MessageError> {
        if !plan.state.messages.is_empty() {
            // The last attempt's plan must give up its room in the quotas first.
            plan.messages = MessagePlan::default();
            plan.messages = Box::pin(self.messages.plan(table, &plan.state.messages)).await?;
        }
        Ok(())
    }

    /// For each required lease, the route to the partition that will check and hold it. The inner error is
    /// the index of a lease that has ended.
    ///
    /// A lease that spans partitions is looked up. If an ack uses it, it needs no route, because it is
    /// checked with that ack.
    async fn route_leases(
        &self,
        table: &RouteTable,
        plan: &Plan<'_>,
    ) -> Result<Result<Vec<Option<Route>>, usize>, RouteError> {
        let mut lease_routes = Vec::with_capacity(plan.request.leases.len());
        for (index, lease) in plan.request.leases.iter().enumerate() {
            let Ok(lease) = *lease else { return Ok(Err(index)) };
            let is_acked = || plan.acks.iter().any(|target| target.lease == Some(lease));
            lease_routes.push(match only_route_of(table, lease) {
                Some(route) => Some(route),
                None if is_acked() => None,
                None => match self.lanes.find_live_lease(table, lease).await? {
                    Some(route) => Some(route),
                    None => return Ok(Err(index)),
                },
            });
        }
        Ok(Ok(lease_routes))
    }

    /// Runs the transaction once. Returns one result per part, in the order of `parts`.
    async fn attempt(
        &self,
        id: BundleId,
        plan: &Plan<'_>,
        queues: &Queues,
        parts: &Parts,
    ) -> Result<Vec<PartReply>, AttemptError> {
        let Some((&route, part)) = parts.first_key_value() else {
            return Ok(Vec::new());
        };
        if parts.len() == 1 {
            return Ok(vec![self.submit_part(route, plan, part, queues, None).await?]);
        }
        TwoPhaseCommit::new(self, id, parts).run(plan, queues).await
    }
}
