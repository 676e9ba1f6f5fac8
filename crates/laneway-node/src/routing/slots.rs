//! Sends requests by the slot table, and routes them again when a split has changed it.
//!
//! A request carries the table version of its [`Route`], and a partition that was split since rejects it. The
//! gateway then waits for the next table and routes again.

use futures_util::future::{BoxFuture, try_join_all};
use laneway_core::ids::{PartitionId, SLOTS, Slot};
use laneway_replica::Replicas;
use laneway_replica::caller::WhoseOutcome;
use serde::{Deserialize, Serialize};

use super::call::{AnyAnswer, Call, TypedCall, downcast};
use super::fanout::batched;
use super::join::join_all;
use super::{AtLeader, Route, RouteError, RouteTable, Router, Target};
use crate::api::{ErrorClass, RequestError};

type Ask<'a> = dyn Fn(Route) -> BoxFuture<'a, Result<AnyAnswer, RouteError>> + Send + Sync + 'a;

impl Router {
    /// The newest slot table that this node has. Work that spans slots must take all its routes from one
    /// table.
    pub(crate) fn slots(&self) -> RouteTable {
        RouteTable(self.replicas.catalog.slots())
    }

    /// Sends `request` to the leader of the partition that owns `slot`, and follows the slot through splits.
    ///
    /// Errors and cancel safety: as [`Self::at_group`].
    pub(crate) async fn at_slot<R: AtLeader>(
        &self,
        slot: Slot,
        request: R,
    ) -> Result<R::Answer, RequestError> {
        let mut call = TypedCall::new(self, &*self.replicas, request);
        self.send_to_slot(slot, &mut call).await?;
        Ok(call.take_answer())
    }

    async fn send_to_slot(&self, slot: Slot, call: &mut dyn Call) -> Result<(), RequestError> {
        // Every push comes through here. `routed` would box the work and clone the request.
        loop {
            let target = Target::Route(self.slots().route(slot));
            let Err(error) = self.send(self.leader_deadline(), target, call).await else {
                return Ok(());
            };
            if !self.await_new_route(&error).await {
                return Err(error.into_error());
            }
        }
    }

    /// Sends `request` to the leaders of all partitions at once. The responses are in partition order; the
    /// first error ends it.
    ///
    /// In a [partial read](super::partial), partitions that are down give no response.
    pub(crate) async fn ask_all<R: AtLeader>(&self, request: R) -> Result<Vec<R::Answer>, RequestError> {
        let ask: Box<Ask<'_>> = Box::new(move |route| {
            let call = self.at_route(route, request.clone());
            Box::pin(async move { Ok(Box::new(call.await?) as AnyAnswer) })
        });
        let answers = self.ask_each(R::WRITES, ask).await?;
        Ok(answers.into_iter().map(downcast).collect())
    }

    /// The part of [`Self::ask_all`] that is the same for every verb.
    fn ask_each<'a>(
        &'a self,
        writes: bool,
        ask: Box<Ask<'a>>,
    ) -> BoxFuture<'a, Result<Vec<AnyAnswer>, RequestError>> {
        Box::pin(async move {
            if !writes && super::partial::is_allowed() {
                return Box::pin(self.read_available(&ask)).await;
            }
            self.routed(|table| batched(try_join_all(table.routes().map(&ask))))
                .await
        })
    }

    /// Runs `work` with the newest table, and again with the next one if a route was outdated.
    ///
    /// All of `work` is repeated, so the requests that succeeded before the outdated one must be safe to
    /// repeat.
    pub(crate) async fn routed<T, F>(&self, work: impl Fn(RouteTable) -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RouteError>>,
    {
        loop {
            let error = match Box::pin(work(self.slots())).await {
                Ok(output) => return Ok(output),
                Err(error) => error,
            };
            // Any other class means that an earlier attempt may have taken effect.
            if error.error().class != ErrorClass::Unavailable || !self.await_new_route(&error).await {
                return Err(error.into_error());
            }
        }
    }

    /// Runs `work` for all partitions at once, so that it covers each slot exactly once. Where a route is
    /// outdated, `work` runs again for the partitions that have those slots now. The results are in no
    /// particular order.
    pub(crate) async fn on_each_partition<T: Send, F>(
        &self,
        work: impl Fn(Route) -> F,
    ) -> Vec<Result<T, RequestError>>
    where
        F: Future<Output = Result<T, RouteError>> + Send,
    {
        let mut table = self.slots();
        let (mut pending, mut results): (Vec<_>, _) = (table.routes().collect(), Vec::new());
        while !pending.is_empty() {
            let calls: Vec<_> = pending
                .iter()
                .map(|route| self.unless_rerouted(work(*route)))
                .collect();
            let mut split = Vec::new();
            for (result, route) in batched(join_all(calls)).await.into_iter().zip(pending) {
                match result {
                    Some(result) => results.push(result),
                    None => split.push(route.partition()),
                }
            }
            let count = std::mem::replace(&mut table, self.slots()).count();
            pending = table
                .routes()
                .filter(|route| split.contains(&table.predecessor(route.partition(), count)))
                .collect();
        }
        results
    }

    /// The result of `call`, or `None` if its route was outdated and a newer table has arrived.
    async fn unless_rerouted<T>(
        &self,
        call: impl Future<Output = Result<T, RouteError>>,
    ) -> Option<Result<T, RequestError>> {
        match call.await {
            Ok(output) => Some(Ok(output)),
            Err(error) if self.await_new_route(&error).await => None,
            Err(error) => Some(Err(error.into_error())),
        }
    }

    /// Waits for a newer table if `error` is an outdated route. Returns whether one has arrived to route the
    /// request again.
    pub(crate) async fn await_new_route<E>(&self, error: &RouteError<E>) -> bool {
        match error.outdated_version() {
            // Boxed: this is rare, and would enlarge the future of every request.
            Some(version) => Box::pin(self.await_table_beyond(version)).await,
            None => false,
        }
    }

    /// Brings the table up to date if it lacks the partition that a client's id names. Another node may know
    /// it already.
    pub(crate) async fn discover(&self, id: PartitionId) -> Result<(), RequestError> {
        let is_new = (self.replicas.partition_count()..SLOTS).contains(&id.0)
            && Box::pin(self.at_group(PartitionId::CATALOG, PartitionCount)).await? > id.0;
        if is_new && !self.await_table_beyond(id.0).await {
            return Err(self.replicas.catalog.not_taken_up());
        }
        Ok(())
    }

    /// Waits up to `leader_wait_ms` for a table of more than `count` partitions, and returns whether it has
    /// arrived.
    pub(crate) async fn await_table_beyond(&self, count: u16) -> bool {
        tokio::time::timeout_at(self.leader_deadline(), self.replicas.catalog.grown_beyond(count))
            .await
            .is_ok()
    }
}

/// Asks for the newest committed partition count.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionCount;

impl AtLeader for PartitionCount {
    const WRITES: bool = false;
    type Answer = u16;

    async fn run(self, replicas: &Replicas, _: PartitionId) -> Result<u16, RequestError> {
        replicas.catalog.read_index().await?;
        Ok(replicas.partition_count())
    }
}
