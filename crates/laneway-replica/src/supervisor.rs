//! Supervises a node's replicas: an actor that panics is reopened from disk, and the others keep running.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use ractor::rpc::CallResult;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, RpcReplyPort, SupervisionEvent};

use crate::catalog::CatalogHandle;
use crate::driver::{Common, Handle, SNAPSHOT_INSTALLED, Start, recover};
use crate::partition::{OpenError, PartitionHandle};
use crate::replica::ReplicaContext;

/// Longest wait for actors to end at a stop.
pub(crate) const ACTOR_STOP_WAIT: Duration = Duration::from_secs(5);

/// Panics at one applied index after which the replica stays down.
const PANICS_AT_ONE_INDEX_MAX: u32 = 3;

/// Pause before a restart; doubles with each panic at one index.
const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// Pause after a replica could not be loaded; doubles with each failure in a row.
const RELOAD_PAUSE: Duration = Duration::from_millis(500);

const RELOAD_PAUSE_MAX: Duration = Duration::from_secs(30);

/// A partition or the catalog, with what it takes to open it again.
#[derive(Clone, Debug)]
pub(crate) enum AnyReplica {
    Partition(Arc<PartitionHandle>, ReplicaContext),
    Catalog(Arc<CatalogHandle>, ReplicaContext),
}

impl AnyReplica {
    pub(crate) fn id(&self) -> PartitionId {
        self.handle().id
    }

    pub(crate) fn handle(&self) -> Common<'_> {
        match self {
            Self::Partition(handle, _) => handle.common(),
            Self::Catalog(handle, _) => handle.common(),
        }
    }

    pub(crate) fn context(&self) -> &ReplicaContext {
        let (Self::Partition(_, context) | Self::Catalog(_, context)) = self;
        context
    }

    async fn recover(&self, supervisor: &ActorRef<SupervisorMsg>) -> Result<Start, OpenError> {
        match self {
            Self::Partition(handle, context) => recover(handle, context, supervisor.get_cell()).await,
            Self::Catalog(handle, context) => recover(handle, context, supervisor.get_cell()).await,
        }
    }
}

pub(crate) enum SupervisorMsg {
    /// Watch this actor.
    Started(ActorId, AnyReplica),
    /// Reopen this replica now. The number counts the attempts that have failed in a row.
    Restart(AnyReplica, u32),
    /// Stop watching a replica, so that the caller can close it. The reply is false unless it is fully open.
    Release(AnyReplica, RpcReplyPort<bool>),
    /// The node is shutting down, so restart nothing. The reply confirms it.
    Stopping(RpcReplyPort<()>),
}

/// Tells the supervisor of a shutdown, and waits for its reply. Supervision events overtake messages, so
/// without waiting it would take the first actors that stop for failures.
pub(crate) async fn announce_shutdown(supervisor: &ActorRef<SupervisorMsg>) {
    let notified = supervisor.call(SupervisorMsg::Stopping, Some(ACTOR_STOP_WAIT));
    if let Ok(CallResult::Timeout) = notified.await {
        tracing::warn!("timed out notifying the supervisor of the shutdown");
    }
}

pub(crate) struct NodeSupervisor;

#[derive(Default)]
pub(crate) struct SupervisorState {
    replicas: HashMap<ActorId, AnyReplica>,
    /// The stop reasons of actors whose `Started` is still queued: supervision events overtake messages.
    ended_early: HashMap<ActorId, String>,
    /// The applied index of each replica's last panic, and the number of panics in a row there.
    panics: HashMap<PartitionId, (u64, u32)>,
    /// Actors that are being closed on purpose.
    released: HashSet<ActorId>,
    stopping: bool,
}

impl Actor for NodeSupervisor {
    type Msg = SupervisorMsg;
    type State = SupervisorState;
    type Arguments = ();

    async fn pre_start(
        &self,
        _: ActorRef<SupervisorMsg>,
        (): (),
    ) -> Result<SupervisorState, ActorProcessingErr> {
        Ok(SupervisorState::default())
    }

    async fn handle(
        &self,
        myself: ActorRef<SupervisorMsg>,
        message: SupervisorMsg,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            SupervisorMsg::Started(actor, replica) => {
                state.replicas.insert(actor, replica);
                if let Some(reason) = state.ended_early.remove(&actor) {
                    state.ended(&myself, actor, &reason);
                }
            }
            SupervisorMsg::Restart(replica, failures) if !state.stopping => {
                tokio::spawn(restart(myself, replica, failures));
            }
            SupervisorMsg::Restart(..) => {}
            SupervisorMsg::Release(replica, reply) => {
                let link = replica.handle().link;
                let actor = link.group().and_then(|_| link.actor());
                let actor = actor.map(|actor| actor.get_id());
                let released = actor.filter(|actor| state.replicas.remove(actor).is_some());
                state.released.extend(released);
                drop(reply.send(released.is_some()));
            }
            SupervisorMsg::Stopping(known) => {
                state.stopping = true;
                drop(known.send(()));
            }
        }
        Ok(())
    }

    /// The default would stop the supervisor itself when a child ends.
    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<SupervisorMsg>,
        event: SupervisionEvent,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorFailed(actor, error) => {
                state.ended(&myself, actor.get_id(), &error.to_string());
            }
            SupervisionEvent::ActorTerminated(actor, _, reason) => {
                let reason = reason.unwrap_or_else(|| "it stopped".to_owned());
                state.ended(&myself, actor.get_id(), &reason);
            }
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => {}
        }
        Ok(())
    }
}

