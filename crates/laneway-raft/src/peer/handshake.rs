//! The first frame in each direction: the dialling node sends a [`Hello`], and the other accepts or rejects.

use std::fmt;

use bytes::{Buf, Bytes};
use laneway_core::ids::PartitionId;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::frame::{Frame, FrameError, Kind, Received, SMALL_BODY_BYTES_MAX, read_frame, write_buffers};
use super::offer::{Offer, Range};
use super::transport::PeerStream;
use crate::node_id::node_number;

/// The handshake's own format. It stays fixed, so that different releases can compare their [`Offer`]s.
pub(super) const HANDSHAKE_VERSION: u16 = 8;

/// Starts a handshake's body, to tell a node from a stray client of another protocol.
const MAGIC: [u8; 8] = *b"laneway\0";

/// A connection's traffic class. Each has its own connection, so that bulk data never delays a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Class {
    /// Votes, heartbeats, transfers of leadership: small and urgent.
    Control,
    /// Streams of log entries.
    Entries,
    /// Requests forwarded to a leader, and snapshot files.
    Bulk,
}

impl Class {
    pub(crate) const ALL: [Self; 3] = [Self::Control, Self::Entries, Self::Bulk];

    pub(crate) fn body_bytes_max(self) -> usize {
        match self {
            Self::Control => SMALL_BODY_BYTES_MAX,
            Self::Entries | Self::Bulk => super::frame::BODY_BYTES_MAX,
        }
    }

    /// The largest response body.
    pub(crate) fn response_bytes_max(self) -> usize {
        match self {
            Self::Control | Self::Entries => SMALL_BODY_BYTES_MAX,
            Self::Bulk => super::frame::BODY_BYTES_MAX,
        }
    }
}

/// The identity that a node sends in its handshake.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIntroduction {
    /// Name of its cluster, as configured.
    pub cluster: String,
    /// Id of its cluster; 0 while it belongs to none yet.
    pub cluster_id: u64,
    /// Hash of the settings that must be equal on all nodes.
    pub fingerprint: u64,
    /// Its node number and data generation.
    pub raft_id: u64,
    /// Random at each start, to tell apart two processes that run on copies of one data directory.
    pub process: u64,
    /// Whether it belongs to a cluster, or knows that its cluster was bootstrapped before.
    pub founded: bool,
    /// Whether it started empty after moving its own corrupt data aside.
    pub has_data_aside: bool,
}

impl NodeIntroduction {
    /// Its number in the configuration.
    #[must_use]
    pub fn node(&self) -> u16 {
        node_number(self.raft_id)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(super) class: Class,
    /// The number of the node that the sender expects at this address.
    pub(super) to: u16,
    pub(super) from: NodeIntroduction,
    /// The protocol versions and feature levels that the sender supports.
    pub(super) offer: Offer,
}

/// The response to a [`Hello`].
#[derive(Serialize, Deserialize)]
enum WelcomeRow {
    Accepted(NodeIntroduction, Offer),
    Refused(Refused),
}

/// Why a handshake was rejected. Both sides show it. `ours` is the value of the node that rejects, and
/// `theirs` that of the other. The order of the variants is part of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refused {
    Version {
        ours: u16,
        theirs: u16,
    },
    OtherCluster {
        ours: String,
        theirs: String,
    },
    OtherClusterId {
        ours: u64,
        theirs: u64,
    },
    OtherFingerprint {
        ours: u64,
        theirs: u64,
    },
    /// The address leads to another node than the one that was dialled.
    NotMe {
        ours: u16,
        wanted: u16,
    },
    NotAPeer {
        node: u16,
    },
    /// Another process already runs under this node number.
    Twin {
        node: u16,
        ours: u64,
        theirs: u64,
    },
    /// Another data generation of this node was connected less than `takeover_ms` ago, and may return.
    EarlierData {
        node: u16,
        ours: u64,
        takeover_ms: u64,
    },
    Protocols {
        ours: Range,
        theirs: Range,
    },
    Levels {
        ours: Range,
        theirs: Range,
    },
    /// The transport does not confirm the node number that the peer claims.
    Unauthenticated(String),
    /// The node `by` rejects `raft_id`, because a quorum recovery declared it lost.
    Lost {
        raft_id: u64,
        by: u64,
    },
    /// A restored node is not accepting peers yet.
    Undecided {
        cluster_id: u64,
    },
}

