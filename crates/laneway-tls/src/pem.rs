//! Reads certificates and keys from PEM files.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::certificate::X509Certificate;

/// Enough for a system's whole CA bundle.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// What is wrong with a certificate or key file. It never quotes the file's content.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {problem}: {remedy}", path.display())]
pub struct FileError {
    pub path: PathBuf,
    pub problem: String,
    pub remedy: &'static str,
}

impl FileError {
    pub(crate) fn new(path: &Path, problem: impl Display, remedy: &'static str) -> Self {
        Self {
            path: path.to_owned(),
            problem: problem.to_string(),
            remedy,
        }
    }
}

/// Reads a file, dropping byte order marks and indentation, and separating blocks that `cat` joined on one
/// line.
pub(crate) fn read(path: &Path) -> Result<String, FileError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| FileError::new(path, error, "give a readable PEM file"))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(FileError::new(path, "larger than 1 MiB", "give a PEM file"));
    }
    // PEM is ASCII, so this decodes UTF-16 too.
    bytes.retain(|byte| byte.is_ascii() && *byte != 0);
    let text = String::from_utf8_lossy(&bytes).replace("----------BEGIN", "-----\n-----BEGIN");
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

/// At least one certificate.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    match CertificateDer::pem_slice_iter(read(path)?.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(FileError::new(
            path,
            "no PEM certificate found",
            "expected BEGIN CERTIFICATE; convert DER or PKCS#12 with openssl",
        )),
        Ok(found) => Ok(found),
        Err(_) => Err(FileError::new(
            path,
            "truncated or malformed PEM",
            "copy the file again",
        )),
    }
}

pub(crate) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    let text = read(path)?;
    if text.contains("BEGIN ENCRYPTED") || text.contains(",ENCRYPTED") {
        return Err(FileError::new(
            path,
            "the key has a passphrase",
            "remove it with openssl pkey",
        ));
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
        FileError::new(
            path,
            "no valid PEM private key found",
            "give a PKCS#8, PKCS#1 or SEC1 key",
        )
    })
}

pub(crate) fn parse<'a>(path: &Path, der: &'a [u8]) -> Result<X509Certificate<'a>, FileError> {
    match x509_parser::parse_x509_certificate(der) {
        Ok((_, certificate)) => Ok(certificate),
        Err(_) => Err(FileError::new(
            path,
            "malformed certificate",
            "copy the file again",
        )),
    }
}

/// The earliest expiry, in Unix seconds.
pub(crate) fn expiry(path: &Path, certificates: &[CertificateDer<'_>]) -> Result<i64, FileError> {
    certificates.iter().try_fold(i64::MAX, |earliest, der| {
        Ok(earliest.min(parse(path, der)?.validity().not_after.timestamp()))
    })
}
