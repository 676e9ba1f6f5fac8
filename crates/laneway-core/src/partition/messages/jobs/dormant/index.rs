//! The indexes of dormant jobs, and of those that may become dormant.

use std::collections::{BTreeMap, BTreeSet};

use crate::messages::jobs::DormantJobPack;
use crate::messages::{MessageKey, Position};
use crate::partition::LoadError;
use crate::partition::messages::MessageTables;
use crate::partition::messages::index::set_member;
use crate::partition::messages::jobs::index::{adjust, set_entry};
use crate::partition::messages::jobs::tags::TagIndex;
use crate::rows::RowKey;
use crate::time::WallTime;

/// So many jobs are worth a new pack, which by itself weighs about two records.
const JOBS_MIN: u64 = 8;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct DormantIndex {
    pub(super) ids: TagIndex,
    /// The packs that have messages.
    pub(super) spans: BTreeMap<Position, u32>,
    pub(super) expiring: BTreeSet<(WallTime, u32)>,
    /// Like `expiring`, but leaves out the jobs that have a dead letter.
    pub(super) expiring_without_message: BTreeSet<(WallTime, u32)>,
    pub(super) jobs: usize,
    /// How many jobs of each span may become dormant.
    pub(super) packable: BTreeMap<Position, u64>,
    /// Those of these spans that have a pack, or enough jobs for one.
    pub(super) worthwhile: BTreeSet<Position>,
}

impl DormantIndex {
    pub(crate) fn count_packable(&mut self, span: Option<Position>, exists: bool) {
        if let Some(span) = span {
            adjust(&mut self.packable, span, 1, exists);
            self.classify(span);
        }
    }

    /// Leaves the ids to the caller.
    pub(super) fn set_pack(&mut self, number: u32, pack: &DormantJobPack, exists: bool) {
        if pack.messages > 0 {
            set_entry(&mut self.spans, pack.span, number, exists);
            self.classify(pack.span);
        }
        if let Some(expires) = pack.expires {
            set_member(&mut self.expiring, (expires, number), exists);
        }
        if let Some((expires, _)) = pack.next_to_expire(false) {
            set_member(&mut self.expiring_without_message, (expires, number), exists);
        }
        if exists {
            self.jobs += pack.ids.len();
        } else {
            self.jobs -= pack.ids.len();
        }
    }

    fn classify(&mut self, span: Position) {
        let jobs = self.packable.get(&span);
        let is_worthwhile = jobs.is_some_and(|jobs| *jobs >= JOBS_MIN || self.spans.contains_key(&span));
        set_member(&mut self.worthwhile, span, is_worthwhile);
    }
}

impl MessageTables {
    /// Checks and indexes the packs that were loaded, once the other records are.
    pub(crate) fn index_dormant(&mut self) -> Result<(), LoadError> {
        for (&number, pack) in &self.dormant {
            let key = RowKey::Messages(MessageKey::DormantJobPack(number));
            if pack.messages > 0 && self.index.jobs.dormant.spans.contains_key(&pack.span) {
                return Err(LoadError::Misfit { key });
            }
            for (at, &id) in pack.ids.iter().enumerate() {
                let record = pack.record(at);
                if !self.is_sound(id, &record) || self.records.contains_key(&id) {
                    return Err(LoadError::Misfit { key });
                }
                self.index.jobs.dormant.ids.set(id, number, true);
                self.index.jobs.count_record(&record, true);
            }
            self.index.jobs.dormant.set_pack(number, pack, true);
        }
        Ok(())
    }
}
