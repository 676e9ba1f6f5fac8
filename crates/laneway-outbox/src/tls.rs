//! The `ssl*` parameters, with the meanings that they have in `psql`.

mod verify;

use std::path::Path;
use std::sync::Arc;

use laneway_client::normalize_pem;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;

use self::verify::Verifier;
use crate::parameters::{Parameters, unsupported};

type Certificates = Vec<CertificateDer<'static>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// `allow` reaches the same servers as `prefer`, which tries the safer way first.
const MODES: &[(&str, Mode)] = &[
    ("disable", Mode::Disable),
    ("allow", Mode::Prefer),
    ("prefer", Mode::Prefer),
    ("require", Mode::Require),
    ("verify-ca", Mode::VerifyCa),
    ("verify-full", Mode::VerifyFull),
];

/// Unix sockets need no TLS, so no file is read unless a host `uses_tcp`. The error says what is wrong with
/// the settings.
pub(crate) fn connector(
    parameters: &Parameters,
    uses_tcp: bool,
) -> Result<(SslMode, MakeRustlsConnect), String> {
    let is_system = parameters.get("sslrootcert") == Some("system");
    let mode = match parameters.choice("sslmode", MODES)? {
        _ if !uses_tcp => Mode::Disable,
        None | Some(Mode::VerifyFull) if is_system => Mode::VerifyFull,
        // Anyone can get a certificate from a public CA, so only the name proves anything.
        _ if is_system => return Err("sslrootcert=system needs sslmode=verify-full".to_owned()),
        mode => mode.unwrap_or(Mode::Prefer),
    };
    let provider = Arc::new(ring::default_provider());
    let verifier = Verifier {
        trusted: trusted(parameters, mode)?,
        checks_name: mode == Mode::VerifyFull,
        algorithms: provider.signature_verification_algorithms,
    };
    let identity = match mode {
        Mode::Disable => None,
        _ => client_certificate(parameters, &provider)?,
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(parameters)?)
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    config.enable_sni = parameters.get("sslsni") != Some("0");
    let mode = match mode {
        Mode::Disable => SslMode::Disable,
        Mode::Prefer => SslMode::Prefer,
        _ => SslMode::Require,
    };
    Ok((mode, MakeRustlsConnect::new(config)))
}

/// `None` if the server's certificate is not verified.
fn trusted(parameters: &Parameters, mode: Mode) -> Result<Option<Certificates>, String> {
    let given = parameters.get("sslrootcert");
    if mode < Mode::Require {
        return Ok(None);
    }
    if given == Some("system") {
        return Ok(Some(rustls_native_certs::load_native_certs().certs));
    }
    let file = parameters.path("sslrootcert", ".postgresql/root.crt");
    let Some(file) = file.filter(|file| given.is_some() || file.exists()) else {
        return match parameters.get("sslmode") {
            Some(word) if mode > Mode::Require => Err(format!("sslmode={word} needs sslrootcert")),
            _ => Ok(None),
        };
    };
    let revocations = parameters.path("sslcrl", ".postgresql/root.crl");
    if revocations.is_some_and(|file| file.exists()) || parameters.get("sslcrldir").is_some() {
        let origin = "sslcrl, sslcrldir or ~/.postgresql/root.crl";
        return Err(unsupported("certificate revocation lists", origin));
    }
    read("sslrootcert", &file).map(Some)
}

fn versions(parameters: &Parameters) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let minors = [("TLSv1", 0), ("TLSv1.1", 1), ("TLSv1.2", 2), ("TLSv1.3", 3)];
    let min = parameters
        .choice("ssl_min_protocol_version", &minors)?
        .unwrap_or(0);
    let max = parameters
        .choice("ssl_max_protocol_version", &minors)?
        .unwrap_or(3);
    match (min, max) {
        (_, ..2) => Err(unsupported("TLS before 1.2", "ssl_max_protocol_version")),
        (3, 2) => Err("ssl_min_protocol_version is above ssl_max_protocol_version".to_owned()),
        (_, 2) => Ok(vec![&TLS12]),
        (3, _) => Ok(vec![&TLS13]),
        _ => Ok(vec![&TLS13, &TLS12]),
    }
}

fn client_certificate(
    parameters: &Parameters,
    provider: &CryptoProvider,
) -> Result<Option<CertifiedKey>, String> {
    let file = parameters.path("sslcert", ".postgresql/postgresql.crt");
    let Some(file) = file.filter(|file| file.exists() && parameters.get("sslcertmode") != Some("disable"))
    else {
        return Ok(None);
    };
    let key_file = parameters.path("sslkey", ".postgresql/postgresql.key");
    let key_file = key_file.ok_or("sslcert needs sslkey")?;
    let unusable = |problem: &dyn std::fmt::Display| {
        let name = key_file.display();
        format!("cannot use sslkey {name}: {problem}; sslcertmode=disable connects without it")
    };
    let bytes = std::fs::read(&key_file).map_err(|error| unusable(&error))?;
    let pem = normalize_pem(&bytes);
    if pem.contains("ENCRYPTED") {
        return Err(unusable(
            &"the relay does not support encrypted keys and sslpassword",
        ));
    }
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).or_else(|_| PrivateKeyDer::try_from(bytes));
    let key = key.map_err(|_| unusable(&"it has no key in PEM or DER"))?;
    let key = provider.key_provider.load_private_key(key);
    let key = key.map_err(|error| unusable(&error))?;
    // The constructor that compares the key with the certificate would refuse one of version 1.
    Ok(Some(CertifiedKey::new(read("sslcert", &file)?, key)))
}

fn read(parameter: &str, file: &Path) -> Result<Certificates, String> {
    let pem = std::fs::read(file)
        .map(|bytes| normalize_pem(&bytes))
        .map_err(pem::Error::Io);
    match pem.and_then(|pem| CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>()) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err(format!("{parameter} {} has no PEM certificate", file.display())),
        Err(error) => Err(format!("cannot read {parameter} {}: {error}", file.display())),
    }
}
