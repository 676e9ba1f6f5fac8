//! Mutual TLS between nodes. A DNS name in the certificate holds the node's number.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::CommonState;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, DnsName, ServerName};
use rustls::server::ParsedCertificate;
use tokio::io::BufReader;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::certificates::Certificates;
use crate::stream::{Io, Stream, starts_with_tls};
use crate::verifier::PeerConfigs;

pub const PEER_NAME_DEFAULT: &str = "node-{node}.laneway.internal";

/// rustls reads 4 KiB at a time, which would be a system call each.
const READ_BUFFER_BYTES: usize = 64 << 10;

/// A DNS name with `{node}`, or with `{ordinal}` for the node number minus one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerName(String);

impl Default for PeerName {
    fn default() -> Self {
        Self(PEER_NAME_DEFAULT.to_owned())
    }
}

impl PeerName {
    /// `None` unless the pattern gives each node its own valid name.
    pub fn parse(pattern: &str) -> Option<Self> {
        let name = Self(pattern.trim().to_ascii_lowercase());
        (name.of(1) != name.of(2) && DnsName::try_from(name.of(1)).is_ok()).then_some(name)
    }

    pub fn of(&self, node: u16) -> String {
        self.0
            .replace("{node}", &node.to_string())
            .replace("{ordinal}", &(i32::from(node) - 1).to_string())
    }

    pub(crate) fn check(&self, leaf: &CertificateDer<'_>, node: u16) -> Result<(), String> {
        let name = self.of(node);
        match (
            ParsedCertificate::try_from(leaf),
            ServerName::try_from(name.as_str()),
        ) {
            (Ok(leaf), Ok(name)) if verify_server_name(&leaf, &name).is_ok() => Ok(()),
            _ => Err(format!(
                "the certificate is not for node {node}: it lacks the DNS name {name}"
            )),
        }
    }
}

/// The stages of turning TLS on. Nodes at adjacent stages can connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerMode {
    /// Accepts both, dials plain text.
    Accept,
    /// Accepts both, dials TLS.
    Dial,
    Require,
}

#[derive(Clone, Debug)]
pub struct PeerTls {
    certificates: Arc<Certificates>,
    name: PeerName,
    mode: PeerMode,
}

/// What the other side has proved. It must be checked before the connection is trusted.
#[derive(Debug)]
#[must_use]
pub struct PeerIdentity {
    leaf: Option<CertificateDer<'static>>,
    name: PeerName,
    mode: PeerMode,
}

impl PeerIdentity {
    /// Checks that the other side may act as `node`.
    pub fn check(&self, node: u16) -> Result<(), String> {
        match (&self.leaf, self.mode) {
            (Some(leaf), _) => self.name.check(leaf, node),
            (None, PeerMode::Require) => Err(format!(
                "TLS is required: give node {node} a certificate, and set its tls.peers to dial or require"
            )),
            (None, PeerMode::Accept | PeerMode::Dial) => Ok(()),
        }
    }
}

impl PeerTls {
    /// `None` if `certificates` has no peer files.
    pub fn new(certificates: Arc<Certificates>, mode: PeerMode) -> Option<Self> {
        let name = certificates.files().peer.as_ref()?.name.clone();
        Some(Self {
            certificates,
            name,
            mode,
        })
    }

    /// The caller limits the time.
    pub async fn connect(&self, stream: impl Io) -> io::Result<(Stream, PeerIdentity)> {
        if self.mode == PeerMode::Accept {
            return Ok((Box::new(stream), self.identity(None)));
        }
        let stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        // An address sends no SNI, and the verifier ignores it.
        let name = ServerName::from(Ipv4Addr::UNSPECIFIED);
        let stream = TlsConnector::from(self.configs().client)
            .connect(name, stream)
            .await
            .map_err(explain)?;
        let identity = self.identity(Some(stream.get_ref().1));
        Ok((Box::new(stream), identity))
    }

    /// Passes plain text through in every mode, so that the peer can be told why it is rejected. The caller
    /// limits the time.
    pub async fn accept(&self, stream: impl Io) -> io::Result<(Stream, PeerIdentity)> {
        let mut stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        if !starts_with_tls(&mut stream).await? {
            return Ok((Box::new(stream), self.identity(None)));
        }
        let stream = TlsAcceptor::from(self.configs().server)
            .accept(stream)
            .await
            .map_err(explain)?;
        let identity = self.identity(Some(stream.get_ref().1));
        Ok((Box::new(stream), identity))
    }

    fn configs(&self) -> PeerConfigs {
        self.certificates
            .current()
            .peer
            .clone()
            .expect("`new` checked for peer files")
    }

    fn identity(&self, session: Option<&CommonState>) -> PeerIdentity {
        PeerIdentity {
            leaf: session.and_then(|session| session.peer_certificates()?.first().cloned()),
            name: self.name.clone(),
            mode: self.mode,
        }
    }
}

fn explain(error: io::Error) -> io::Error {
    let hint = match error.kind() {
        io::ErrorKind::InvalidData => {
            "both nodes need a current certificate from a CA in the other's tls.ca_file"
        }
        _ => "the peer stopped, or its tls.peers is off",
    };
    io::Error::new(error.kind(), format!("TLS handshake failed ({error}): {hint}"))
}
