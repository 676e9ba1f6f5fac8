//! The rustls configuration between nodes: TLS 1.3, with a certificate from the cluster's CA on both sides.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};

use crate::certificates::{PeerFiles, provider};
use crate::pem::FileError;

#[derive(Clone, Debug)]
pub(crate) struct PeerConfigs {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) is_shared: bool,
}

impl PeerConfigs {
    /// Fails if peers with the same settings would reject `key`.
    pub(crate) fn new(
        files: &PeerFiles,
        key: CertifiedKey,
        cas: Vec<CertificateDer<'static>>,
    ) -> Result<Self, FileError> {
        let mut roots = RootCertStore::empty();
        for ca in cas {
            roots
                .add(ca)
                .map_err(|error| FileError::new(&files.ca, error, "give CA certificates"))?;
        }
        let roots = Arc::new(roots);
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
            .clear_root_hint_subjects()
            .build()
            .map_err(|error| FileError::new(&files.ca, error, "give CA certificates"))?;
        let servers = ChainVerifier {
            roots,
            algorithms: provider().signature_verification_algorithms,
        };

        let (leaf, chain, now) = (&key.cert[0], &key.cert[1..], UnixTime::now());
        servers
            .verify(leaf, chain, now)
            .and_then(|()| clients.verify_client_cert(leaf, chain, now))
            .map_err(|error| explain(files, &error))?;
        files.name.check(leaf, files.node).map_err(|problem| {
            FileError::new(
                &files.own.cert,
                problem,
                "use this node's certificate, or set tls.peer_name",
            )
        })?;
        let neighbour = if files.node > 1 { files.node - 1 } else { 2 };
        let is_shared = files.name.check(leaf, neighbour).is_ok();

        let key = Arc::new(SingleCertAndKey::from(key));
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .with_client_cert_verifier(clients)
            .with_cert_resolver(key.clone());
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(servers))
            .with_client_cert_resolver(key);
        // A resumed session would skip the certificate checks.
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(client),
            is_shared,
        })
    }
}

fn explain(files: &PeerFiles, error: &Error) -> FileError {
    use CertificateError::{
        BadSignature, ExpiredContext, InvalidPurpose, InvalidPurposeContext, NotValidYetContext,
        UnknownIssuer,
    };
    let path = &files.own.cert;
    match error {
        Error::InvalidCertificate(UnknownIssuer | BadSignature) => FileError::new(
            path,
            format!("not signed by a CA in {}", files.ca.display()),
            "append the intermediate certificates, or correct tls.ca_file",
        ),
        Error::InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. }) => FileError::new(
            path,
            "wrong extended key usage",
            "a node needs both serverAuth and clientAuth",
        ),
        Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }) => FileError::new(
            path,
            "an intermediate certificate is expired or not valid yet",
            "renew the chain",
        ),
        other => FileError::new(
            path,
            other,
            "a node needs an X.509 v3 certificate that is not itself a CA",
        ),
    }
}

/// Verifies the chain only. [`crate::PeerIdentity::check`] verifies the name, on both sides, against the node
/// number that the peer states next.
#[derive(Debug)]
struct ChainVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ChainVerifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, chain, now, self.algorithms.all)
    }
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, chain, now)
            .map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
