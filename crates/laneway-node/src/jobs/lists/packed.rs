//! The lists of a finished job in its entry of a record pack, which need no memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use laneway_core::ids::{LaneId, PartitionId, QueueId};
use laneway_core::messages::jobs::{
    JobId, JobLists, ListKind, PackFrame, PackId, PackKey, PackSource, PackView,
};
use laneway_replica::Replicas;
use laneway_storage::codec;
use laneway_storage::payload::PayloadReader;
use serde::{Deserialize, Serialize};

use super::StoredEntry;
use super::read::stored_entries;
use crate::api::{ErrorCode, RequestError};
use crate::jobs::packs::moved;
use crate::messages::leader::Leader;
use crate::routing::{AtLeader, unreadable};

/// An entry that was just read may keep a whole log entry in memory, so only so many are read at once.
const READ_ENTRIES_MAX: u32 = 32;

/// A merge may replace a pack while it is written again.
const TRIES_MAX: usize = 5;

/// The stored form of `PackEntry::lists`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PackedLists {
    /// That of the row which they had, so that the ids of events stay valid.
    pub(super) base: LaneId,
    queue: QueueId,
    output: Vec<StoredEntry>,
    memos: Vec<StoredEntry>,
}

impl PackedLists {
    fn read(lists: &JobLists, reader: &mut PayloadReader<'_>) -> Result<Self, RequestError> {
        let mut read = |kind| {
            let (lane, list, mut all) = (lists.lane(kind), lists.list(kind), Vec::new());
            for start in (0..list.length).step_by(READ_ENTRIES_MAX as usize) {
                let end = list.length.min(start + READ_ENTRIES_MAX);
                let from = list.offset(start);
                let found = reader.read(lane, from, list.offset(end), u64::MAX);
                let entries = stored_entries(found.map_err(|error| unreadable(&error))?, from)?;
                if entries.len() != (start..end).len() {
                    return Err(moved());
                }
                let copy = |(at, run, sealed): StoredEntry| (at, run, Bytes::copy_from_slice(&sealed));
                all.extend(entries.into_iter().map(copy));
            }
            Ok(all)
        };
        Ok(Self {
            base: lists.base,
            queue: lists.queue,
            output: read(ListKind::Output)?,
            memos: read(ListKind::Memos)?,
        })
    }

    pub(super) fn list(&self, kind: ListKind) -> &[StoredEntry] {
        match kind {
            ListKind::Output => &self.output,
            ListKind::Memos => &self.memos,
        }
    }
}

/// The lists that go into one new pack, each with its source and its stored form.
#[derive(Debug, Default)]
pub(crate) struct ListsToPack(BTreeMap<JobId, (PackSource, Vec<u8>)>);

impl ListsToPack {
    /// Ascending.
    pub(crate) fn sources(&self) -> impl Iterator<Item = PackSource> {
        self.0.values().map(|(source, _)| *source)
    }

    /// Empty if the job has none here.
    pub(crate) fn of_job(&self, id: JobId) -> &[u8] {
        self.0.get(&id).map_or(&[], |(_, stored)| stored)
    }
}

/// The entries of all lists in a stored payload, if it is a record pack. Each may be encrypted.
pub(crate) fn packed_entries(payload: &Bytes) -> Vec<Bytes> {
    let frame = PackFrame::new(payload.clone());
    let jobs = frame.iter().flat_map(PackFrame::entries);
    jobs.flat_map(|job| codec::decode::<PackedLists>(job.lists))
        .flat_map(|lists| lists.output.into_iter().chain(lists.memos))
        .map(|(.., sealed)| sealed)
        .collect()
}

impl Leader<'_> {
    /// It leaves out damaged lists, which keep their row, so that they keep no record in memory.
    pub(crate) async fn lists_to_pack(
        &self,
        rows: Vec<(JobId, JobLists)>,
    ) -> Result<ListsToPack, RequestError> {
        let mut all = ListsToPack::default();
        if rows.is_empty() {
            return Ok(all);
        }
        let read = self.on_disk(move |store| {
            let mut reader = store.reader();
            for (id, row) in rows {
                match PackedLists::read(&row, &mut reader) {
                    Ok(lists) => drop(all.0.insert(id, (row.pack_source(id), codec::encode(&lists)))),
                    Err(error) if error.is(ErrorCode::Retry) => return Ok(Err(error)),
                    Err(_) => {}
                }
            }
            Ok(Ok(all))
        });
        read.await?
    }

    /// A job's lists, with its pack and its index there. `views` are the packs that may hold the id.
    pub(super) async fn packed_lists(
        &self,
        views: Vec<PackView>,
        queue: QueueId,
        id: JobId,
    ) -> Result<Option<(PackId, u16, PackedLists)>, RequestError> {
        let found = self.find_packed(views, move |pack, index, entry| {
            let is_wanted = entry.id == id.0 && !entry.lists.is_empty();
            is_wanted.then(|| codec::decode::<PackedLists>(entry.lists).map(|lists| (pack, index, lists)))
        });
        let found = found.await?.transpose().map_err(|error| unreadable(&error))?;
        Ok(found.filter(|(.., lists)| lists.queue == queue))
    }
}

/// Writes a job's pack again without its memos, if they are in one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ForgetPackedMemos(pub(super) QueueId, pub(super) JobId);

impl AtLeader for ForgetPackedMemos {
    const WRITES: bool = true;
    const REPEATABLE: bool = true;
    type Answer = ();

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<(), RequestError> {
        let (leader, Self(queue, id)) = (Leader::new(replicas, replicas.own_partition(group)?)?, self);
        // Only the next read shows whether a merge or a deletion came first.
        for _ in 0..TRIES_MAX {
            leader.sync().await?;
            let views =
                leader.query(move |tables, now| tables.packs_with(id.slot(), PackKey::id(id.0), now.wall));
            let found = leader.packed_lists(views.await?, queue, id).await?;
            let Some((pack, index, mut lists)) = found.filter(|(.., lists)| !lists.memos.is_empty()) else {
                return Ok(());
            };
            lists.memos.clear();
            replicas.check_disk()?;
            leader.replace_lists(pack, index, codec::encode(&lists)).await?;
        }
        Err(moved())
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::messages::jobs::{EntryKind, PackEntry, PackWriter};

    use super::*;
    use crate::jobs::lists::Run;
    use crate::messages::WallTime;

    #[test]
    fn stored_form_never_changes_and_its_entries_are_found_in_a_pack() {
        let run = Run {
            started: WallTime(5),
            attempt: 6,
        };
        let lists = PackedLists {
            base: LaneId(2),
            queue: QueueId(3),
            output: vec![(WallTime(7), run, "o".into())],
            memos: vec![(WallTime(8), run, "m".into())],
        };
        let stored = b"\x01\x02\x03\x01\x07\x05\x06\x01o\x01\x08\x05\x06\x01m";
        assert_eq!(codec::encode(&lists), stored);

        let mut writer = PackWriter::default();
        for lists in [&[], &stored[..]] {
            writer.push(&PackEntry {
                kind: EntryKind::Job,
                is_chosen: false,
                id: 1,
                time: WallTime(9),
                sent: WallTime(4),
                expires: WallTime(10),
                labels: &[],
                body: b"body",
                lists,
            });
        }
        assert_eq!(packed_entries(&writer.finish().0.into()), ["o", "m"]);
    }
}
