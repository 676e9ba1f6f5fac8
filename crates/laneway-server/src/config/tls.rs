//! The `[tls]` table.

use std::sync::Arc;

use laneway_tls::{Acceptor, Certificates, Files, KeyFiles, PeerFiles, PeerMode, PeerName, PeerTls};

use super::check::{Checker, quoted};
use super::raw::RawTls;
use super::{ConfigError, Setup};
use crate::peer_transport::TlsTransport;

const CLIENT_MODES: [&str; 3] = ["off", "accept", "require"];
const PEER_MODES: [&str; 4] = ["off", "accept", "dial", "require"];

/// Each port's mode, as named in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TlsModes {
    http: &'static str,
    tyo: &'static str,
    peers: &'static str,
}

impl TlsModes {
    pub(super) const OFF: Self = Self {
        http: "off",
        tyo: "off",
        peers: "off",
    };

    pub(crate) fn peer_mode(self) -> Option<PeerMode> {
        match self.peers {
            "off" => None,
            "accept" => Some(PeerMode::Accept),
            "dial" => Some(PeerMode::Dial),
            _ => Some(PeerMode::Require),
        }
    }
}

impl std::fmt::Display for TlsModes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "http {}, tyo {}, peers {}", self.http, self.tyo, self.peers)
    }
}

impl Setup {
    /// Loads the certificates and gives each port its policy.
    pub(super) fn with_tls(mut self, raw: &RawTls, checker: &Checker<'_>) -> Result<Self, ConfigError> {
        // Any file turns TLS on, so that a missing one is an error and not plain text.
        let for_clients = [&raw.cert_file, &raw.key_file]
            .iter()
            .any(|file| !file.is_empty());
        let for_peers = [&raw.ca_file, &raw.peer_cert_file, &raw.peer_key_file]
            .iter()
            .any(|file| !file.is_empty());
        let modes = TlsModes {
            http: mode(checker, "tls.http", &raw.http, &CLIENT_MODES, for_clients)?,
            tyo: mode(
                checker,
                "tls.tyo",
                &raw.tyo,
                &CLIENT_MODES,
                for_clients && self.tyo.is_some(),
            )?,
            peers: mode(
                checker,
                "tls.peers",
                &raw.peers,
                &PEER_MODES,
                for_peers && self.node.peers.is_some(),
            )?,
        };
        if modes == TlsModes::OFF {
            return Ok(self);
        }
        let files = files(raw, modes, self.node.node, checker)?;
        let certificates = Certificates::load(files).map_err(|error| ConfigError::Read {
            path: error.path,
            reason: std::io::Error::other(error.problem),
            remedy: error.remedy.to_owned(),
        })?;
        let acceptor = |mode| match mode {
            "off" => Acceptor::default(),
            _ => Acceptor::new(Arc::clone(&certificates), mode != "accept"),
        };
        self.http.tls = acceptor(modes.http);
        if let Some(tyo) = &mut self.tyo {
            tyo.options.tls = acceptor(modes.tyo);
        }
        if let Some(tls) = modes
            .peer_mode()
            .and_then(|mode| PeerTls::new(Arc::clone(&certificates), mode))
        {
            self.node.settings.peer_transport = Some(Arc::new(TlsTransport(tls)));
        }
        self.http.certificates = Some(certificates);
        self.tls = modes;
        Ok(self)
    }

    /// Whether both have the same `[tls]` table. The files' contents may differ.
    pub(crate) fn has_same_tls(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|setup| {
            (
                setup.tls,
                setup.http.certificates.as_deref().map(Certificates::files),
            )
        });
        ours == theirs
    }
}

fn mode(
    checker: &Checker<'_>,
    key: &'static str,
    text: &str,
    modes: &[&'static str],
    is_configured: bool,
) -> Result<&'static str, ConfigError> {
    if text.is_empty() {
        return Ok(if is_configured { "require" } else { "off" });
    }
    let found = modes.iter().find(|mode| mode.eq_ignore_ascii_case(text.trim()));
    found
        .copied()
        .ok_or_else(|| checker.refusal(key, quoted(text), format!("one of {}", modes.join(", "))))
}

fn files(raw: &RawTls, modes: TlsModes, node: u16, checker: &Checker<'_>) -> Result<Files, ConfigError> {
    let path = |key, file: &str| match file {
        "" => Err(checker.refusal(key, quoted(file), format!("set, because TLS is on ({modes})"))),
        _ => checker.resolve(key, file),
    };
    let server = || {
        Ok(KeyFiles {
            cert: path("tls.cert_file", &raw.cert_file)?,
            key: path("tls.key_file", &raw.key_file)?,
        })
    };
    let peer = || {
        let own = if raw.peer_cert_file.is_empty() && raw.peer_key_file.is_empty() {
            server()?
        } else {
            KeyFiles {
                cert: path("tls.peer_cert_file", &raw.peer_cert_file)?,
                key: path("tls.peer_key_file", &raw.peer_key_file)?,
            }
        };
        let name = PeerName::parse(&raw.peer_name).ok_or_else(|| {
            checker.refusal(
                "tls.peer_name",
                quoted(&raw.peer_name),
                "a DNS name with {node} or {ordinal}",
            )
        })?;
        Ok(PeerFiles {
            own,
            ca: path("tls.ca_file", &raw.ca_file)?,
            name,
            node,
        })
    };
    Ok(Files {
        server: (modes.http != "off" || modes.tyo != "off")
            .then(server)
            .transpose()?,
        peer: (modes.peers != "off").then(peer).transpose()?,
    })
}
