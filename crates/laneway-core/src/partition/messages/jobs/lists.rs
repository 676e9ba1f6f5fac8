//! Appending to a job's output and memos. See `docs/adr/2027-01-05-memos-and-output.md`.
//!
//! **Invariant.** A row without `expires` has a record in memory. Whatever deletes a record before its time,
//! or gives its id to another job, calls [`Engine::remove_lists`].

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{LaneId, Offset, QueueId};
use crate::messages::controls::Unchanged;
use crate::messages::jobs::{
    Append, AppendError, EARLY_MEMOS_MAX, JobId, JobLists, JobRecord, KEYS_MAX, List, ListKind,
    OUTPUT_BYTES_MAX,
};
use crate::messages::{MessageKey, MessageReply};
use crate::partition::LoadError;
use crate::partition::messages::index::{Index, set_member};
use crate::partition::messages::jobs::index::set_entry;
use crate::partition::messages::send::lane_id;
use crate::partition::messages::{Engine, MessageTables};
use crate::reply::{Effect, StoreChange};
use crate::rows::RowKey;
use crate::time::WallTime;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct ListIndex {
    by_base: BTreeMap<LaneId, JobId>,
    expiring: BTreeSet<(WallTime, JobId)>,
}

impl Index {
    fn set_lists(&mut self, id: JobId, lists: &JobLists, exists: bool) {
        set_entry(&mut self.lists.by_base, lists.base, id, exists);
        if let Some(expires) = lists.expires {
            set_member(&mut self.lists.expiring, (expires, id), exists);
        }
        let bytes = lists.output.bytes + lists.memos.bytes;
        if bytes > 0 {
            self.jobs.count_stored(&lists.project, bytes, exists);
        }
    }
}

impl MessageTables {
    pub fn job_lists(&self, id: JobId) -> Option<&JobLists> {
        self.lists.get(&id).map(|lists| &**lists)
    }

    /// A packed job whose lists a `Trim` would remove.
    pub fn expired_lists(&self, now: WallTime) -> Option<JobId> {
        let &(expires, id) = self.index.lists.expiring.first()?;
        (expires <= now).then_some(id)
    }
}

impl MessageTables {
    /// Ascending.
    pub(crate) fn list_heads(&self) -> impl Iterator<Item = (LaneId, Offset)> {
        let of_kind = |kind| {
            self.index.lists.by_base.values().filter_map(move |id| {
                let (lane, list) = (self.lists[id].lane(kind), self.lists[id].list(kind));
                (list.tail() > Offset(0)).then_some((lane, list.offset(0)))
            })
        };
        of_kind(ListKind::Output).chain(of_kind(ListKind::Memos))
    }

    pub(crate) fn list_span(&self, lane: LaneId) -> Option<(Offset, Offset)> {
        let id = self.index.lists.by_base.get(&JobLists::base_of(lane)?)?;
        let (_, list) = self.lists[id].lanes().find(|(own, _)| *own == lane)?;
        Some((list.offset(0), list.tail()))
    }

    /// Checks and indexes the rows that were loaded, once the records are.
    pub(crate) fn index_lists(&mut self) -> Result<(), LoadError> {
        for (&id, lists) in &self.lists {
            if lists.base.slot() != id.slot()
                || lists.base >= lane_id(id.slot(), self.lanes_created)
                || self.index.lists.by_base.contains_key(&lists.base)
                || lists.expires.is_none() != self.stored_job(id).is_some()
                || lists.output.head.max(lists.memos.head) >= 1 << 53
                || lists.output.bytes.max(lists.memos.bytes) >= 1 << 40
            {
                let key = RowKey::Messages(MessageKey::JobLists(id));
                return Err(LoadError::Misfit { key });
            }
            self.index.set_lists(id, lists, true);
        }
        Ok(())
    }
}

