//! *Rolls* the WAL: turns a spare file into the next segment, in an order of syncs that survives a crash at
//! any step. A segment starts with all partitions' metadata, so that older ones can be released.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use laneway_core::ids::PartitionId;

use super::WalError;
use super::format::{
    Metadata, RECORD_HEADER_BYTES, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader,
    encode_state,
};
use super::log::Segment;
use super::newest::SegmentRef;
use super::pool::{Spare, UNFINISHED_SUFFIX};
use super::shared::Shared;
use crate::failpoint;
use crate::vfs::is_full;

/// The largest reserve. Entries may not use this space at the end of a segment, so that votes, truncations
/// and purges still work when the disk is full.
const RESERVE_BYTES_MAX: u64 = 256 * 1024;

/// Why the writer could not add an operation to the log.
pub(crate) enum WriteError {
    /// There is no room for another segment.
    Full,
    Failed(WalError),
}

/// Creates segment `id` with `room` bytes for entries. Returns it and the position of its next record.
///
/// It uses a spare, or an oversize file if `room` needs one. `previous` is the id and end of the last
/// segment.
pub(crate) fn create_segment(
    shared: &Shared,
    id: u32,
    previous: Option<(u32, usize)>,
    batch_number: u64,
    metadata: &BTreeMap<PartitionId, Metadata>,
    room: usize,
) -> Result<(Segment, usize), WriteError> {
    let state = Bytes::from(encode_state(metadata.iter()));
    let end = SEGMENT_HEADER_BYTES + RECORD_HEADER_BYTES + state.len();
    let reserve = reserve_bytes(shared.options.segment_bytes);
    let wanted = u64::from(position(end + room)) + reserve;
    let oversize = wanted > shared.options.segment_bytes;
    let full = |error: io::Error| {
        if is_full(&error) {
            WriteError::Full
        } else {
            WriteError::Failed(failed(&error.to_string()))
        }
    };
    let free = if oversize {
        create_oversize(shared, wanted).map_err(full)?
    } else {
        match shared.pool.take(wanted) {
            Some(free) => free,
            None => shared.pool.create(wanted).map_err(full)?,
        }
    };
    let file_bytes = free.bytes;
    // Odd, so that its first byte is not zero and `find_salt` can skip zeros.
    let salt = shared.vfs.nonce() | 1;
    let header = SegmentHeader {
        segment: u64::from(id),
        salt,
        file_bytes,
        first_batch: batch_number,
        previous: previous.map_or(u32::MAX, |(id, _)| id),
        previous_end: previous.map_or(0, |(_, end)| position(end)),
        needs_newest: true,
    };
    let record = RecordHeader::new(RecordKind::State, PartitionId(0), &state);
    let record = RecordHeader {
        salt,
        batch: batch_number,
        batch_at: position(SEGMENT_HEADER_BYTES),
        ..record
    };
    let segment = Segment {
        id,
        file: free.file.clone(),
        salt,
        file_bytes,
        filled: free.filled,
        oversize,
        pieces: Default::default(),
    };
    let installed = install_segment(
        shared,
        &segment,
        &free,
        &[&header.encode(), &record.encode(), &state],
    );
    installed.map_err(|error| match error {
        InstallError::StillSpare(error) if is_full(&error) => {
            if oversize {
                // Free the space. If this fails too, the next start removes the file.
                let _ = shared.vfs.remove(&free.path);
            } else {
                shared.pool.put(free);
            }
            WriteError::Full
        }
        InstallError::StillSpare(error) | InstallError::Sync(error) => {
            WriteError::Failed(failed(&format!("start of log segment {id}: {error}")))
        }
    })?;
    shared.count_batch(end, 0);
    Ok((segment, end))
}

enum InstallError {
    /// The file was not renamed yet, so it is still a spare.
    StillSpare(io::Error),
    /// A sync or the update of `newest` failed, so the log must stop.
    Sync(io::Error),
}

/// Writes `preamble` to a spare and turns it into a segment. Each step is synced before the next.
fn install_segment(
    shared: &Shared,
    segment: &Segment,
    free: &Spare,
    preamble: &[&[u8]],
) -> Result<(), InstallError> {
    segment
        .file
        .write_vectored_at(preamble, 0)
        .map_err(InstallError::StillSpare)?;
    failpoint::hit("segment-header-written");
    shared.sync(segment).map_err(InstallError::Sync)?;
    failpoint::hit("segment-header-synced");
    shared
        .vfs
        .rename(&free.path, &shared.segment_path(segment.id))
        .map_err(InstallError::StillSpare)?;
    failpoint::hit("segment-renamed");
    shared.vfs.sync_dir(&shared.dir).map_err(InstallError::Sync)?;
    failpoint::hit("segment-dir-synced");
    // This comes last, because `newest` must never name a segment that a crash could lose.
    shared
        .newest
        .write(SegmentRef::of(segment))
        .map_err(InstallError::Sync)
}

/// Creates a file larger than a normal segment. It has a temporary name, so a restart removes it.
fn create_oversize(shared: &Shared, bytes: u64) -> io::Result<Spare> {
    let path = shared.pool.new_path().with_extension(&UNFINISHED_SUFFIX[1..]);
    let file = shared.vfs.create(&path)?;
    if let Err(error) = file.preallocate(bytes) {
        // Free the space. If this fails too, the next start removes the file.
        let _ = shared.vfs.remove(&path);
        return Err(error);
    }
    Ok(Spare {
        path,
        file,
        bytes,
        filled: 0,
    })
}

/// The length of the reserve at the end of a segment.
pub(crate) fn reserve_bytes(segment_bytes: u64) -> u64 {
    (segment_bytes / 16).min(RESERVE_BYTES_MAX)
}

pub(crate) fn file_end(segment: &Segment) -> usize {
    usize::try_from(segment.file_bytes).expect("segments are at most 1 GiB")
}

/// Converts a position in a segment to `u32`. The limits on segment and entry size make it fit.
pub(crate) fn position(at: usize) -> u32 {
    u32::try_from(at).expect("segments are at most 1 GiB")
}

pub(crate) fn failed(reason: &str) -> WalError {
    WalError::Failed {
        reason: reason.into(),
    }
}
