//! A certificate authority for clusters that have none.

use std::net::IpAddr;
use std::path::Path;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::ServerName;
use time::{Duration, OffsetDateTime};
use x509_parser::extensions::GeneralName;

use crate::certificates::KeyFiles;
use crate::peer::PeerName;
use crate::pem::{self, FileError};

const CA_DAYS: u16 = 3650;

/// Certificates are backdated by this much, for machines whose clocks are behind.
const CLOCK_SKEW: Duration = Duration::days(1);

#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error("{0:?} is not a host name or IP address")]
    Host(String),
    #[error("cannot create a certificate")]
    Signing(#[from] rcgen::Error),
}

/// A certificate and its private key, as PEM.
pub struct Issued {
    pub cert: String,
    pub key: String,
    pub expires: OffsetDateTime,
}

impl std::fmt::Debug for Issued {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Issued")
            .field("expires", &self.expires)
            .finish_non_exhaustive()
    }
}

#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    expires: OffsetDateTime,
}

impl Authority {
    /// Creates a self-signed CA that lasts ten years.
    pub fn generate(cluster: &str) -> Result<(Self, Issued), IssueError> {
        let mut params = parameters(cluster, Vec::new(), CA_DAYS)?;
        params
            .distinguished_name
            .push(DnType::OrganizationName, "Laneway CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let expires = params.not_after;
        let issued = Issued {
            cert: params.self_signed(&key)?.pem(),
            key: key.serialize_pem(),
            expires,
        };
        Ok((
            Self {
                issuer: Issuer::new(params, key),
                expires,
            },
            issued,
        ))
    }

    pub fn open(files: &KeyFiles) -> Result<Self, FileError> {
        let der = files.read()?.cert.swap_remove(0);
        let certificate = pem::parse(&files.cert, &der)?;
        let not_a_ca = || {
            FileError::new(
                &files.cert,
                "not a usable CA certificate",
                "give the cluster's CA",
            )
        };
        if !certificate.is_ca() {
            return Err(not_a_ca());
        }
        let key = KeyPair::try_from(&pem::private_key(&files.key)?)
            .map_err(|error| FileError::new(&files.key, error, "convert it to PKCS#8 with openssl pkey"))?;
        Ok(Self {
            issuer: Issuer::from_ca_cert_der(&der, key).map_err(|_| not_a_ca())?,
            expires: certificate.validity().not_after.to_datetime(),
        })
    }

    /// Issues a certificate for `node`, `hosts` and loopback. It does not outlast the CA.
    pub fn issue(&self, node: u16, hosts: &[String], days: u16) -> Result<Issued, IssueError> {
        let mut names = vec![PeerName::default().of(node)];
        for host in hosts
            .iter()
            .map(String::as_str)
            .chain(["localhost", "127.0.0.1", "::1"])
        {
            let name = host
                .trim()
                .trim_matches(['[', ']'])
                .trim_end_matches('.')
                .to_ascii_lowercase();
            if ServerName::try_from(name.strip_prefix("*.").unwrap_or(&name)).is_err() {
                return Err(IssueError::Host(host.to_owned()));
            }
            if !names.contains(&name) {
                names.push(name);
            }
        }
        let mut params = parameters(&format!("Laneway node {node}"), names, days)?;
        params.not_after = params.not_after.min(self.expires);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ServerAuth, ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok(Issued {
            cert: params.signed_by(&key, &self.issuer)?.pem(),
            key: key.serialize_pem(),
            expires: params.not_after,
        })
    }
}

fn parameters(subject: &str, names: Vec<String>, days: u16) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, subject);
    let now = OffsetDateTime::now_utc();
    params.not_before = now - CLOCK_SKEW;
    params.not_after = now + Duration::days(days.into());
    Ok(params)
}

/// The DNS names and IP addresses of the first certificate in a file, expired or not.
pub fn host_names(path: &Path) -> Result<Vec<String>, FileError> {
    let chain = pem::certificates(path)?;
    let leaf = pem::parse(path, &chain[0])?;
    let extension = leaf.subject_alternative_name().ok().flatten();
    let names = extension.iter().flat_map(|names| &names.value.general_names);
    let hosts = names.filter_map(|name| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        GeneralName::IPAddress(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
        _ => None,
    });
    Ok(hosts.collect())
}
