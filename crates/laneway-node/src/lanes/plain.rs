//! Requests that are proposed as they are.

use std::time::Duration;

use bytes::Bytes;
use laneway_core::command::{Ack, Command, Extend, FinishBundle, ForgetBundle, ReleaseClaim};
use laneway_core::ids::{LaneId, LeaseId, PartitionId};
use laneway_core::reply::Reply;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, Running};
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};

use super::Lanes;
use crate::api::RequestError;
use crate::routing::AtLeader;

/// Before each try to give an unheard claim back.
const TAKE_BACK_PAUSES: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(300),
    Duration::from_secs(1),
    Duration::from_secs(4),
];

/// A command that needs nothing of the leader's.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum PlainCommand {
    Ack(Ack),
    Extend(Extend),
    Release(ReleaseClaim),
    /// Gives back whatever was claimed under a lease.
    TakeBack(LeaseId),
    FinishBundle(FinishBundle),
    ForgetBundle(ForgetBundle),
}

impl AtLeader for PlainCommand {
    const WRITES: bool = true;
    type Answer = At<Reply>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<At<Reply>, RequestError> {
        let partition = replicas.own_partition(group)?;
        let command = match self {
            Self::TakeBack(lease_id) => {
                let under = move |running: &Running| running.machine.lanes_under(lease_id);
                let lanes = partition.look_linear(under).await?;
                let lanes = lanes.into_iter().map(|lane| (lane, None)).collect();
                Command::ReleaseClaim(ReleaseClaim { lease_id, lanes })
            }
            Self::Ack(ack) => Command::Ack(ack),
            Self::Extend(extend) => Command::Extend(extend),
            Self::Release(release) => Command::ReleaseClaim(release),
            Self::FinishBundle(finish) => Command::FinishBundle(finish),
            Self::ForgetBundle(forget) => Command::ForgetBundle(forget),
        };
        partition.ask(Ask::Command(command, Bytes::new()), 0).await
    }
}

impl Lanes {
    /// Gives a claim back, uncharged, if the leader can be reached; else it runs to its deadline.
    pub(crate) fn release(&self, partition: PartitionId, lease_id: LeaseId, lanes: Vec<LaneId>) {
        if self.replicas.leads(partition)
            && let Some(partition) = self.replicas.partition(partition)
        {
            partition.release(lease_id, lanes);
            return;
        }
        // Without a runtime the process ends.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let lanes = lanes.into_iter().map(|lane| (lane, None)).collect();
            let gateway = self.clone();
            runtime.spawn(async move {
                let release = PlainCommand::Release(ReleaseClaim { lease_id, lanes });
                if let Err(error) = gateway.router.at_group(partition, release).await {
                    tracing::debug!(%partition, %error, "a claim that nobody received runs to its deadline");
                }
            });
        }
    }

    /// Gives back the claim of a pop whose leader fell silent: nobody has its messages, and their lanes would stand still until the
    /// lease ends. A leader that was only slow may claim after the first look, hence the others.
    pub(super) async fn take_back(self, partition: PartitionId, lease_id: LeaseId) {
        for pause in TAKE_BACK_PAUSES {
            tokio::time::sleep(pause).await;
            let taken = self
                .router
                .at_group(partition, PlainCommand::TakeBack(lease_id))
                .await;
            if matches!(taken, Ok(At { answer: Reply::Released(lanes), .. }) if lanes > 0) {
                return;
            }
        }
    }
}
