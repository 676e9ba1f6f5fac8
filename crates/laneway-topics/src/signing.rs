//! Signs envelopes as SNS does. The cluster creates its RSA key when it first needs one, and keeps it in the
//! registry.

mod certificate;

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use laneway_node::messages::{Error, ErrorCode};
use laneway_node::registry::{Table, Write, tables};
use laneway_storage::codec;
use laneway_webhook::SecretCipher;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use rsa::pkcs8::{DecodePrivateKey, EncodePrivateKey};
use rsa::sha2::digest::common::getrandom::SysRng;
use rsa::{Pkcs1v15Sign, PrivateKey};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{OnceCell, Semaphore};

use crate::ids::hash_hex;
use crate::topics::Topics;

/// A [`StoredKey`] for each master key that the cluster has had.
const KEYS: Table = tables::TOPIC_SIGNING_KEYS;

const KEY_BITS: usize = 2_048;

/// The fields that a signature covers if the envelope has them, in order.
const SIGNED_FIELDS: [&str; 8] = [
    "Message",
    "MessageId",
    "Subject",
    "SubscribeURL",
    "Timestamp",
    "Token",
    "TopicArn",
    "Type",
];

/// What precedes a SHA-1 hash in a signature. RFC 8017, section 9.2.
const SHA1_PREFIX: &[u8] = b"\x30\x21\x30\x09\x06\x05\x2b\x0e\x03\x02\x1a\x05\x00\x04\x14";

/// It is stored with bincode, so it never gains a field.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredKey {
    /// PEM.
    pub(crate) certificate: String,
    /// PKCS #8. It is encrypted if the cluster has a master key, because a backup includes the registry.
    pub(crate) private_key: Bytes,
}

impl StoredKey {
    /// Receivers cache a certificate by its URL, so each has its own name.
    fn name(&self) -> String {
        format!("{}.pem", hash_hex(&self.certificate))
    }
}

pub(crate) struct Signer {
    /// The key, and the name of its certificate.
    key: OnceCell<(Arc<SigningKey>, String)>,
    /// Keeps signing to half of the cores.
    threads: Semaphore,
}

impl Signer {
    pub(crate) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            key: OnceCell::new(),
            threads: Semaphore::new(cores.div_ceil(2)),
        }
    }
}

impl Topics {
    /// The PEM text of the certificate whose URL ends in `name`.
    pub async fn signing_certificate(&self, name: &str) -> crate::error::Result<Option<String>> {
        let find = || {
            let entries = self.0.registry.entries(KEYS).into_iter();
            let mut keys = entries.filter_map(|(_, entry)| codec::decode::<StoredKey>(&entry.value).ok());
            keys.find(|key| key.name() == name).map(|key| key.certificate)
        };
        if find().is_none() {
            Box::pin(self.0.registry.sync(KEYS)).await?;
        }
        Ok(find())
    }

    /// Sets the envelope's three signature fields. Version 1 uses SHA-1, and version 2 SHA-256.
    ///
    /// Topics of two projects can have one ARN, and SNS's signature covers no other field that could name the
    /// project. So a `project` gets a second signature.
    pub(crate) async fn sign(
        &self,
        fields: &mut Value,
        project: Option<&str>,
        is_version_2: bool,
        origin: &str,
    ) -> Result<(), Error> {
        let signer = &self.0.signer;
        let (key, name) = signer.key.get_or_try_init(|| Box::pin(self.load_key())).await?;
        let _thread = signer.threads.acquire().await;
        let lines = SIGNED_FIELDS
            .iter()
            .filter_map(|name| Some([*name, "\n", fields[*name].as_str()?, "\n"]));
        let (key, text) = (Arc::clone(key), String::from_iter(lines.flatten()));
        let project_text = project.map(|project| format!("Project\n{project}\n{text}"));
        let sign = move || {
            let second = project_text.map(|text| key.sign_sha256(text.as_bytes()));
            (key.sign(text.as_bytes(), is_version_2), second)
        };
        let (signed, second) = tokio::task::spawn_blocking(sign).await.map_err(failed)?;
        if let Some((project, signed)) = project.zip(second) {
            fields["Project"] = project.into();
            fields["ProjectSignature"] = STANDARD.encode(signed?).into();
        }
        fields["SignatureVersion"] = if is_version_2 { "2" } else { "1" }.into();
        fields["Signature"] = STANDARD.encode(signed?).into();
        fields["SigningCertURL"] = format!("{origin}/v1/signing-certificates/{name}").into();
        Ok(())
    }

