//! Encodes and decodes stored values: log entries, message frames and rows. Only this module uses bincode.
//!
//! Every value starts with a version byte. Decoding treats its input as untrusted: it never panics, and
//! allocates only in proportion to the input. Tags and version numbers are stored, so never reuse one.

mod catalog;
mod checksum;
mod compressed;
mod entry;
mod envelope;
mod frame;
mod zstd;

use bincode::BorrowDecode;
use bincode::de::read::{Reader, SliceReader};
use bincode::de::{Decoder, DecoderImpl};
use bincode::serde::BorrowCompat;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::zstd::{COMPRESSED_INPUT_BYTES_MAX, compress, decompress, is_repetitive};
pub use catalog::{decode_catalog_entry, encode_catalog_entry};
pub use checksum::checksum;
pub(crate) use compressed::LARGE_BLOCK_BYTES_MIN;
pub use compressed::{BlockSummary, compress_block, decompress_block, is_compressed};
pub use entry::encode_entry_from;
pub use entry::{ENTRY_HEADER_BYTES, Origin, decode_entry, decode_split, encode_entry};
pub use envelope::{Attribute, DeadLetterInfo, Envelope};
pub use frame::{
    FRAME_HEADER_BYTES, Frame, FrameIter, FrameText, TRANSACTION_ID_BYTES_MAX, frames, push_frame,
};

/// Version of values made by [`encode`].
const VALUE_VERSION: u8 = 1;

/// The initial buffer size, which is enough for most requests between nodes.
const VALUE_BYTES_GUESS: usize = 128;

/// Why bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Fewer bytes than the value needs.
    #[error("the bytes end too early")]
    Truncated,
    /// More bytes than the value needs.
    #[error("{bytes} bytes follow the value")]
    Trailing { bytes: usize },
    /// Written by a version of the program that this one does not know.
    #[error("format version {found} is unknown")]
    Version { found: u8 },
    /// A partition's entry where the catalog's was expected, or the reverse.
    #[error("entry kind {found} is not the one expected")]
    Kind { found: u8 },
    /// A command that this version of the program does not know.
    #[error("command tag {found} is unknown")]
    Tag { found: u8 },
    /// A block that lies outside its entry's blob.
    #[error("a payload block lies outside the entry's blob")]
    Block,
    /// A frame whose lengths are inconsistent.
    #[error("a frame's lengths contradict each other")]
    Frame,
    /// Text that is not UTF-8.
    #[error("a transaction id is not UTF-8")]
    Text,
    /// Bincode rejected the value.
    #[error("the value is malformed: {reason}")]
    Value { reason: String },
}

/// Encodes a plain value: version byte, then bincode.
///
/// Panics if `T` is not plain data (a sequence of unknown length): a bug in the type, not in the value.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut out = Vec::with_capacity(VALUE_BYTES_GUESS);
    out.push(VALUE_VERSION);
    encode_into(&mut out, value);
    out
}

/// Decodes the output of [`encode`]. Trailing bytes are an error.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match bytes.split_first() {
        Some((&VALUE_VERSION, rest)) => decode_from(rest),
        Some((&found, _)) => Err(DecodeError::Version { found }),
        None => Err(DecodeError::Truncated),
    }
}

/// Appends the bincode form of `value`, without a version byte. Never inlined, like [`decode_from`].
#[inline(never)]
fn encode_into<T: Serialize>(out: &mut Vec<u8>, value: &T) {
    bincode::serde::encode_into_std_write(value, out, bincode::config::standard())
        .expect("plain data always encodes into memory");
}

/// Decodes all of `bytes`.
///
/// Never inlined, so that a crate reuses the instances that the crates below it have compiled.
#[inline(never)]
fn decode_from<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    // Bincode's limit is a type parameter, and each limit would compile another decoder for `T`. So there is
    // one limit, and all of it is claimed up front except what this input can need. Bincode counts integers
    // at full width, which is at most 16 times their encoded length.
    let config = bincode::config::standard().with_limit::<{ usize::MAX }>();
    let budget = bytes.len().saturating_mul(16);
    let mut decoder = DecoderImpl::new(SliceReader::new(bytes), config, ());
    decoder
        .claim_bytes_read((usize::MAX - budget).saturating_sub(64))
        .map_err(malformed)?;
    let BorrowCompat(value) = BorrowCompat::borrow_decode(&mut decoder).map_err(malformed)?;
    expect_end(decoder.reader())?;
    Ok(value)
}

fn malformed(error: bincode::error::DecodeError) -> DecodeError {
    match error {
        bincode::error::DecodeError::UnexpectedEnd { .. } => DecodeError::Truncated,
        other => DecodeError::Value {
            reason: other.to_string(),
        },
    }
}

fn expect_end(reader: &mut SliceReader<'_>) -> Result<(), DecodeError> {
    // The reader does not expose its remaining length.
    match (1..).take_while(|&n| reader.peek_read(n).is_some()).count() {
        0 => Ok(()),
        bytes => Err(DecodeError::Trailing { bytes }),
    }
}