impl Engine<'_> {
    pub(crate) fn append_entries(&mut self, queue: QueueId, appends: &[Append]) -> MessageReply {
        MessageReply::Appended(appends.iter().map(|it| self.append_to_job(queue, it)).collect())
    }

    fn append_to_job(&mut self, queue: QueueId, append: &Append) -> Result<(), AppendError> {
        self.check_receipt(queue, append.receipt)
            .map_err(AppendError::Receipt)?;
        let id = self.tables.job_id_at(queue, append.receipt.position);
        let id = id.ok_or(AppendError::NoJob)?;
        let list_of = |kind| {
            self.tables
                .job_lists(id)
                .map_or_else(List::default, |it| it.list(kind))
        };
        let list = list_of(append.kind);
        // Only this delivery can have filled the places from which it was told to go on.
        let length = append.at.saturating_add(append.count);
        if length <= list.length {
            return Ok(());
        }
        let bytes = list.bytes + u64::from(append.block.bytes);
        if append.at != list.length {
            return Err(AppendError::Misplaced(list.length));
        } else if append.output_needed > list_of(ListKind::Output).length {
            return Err(AppendError::OutputMissing);
        } else if match append.kind {
            ListKind::Output => bytes > OUTPUT_BYTES_MAX,
            ListKind::Memos if !self.tables.keeps_jobs => length > EARLY_MEMOS_MAX,
            ListKind::Memos => self.tables.key_count(id) + u64::from(append.count) > KEYS_MAX.into(),
        } {
            return Err(AppendError::Full);
        }
        let mut lists = self.take_lists(id).unwrap_or_else(|| self.new_lists(queue, id));
        *match append.kind {
            ListKind::Output => &mut lists.output,
            ListKind::Memos => &mut lists.memos,
        } = List {
            length,
            bytes,
            ..list
        };
        self.changes.push(StoreChange::Stored {
            queue,
            lane: lists.lane(append.kind),
            offset_first: list.tail(),
            count: append.count,
            block: append.block,
            dedup: false,
        });
        self.put_lists(id, lists);
        if append.kind == ListKind::Output {
            self.effects.push(Effect::JobEmitted(id.0));
        }
        Ok(())
    }

    /// A job that has not ended keeps its memos, because a worker may have read them.
    pub(crate) fn forget(&mut self, id: JobId, with_output: bool) -> MessageReply {
        if self.tables.stored_job(id).is_some_and(|job| job.end.is_none()) {
            return MessageReply::Changed(vec![Err(Unchanged::InFlight)]);
        }
        self.clear_memos(id);
        if with_output {
            self.remove_lists(id);
        }
        MessageReply::Changed(vec![Ok(self.now.wall)])
    }

    pub(super) fn clear_memos(&mut self, id: JobId) {
        self.clear_waits(id);
        self.forget_children(id);
        if let Some(mut lists) = self.take_lists(id) {
            if lists.memos.length > 0 {
                let (lane, head) = (lists.lane(ListKind::Memos), lists.memos.tail());
                self.changes.push(StoreChange::HeadMoved { lane, head });
                lists.memos = List {
                    head: head.0,
                    ..List::default()
                };
            }
            self.put_lists(id, lists);
        }
    }

    /// Follows a record out of memory. If it has not expired, it may have moved to a pack, so the lists stay
    /// for as long.
    pub(super) fn outlive_record(&mut self, id: JobId, record: &JobRecord) {
        if !self.tables.lists.contains_key(&id) {
            return;
        }
        let workflow = record
            .member
            .and_then(|it| self.tables.workflows.get(&it.workflow));
        let expires = workflow.map(|it| it.deadline()).or_else(|| record.expires());
        if expires.is_none_or(|expires| expires <= self.now.wall) {
            return self.remove_lists(id);
        }
        let mut lists = self.take_lists(id).expect("it was found above");
        lists.expires = expires;
        self.put_lists(id, lists);
    }

    pub(crate) fn remove_lists(&mut self, id: JobId) {
        if let Some(lists) = self.take_lists(id) {
            self.tracker.removed(RowKey::Messages(MessageKey::JobLists(id)));
            let dropped = lists.lanes().map(|(lane, _)| StoreChange::LaneDropped { lane });
            self.changes.extend(dropped);
        }
    }

    fn new_lists(&mut self, queue: QueueId, id: JobId) -> Box<JobLists> {
        self.touch(MessageKey::JobLists(id));
        self.touch(MessageKey::LaneCounter);
        let base = lane_id(id.slot(), self.tables.lanes_created);
        self.tables.lanes_created += 1;
        Box::new(JobLists {
            base,
            queue,
            project: self.tables.queues[&queue].queue.project.as_str().into(),
            output: List::default(),
            memos: List::default(),
            expires: None,
        })
    }

    fn take_lists(&mut self, id: JobId) -> Option<Box<JobLists>> {
        self.tables.lists.get(&id)?;
        self.touch(MessageKey::JobLists(id));
        let lists = self.tables.lists.remove(&id)?;
        self.tables.index.set_lists(id, &lists, false);
        Some(lists)
    }

    fn put_lists(&mut self, id: JobId, lists: Box<JobLists>) {
        self.tables.index.set_lists(id, &lists, true);
        self.tables.lists.insert(id, lists);
    }
}
