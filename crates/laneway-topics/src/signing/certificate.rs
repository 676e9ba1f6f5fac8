//! The X.509 certificate that carries the signing key to receivers. RFC 5280, section 4.1.

use std::error::Error;

use rsa::PrivateKey;
use rsa::pkcs8::der::asn1::{BitStringRef, Null};
use rsa::pkcs8::der::{self, Any, Encode, Tag, pem};
use rsa::pkcs8::{EncodePublicKey, LineEnding, ObjectIdentifier};
use rsa::sha2::Sha256;

const SHA256_WITH_RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.11");
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// Returns PEM. Receivers trust it for the URL that it comes from, so it has no issuer of note and never
/// expires.
pub(super) fn self_signed(key: &PrivateKey) -> Result<String, Box<dyn Error>> {
    let algorithm = sequence(&[&SHA256_WITH_RSA.to_der()?, &Null.to_der()?])?;
    let common_name = sequence(&[
        &COMMON_NAME.to_der()?,
        &tagged(Tag::Utf8String, b"Laneway topics")?,
    ])?;
    let name = sequence(&[&tagged(Tag::Set, &common_name)?])?;
    let not_before = tagged(Tag::UtcTime, b"200101000000Z")?;
    let not_after = tagged(Tag::GeneralizedTime, b"99991231235959Z")?;
    let validity = sequence(&[&not_before, &not_after])?;
    let serial = rand::random::<u64>().max(1).to_der()?;
    let public_key = key.as_public_key().to_public_key_der()?;
    let content = sequence(&[
        &serial,
        &algorithm,
        &name,
        &validity,
        &name,
        public_key.as_bytes(),
    ])?;
    let signature = key.pkcs1v15_sign::<Sha256>(&content)?;
    let signature = BitStringRef::from_bytes(&signature)?.to_der()?;
    let certificate = sequence(&[&content, &algorithm, &signature])?;
    Ok(pem::encode_string("CERTIFICATE", LineEnding::LF, &certificate).map_err(der::Error::from)?)
}

fn sequence(items: &[&[u8]]) -> der::Result<Vec<u8>> {
    tagged(Tag::Sequence, &items.concat())
}

fn tagged(tag: Tag, value: &[u8]) -> der::Result<Vec<u8>> {
    Any::new(tag, value)?.to_der()
}
