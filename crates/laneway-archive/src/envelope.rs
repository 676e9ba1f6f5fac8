//! The format of every object.
//!
//! ```text
//! plain:      "LWar" ‖ u8 version ‖ 0 ‖ zstd(content) ‖ u64 checksum
//! encrypted:  "LWar" ‖ u8 version ‖ 1 ‖ 8 bytes key id ‖ 32 bytes salt ‖ AES-256-GCM(zstd(content)) ‖ u64 checksum
//! ```
//!
//! The checksum is the xxh3 of all before it, seeded with the xxh3 of the object's name. Every version keeps it, so that damage
//! is told apart from a wrong key and from a newer format. Each object has its own key, derived from the salt with HKDF-SHA256.
//! The name is the associated data, so an object cannot stand in for another.

use std::fmt;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::{hkdf, hmac};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::error::Error;

const MAGIC: &[u8; 4] = b"LWar";
const VERSION: u8 = 1;
const PLAIN: u8 = 0;
const ENCRYPTED: u8 = 1;
const SECRET_BYTES_MIN: usize = 32;

/// The limit of an object, both as stored and decompressed.
pub(crate) const OBJECT_BYTES_MAX: usize = 16 << 20;

/// The secret that encrypts an archive.
#[derive(Clone)]
pub struct Key {
    id: [u8; 8],
    secret: hkdf::Prk,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").finish_non_exhaustive()
    }
}

impl Key {
    /// Takes a key file's content. Text is the same key with or without a byte order mark and surrounding white space.
    pub fn new(content: &[u8]) -> Result<Self, Error> {
        let secret = match std::str::from_utf8(content) {
            Ok(text) => text.trim_start_matches('\u{feff}').trim().as_bytes(),
            Err(_) => content,
        };
        if secret.len() < SECRET_BYTES_MIN {
            return Err(Error::Settings(format!(
                "archive.key_file must hold at least {SECRET_BYTES_MIN} bytes: create it with `openssl rand -hex 32`"
            )));
        }
        let tag = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, b"laneway archive key id"),
            secret,
        );
        let mut id = [0; 8];
        id.copy_from_slice(&tag.as_ref()[..8]);
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"laneway archive").extract(secret);
        Ok(Self { id, secret })
    }

    /// The key encrypts one object only, so its nonce can be constant.
    fn for_object(&self, salt: &[u8; 32]) -> (LessSafeKey, Nonce) {
        let info = [&salt[..]];
        let key = self.secret.expand(&info, &AES_256_GCM);
        let key = UnboundKey::from(key.expect("HKDF yields 32 bytes"));
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }
}

pub(crate) fn seal(key: Option<&Key>, name: &str, content: &[u8]) -> Bytes {
    let mut body = zstd::bulk::compress(content, 1).expect("compression into memory cannot fail");
    let mut object = [&MAGIC[..], &[VERSION]].concat();
    if let Some(key) = key {
        let salt: [u8; 32] = rand::random();
        let (cipher, nonce) = key.for_object(&salt);
        cipher
            .seal_in_place_append_tag(nonce, Aad::from(name), &mut body)
            .expect("an object is far below the limit of AES-GCM");
        object.push(ENCRYPTED);
        object.extend_from_slice(&key.id);
        object.extend_from_slice(&salt);
    } else {
        object.push(PLAIN);
    }
    object.reserve_exact(body.len() + 8);
    object.extend_from_slice(&body);
    object.extend_from_slice(&checksum(name, &object));
    object.into()
}

pub(crate) fn open(key: Option<&Key>, name: &str, object: &[u8]) -> Result<Bytes, Error> {
    let damaged = |what| Error::damaged(name, what);
    let (checked, sum) = object
        .split_last_chunk()
        .ok_or_else(|| damaged("it is cut short"))?;
    let rest = (checked.strip_prefix(MAGIC)).ok_or_else(|| damaged("it is not an object of an archive"))?;
    if checksum(name, checked) != *sum {
        return Err(damaged("its checksum is wrong"));
    }
    let name_owned = || name.to_owned();
    match (rest, key) {
        ([VERSION, PLAIN, body @ ..], None) => decompress(name, body),
        ([VERSION, ENCRYPTED, body @ ..], Some(key)) => decrypt(key, name, body),
        // Accepting it would let anyone who can write to the bucket forge records.
        ([VERSION, PLAIN, ..], Some(_)) => Err(Error::NotEncrypted { name: name_owned() }),
        ([VERSION, ENCRYPTED, ..], None) => Err(Error::KeyNeeded { name: name_owned() }),
        ([version, ..], _) if *version > VERSION => Err(Error::TooNew { name: name_owned() }),
        _ => Err(damaged("its header is invalid")),
    }
}

fn decrypt(key: &Key, name: &str, body: &[u8]) -> Result<Bytes, Error> {
    let short = || Error::damaged(name, "it is cut short");
    let (id, body) = body.split_first_chunk::<8>().ok_or_else(short)?;
    let (salt, body) = body.split_first_chunk().ok_or_else(short)?;
    if *id != key.id {
        let name = name.to_owned();
        return Err(Error::WrongKey { name });
    }
    let (cipher, nonce) = key.for_object(salt);
    let mut body = body.to_vec();
    let compressed = cipher
        .open_in_place(nonce, Aad::from(name), &mut body)
        .map_err(|_| Error::damaged(name, "it was changed after its encryption"))?;
    decompress(name, compressed)
}

fn decompress(name: &str, compressed: &[u8]) -> Result<Bytes, Error> {
    let size = zstd::zstd_safe::get_frame_content_size(compressed)
        .ok()
        .flatten()
        .and_then(|size| usize::try_from(size).ok())
        .filter(|size| *size <= OBJECT_BYTES_MAX)
        .ok_or_else(|| Error::damaged(name, "its size is invalid"))?;
    let content = zstd::bulk::decompress(compressed, size);
    Ok(content
        .map_err(|_| Error::damaged(name, "it cannot be decompressed"))?
        .into())
}

pub(crate) fn checksum(name: &str, bytes: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(bytes, xxh3_64(name.as_bytes())).to_le_bytes()
}