impl Refused {
    /// The key by which log lines are rate-limited.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Version { .. } => "version",
            Self::OtherCluster { .. } => "other cluster",
            Self::OtherClusterId { .. } => "other cluster id",
            Self::OtherFingerprint { .. } => "other fingerprint",
            Self::NotMe { .. } => "not me",
            Self::NotAPeer { .. } => "not a peer",
            Self::Twin { .. } => "twin",
            Self::EarlierData { .. } => "earlier data",
            Self::Protocols { .. } => "protocols",
            Self::Levels { .. } => "levels",
            Self::Unauthenticated(_) => "unauthenticated",
            Self::Lost { .. } => "lost",
            Self::Undecided { .. } => "undecided",
        }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version { ours, theirs } => write!(
                f,
                "peer protocol version {theirs} is not {ours}: run the same release on all nodes"
            ),
            Self::Protocols { ours, theirs } => write!(
                f,
                "it supports peer protocols {theirs}, this node {ours}: upgrade one release at a time"
            ),
            Self::Levels { ours, theirs } => write!(
                f,
                "it supports feature levels {theirs}, this node {ours}: upgrade the older node, or remove its feature_level_max"
            ),
            Self::Unauthenticated(reason) => f.write_str(reason),
            Self::Lost { raft_id, .. } => write!(
                f,
                "a recovery declared the data of node {} (generation {:012x}) lost: start it with an empty data directory",
                node_number(*raft_id),
                raft_id & crate::GENERATION_MAX
            ),
            Self::Undecided { .. } => f.write_str(
                "a restored node first checks whether a peer was restored from the same backup: wait",
            ),
            Self::OtherCluster { ours, theirs } => write!(
                f,
                "it belongs to cluster {theirs:?}, this is {ours:?}: correct the peer addresses"
            ),
            Self::OtherClusterId { ours, theirs } => write!(
                f,
                "the connecting node's data belongs to cluster id {theirs:016x}, and the rejecting node's to {ours:016x}: one has the data directory of another cluster; correct its peer addresses, or start it with an empty directory"
            ),
            Self::OtherFingerprint { ours, theirs } => write!(
                f,
                "its cluster configuration differs (fingerprint {theirs:016x}, here {ours:016x}): give all nodes the same cluster file"
            ),
            Self::NotMe { ours, wanted } => write!(
                f,
                "it looks for node {wanted}, this is node {ours}: correct the peer addresses"
            ),
            Self::NotAPeer { node } => write!(
                f,
                "node {node} is not in the cluster file of this node, nor a member: add it with laneway ctl cluster add-node {node} --peer HOST:PORT"
            ),
            Self::Twin { node, ours, theirs } => write!(
                f,
                "another process serves as node {node} with data generation {:012x}, this one has {:012x}: stop this one; or, if it is to replace the other, give the node its address with laneway ctl cluster replace-node {node} --peer HOST:PORT",
                ours & crate::GENERATION_MAX,
                theirs & crate::GENERATION_MAX
            ),
            Self::EarlierData {
                node,
                ours,
                takeover_ms,
            } => write!(
                f,
                "node {node} ran with earlier data (generation {:012x}) just now: new data replaces it after generation_takeover_ms, {takeover_ms} ms; wait, unless a process with the earlier data still runs somewhere",
                ours & crate::GENERATION_MAX
            ),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("writing failed: {0}")]
    Write(#[source] std::io::Error),
    #[error(transparent)]
    Security(std::io::Error),
    #[error("not a Laneway handshake")]
    NotAHandshake,
    #[error("rejected by the peer: {0}")]
    RefusedByPeer(Refused),
    #[error("{0}")]
    RefusedLocally(Refused),
}

/// Sends `hello`, and returns the peer's identity and offer, which the caller must check.
pub(crate) async fn introduce(
    stream: &mut PeerStream,
    hello: &Hello,
) -> Result<(NodeIntroduction, Offer), HandshakeError> {
    send(stream, &codec::encode(hello)).await?;
    match codec::decode(&receive(stream).await?.1).map_err(|_| HandshakeError::NotAHandshake)? {
        WelcomeRow::Accepted(welcome, offer) => Ok((welcome, offer)),
        WelcomeRow::Refused(refused) => Err(HandshakeError::RefusedByPeer(refused)),
    }
}

/// Reads the [`Hello`] of an incoming connection. The caller sends the inner error back to the peer.
pub(crate) async fn read_hello(stream: &mut PeerStream) -> Result<Result<Hello, Refused>, HandshakeError> {
    let (version, body) = receive(stream).await?;
    if version != HANDSHAKE_VERSION {
        return Ok(Err(Refused::Version {
            ours: HANDSHAKE_VERSION,
            theirs: version,
        }));
    }
    codec::decode(&body)
        .map(Ok)
        .map_err(|_| HandshakeError::NotAHandshake)
}

/// Accepts the connection.
pub(crate) async fn welcome(
    stream: &mut PeerStream,
    us: NodeIntroduction,
    offer: Offer,
) -> Result<(), HandshakeError> {
    send(stream, &codec::encode(&WelcomeRow::Accepted(us, offer))).await
}

pub(crate) async fn refuse(stream: &mut PeerStream, why: Refused) -> Result<(), HandshakeError> {
    send(stream, &codec::encode(&WelcomeRow::Refused(why))).await
}

async fn send(stream: &mut PeerStream, row: &[u8]) -> Result<(), HandshakeError> {
    let body = [&MAGIC[..], &HANDSHAKE_VERSION.to_le_bytes(), row].concat();
    let frame = Frame::new(Kind::Hello, PartitionId::CATALOG, 0, body.into());
    let mut buffers = frame.encode(SMALL_BODY_BYTES_MAX)?;
    write_buffers(&mut stream.output, &mut buffers)
        .await
        .map_err(HandshakeError::Write)
}

async fn receive(stream: &mut PeerStream) -> Result<(u16, Bytes), HandshakeError> {
    let Received { kind, body, .. } = read_frame(&mut stream.input, SMALL_BODY_BYTES_MAX).await?;
    if kind != Kind::Hello {
        return Err(HandshakeError::NotAHandshake);
    }
    split_version(body).ok_or(HandshakeError::NotAHandshake)
}

/// Checks the magic bytes, and splits the body into the version and the rest.
fn split_version(mut body: Bytes) -> Option<(u16, Bytes)> {
    if body.len() < MAGIC.len() + 2 || body[..MAGIC.len()] != MAGIC {
        return None;
    }
    body.advance(MAGIC.len());
    let version = body.get_u16_le();
    Some((version, body))
}

/// For the fuzzer.
pub(super) fn describe(body: Bytes) -> String {
    let Some((version, row)) = split_version(body) else {
        return "no handshake".to_owned();
    };
    let hello = codec::decode::<Hello>(&row);
    let welcome = codec::decode::<WelcomeRow>(&row).map(|welcome| match welcome {
        WelcomeRow::Accepted(us, _) => us.cluster,
        WelcomeRow::Refused(why) => why.to_string(),
    });
    format!("{version} {hello:?} {welcome:?}")
}