impl SupervisorState {
    fn ended(&mut self, myself: &ActorRef<SupervisorMsg>, actor: ActorId, reason: &str) {
        let Some(replica) = self.replicas.remove(&actor) else {
            if !self.released.remove(&actor) {
                self.ended_early.insert(actor, reason.to_owned());
            }
            return;
        };
        if self.stopping {
            shut_down_group(replica.handle().detach(None));
            return;
        }
        if reason == SNAPSHOT_INSTALLED {
            tracing::info!(partition = %replica.id(), "partition opens on a snapshot");
            restart_after(Duration::ZERO, myself.clone(), replica);
            return;
        }
        let index = replica.handle().applied_index.load(Ordering::Acquire);
        let (at, panics) = self.panics.entry(replica.id()).or_insert((index, 0));
        if *at != index {
            (*at, *panics) = (index, 0);
        }
        *panics += 1;
        let (partition, panics) = (replica.id(), *panics);
        tracing::error!(%partition, index, panics, error = reason, "partition actor ended");
        if panics >= PANICS_AT_ONE_INDEX_MAX {
            let why = format!("its actor ended {panics} times at index {index}: {reason}");
            tracing::error!(%partition, index, "partition stays down");
            shut_down_group(replica.handle().detach(Some(why)));
            return;
        }
        let pause = RESTART_PAUSE * 2u32.saturating_pow(panics - 1);
        restart_after(pause, myself.clone(), replica);
    }
}

/// Reopens a replica once its old Raft group has shut down and no longer uses the log.
fn restart_after(pause: Duration, supervisor: ActorRef<SupervisorMsg>, replica: AnyReplica) {
    let group = replica.handle().detach(None);
    tokio::spawn(async move {
        if let Some(group) = group {
            group.shutdown().await;
        }
        tokio::time::sleep(pause).await;
        drop(supervisor.cast(SupervisorMsg::Restart(replica, 0)));
    });
}

/// Shuts down a Raft group whose actor has ended.
fn shut_down_group(group: Option<laneway_raft::Group>) {
    if let Some(group) = group {
        tokio::spawn(async move { group.shutdown().await });
    }
}

async fn restart(supervisor: ActorRef<SupervisorMsg>, replica: AnyReplica, failures: u32) {
    let partition = replica.id();
    if failures == 0 {
        tracing::info!(%partition, "partition restarts from disk");
    }
    let recovered = match replica.recover(&supervisor).await {
        Ok(recovered) => recovered,
        // Keep retrying, because the cause may pass, as with a full disk.
        Err(error) => {
            if failures == 0 {
                tracing::error!(%partition, %error, "partition failed to restart, will retry");
            }
            replica.handle().detach(Some(error.to_string()));
            let pause = RELOAD_PAUSE * 2u32.saturating_pow(failures);
            tokio::time::sleep(pause.min(RELOAD_PAUSE_MAX)).await;
            drop(supervisor.cast(SupervisorMsg::Restart(replica, failures.saturating_add(1))));
            return;
        }
    };
    if let Err(error) = run(&supervisor, replica.clone(), recovered).await {
        tracing::error!(%partition, %error, "partition failed to restart");
        replica.handle().detach(Some(error.to_string()));
    }
}

/// Starts a recovered replica and watches its actor. Returns when its log is replayed.
async fn run(
    supervisor: &ActorRef<SupervisorMsg>,
    replica: AnyReplica,
    start: Start,
) -> Result<(), OpenError> {
    let id = replica.id();
    let (actor, replay) = start.await?;
    drop(supervisor.cast(SupervisorMsg::Started(actor, replica)));
    let replayed = replay.await;
    replayed.map_err(|error| OpenError::Start(id, error.to_string()))?
}

/// Recovers a replica and starts its actor and group. Returns when its log is replayed.
///
/// Boxed, so that the crates above do not compile the actors and openraft's core again.
pub(crate) fn start(
    supervisor: &ActorRef<SupervisorMsg>,
    replica: AnyReplica,
) -> BoxFuture<'_, Result<(), OpenError>> {
    Box::pin(async move {
        let recovered = replica.recover(supervisor).await?;
        run(supervisor, replica, recovered).await
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::tests::small_wal_setup;

    #[tokio::test]
    async fn actor_that_ends_before_it_is_registered_is_restarted() {
        let dir = tempfile::tempdir().unwrap();
        let context = small_wal_setup(dir.path().to_owned()).into_context();
        let handle = PartitionHandle::new(PartitionId(0), &context.limits);
        let serves_after = async |term: u64| {
            let mut leadership = handle.leadership.subscribe();
            let elected = leadership.wait_for(|now| now.is_self && now.term > term);
            tokio::time::timeout(Duration::from_secs(30), elected)
                .await
                .unwrap()
                .unwrap()
                .term
        };
        let (supervisor, _) = Actor::spawn(None, NodeSupervisor, ()).await.unwrap();
        let recovered = recover(&handle, &context, supervisor.get_cell()).await.unwrap();
        let (_, replay) = recovered.await.unwrap();
        replay.await.unwrap().unwrap();
        let actor = handle.link.actor().unwrap();
        let term = serves_after(0).await;

        actor.stop_and_wait(None, None).await.unwrap();
        let replica = AnyReplica::Partition(Arc::clone(&handle), context);
        assert!(
            supervisor
                .cast(SupervisorMsg::Started(actor.get_id(), replica))
                .is_ok()
        );
        serves_after(term).await;
        assert_eq!(handle.stopped(), None);
    }
}
