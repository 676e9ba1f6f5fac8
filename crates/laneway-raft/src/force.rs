//! Changes the membership of a stopped group without consensus, by writing straight to its log in the WAL.
//!
//! A recovery from a lost quorum and a restore use this to make one replica the only voter. Calls block.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_storage::wal::{Done, Wal};

use crate::format;
use crate::fsm::CheckpointName;
use crate::types::{Entry, EntryBody, Membership, Payload, StoredMembership, Vote};

/// What [`force_membership`] appends. A crash may keep only the first entries.
#[derive(Clone, Debug, Default)]
pub struct ForcedEntries {
    /// The entries get a higher term than this, and than any that the replica knows.
    pub term_floor: u64,
    /// A proposal that takes effect before the replica can lead.
    pub before: Option<Bytes>,
    /// The members besides the only voter.
    pub learners: BTreeSet<u64>,
    /// Proposals that are applied under the new membership.
    pub after: Vec<Bytes>,
}

/// Makes `raft_id` the only voter, in a new term, and commits the whole log.
///
/// The caller must ensure that the former voters can never form a quorum again.
pub fn force_membership(
    wal: &Wal,
    group: PartitionId,
    raft_id: u64,
    forced: ForcedEntries,
) -> io::Result<()> {
    let (mut index, ..) = wal
        .last(group)
        .ok_or_else(|| io::Error::other("the log is empty"))?;
    let term = stored_term(wal, group)?.max(forced.term_floor) + 1;
    // Ahead of the entries' term, so that the replica starts with an election.
    let vote = format::encode_vote(&Vote::new(term + 1, raft_id));
    wait(wal, |done| wal.save_vote(group, vote.clone(), done))?;

    let proposal = |body| Payload::Normal(EntryBody(body));
    let entries = (forced.before.into_iter().map(proposal))
        .chain([Payload::Membership(sole_voter(raft_id, forced.learners)?)])
        .chain(forced.after.into_iter().map(proposal))
        .map(|payload| {
            index += 1;
            format::wal_entry(Entry {
                log_id: format::log_id((index, term, raft_id)),
                payload,
            })
        })
        .collect();
    wait(wal, |done| wal.append(group, entries, done))?;
    let committed = format::log_id((index, term, raft_id));
    wal.save_committed(group, format::encode_committed(&committed));
    // The committed position becomes durable only along with another write.
    wait(wal, |done| wal.save_vote(group, vote, done))
}

/// The highest term in this node's vote and log of the group. A deleted replica keeps its vote.
pub fn stored_term(wal: &Wal, group: PartitionId) -> io::Result<u64> {
    let state = wal.recovered(group);
    let vote = state.vote.as_deref().map(format::decode_vote).transpose()?;
    let voted = vote.map_or(0, |vote| vote.leader_id.term);
    Ok(state.last.map_or(voted, |(_, term, _)| term.max(voted)))
}

/// The first checkpoint of a group that starts over with `raft_id` as its only member.
///
/// Its index is higher than that of [`CheckpointName::forked`]. So a replica that another node creates
/// afterwards, by applying the split, counts as behind and gets a snapshot.
pub fn sole_voter_checkpoint(raft_id: u64) -> io::Result<CheckpointName> {
    let (index, term, leader) = (2, 0, 0);
    let at = format::log_id((index, term, leader));
    let membership = StoredMembership::new(Some(at), sole_voter(raft_id, BTreeSet::new())?);
    Ok(CheckpointName {
        index,
        term,
        leader,
        membership: format::encode_stored_membership(&membership),
    })
}

fn sole_voter(raft_id: u64, mut members: BTreeSet<u64>) -> io::Result<Membership> {
    members.insert(raft_id);
    Membership::new(vec![BTreeSet::from([raft_id])], members).map_err(io::Error::other)
}

/// Queues a write and waits until it is durable.
pub(crate) fn wait(wal: &Wal, write: impl FnOnce(Done)) -> io::Result<()> {
    let (done, result) = std::sync::mpsc::channel();
    write(Box::new(move |result| _ = done.send(result)));
    // A simulated log has no writer thread.
    wal.step();
    result.recv().map_err(io::Error::other)?.map_err(io::Error::other)
}
