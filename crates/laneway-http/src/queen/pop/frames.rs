//! The answer of a pop in binary form, for clients that ask for `frames=true`: payloads are not put into JSON
//! and out of it again.
//!
//! ```text
//! "QPF1" ‖ u8 1 ‖ u32 bytes ‖ own keys as JSON ‖ u16 bytes ‖ queue ‖ u16 bytes ‖ lease id
//!           ‖ u16 bytes ‖ group ‖ u32 lanes ‖ lanes
//! lane:     u64 id ‖ u16 bytes ‖ name ‖ u64 first offset ‖ u64 last offset ‖ u32 attempt
//!           ‖ u32 records ‖ records
//! record:   u64 first offset ‖ i64 µs of its push ‖ u32 messages ‖ u8 codec ‖ u32 bytes ‖ messages
//! message:  u32 bytes ‖ u8 flags ‖ 16 bytes of id ‖ [16 bytes of trace id]
//!           ‖ u16 bytes ‖ transaction id ‖ [u16 bytes ‖ producer] ‖ payload
//! ```
//!
//! All integers are little-endian; ids are in the order of their text. A record has messages of one push,
//! without a gap. With codec 1 they are one zstd frame, and with 0 they are plain.

use bytes::{BufMut, Bytes};
use laneway_core::ids::LeaseId;
use laneway_node::{
    COMPRESSED_INPUT_BYTES_MAX, Conflation, PoppedLane, PoppedMessage, compress, is_repetitive,
};

use super::encode::{INLINE_BYTES_MAX, own_keys};

/// `Content-Type` of the answer.
pub(super) const CONTENT_TYPE: &str = "application/x-queen-pop";

/// The codecs of a record.
const PLAIN: u8 = 0;
const ZSTD: u8 = 1;

/// Flag of a message with a trace id.
const HAS_TRACE_ID: u8 = 1;
/// Flag of a message with a producer.
const HAS_PRODUCER: u8 = 2;

/// Writes the answer as pieces to send one after the other.
pub(super) fn answer(
    queue: &str,
    group: &str,
    lease_id: Option<LeaseId>,
    lanes: &[PoppedLane],
    conflation: Conflation,
) -> Vec<Bytes> {
    let own_keys: Vec<&str> = own_keys(conflation).collect();
    let own_keys = format!("{{{}}}", own_keys.join(","));
    let mut out = Writer::default();
    out.bytes.put_slice(b"QPF1\x01");
    out.bytes.put_u32_le(length(own_keys.len()));
    out.bytes.put_slice(own_keys.as_bytes());
    out.text(queue);
    out.text(&lease_id.map(|id| id.to_string()).unwrap_or_default());
    out.text(group);
    out.bytes.put_u32_le(length(lanes.len()));
    for lane in lanes {
        out.lane(lane);
    }
    out.pieces.push(out.bytes.into());
    out.pieces
}

/// Lengths in an answer are bounded by that of the answer, and names when they are stored.
fn length(length: usize) -> u32 {
    u32::try_from(length).expect("an answer is far below 4 GiB")
}

#[derive(Default)]
struct Writer {
    pieces: Vec<Bytes>,
    bytes: Vec<u8>,
}

impl Writer {
    fn text(&mut self, text: &str) {
        self.bytes
            .put_u16_le(u16::try_from(text.len()).expect("names are bounded when they are stored"));
        self.bytes.put_slice(text.as_bytes());
    }

    fn lane(&mut self, lane: &PoppedLane) {
        let offset = |message: Option<&PoppedMessage>| message.map_or(0, |message| message.offset.0);
        let mut bytes = 0;
        // A record that has several messages is short enough to compress.
        let follows = |one: &PoppedMessage, next: &PoppedMessage| {
            bytes += size(one);
            let follows = one.created == next.created
                && one.offset.plus(1) == next.offset
                && bytes + size(next) <= COMPRESSED_INPUT_BYTES_MAX;
            if !follows {
                bytes = 0;
            }
            follows
        };
        let records: Vec<&[PoppedMessage]> = lane.messages.chunk_by(follows).collect();
        self.bytes.put_u64_le(lane.lane.0);
        self.text(&lane.name);
        self.bytes.put_u64_le(offset(lane.messages.first()));
        self.bytes.put_u64_le(offset(lane.messages.last()));
        self.bytes.put_u32_le(lane.attempt);
        self.bytes.put_u32_le(length(records.len()));
        for record in records {
            self.record(record);
        }
    }

    fn record(&mut self, record: &[PoppedMessage]) {
        let (first, bytes) = (&record[0], record.iter().map(size).sum());
        self.bytes.put_u64_le(first.offset.0);
        self.bytes
            .put_i64_le(i64::try_from(first.created.0).unwrap_or(i64::MAX));
        self.bytes.put_u32_le(length(record.len()));
        let codec_at = self.bytes.len();
        self.bytes.put_u8(PLAIN);
        self.bytes.put_u32_le(length(bytes));
        if let [message] = record {
            return self.message(message, message.payload.len() <= INLINE_BYTES_MAX);
        }
        let start = self.bytes.len();
        self.bytes.reserve(bytes);
        for message in record {
            self.message(message, true);
        }
        let plain = &self.bytes[start..];
        if is_repetitive(plain)
            && let Some(zstd) = compress(plain)
        {
            self.bytes.truncate(codec_at);
            self.bytes.put_u8(ZSTD);
            self.bytes.put_u32_le(length(zstd.len()));
            self.bytes.put_slice(&zstd);
        }
    }

    fn message(&mut self, message: &PoppedMessage, copies_payload: bool) {
        let has_trace_id = message.trace_id.map_or(0, |_| HAS_TRACE_ID);
        let producer = message.annotations().producer;
        let has_producer = producer.map_or(0, |_| HAS_PRODUCER);
        self.bytes.put_u32_le(length(size(message) - size_of::<u32>()));
        self.bytes.put_u8(has_trace_id | has_producer);
        self.bytes.put_u128(message.id.0);
        if let Some(trace_id) = message.trace_id {
            self.bytes.put_u128(trace_id);
        }
        self.text(&message.transaction_id);
        if let Some(producer) = producer {
            self.text(producer);
        }
        if copies_payload {
            self.bytes.put_slice(&message.payload);
        } else {
            self.pieces.push(std::mem::take(&mut self.bytes).into());
            self.pieces.push(message.payload.clone());
        }
    }
}

/// Bytes of a message, with its length.
fn size(message: &PoppedMessage) -> usize {
    let trace_id = message.trace_id.map_or(0, |_| size_of::<u128>());
    let producer = message
        .annotations()
        .producer
        .map_or(0, |name| size_of::<u16>() + name.len());
    let ids = size_of::<u128>() + size_of::<u16>() + message.transaction_id.len();
    size_of::<u32>() + size_of::<u8>() + ids + trace_id + producer + message.payload.len()
}
