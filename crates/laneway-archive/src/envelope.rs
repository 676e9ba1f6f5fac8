//! The format of every object.
//!
//! ```text
//! plain:      "LWar" ‖ u8 version ‖ 0 ‖ zstd(content) ‖ u64 checksum
//! encrypted:  "LWar" ‖ u8 version ‖ 1 ‖ 8 bytes key id ‖ 32 bytes salt
//!             ‖ AES-256-GCM(zstd(content)) ‖ u64 checksum
//! ```
//!
//! The checksum is the xxh3 of all before it, seeded with the xxh3 of the object's name. Every version keeps
//! it, so that damage is told apart from a wrong key and from a newer format. Each object has its own key,
//! derived from the salt with HKDF-SHA256. The name is the associated data, so an object cannot stand in for
//! another.

use bytes::Bytes;
use laneway_storage::Buffer;
use ring::aead::Aad;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::error::Error;
use crate::key::Key;

const MAGIC: &[u8; 4] = b"LWar";
const VERSION: u8 = 1;
const PLAIN: u8 = 0;
const ENCRYPTED: u8 = 1;
/// The header, the cipher's tag and the checksum.
const OVERHEAD_BYTES_MAX: usize = 46 + 16 + 8;

/// The limit of an object, both as stored and decompressed.
pub(crate) const OBJECT_BYTES_MAX: usize = 16 << 20;

pub(crate) fn seal(key: Option<&Key>, name: &str, content: &[u8]) -> Bytes {
    let mut object = Buffer::for_bulk(zstd::zstd_safe::compress_bound(content.len()) + OVERHEAD_BYTES_MAX);
    object.extend(MAGIC);
    object.extend(&[VERSION, if key.is_some() { ENCRYPTED } else { PLAIN }]);
    let cipher = key.map(Key::active).map(|key| {
        let salt: [u8; 32] = rand::random();
        object.extend(&key.id);
        object.extend(&salt);
        key.for_object(&salt)
    });
    let header_bytes = object.as_ref().len();
    object
        .fill(|room| zstd::bulk::compress_to_buffer(content, room, 1))
        .expect("compression into memory cannot fail");
    if let Some((cipher, nonce)) = cipher {
        let tag = cipher
            .seal_in_place_separate_tag(nonce, Aad::from(name), &mut object.as_mut()[header_bytes..])
            .expect("an object is far below the limit of AES-GCM");
        object.extend(tag.as_ref());
    }
    object.extend(&checksum(name, object.as_ref()));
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
    let Some(key) = key.select(*id) else {
        let name = name.to_owned();
        return Err(Error::WrongKey { name });
    };
    let (cipher, nonce) = key.for_object(salt);
    let mut copy = Buffer::for_bulk(body.len());
    copy.extend(body);
    let compressed = cipher
        .open_in_place(nonce, Aad::from(name), copy.as_mut())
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
    let mut content = Buffer::for_bulk(size);
    content
        .fill(|room| zstd::bulk::decompress_to_buffer(compressed, room))
        .map_err(|_| Error::damaged(name, "it cannot be decompressed"))?;
    Ok(content.into())
}

pub(crate) fn checksum(name: &str, bytes: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(bytes, xxh3_64(name.as_bytes())).to_le_bytes()
}
