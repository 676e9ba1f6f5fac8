//! TLS for a node: reloadable [`Certificates`], an [`Acceptor`] for client ports, [`PeerTls`] between nodes,
//! and a small certificate [`Authority`].
//!
//! **Invariants.** A reload that fails changes nothing. A reload affects new connections only, so it fails no
//! request.

mod authority;
mod certificates;
mod peer;
mod pem;
mod stream;
#[cfg(test)]
mod tests;
mod verifier;

pub use authority::{Authority, IssueError, Issued, host_names};
pub use certificates::{Certificates, Files, KeyFiles, PeerFiles};
pub use peer::{PEER_NAME_DEFAULT, PeerIdentity, PeerMode, PeerName, PeerTls};
pub use pem::FileError;
pub use stream::{Acceptor, Io, Stream};
