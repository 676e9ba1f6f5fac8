//! Parses the keys that verify JWTs.
//!
//! Text that looks like a public key is parsed or rejected, and never used as an HMAC secret: anyone could
//! sign tokens with it.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::Algorithm::{
    self, ES256, ES384, EdDSA, HS256, HS384, HS512, PS256, PS384, PS512, RS256, RS384, RS512,
};
use jsonwebtoken::DecodingKey;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse};
use laneway_node::bounded_json;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

/// Shortest HMAC secret (RFC 7518 section 3.2).
const SECRET_BYTES_MIN: usize = 32;

/// Largest key or certificate. It also limits how deep the DER parser can recurse.
const DER_BYTES_MAX: usize = 8192;

const RSA: &[Algorithm] = &[RS256, RS384, RS512, PS256, PS384, PS512];
const HMAC: &[Algorithm] = &[HS256, HS384, HS512];

/// DER object identifiers of the supported curves. The JWT library does not tell curves apart.
const CURVES: [(&[u8], Algorithm); 2] = [
    (b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07", ES256),
    (b"\x06\x05\x2b\x81\x04\x00\x22", ES384),
];

const DER_INTEGER: u8 = 0x02;
const DER_SEQUENCE: u8 = 0x30;

/// Fragments of unsupported or truncated key formats. The last four begin RSA, EC and Ed25519 keys in base64.
const KEY_MARKERS: [&str; 12] = [
    "PUBLIC KEY",
    "CERTIFICATE--",
    "ssh-rsa",
    "ssh-ed25519",
    "ecdsa-sha2-",
    "<RSAKeyValue",
    "kty: ",
    "'kty'",
    "BgkqhkiG9w0B",
    "CSqGSIb3DQEB",
    "KoZIzj0CAQ",
    "MCowBQYDK2Vw",
];

/// Why a JWT key file was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyFileError {
    #[error("the secret is shorter than {SECRET_BYTES_MIN} bytes")]
    ShortSecret,
    #[error("it holds a private key: extract the public key with `openssl pkey -pubout`")]
    PrivateKey,
    #[error("the key is malformed or unsupported: use an RSA, P-256, P-384 or Ed25519 public key in PEM")]
    Unsupported,
    #[error("the JSON is malformed or has no supported public signing key")]
    NoSigningKey,
    #[error("it holds a URL: put that in jwt_keys_url")]
    Url,
}

#[derive(Clone)]
pub(super) struct Key {
    pub(super) id: Option<String>,
    pub(super) decoding: DecodingKey,
    /// Never empty, and all of one family.
    pub(super) algorithms: Vec<Algorithm>,
}

