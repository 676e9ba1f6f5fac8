//! Commands that a leader proposes without further preparation, and the release of claims that reached no
//! client.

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

/// The pause before each attempt to release a claim whose outcome is unknown.
const RELEASE_PAUSES: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(300),
    Duration::from_secs(1),
    Duration::from_secs(4),
];

/// A command that needs no payloads or transaction ids from the leader's stores.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum PlainCommand {
    Ack(Ack),
    Extend(Extend),
    Release(ReleaseClaim),
    /// Releases every lane that is claimed under this lease. The leader looks the lanes up.
    ReleaseAll(LeaseId),
    FinishBundle(FinishBundle),
    ForgetBundle(ForgetBundle),
}

impl AtLeader for PlainCommand {
    const WRITES: bool = true;
    type Answer = At<Reply>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<At<Reply>, RequestError> {
        let partition = replicas.own_partition(group)?;
        let command = match self {
            Self::ReleaseAll(lease_id) => {
                let leased_lanes = move |running: &Running| running.machine.lanes_under(lease_id);
                let lanes = partition.look_linear(leased_lanes).await?;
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
    /// Releases a claim in the background, without using up the retry budget. If the leader cannot be
    /// reached, the lease expires instead.
    pub(crate) fn release(&self, partition: PartitionId, lease_id: LeaseId, lanes: Vec<LaneId>) {
        if self.replicas.leads(partition)
            && let Some(partition) = self.replicas.partition(partition)
        {
            partition.release(lease_id, lanes);
            return;
        }
        // There is no runtime only while the process is exiting.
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

    /// Releases a claim whose outcome is unknown. No client has its messages, and their lanes would be
    /// blocked until the lease expires. It tries several times, because a slow leader may apply the claim
    /// after the first attempt.
    pub(super) async fn release_unknown_claim(self, partition: PartitionId, lease_id: LeaseId) {
        for pause in RELEASE_PAUSES {
            tokio::time::sleep(pause).await;
            let released = self
                .router
                .at_group(partition, PlainCommand::ReleaseAll(lease_id))
                .await;
            if matches!(released, Ok(At { answer: Reply::Released(lanes), .. }) if lanes > 0) {
                return;
            }
        }
    }
}
