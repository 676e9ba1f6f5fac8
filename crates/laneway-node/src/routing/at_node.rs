//! Calls to a node as such, whichever groups it leads. The bytes of a call are its verb and its [`Body`].

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_raft::{FeatureLevel, PeerCallError};
use laneway_storage::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::join::join_all;
use super::{Router, Verb};

/// A request that one node makes of another. It is never forwarded or retried.
pub(crate) trait AtNode: Verb + Body + Send + Sync {
    const CONNECTION: Connection = Connection::Bulk;
    /// What the request runs against on the node that receives it.
    type Host;
    type Answer: Body + Send;

    /// Runs the request of the node `from`. An error is the reason that the caller gets for the refusal.
    fn run(self, host: &Self::Host, from: u16) -> impl Future<Output = Result<Self::Answer, String>> + Send;
}

/// Which of the connections to a peer a call uses.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Connection {
    Bulk,
    /// For a small call that must not wait behind bulk data.
    Control,
}

/// The encoding of a request or a response. A type that implements serde's traits has that of [`codec`].
pub(crate) trait Body: Sized {
    fn to_bytes(&self) -> Bytes;
    fn from_bytes(bytes: Bytes) -> Result<Self, String>;
}

impl<T: Serialize + DeserializeOwned> Body for T {
    fn to_bytes(&self) -> Bytes {
        codec::encode(self).into()
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        codec::decode(&bytes).map_err(|error| error.to_string())
    }
}

/// Implements [`Body`] for a unit struct, which accepts any bytes. It sends none, unless some are given.
macro_rules! unit_body {
    ($name:ident $(, $bytes:expr)?) => {
        impl $crate::routing::Body for $name {
            fn to_bytes(&self) -> bytes::Bytes {
                bytes::Bytes::from_static(&[$($bytes)?])
            }

            fn from_bytes(_: bytes::Bytes) -> Result<Self, String> {
                Ok(Self)
            }
        }
    };
}
pub(crate) use unit_body;

/// The byte that [`codec`] writes for a unit struct. Some verbs were released with it as their body.
pub(crate) const ENCODED_UNIT: u8 = 1;

/// A response without content.
#[derive(Debug)]
pub(crate) struct Done;
unit_body!(Done);

/// A response whose bytes are sent as they are, without a copy.
#[derive(Debug)]
pub(crate) struct Raw(pub(crate) Bytes);

impl Body for Raw {
    fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        Ok(Self(bytes))
    }
}

/// Why a call to a node has no response.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AskError {
    #[error("this node has no peers")]
    NoPeers,
    /// No call was made, because the peer might not know the verb.
    #[error("the call needs feature level {0}")]
    Level(FeatureLevel),
    #[error(transparent)]
    Call(#[from] PeerCallError),
    #[error("the response is malformed: {0}")]
    Malformed(String),
}

/// The outcome at each node that was asked, in the order in which they were given.
#[derive(Debug)]
pub(crate) struct Responses<T>(Vec<(u16, Result<T, AskError>)>);

impl<T> Responses<T> {
    /// Those that arrived.
    pub(crate) fn received(self) -> impl Iterator<Item = T> {
        self.0.into_iter().filter_map(|(_, response)| response.ok())
    }

    /// All of them, or the first error.
    pub(crate) fn all(self) -> Result<Vec<T>, AskError> {
        self.0.into_iter().map(|(_, response)| response).collect()
    }

    /// Those of `nodes` that did not respond, or were not asked.
    pub(crate) fn missing(&self, mut nodes: Vec<u16>) -> Vec<u16> {
        nodes.retain(|node| {
            !self
                .0
                .iter()
                .any(|(from, response)| from == node && response.is_ok())
        });
        nodes
    }
}

/// An encoded request, so that sending is compiled once rather than once per verb.
#[derive(Clone)]
struct Encoded {
    level: FeatureLevel,
    connection: Connection,
    pieces: Vec<Bytes>,
}

impl Encoded {
    fn new<R: AtNode>(request: &R, connection: Connection) -> Self {
        Self {
            level: R::LEVEL,
            connection,
            pieces: vec![Bytes::from_static(&[R::NUMBER]), request.to_bytes()],
        }
    }
}

impl Router {
    /// The other nodes that this one knows, reachable or not.
    pub(crate) fn all_peers(&self) -> Vec<u16> {
        self.peers.iter().flat_map(|peers| peers.nodes()).collect()
    }

    /// The peers that have responded to a recent ping, even if their connection has ended since.
    pub(crate) fn answering_peers(&self) -> Vec<u16> {
        let mut peers = self.all_peers();
        peers.retain(|peer| self.liveness.answers(*peer));
        peers
    }

    /// Sends `request` to a peer, once. Below the verb's feature level it makes no call.
    pub(crate) async fn ask_node<R: AtNode>(
        &self,
        node: u16,
        within: Duration,
        request: &R,
    ) -> Result<R::Answer, AskError> {
        self.ask_node_on(R::CONNECTION, node, within, request).await
    }

    /// Like [`Self::ask_node`], on another connection than the verb's own.
    pub(crate) async fn ask_node_on<R: AtNode>(
        &self,
        connection: Connection,
        node: u16,
        within: Duration,
        request: &R,
    ) -> Result<R::Answer, AskError> {
        decode(
            self.call_node(node, within, Encoded::new(request, connection))
                .await,
        )
    }

    /// Like [`Self::ask_node`], for several peers at the same time.
    pub(crate) async fn ask_nodes<R: AtNode>(
        &self,
        nodes: Vec<u16>,
        within: Duration,
        request: &R,
    ) -> Responses<R::Answer> {
        let call = Encoded::new(request, R::CONNECTION);
        let calls = nodes
            .iter()
            .map(|node| self.call_node(*node, within, call.clone()));
        let responses = join_all(Vec::from_iter(calls)).await;
        Responses(nodes.into_iter().zip(responses.into_iter().map(decode)).collect())
    }

    fn call_node(
        &self,
        node: u16,
        within: Duration,
        call: Encoded,
    ) -> BoxFuture<'_, Result<Bytes, AskError>> {
        Box::pin(async move {
            let peers = self.peers.as_ref().ok_or(AskError::NoPeers)?;
            if call.level > self.feature_level() {
                return Err(AskError::Level(call.level));
            }
            Ok(match call.connection {
                Connection::Bulk => peers.call(node, within, call.pieces).await?,
                Connection::Control => peers.call_small(node, within, call.pieces).await?,
            })
        })
    }
}

fn decode<T: Body>(response: Result<Bytes, AskError>) -> Result<T, AskError> {
    T::from_bytes(response?).map_err(AskError::Malformed)
}

/// Runs a peer's request. `body` is what follows the verb.
pub(crate) fn serve<'a, R: AtNode<Host: Sync> + 'a>(
    host: &'a R::Host,
    from: u16,
    body: Bytes,
) -> BoxFuture<'a, Result<Vec<Bytes>, String>> {
    Box::pin(async move { Ok(vec![R::from_bytes(body)?.run(host, from).await?.to_bytes()]) })
}
