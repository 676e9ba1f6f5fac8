//! Sets up a peer connection, on the side that dials and on the side that accepts.
//!
//! The transport first secures it, for example with TLS. Then both nodes exchange their identity and their
//! [`Offer`], the protocol versions and feature levels that they support.

use std::sync::Arc;

use super::Inner;
use super::handshake::{
    Class, HandshakeError, Hello, NodeIntroduction, Refused, introduce, read_hello, refuse, welcome,
};
use super::limiter::Limiter;
use super::link::Reason;
use super::offer::Offer;
use super::transport::{PeerStream, SecuredStream};

pub(super) struct Dialed {
    pub(super) stream: PeerStream,
    pub(super) peer: NodeIntroduction,
    pub(super) offer: Offer,
}

impl Inner {
    /// Connects to `address` and authenticates the peer. The caller checks that it is the expected node.
    pub(super) async fn dial(&self, address: &str, class: Class, to: u16) -> Result<Dialed, Reason> {
        let stream = self.transport.connect(address).await.map_err(Reason::Connect)?;
        let secured = self.transport.secure_outgoing(stream).await;
        let SecuredStream {
            mut stream,
            authenticate,
        } = secured.map_err(HandshakeError::Security)?;
        let hello = Hello {
            class,
            to,
            from: self.introduction(),
            offer: self.offer(),
        };
        let introduced = introduce(&mut stream, &hello).await;
        // Being declared lost makes this node leave the cluster, so only an authenticated peer may say so.
        if let Err(HandshakeError::RefusedByPeer(Refused::Lost { by, .. })) = &introduced
            && authenticate(crate::node_number(*by)).is_ok()
        {
            self.rejected_as_lost(*by);
        }
        let (peer, offer) = introduced?;
        authenticate(peer.node()).map_err(Refused::Unauthenticated)?;
        self.offer().check(offer)?;
        Ok(Dialed { stream, peer, offer })
    }

    /// Admits an incoming connection, or tells the caller why not.
    pub(super) async fn admit(
        &self,
        stream: PeerStream,
    ) -> Result<(PeerStream, Hello, Arc<Limiter>), HandshakeError> {
        let secured = self.transport.secure_incoming(stream).await;
        let SecuredStream {
            mut stream,
            authenticate,
        } = secured.map_err(HandshakeError::Security)?;
        let admitted = read_hello(&mut stream).await?.and_then(|hello| {
            // First, because the other rejections reveal details of the cluster.
            authenticate(hello.from.node()).map_err(Refused::Unauthenticated)?;
            self.offer().check(hello.offer)?;
            let limiter = self.check_caller(hello.to, &hello.from, hello.class)?;
            Ok((hello, limiter))
        });
        match admitted {
            Ok((hello, limiter)) => {
                welcome(&mut stream, self.introduction(), self.offer()).await?;
                Ok((stream, hello, limiter))
            }
            Err(refused) => {
                refuse(&mut stream, refused.clone()).await?;
                Err(HandshakeError::RefusedLocally(refused))
            }
        }
    }
}