    /// Creates the key if the cluster has none. Of several nodes that do so at once, the first write wins.
    async fn load_key(&self) -> Result<(Arc<SigningKey>, String), Error> {
        let (node, registry) = (&self.0.node, &self.0.registry);
        let derived = node.access().derive_key("topic signing key id");
        let id = derived.as_ref().and_then(|bytes| bytes.first_chunk());
        let id = id.map_or(0, |bytes| u128::from_be_bytes(*bytes));
        registry.sync(KEYS).await?;
        if registry.get(KEYS, id).is_none() {
            let cipher = SecretCipher::of(node);
            let created = tokio::task::spawn_blocking(move || create_key(cipher.as_ref()));
            let write = Write {
                table: KEYS,
                key: id,
                value: Some(codec::encode(&created.await.map_err(failed)??).into()),
                if_revision: Some(0),
                ttl_seconds: None,
            };
            if registry.write(write).await?.is_err() {
                registry.sync(KEYS).await?;
            }
        }
        let entry = registry
            .get(KEYS, id)
            .ok_or_else(|| failed("the key was not stored"))?;
        let stored: StoredKey = codec::decode(&entry.value).map_err(failed)?;
        let der = match SecretCipher::of(node) {
            Some(cipher) => cipher.open(&stored.private_key),
            None => Some(stored.private_key.to_vec()),
        };
        let der = der.ok_or_else(|| failed("master_key_file does not decrypt the key"))?;
        Ok((Arc::new(SigningKey::from_pkcs8(&der)?), stored.name()))
    }
}

/// One key in two libraries: `ring` is the faster, but does not sign with SHA-1.
struct SigningKey {
    sha1: PrivateKey,
    sha256: RsaKeyPair,
}

impl SigningKey {
    fn from_pkcs8(der: &[u8]) -> Result<Self, Error> {
        Ok(Self {
            sha1: PrivateKey::from_pkcs8_der(der).map_err(failed)?,
            sha256: RsaKeyPair::from_pkcs8(der).map_err(failed)?,
        })
    }

    fn sign(&self, text: &[u8], is_version_2: bool) -> Result<Vec<u8>, Error> {
        if is_version_2 {
            return self.sign_sha256(text);
        }
        let scheme = Pkcs1v15Sign {
            hash_len: None,
            prefix: SHA1_PREFIX.into(),
        };
        let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, text);
        self.sha1.sign(scheme, hash.as_ref()).map_err(failed)
    }

    fn sign_sha256(&self, text: &[u8]) -> Result<Vec<u8>, Error> {
        let mut signature = vec![0; self.sha256.public().modulus_len()];
        self.sha256
            .sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), text, &mut signature)
            .map_err(failed)?;
        Ok(signature)
    }
}

fn create_key(cipher: Option<&SecretCipher>) -> Result<StoredKey, Error> {
    let key = PrivateKey::new(&mut SysRng, KEY_BITS).map_err(failed)?;
    let der = key.to_pkcs8_der().map_err(failed)?;
    Ok(StoredKey {
        certificate: certificate::self_signed(&key).map_err(failed)?,
        private_key: match cipher {
            Some(cipher) => cipher.seal(der.as_bytes()).map_err(failed)?,
            None => Bytes::copy_from_slice(der.as_bytes()),
        },
    })
}

fn failed(cause: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::Internal, format!("cannot sign the envelope: {cause}"))
}

#[cfg(test)]
mod tests {
    use ring::signature::{
        RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey,
    };

    use super::*;

    #[test]
    fn both_versions_verify() {
        let der = create_key(None).unwrap().private_key;
        let key = SigningKey::from_pkcs8(&der).unwrap();
        for (is_version_2, algorithm) in [
            (false, &RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY),
            (true, &RSA_PKCS1_2048_8192_SHA256),
        ] {
            let signed = key.sign(b"text", is_version_2).unwrap();
            let public = UnparsedPublicKey::new(algorithm, key.sha256.public().as_ref());
            public.verify(b"text", &signed).unwrap();
            public.verify(b"other", &signed).unwrap_err();
        }
    }
}
