//! The archive's key, and the ways in which a file can spell it.
//!
//! Release 0.4 derived the key from the bytes of a UTF-16 file, or from a key together with its comment. So
//! one secret has several cipher keys. All of them decrypt, and an archive is continued with the one that it
//! already uses.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ring::aead::{AES_256_GCM, LessSafeKey, Nonce, UnboundKey};
use ring::{hkdf, hmac};

use crate::error::Error;
use crate::settings::decode_text;

const SECRET_BYTES_MIN: usize = 32;

/// How editors and shells end a file of one line.
const LINE_ENDS: [&str; 3] = ["", "\n", "\r\n"];

/// The secret that encrypts an archive.
#[derive(Clone)]
pub struct Key {
    spellings: Vec<CipherKey>,
    /// The index of the spelling that encrypts.
    active: Arc<AtomicUsize>,
}

/// What one spelling of the secret yields.
#[derive(Clone)]
pub(crate) struct CipherKey {
    pub(crate) id: [u8; 8],
    secret: hkdf::Prk,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").finish_non_exhaustive()
    }
}

impl Key {
    /// Takes a key file's content. Text is the same key in UTF-8 and UTF-16, whatever white space surrounds
    /// it. A key of hexadecimal digits may also have comments.
    pub fn new(content: &[u8]) -> Result<Self, Error> {
        let literal = match std::str::from_utf8(content) {
            Ok(text) => text.trim_start_matches('\u{feff}').trim().as_bytes(),
            Err(_) => content,
        };
        if literal.len() < SECRET_BYTES_MIN {
            return Err(Error::Settings(format!(
                "archive.key_file must hold at least {SECRET_BYTES_MIN} bytes: create it with `openssl rand -hex 32`"
            )));
        }
        let text = decode_text(content);
        let mut spellings = text
            .as_deref()
            .map(secret_in)
            .map(spellings_of)
            .unwrap_or_default();
        // A new archive gets the key that 0.4 derives from this file, unless no other copy of the secret
        // could open it then.
        let active = spellings.iter().position(|spelling| spelling == literal);
        if active.is_none() {
            spellings.push(literal.to_vec());
        }
        Ok(Self {
            spellings: spellings.iter().map(|secret| CipherKey::new(secret)).collect(),
            active: Arc::new(AtomicUsize::new(active.unwrap_or(0))),
        })
    }

    pub(crate) fn active(&self) -> &CipherKey {
        &self.spellings[self.active.load(Ordering::Relaxed)]
    }

    /// The spelling that an object names. It encrypts from now on.
    pub(crate) fn select(&self, id: [u8; 8]) -> Option<&CipherKey> {
        let index = self.spellings.iter().position(|key| key.id == id)?;
        self.active.store(index, Ordering::Relaxed);
        Some(&self.spellings[index])
    }
}

impl CipherKey {
    fn new(secret: &[u8]) -> Self {
        let tag = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, b"laneway archive key id"),
            secret,
        );
        let mut id = [0; 8];
        id.copy_from_slice(&tag.as_ref()[..8]);
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"laneway archive").extract(secret);
        Self { id, secret }
    }

    /// The key encrypts one object only, so its nonce can be constant.
    pub(crate) fn for_object(&self, salt: &[u8; 32]) -> (LessSafeKey, Nonce) {
        let info = [&salt[..]];
        let key = self.secret.expand(&info, &AES_256_GCM);
        let key = UnboundKey::from(key.expect("HKDF yields 32 bytes"));
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }
}

/// Any other text may hold `#` as part of the secret, so only 64 hexadecimal digits are told from their
/// comments.
fn secret_in(text: &str) -> &str {
    let lines = text.split(['\r', '\n']);
    let lines = lines.map(|line| line.split_once('#').map_or(line, |(before, _)| before).trim());
    match lines.filter(|line| !line.is_empty()).collect::<Vec<_>>()[..] {
        [digits] if digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) => digits,
        _ => text.trim(),
    }
}

/// The secret in UTF-8, and then as the usual UTF-16 files.
fn spellings_of(secret: &str) -> Vec<Vec<u8>> {
    // A file of white space must not yield a key that everybody has.
    if 2 * secret.len() < SECRET_BYTES_MIN {
        return Vec::new();
    }
    let mut spellings = vec![secret.as_bytes().to_vec()];
    for end in LINE_ENDS {
        let file = format!("\u{feff}{secret}{end}");
        spellings.push(file.encode_utf16().flat_map(u16::to_le_bytes).collect());
        spellings.push(file.encode_utf16().flat_map(u16::to_be_bytes).collect());
    }
    spellings
}
