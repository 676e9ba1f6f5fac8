//! Parses the records of one WAL segment for recovery and verification. It tells a *torn* write, the
//! half-written last batch that a crash leaves, from corruption. `format.rs` defines records and the salt.

use std::io;
use std::ops::Range;

use super::format::{
    RECORD_HEADER_BYTES, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader, find_salt,
};
use super::window::Window;

/// The result of scanning a whole segment.
#[derive(Debug, PartialEq, Eq)]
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

#[derive(Debug)]
pub(super) enum ScanError {
    Io(io::Error),
    /// Corruption that a crash cannot explain.
    Damage {
        at: usize,
        what: &'static str,
    },
}

impl From<io::Error> for ScanError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Scans a segment, and calls `each` with every valid record and the range of its body.
///
/// A batch is written only after the previous one was synced. So invalid bytes that are followed by a later
/// batch are corruption. Otherwise they count as a torn write of the last batch, which was never
/// acknowledged.
pub(super) fn scan_segment(
    window: &mut Window<'_>,
    mut each: impl FnMut(&mut Window<'_>, &RecordHeader, Range<usize>) -> Result<(), ScanError>,
) -> Result<SegmentScan, ScanError> {
    let damage = |at, what| ScanError::Damage { at, what };
    let header = read_header(window)?;
    let mut at = SEGMENT_HEADER_BYTES;
    let mut batch = header.first_batch;
    let mut batch_at = at;
    while let Some((record, body)) = read_record(window, header.salt, at)? {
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
        each(window, &record, body.clone())?;
        at = body.end;
    }
    if at == SEGMENT_HEADER_BYTES {
        // The first record is synced before the file gets its name, so it cannot be torn.
        return Err(damage(at, "its first record cannot be read"));
    }
    let torn_end = torn_tail(window, &header, at, batch, batch_at)?;
    Ok(SegmentScan {
        end: at,
        last_batch: batch,
        last_batch_at: batch_at,
        torn_end,
    })
}

pub(super) fn read_header(window: &mut Window<'_>) -> Result<SegmentHeader, ScanError> {
    SegmentHeader::decode(window.peek(0, SEGMENT_HEADER_BYTES)?).ok_or(ScanError::Damage {
        at: 0,
        what: "its header cannot be read",
    })
}

/// Searches past the first invalid byte, at `end`, for records with this segment's salt. Returns where they
/// end if they all belong to the torn batch.
fn torn_tail(
    window: &mut Window<'_>,
    header: &SegmentHeader,
    end: usize,
    batch: u64,
    batch_at: usize,
) -> Result<usize, ScanError> {
    let mut torn_end = end;
    let mut from = end;
    while let Some((at, record)) = find_header(window, header.salt, from)? {
        let start = record.batch_at as usize;
        // The torn batch is either the last one with a valid record, or the next one, which starts at `end`.
        let same = record.batch == batch && start == batch_at
            || record.batch == batch.wrapping_add(1) && start == end;
        if !same {
            return Err(ScanError::Damage {
                at: end,
                what: "invalid bytes before a later write",
            });
        }
        from = at.saturating_add(record.record_bytes());
        torn_end = torn_end.max(from.min(window.end));
    }
    Ok(torn_end)
}

/// The first valid record header at or after `at`, and its position.
fn find_header(
    window: &mut Window<'_>,
    salt: u64,
    mut at: usize,
) -> io::Result<Option<(usize, RecordHeader)>> {
    loop {
        let held = window.peek(at, RECORD_HEADER_BYTES)?;
        let Some(last_start) = held.len().checked_sub(RECORD_HEADER_BYTES) else {
            return Ok(None);
        };
        if let Some(record) = RecordHeader::decode(held, salt) {
            return Ok(Some((at, record)));
        }
        // A header that crosses the end of this window is found in the next.
        at += find_salt(held, salt).unwrap_or(last_start + 1).max(1);
    }
}

/// The record at `at` and the range of its body, if both checksums match.
fn read_record(
    window: &mut Window<'_>,
    salt: u64,
    at: usize,
) -> io::Result<Option<(RecordHeader, Range<usize>)>> {
    let record = RecordHeader::decode(window.peek(at, RECORD_HEADER_BYTES)?, salt);
    let Some(record) = record.filter(|record| record.record_bytes() <= window.end - at) else {
        return Ok(None);
    };
    let body = at + RECORD_HEADER_BYTES..at + record.record_bytes();
    let mut hasher = crc32fast::Hasher::new();
    window.for_each_piece(body.clone(), |_, piece| {
        hasher.update(piece);
        Ok(())
    })?;
    let is_valid = hasher.finalize() == record.body_crc;
    Ok(is_valid.then_some((record, body)))
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::PartitionId;

    use super::*;

    /// Three batches of two records, followed by zeros.
    fn segment() -> Vec<u8> {
        let header = SegmentHeader {
            segment: 1,
            salt: 0x0123_4567_89ab_cdef,
            file_bytes: 0,
            first_batch: 1,
            previous: u32::MAX,
            previous_end: 0,
            needs_newest: true,
        };
        let mut bytes = header.encode().to_vec();
        for batch in 1..=3 {
            let batch_at = u32::try_from(bytes.len()).unwrap();
            for body in [&[7; 5][..], &[9; 90]] {
                let mut record = RecordHeader::new(RecordKind::State, PartitionId(0), body);
                (record.salt, record.batch, record.batch_at) = (header.salt, batch, batch_at);
                bytes.extend([&record.encode(), body].concat());
            }
        }
        [bytes, vec![0; 100]].concat()
    }

    fn scan(segment: &[u8], window_bytes: usize) -> Result<SegmentScan, String> {
        let scan = scan_segment(&mut Window::of_slice(segment, window_bytes), |_, _, _| Ok(()));
        scan.map_err(|error| format!("{error:?}"))
    }

    #[test]
    fn window_size_changes_no_verdict_on_a_flipped_or_cut_segment() {
        let intact = segment();
        let (mut torn, mut damaged) = (0, 0);
        for at in SEGMENT_HEADER_BYTES..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            for bytes in [&flipped[..], &intact[..at]] {
                let whole = scan(bytes, usize::MAX);
                torn += usize::from(whole.as_ref().is_ok_and(|scan| scan.torn_end > scan.end));
                damaged += usize::from(whole.is_err());
                for window_bytes in [1, 65, 100, 257] {
                    assert_eq!(
                        scan(bytes, window_bytes),
                        whole,
                        "byte {at}, window of {window_bytes}"
                    );
                }
            }
        }
        assert!(torn > 100 && damaged > 100, "{torn} torn, {damaged} damaged");
    }
}
