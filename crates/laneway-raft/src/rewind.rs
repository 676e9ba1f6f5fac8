//! Log helpers for a standby or a restore, which gets its entries from an archive ([`crate::Group::feed`]).
//!
//! If only part of a restore point was fed, the logs are cut back to the last whole one.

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
    // A vote from a dropped entry's term would reject the entries that are fed next. Saving the vote also
    // makes the committed position durable.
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
