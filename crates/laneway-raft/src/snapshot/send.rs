//! The leader's side of a snapshot transfer, which openraft starts for a follower that needs purged entries.
//!
//! It offers the list of files, and polls until the follower has fetched and installed them. A snapshot is
//! *held* on disk while it is sent; see `docs/internals/snapshots.md`.

use std::time::Duration;

use openraft::errors::{ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCTypes;
use openraft::raft::SnapshotResponse;

use crate::fsm::CheckpointName;
use crate::network::PeerLink;
use crate::node_id::node_number;
use crate::peer::{self, PeerCallError, SnapshotStatus, Verb};
use crate::types::{Types, Vote};

/// Longest wait for the response to an offer or a status query. Neither waits for the transfer itself.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

type Failed = StreamingError<Types>;
type Sent = Result<SnapshotResponse<Types>, Failed>;

/// Why this attempt to send a snapshot failed.
#[derive(Debug, thiserror::Error)]
enum NotSent {
    #[error("this node keeps no snapshots")]
    NoStore,
    #[error("no snapshot to send: {0}")]
    NotMade(String),
    #[error("the peer could not take the snapshot: {0}")]
    NotTaken(String),
    #[error("the peer forgot that it was receiving")]
    Forgotten,
    #[error(transparent)]
    Call(#[from] PeerCallError),
    #[error("the peer's response is malformed: {0}")]
    Malformed(String),
}

impl PeerLink {
    /// Sends the snapshot at `checkpoint`. After an error, openraft retries with the one that is held then.
    ///
    /// openraft's time limit is ignored, because the follower runs the transfer. A lost connection fails only
    /// this attempt, and the transfer goes on.
    pub(crate) async fn send_snapshot(
        &self,
        vote: Vote,
        checkpoint: CheckpointName,
        cancel: impl Future<Output = ReplicationClosed>,
    ) -> Sent {
        tokio::select! {
            sent = self.offer_and_wait(vote, &checkpoint) => sent,
            closed = cancel => Err(closed.into()),
        }
    }

    async fn offer_and_wait(&self, vote: Vote, checkpoint: &CheckpointName) -> Sent {
        let retry = |error: NotSent| -> Failed {
            tracing::debug!(partition = %self.partition, node = node_number(self.peer), %error, "snapshot not sent, retrying");
            Unreachable::new(&error).into()
        };
        let Some(store) = self.snapshots.clone() else {
            return Err(retry(NotSent::NoStore));
        };
        // Query first, so that no snapshot is created for a peer that is down or already has it. There is no
        // snapshot id yet, hence 0.
        let query = || vec![peer::encode_snapshot_query(&vote, checkpoint.index, 0)];
        match self.request(Verb::SnapshotState, query()).await.map_err(retry)? {
            SnapshotStatus::Installed(theirs) => {
                store.taken(checkpoint.index);
                return Ok(SnapshotResponse::new(theirs));
            }
            SnapshotStatus::HigherVote(theirs) => return Ok(SnapshotResponse::new(theirs)),
            SnapshotStatus::Receiving(_) | SnapshotStatus::Failed(_) | SnapshotStatus::Unknown => {}
        }
        let offer = store
            .offer(checkpoint.index)
            .await
            .map_err(|reason| retry(NotSent::NotMade(reason)))?;
        if offer.applied != (checkpoint.index, checkpoint.term, checkpoint.leader) {
            // This is not the snapshot that openraft asked for. It would believe that the peer holds less
            // than it does, and purge the rest. A timeout makes it retry at once, with the held snapshot.
            return Err(Timeout {
                action: RPCTypes::InstallSnapshot,
                id: vote.leader_id.node_id,
                target: self.peer,
                timeout: Duration::ZERO,
            }
            .into());
        }
        if let Some(left_out) = self.should_log("snapshot offer") {
            tracing::info!(
                partition = %self.partition, node = node_number(self.peer), index = offer.applied.0, bytes = offer.bytes(),
                files = offer.files.len(), left_out, "offering a snapshot"
            );
        }
        let mut status = self
            .request(Verb::SnapshotOffer, peer::encode_snapshot_offer(&vote, &offer))
            .await
            .map_err(retry)?;
        loop {
            match status {
                SnapshotStatus::Installed(theirs) => {
                    store.taken(checkpoint.index);
                    return Ok(SnapshotResponse::new(theirs));
                }
                SnapshotStatus::HigherVote(theirs) => return Ok(SnapshotResponse::new(theirs)),
                SnapshotStatus::Receiving(_) => store.keep(offer.id),
                SnapshotStatus::Failed(reason) => return Err(retry(NotSent::NotTaken(reason))),
                SnapshotStatus::Unknown => return Err(retry(NotSent::Forgotten)),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let query = vec![peer::encode_snapshot_query(&vote, checkpoint.index, offer.id)];
            status = self.request(Verb::SnapshotState, query).await.map_err(retry)?;
        }
    }

    async fn request(&self, verb: Verb, body: Vec<bytes::Bytes>) -> Result<SnapshotStatus, NotSent> {
        let call = self
            .peers()?
            .call_raft(self.peer, self.partition, RPC_TIMEOUT, verb, body);
        let response = call.await?;
        peer::decode_snapshot_status(&response).map_err(|error| NotSent::Malformed(error.to_string()))
    }
}
