//! Reading and changing the log of a group that is not running, for restore and quorum recovery. Calls block.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_storage::wal::{Done, Wal, WalEntry};

use crate::format;
use crate::log_store::READ_BYTES_MAX;
use crate::types::{Entry, EntryBody, Membership, Payload, Vote};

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
    wait(|done| wal.append(group, entries, done))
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
    let state = wal.recovered(group);
    let (mut index, last_term, _) = state.last.ok_or_else(|| io::Error::other("the log is empty"))?;
    let vote = state.vote.as_deref().map(format::decode_vote).transpose()?;
    let term = vote.map_or(0, |vote| vote.leader_id.term).max(last_term) + 1;
    // Ahead of the entries' term, so that the replica starts with an election.
    let vote = format::encode_vote(&Vote::new(term + 1, raft_id));
    wait(|done| wal.save_vote(group, vote.clone(), done))?;

    let voters = BTreeSet::from([raft_id]);
    let membership = Membership::new(vec![voters.clone()], voters).map_err(io::Error::other)?;
    let proposal = proposal.map(|body| Payload::Normal(EntryBody(body)));
    let entries = proposal
        .into_iter()
        .chain([Payload::Membership(membership)])
        .map(|payload| {
            index += 1;
            format::wal_entry(Entry {
                log_id: format::log_id((index, term, raft_id)),
                payload,
            })
        });
    append(wal, group, entries.collect())?;
    wal.save_committed(
        group,
        format::encode_committed(&format::log_id((index, term, raft_id))),
    );
    // A commit position reaches the disk only with another write.
    wait(|done| wal.save_vote(group, vote, done))
}

fn wait(write: impl FnOnce(Done)) -> io::Result<()> {
    let (done, result) = std::sync::mpsc::channel();
    write(Box::new(move |result| _ = done.send(result)));
    result.recv().map_err(io::Error::other)?.map_err(io::Error::other)
}
