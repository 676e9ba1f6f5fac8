//! Parses the records of one WAL segment for recovery and verification. It tells a *torn* write, the
//! half-written last batch that a crash leaves, from corruption. `format.rs` defines records and the salt.

use std::ops::Range;

use super::format::{
    RECORD_HEADER_BYTES, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader, find_salt,
};

/// The result of scanning a whole segment.
#[derive(Debug)]
pub(crate) struct SegmentScan {
    /// Where the valid records end. Those before it are contiguous and in order.
    pub(crate) end: usize,
    /// Number of the last batch that has a valid record.
    pub(crate) last_batch: u64,
    /// Where that batch starts.
    pub(crate) last_batch_at: usize,
    /// Where the remains of a torn batch end. Equal to `end` if there are none.
    pub(crate) torn_end: usize,
}

/// Corruption that a crash cannot explain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    pub(crate) at: usize,
    pub(crate) what: &'static str,
}

/// Scans a segment, and calls `each` with every valid record and the range of its body.
///
/// A batch is written only after the previous one was synced. So invalid bytes that are followed by a later
/// batch are corruption. Otherwise they count as a torn write of the last batch, which was never
/// acknowledged.
pub(crate) fn scan_segment(
    bytes: &[u8],
    mut each: impl FnMut(&RecordHeader, Range<usize>) -> Result<(), &'static str>,
) -> Result<SegmentScan, Damage> {
    let damage = |at, what| Damage { at, what };
    let header = SegmentHeader::decode(bytes).ok_or_else(|| damage(0, "its header cannot be read"))?;
    let mut at = SEGMENT_HEADER_BYTES;
    let mut batch = header.first_batch;
    let mut batch_at = at;
    while let Some((record, body)) = read_record(bytes, header.salt, at) {
        if at == SEGMENT_HEADER_BYTES && record.kind != RecordKind::State {
            return Err(damage(at, "its first record is not the one expected"));
        }
        let starts_batch = record.batch == batch.wrapping_add(1) && record.batch_at as usize == at;
        if starts_batch {
            batch = record.batch;
            batch_at = at;
        } else if record.batch != batch || record.batch_at as usize != batch_at {
            return Err(damage(at, "a record does not follow the one before it"));
        }
        each(&record, body.clone()).map_err(|what| damage(at, what))?;
        at = body.end;
    }
    if at == SEGMENT_HEADER_BYTES {
        // The first record is synced before the file gets its name, so it cannot be torn.
        return Err(damage(at, "its first record cannot be read"));
    }
    let torn_end = torn_tail(bytes, &header, at, batch, batch_at)?;
    Ok(SegmentScan {
        end: at,
        last_batch: batch,
        last_batch_at: batch_at,
        torn_end,
    })
}

/// Searches past the first invalid byte, at `end`, for records with this segment's salt. Returns where they
/// end if they all belong to the torn batch.
fn torn_tail(
    bytes: &[u8],
    header: &SegmentHeader,
    end: usize,
    batch: u64,
    batch_at: usize,
) -> Result<usize, Damage> {
    let mut torn_end = end;
    let mut from = end;
    while let Some(at) = find_salt(bytes, header.salt, from) {
        let Some(record) = RecordHeader::decode(&bytes[at..], header.salt) else {
            from = at + 1;
            continue;
        };
        let start = record.batch_at as usize;
        // The torn batch is either the last one with a valid record, or the next one, which starts at `end`.
        let same = record.batch == batch && start == batch_at
            || record.batch == batch.wrapping_add(1) && start == end;
        if !same {
            return Err(Damage {
                at: end,
                what: "invalid bytes before a later write",
            });
        }
        from = at.saturating_add(record.record_bytes());
        torn_end = torn_end.max(from.min(bytes.len()));
    }
    Ok(torn_end)
}

/// The record at `at` and the range of its body, if both checksums match.
fn read_record(bytes: &[u8], salt: u64, at: usize) -> Option<(RecordHeader, Range<usize>)> {
    let record = RecordHeader::decode(bytes.get(at..)?, salt)?;
    let body = at + RECORD_HEADER_BYTES..at.checked_add(record.record_bytes())?;
    let is_valid = crc32fast::hash(bytes.get(body.clone())?) == record.body_crc;
    is_valid.then_some((record, body))
}
