//! A node's certificates: validated when loaded, and replaced when their files change.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_parser::certificate::X509Certificate;

use crate::peer::PeerName;
use crate::pem::{self, FileError};
use crate::verifier::PeerConfigs;

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// A certificate chain and its private key. Both may be in one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerFiles {
    pub own: KeyFiles,
    /// The CAs that sign the nodes' certificates.
    pub ca: PathBuf,
    pub name: PeerName,
    /// This node, which `own` must name.
    pub node: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// For the client ports.
    pub server: Option<KeyFiles>,
    pub peer: Option<PeerFiles>,
}

#[derive(Debug)]
pub struct Certificates {
    files: Files,
    current: RwLock<Arc<Loaded>>,
    reload_failed: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct Loaded {
    pub(crate) server: Option<Arc<ServerConfig>>,
    pub(crate) peer: Option<PeerConfigs>,
    expiries: Vec<(&'static str, i64)>,
    /// Every certificate, to detect changes.
    all: Vec<CertificateDer<'static>>,
}

impl Certificates {
    /// Blocking.
    pub fn load(files: Files) -> Result<Arc<Self>, FileError> {
        Ok(Arc::new(Self {
            current: RwLock::new(Arc::new(Loaded::read(&files)?)),
            files,
            reload_failed: AtomicBool::new(false),
        }))
    }

    pub fn files(&self) -> &Files {
        &self.files
    }

    /// The earliest expiry, in Unix seconds, of each file in use: `server`, `peer` and `ca`.
    pub fn expiries(&self) -> Vec<(&'static str, i64)> {
        self.current().expiries.clone()
    }

    /// Whether the files are invalid now, so that the node would not start again.
    pub fn reload_failed(&self) -> bool {
        self.reload_failed.load(Relaxed)
    }

    /// Whether this node's certificate, such as a wildcard, is valid for another node too.
    pub fn is_shared(&self) -> bool {
        self.current().peer.as_ref().is_some_and(|peer| peer.is_shared)
    }

    /// Keeps reloading the files. Polling also sees the symlink swaps of Kubernetes volumes.
    pub async fn watch(self: Arc<Self>) {
        self.watch_reporting(|_| ()).await;
    }

    /// [`Self::watch`], which passes each repeated failure to `report`.
    pub async fn watch_reporting(self: Arc<Self>, report: fn(&FileError)) {
        let (mut failures, mut logged) = (0_u32, None);
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let this = Arc::clone(&self);
            match tokio::task::spawn_blocking(move || this.reload()).await {
                Ok(Ok(())) => (failures, logged) = (0, None),
                Ok(Err(error)) => {
                    failures = failures.saturating_add(1);
                    // One failure is normal between the writes of a certificate and its key.
                    if failures > 1 && logged.as_ref() != Some(&error) {
                        tracing::error!(%error, "certificate reload failed; keeping the current ones");
                        logged = Some(error);
                    }
                }
                Err(_) => continue,
            }
            logged.iter().for_each(report);
            self.reload_failed.store(logged.is_some(), Relaxed);
        }
    }

    pub(crate) fn reload(&self) -> Result<(), FileError> {
        let loaded = Loaded::read(&self.files)?;
        if loaded.all != self.current().all {
            *self.current.write() = Arc::new(loaded);
            tracing::info!("certificates reloaded");
        }
        Ok(())
    }

    pub(crate) fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.current.read())
    }
}

impl Loaded {
    fn read(files: &Files) -> Result<Self, FileError> {
        let mut loaded = Self::default();
        if let Some(server) = &files.server {
            let key = server.read()?;
            loaded
                .expiries
                .push(("server", pem::expiry(&server.cert, &key.cert)?));
            loaded.all.extend_from_slice(&key.cert);
            let config = ServerConfig::builder_with_provider(provider())
                .with_safe_default_protocol_versions()
                .expect("ring supports TLS 1.2 and 1.3")
                .with_no_client_auth()
                .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
            loaded.server = Some(Arc::new(config));
        }
        if let Some(peer) = &files.peer {
            let (key, roots) = (peer.own.read()?, pem::certificates(&peer.ca)?);
            loaded
                .expiries
                .push(("peer", pem::expiry(&peer.own.cert, &key.cert)?));
            loaded.expiries.push(("ca", pem::expiry(&peer.ca, &roots)?));
            loaded.all.extend(key.cert.iter().chain(&roots).cloned());
            loaded.peer = Some(PeerConfigs::new(peer, key, roots)?);
        }
        Ok(loaded)
    }
}

impl KeyFiles {
    pub(crate) fn read(&self) -> Result<CertifiedKey, FileError> {
        let mut chain = pem::certificates(&self.cert)?;
        let key = ring::sign::any_supported_type(&pem::private_key(&self.key)?).map_err(|_| {
            FileError::new(
                &self.key,
                "unsupported key",
                "use RSA with 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519",
            )
        })?;
        let parsed = chain
            .iter()
            .map(|der| pem::parse(&self.cert, der))
            .collect::<Result<Vec<_>, _>>()?;
        let leaf = parsed
            .iter()
            .position(|certificate| Some(certificate.public_key().raw) == key.public_key().as_deref())
            .ok_or_else(|| {
                let problem = format!("no certificate matches the key in {}", self.key.display());
                FileError::new(&self.cert, problem, "give a certificate and its own key")
            })?;
        self.check_dates(&parsed[leaf])?;
        // Some tools write the root first. TLS needs the leaf first.
        chain[..=leaf].reverse();
        Ok(CertifiedKey::new(chain, key))
    }

    fn check_dates(&self, leaf: &X509Certificate<'_>) -> Result<(), FileError> {
        let validity = leaf.validity();
        if validity.is_valid() {
            return Ok(());
        }
        let problem = format!(
            "the certificate is valid only from {} to {}",
            validity.not_before, validity.not_after
        );
        Err(FileError::new(
            &self.cert,
            problem,
            "renew it, or correct the clock",
        ))
    }
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
