//! Asks a peer which feature levels it supports, before this node has opened its data or its own port.
//!
//! A greeting is a handshake that offers no level. Every release rejects it and names its own levels, and
//! records nothing about the caller.

use std::ops::RangeInclusive;

use tokio::time::timeout;

use super::handshake::{
    Class, HANDSHAKE_VERSION, HandshakeError, Hello, NodeIntroduction, Refused, introduce,
};
use super::link::CONNECT_TIMEOUT;
use super::offer::{FeatureLevel, Offer, Range};
use super::transport::{PeerTransport, SecuredStream};

/// The levels that `node` offers at `address`. `None` if it does not respond, or cannot be authenticated.
pub async fn greet(
    transport: &dyn PeerTransport,
    from: NodeIntroduction,
    node: u16,
    address: &str,
) -> Option<RangeInclusive<FeatureLevel>> {
    let hello = Hello {
        class: Class::Control,
        to: node,
        from,
        offer: Offer::GREETING,
    };
    let greeting = async {
        let stream = transport.connect(address).await.ok()?;
        let SecuredStream {
            mut stream,
            authenticate,
        } = transport.secure_outgoing(stream).await.ok()?;
        authenticate(node).ok()?;
        introduce(&mut stream, &hello).await.err()
    };
    // The peer wrote the rejection, so `ours` is its value.
    match timeout(CONNECT_TIMEOUT, greeting).await.ok()?? {
        HandshakeError::RefusedByPeer(Refused::Levels { ours, .. }) => Some(ours.levels()),
        // Version 0.1 has another handshake, and no levels.
        HandshakeError::RefusedByPeer(Refused::Version { ours, .. }) if ours < HANDSHAKE_VERSION => {
            Some(Range::NONE.levels())
        }
        _ => None,
    }
}

/// Whether this node has just responded to a greeting, which is no fault of the caller.
pub(super) fn is_greeting(error: &HandshakeError) -> bool {
    matches!(error, HandshakeError::RefusedLocally(Refused::Levels { theirs, .. }) if *theirs == Range::NONE)
}
