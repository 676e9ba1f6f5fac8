//! Verifies the server's certificate as libpq does.
//!
//! The commands in PostgreSQL's manual make a certificate of version 1 whose only name is its common name.
//! rustls accepts neither, so this file adds both.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::x509::X509Version;

/// Between a certificate of version 1 and its root, as in rustls.
const INTERMEDIATES_MAX: u32 = 6;

#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` accepts any certificate.
    pub(super) trusted: Option<Vec<CertificateDer<'static>>>,
    pub(super) checks_name: bool,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else {
            return Ok(ServerCertVerified::assertion());
        };
        let (certificate, roots, intermediates) = (parse(leaf)?, parse_all(trusted), parse_all(chain));
        let is_version_1 = certificate.version() == X509Version::V1;
        // A self-signed certificate is often marked as a CA, which rustls does not accept from a server.
        let is_trusted_itself = trusted.iter().any(|root| root.as_ref() == leaf.as_ref());
        if !is_trusted_itself && is_version_1 {
            self.verify_chain_of_version_1(&certificate, &intermediates, &roots, now)?;
        } else if !is_trusted_itself {
            let (parsed, mut store) = (ParsedCertificate::try_from(leaf)?, RootCertStore::empty());
            store.add_parsable_certificates(trusted.iter().cloned());
            verify_server_cert_signed_by_trust_anchor(&parsed, &store, chain, now, self.algorithms.all)?;
        }
        // Nothing here applies a CA's name constraints to a common name.
        let is_constrained = roots.iter().chain(&intermediates).any(has_name_constraints);
        if !self.checks_name || (!is_constrained && matches_common_name(&certificate, name)) {
            return Ok(ServerCertVerified::assertion());
        }
        if is_version_1 {
            return Err(Error::General(format!(
                "the certificate is not valid for name {:?}",
                name.to_str()
            )));
        }
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(leaf)?;
        if certificate.version() != X509Version::V1 {
            return verify_tls12_signature(message, leaf, signature, &self.algorithms);
        }
        let mut schemes = self.algorithms.mapping.iter();
        if schemes.any(|(scheme, algorithms)| {
            *scheme == signature.scheme
                && has_signed(&certificate, algorithms, message, signature.signature())
        }) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(leaf)?.public_key().raw.to_vec();
        verify_tls13_signature_with_raw_key(message, &key.into(), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl Verifier {
    fn verify_chain_of_version_1<'a>(
        &self,
        mut certificate: &'a X509Certificate<'a>,
        intermediates: &'a [X509Certificate<'a>],
        roots: &[X509Certificate<'_>],
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        for below in 0..=INTERMEDIATES_MAX {
            if now < certificate.validity().not_before.timestamp() {
                return Err(CertificateError::NotValidYet);
            }
            if now > certificate.validity().not_after.timestamp() {
                return Err(CertificateError::Expired);
            }
            let is_issuer = |issuer: &X509Certificate<'_>| {
                let (content, signature) = (
                    certificate.tbs_certificate.as_ref(),
                    &certificate.signature_value.data,
                );
                issuer.subject().as_raw() == certificate.issuer().as_raw()
                    && !has_name_constraints(issuer)
                    && has_signed(issuer, self.algorithms.all, content, signature)
            };
            if roots.iter().any(&is_issuer) {
                return Ok(());
            }
            let issuer = intermediates
                .iter()
                .find(|issuer| may_issue(issuer, below) && is_issuer(issuer));
            certificate = issuer.ok_or(CertificateError::UnknownIssuer)?;
        }
        Err(CertificateError::UnknownIssuer)
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertificateError> {
    match x509_parser::parse_x509_certificate(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding),
    }
}

fn parse_all<'a>(all: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    all.iter().filter_map(|der| parse(der).ok()).collect()
}

fn has_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = &signer.public_key().subject_public_key.data;
    (algorithms.iter()).any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
}

/// Whether it is a CA for servers that may have this many intermediates `below` it.
fn may_issue(certificate: &X509Certificate<'_>, below: u32) -> bool {
    let mut extensions = certificate.extensions().iter();
    certificate.is_ca()
        && extensions.all(|extension| match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(limits) => {
                limits.path_len_constraint.is_none_or(|max| below <= max)
            }
            ParsedExtension::KeyUsage(usage) => usage.key_cert_sign(),
            ParsedExtension::ExtendedKeyUsage(usage) => usage.server_auth,
            _ => !extension.critical,
        })
}

fn has_name_constraints(certificate: &X509Certificate<'_>) -> bool {
    !matches!(certificate.name_constraints(), Ok(None))
}

/// The common name counts only if no alternative name is of the host's kind.
fn matches_common_name(certificate: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let Ok(extension) = certificate.subject_alternative_name() else {
        return false;
    };
    let mut alternatives = extension
        .iter()
        .flat_map(|extension| &extension.value.general_names);
    let is_superseded = alternatives.any(|name| match host {
        ServerName::IpAddress(_) => matches!(name, GeneralName::IPAddress(_)),
        _ => matches!(name, GeneralName::DNSName(_)),
    });
    let name = certificate.subject().iter_common_name().next();
    let Some(name) = name
        .and_then(|name| name.as_str().ok())
        .filter(|_| !is_superseded)
    else {
        return false;
    };
    let host = host.to_str();
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => name.eq_ignore_ascii_case(&host),
    }
}
