//! Reads and changes the log of a stopped group, for restore and quorum recovery. Calls block.

use std::io;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_storage::wal::{Wal, WalEntry};

use crate::force::{ForcedEntries, force_membership, wait};
use crate::format;
use crate::log_store::READ_BYTES_MAX;
use crate::types::{EntryBody, Payload};

/// Passes the body of each proposal from index `from` on to `visit`, committed or not.
pub fn read_proposals(
    wal: &Wal,
    group: PartitionId,
    mut from: u64,
    mut visit: impl FnMut(&Bytes) -> io::Result<()>,
) -> io::Result<()> {
    let end = wal.last(group).map_or(0, |(index, ..)| index + 1);
    while from != end {
        let entries = wal
            .read(group, from.min(end)..end, READ_BYTES_MAX)
            .map_err(io::Error::other)?;
        from = entries
            .last()
            .ok_or_else(|| io::Error::other("log entries are missing"))?
            .index
            + 1;
        for entry in entries {
            if let Payload::Normal(EntryBody(body)) = format::entry(entry)?.payload {
                visit(&body)?;
            }
        }
    }
    Ok(())
}

/// Appends entries durably.
pub fn append(wal: &Wal, group: PartitionId, entries: Vec<WalEntry>) -> io::Result<()> {
    wait(wal, |done| wal.append(group, entries, done))
}

/// Appends `proposal` and a membership of `raft_id` alone, in a new term, and commits the whole log.
///
/// This bypasses consensus: the former members must never reach this replica again.
pub fn force_sole_voter(
    wal: &Wal,
    group: PartitionId,
    raft_id: u64,
    proposal: Option<Bytes>,
) -> io::Result<()> {
    let forced = ForcedEntries {
        before: proposal,
        ..ForcedEntries::default()
    };
    force_membership(wal, group, raft_id, forced)
}
