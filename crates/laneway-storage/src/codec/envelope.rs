//! The envelope: the metadata that a message queue stores with each message, inside its frame's payload.
//!
//! The layout is `u8 version ‖ u32 LE header length ‖ header (bincode) ‖ body`.

use bytes::{Buf, Bytes};
use laneway_core::messages::ResourceId;
use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{DecodeError, decode_from, encode_into, push_frame};

const ENVELOPE_VERSION: u8 = 1;

/// Version and header length.
const PREFIX_BYTES: usize = 5;

/// Everything that is stored with a message's body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// With the send time, this gives the message id.
    pub id_seed: u128,
    /// Set once the message has moved to another queue. Until then the send time is when it was stored.
    pub sent: Option<WallTime>,
    /// When its retention period began. Set once the message has moved, like `sent`.
    pub retained_since: Option<WallTime>,
    /// Time to live, counted from the send.
    pub ttl_ms: Option<u64>,
    /// The FIFO group, or the tenant in a standard queue.
    pub group_id: Option<String>,
    pub dedup_id: Option<String>,
    pub sender: Option<String>,
    pub trace_header: Option<String>,
    pub attributes: Vec<Attribute>,
    pub dead_letter: Option<DeadLetterInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attribute {
    pub name: String,
    /// A protocol's name for the value's type. `None` is plain text.
    pub data_type: Option<String>,
    pub value: Bytes,
}

impl Attribute {
    pub fn text(name: impl Into<String>, value: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            data_type: None,
            value: value.into().into(),
        }
    }
}

/// How a message came to a dead-letter queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterInfo {
    pub source: ResourceId,
    pub source_name: String,
    pub at: WallTime,
    pub reason: String,
    /// Receives before the move.
    pub receive_count: u32,
}

impl Envelope {
    /// Appends a frame that holds this envelope and `body`.
    pub fn push_frame(&self, out: &mut Vec<u8>, body: &[u8]) {
        self.push_frame_with_id(out, "", body);
    }

    /// Like [`Self::push_frame`], with a transaction id, which the payload store returns in the message's
    /// header.
    pub fn push_frame_with_id(&self, out: &mut Vec<u8>, transaction_id: &str, body: &[u8]) {
        // Both lengths are patched afterwards, which saves a copy of the body.
        let frame_at = out.len();
        push_frame(out, transaction_id, None, None, &[ENVELOPE_VERSION, 0, 0, 0, 0]);
        let header_at = out.len();
        encode_into(out, self);
        patch_length(out, header_at - size_of::<u32>());
        out.extend_from_slice(body);
        patch_length(out, frame_at);
    }

    /// Splits a frame's payload into envelope and body.
    pub fn decode(mut payload: Bytes) -> Result<(Self, Bytes), DecodeError> {
        if payload.len() < PREFIX_BYTES {
            return Err(DecodeError::Truncated);
        }
        let found = payload.get_u8();
        if found != ENVELOPE_VERSION {
            return Err(DecodeError::Version { found });
        }
        let header_bytes = payload.get_u32_le() as usize;
        let envelope = decode_from(payload.get(..header_bytes).ok_or(DecodeError::Truncated)?)?;
        payload.advance(header_bytes);
        Ok((envelope, payload))
    }
}

/// Sets the `u32` at `at` to the number of bytes that follow it.
fn patch_length(out: &mut [u8], at: usize) {
    let (length, rest) = out[at..].split_at_mut(size_of::<u32>());
    length.copy_from_slice(
        &u32::try_from(rest.len())
            .expect("the caller bounds messages")
            .to_le_bytes(),
    );
}