impl Key {
    fn new(decoding: DecodingKey, algorithms: &[Algorithm]) -> Self {
        Self {
            id: None,
            decoding,
            algorithms: algorithms.to_vec(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.algorithms == HMAC {
            "HMAC secret"
        } else {
            "public key"
        };
        write!(f, "{kind} {:?}", self.algorithms)
    }
}

pub(super) fn parse_file(text: &str) -> Result<Vec<Key>, KeyFileError> {
    let text = text.trim_start_matches('\u{feff}').trim();
    if let Some(keys) = parse_public(text) {
        return keys;
    }
    if text.len() < SECRET_BYTES_MIN {
        return Err(KeyFileError::ShortSecret);
    }
    Ok(vec![Key::new(DecodingKey::from_secret(text.as_bytes()), HMAC)])
}

/// Returns `None` if the text resembles no public format.
fn parse_public(text: &str) -> Option<Result<Vec<Key>, KeyFileError>> {
    // JSON beyond the bounds must not pass for a secret, so this builds no tree.
    let is_json =
        text.trim_start().starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok();
    if is_json || text.contains("\"kty") || text.contains("\"keys\"") {
        return Some(parse_jwks(text));
    }
    if text.contains("-----BEGIN") {
        return Some(parse_pem(text));
    }
    if text.starts_with("https://") || text.starts_with("http://") {
        return Some(Err(KeyFileError::Url));
    }
    for bytes in [decode_hex(text), decode_base64(text)].into_iter().flatten() {
        if let Some([DER_SEQUENCE | DER_INTEGER, ..]) = sequence_content(&bytes) {
            return Some(parse_der(&bytes).map(|key| vec![key]));
        }
        // Kubernetes secrets wrap a whole file in base64.
        let inner = str::from_utf8(&bytes).ok().filter(|inner| !inner.is_empty());
        if let Some(keys) = inner.and_then(parse_public) {
            return Some(keys);
        }
    }
    KEY_MARKERS
        .iter()
        .any(|marker| text.contains(marker))
        .then_some(Err(KeyFileError::Unsupported))
}

/// Parses a JWKS, a list of JWKs or one JWK. Unsupported keys are skipped.
pub(super) fn parse_jwks(text: &str) -> Result<Vec<Key>, KeyFileError> {
    let json: Value = bounded_json::parse(text.trim_start_matches('\u{feff}').as_bytes()).unwrap_or_default();
    let keys: Vec<Key> = match json.get("keys").unwrap_or(&json) {
        Value::Array(keys) => keys.iter().filter_map(parse_jwk).collect(),
        key => parse_jwk(key).into_iter().collect(),
    };
    if keys.is_empty() {
        Err(KeyFileError::NoSigningKey)
    } else {
        Ok(keys)
    }
}

fn parse_jwk(json: &Value) -> Option<Key> {
    let jwk = Jwk::deserialize(json).ok()?;
    let common = &jwk.common;
    if common
        .public_key_use
        .as_ref()
        .is_some_and(|usage| *usage != PublicKeyUse::Signature)
        || common
            .key_operations
            .as_ref()
            .is_some_and(|allowed| !allowed.contains(&KeyOperations::Verify))
    {
        return None;
    }
    let algorithms = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => RSA,
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => &[ES256],
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => &[ES384],
        AlgorithmParameters::OctetKeyPair(_) => &[EdDSA],
        // Key sets are public, so a symmetric key in one is not a secret.
        AlgorithmParameters::EllipticCurve(_) | AlgorithmParameters::OctetKey(_) => return None,
    };
    let mut key = Key::new(DecodingKey::from_jwk(&jwk).ok()?, algorithms);
    key.id = jwk.common.key_id;
    if let Some(only) = json["alg"].as_str() {
        key.algorithms = vec![only.parse().ok().filter(|only| algorithms.contains(only))?];
    }
    Some(key)
}

fn parse_pem(text: &str) -> Result<Vec<Key>, KeyFileError> {
    if text.contains("PRIVATE KEY-----") {
        return Err(KeyFileError::PrivateKey);
    }
    let mut keys = Vec::new();
    for block in text.split("-----BEGIN").skip(1) {
        let is_certificate = block.starts_with(" CERTIFICATE");
        // The rest of a chain are CAs, which must not be able to sign tokens.
        if is_certificate && !keys.is_empty() {
            continue;
        }
        let der = block.split("-----").nth(1).and_then(decode_base64);
        keys.push(parse_der(&der.ok_or(KeyFileError::Unsupported)?)?);
    }
    Ok(keys)
}

fn parse_der(der: &[u8]) -> Result<Key, KeyFileError> {
    let label = match sequence_content(der) {
        // Private keys begin with a one-byte version.
        Some([DER_INTEGER, 1, ..]) => return Err(KeyFileError::PrivateKey),
        _ if der.len() > DER_BYTES_MAX => return Err(KeyFileError::Unsupported),
        Some([DER_INTEGER, ..]) => "RSA PUBLIC KEY",
        Some([DER_SEQUENCE, ..]) => "PUBLIC KEY",
        _ => return Err(KeyFileError::Unsupported),
    };
    // The library parses these structures only from PEM.
    let pem = format!(
        "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
        BASE64_STANDARD.encode(der)
    );
    if let Ok(key) = DecodingKey::from_rsa_pem(pem.as_bytes()) {
        return Ok(Key::new(key, RSA));
    }
    if let Ok(key) = DecodingKey::from_ed_pem(pem.as_bytes()) {
        return Ok(Key::new(key, &[EdDSA]));
    }
    let curve = CURVES
        .iter()
        .find(|(id, _)| der.windows(id.len()).any(|window| window == *id));
    match (DecodingKey::from_ec_pem(pem.as_bytes()), curve) {
        (Ok(key), Some((_, algorithm))) => Ok(Key::new(key, &[*algorithm])),
        _ => Err(KeyFileError::Unsupported),
    }
}

/// The content of a DER sequence that spans exactly these bytes.
fn sequence_content(der: &[u8]) -> Option<&[u8]> {
    let (length, content) = match der {
        [DER_SEQUENCE, 0x82, high, low, content @ ..] => (u16::from_be_bytes([*high, *low]), content),
        [DER_SEQUENCE, 0x81, length, content @ ..] | [DER_SEQUENCE, length @ ..=0x7f, content @ ..] => {
            (u16::from(*length), content)
        }
        _ => return None,
    };
    (usize::from(length) == content.len()).then_some(content)
}

/// Tolerates the quotes and escaped newlines of a value copied from JSON or an environment file.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let mut text = text.replace("\\n", "").replace("\\r", "");
    text.retain(|c| !c.is_whitespace() && !matches!(c, '=' | '"' | '\''));
    BASE64_STANDARD_NO_PAD
        .decode(&text)
        .or_else(|_| BASE64_URL_SAFE_NO_PAD.decode(&text))
        .ok()
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.replace(|c: char| c.is_whitespace() || c == ':', "")).ok()
}
