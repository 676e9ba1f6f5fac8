//! Helpers for standbys and restores, whose logs get their entries from [`crate::Group::feed`].

use std::io;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_storage::wal::{Wal, WalEntry};

use crate::force::wait;
use crate::format;
use crate::types::{EntryBody, Payload, Vote};

/// Drops the entries after `index` and commits the rest. The group must not be running. Blocking.
pub fn rewind(wal: &Wal, group: PartitionId, index: u64) -> io::Result<()> {
    wait(wal, |done| wal.truncate_after(group, Some(index), done))?;
    let last = wal.last(group).filter(|last| last.0 == index);
    let missing = || format!("the log of {group} lacks entry {index}");
    let last = last.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, missing()))?;
    wal.save_committed(group, format::encode_committed(&format::log_id(last)));
    let vote = format::encode_vote(&Vote::new_committed(last.1, last.2));
    wait(wal, |done| wal.save_vote(group, vote, done))
}

/// The commands in `entry`, if it has any. Fails for a kind of entry that this release does not know.
pub fn proposal_in(entry: &WalEntry) -> io::Result<Option<Bytes>> {
    Ok(match format::entry(entry.clone())?.payload {
        Payload::Normal(EntryBody(body)) => Some(body),
        Payload::Blank | Payload::Membership(_) => None,
    })
}
