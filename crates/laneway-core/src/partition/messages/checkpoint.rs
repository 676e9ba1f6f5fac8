//! The tables as checkpoint rows, and rebuilding the indexes from them.

use super::MessageTables;
use super::expiring::Unpadded;
use super::index::{Index, PageSummary};
use super::page::Page;
use super::send::lane_id;
use crate::ids::{LaneId, Offset, SLOTS};
use crate::messages::jobs::{JobId, JobRecord, JobStart};
use crate::messages::{DeliveryState, MessageKey, MessageLane, MessageRow, Position};
use crate::partition::LoadError;
use crate::partition::tables::beyond;
use crate::rows::RowKey;

impl MessageTables {
    pub(crate) fn contains(&self, key: MessageKey) -> bool {
        match key {
            MessageKey::LaneCounter => self.lanes_created > 0,
            MessageKey::RaisedLimits => self.has_raised_limits,
            MessageKey::FreeCancels => self.has_free_cancels,
            MessageKey::KeepsJobs => self.keeps_jobs,
            MessageKey::Queue(id) => self.queues.contains_key(&id),
            MessageKey::Lane(id) => self.lanes.contains_key(&id),
            MessageKey::Page(page) => self.pages.contains_key(&page),
            MessageKey::Acks(key) => self.acks.get(key).is_some(),
            MessageKey::Reply(key) => self.replies.get(key).is_some(),
            MessageKey::Parking(id) => self.parking.contains_key(&id),
            MessageKey::Controls(key) => self.controls.contains_key(&key),
            MessageKey::ControlState(key) => self.control_states.contains_key(&key),
            MessageKey::KeyRate(key) => self.key_rates.contains_key(&key),
            MessageKey::Source(key) => self.sources.contains_key(&key),
            MessageKey::JobRecord(id) => self.records.contains_key(&id),
            MessageKey::JobLists(id) => self.lists.contains_key(&id),
            MessageKey::Workflow(id) => self.workflows.contains_key(&id),
            MessageKey::LegacyPack(number) => self.legacy_packs.contains_key(&number),
            MessageKey::RecordPack(id) => self.record_packs.contains_key(&id),
            MessageKey::DormantJobPack(number) => self.dormant.contains_key(&number),
        }
    }

    pub(crate) fn row(&self, key: MessageKey) -> Option<MessageRow> {
        self.contains(key).then(|| match key {
            MessageKey::LaneCounter => MessageRow::LaneCounter(self.lanes_created),
            MessageKey::RaisedLimits => MessageRow::RaisedLimits,
            MessageKey::FreeCancels => MessageRow::FreeCancels,
            MessageKey::KeepsJobs => MessageRow::KeepsJobs,
            MessageKey::Queue(id) => MessageRow::Queue(Box::new(self.queues[&id].clone())),
            MessageKey::Lane(id) => MessageRow::Lane(Box::new(self.lanes[&id].clone())),
            MessageKey::Page(page) => MessageRow::Page(self.pages[&page].to_row(page.offset)),
            MessageKey::Acks(key) => {
                let (expires, acked) = self.acks.get(key).expect("it exists");
                MessageRow::Acks(expires, acked.0)
            }
            MessageKey::Reply(key) => {
                let (expires, reply) = self.replies.get(key).expect("it exists");
                MessageRow::Reply(expires, reply.clone())
            }
            MessageKey::Parking(id) => MessageRow::Parking(Box::new(self.parking[&id].clone())),
            MessageKey::Controls(key) => MessageRow::Controls(Box::new(self.controls[&key])),
            MessageKey::ControlState(key) => MessageRow::ControlState(self.control_states[&key]),
            MessageKey::KeyRate(key) => MessageRow::KeyRate(self.key_rates[&key]),
            MessageKey::Source(key) => MessageRow::Source(self.sources[&key]),
            MessageKey::JobRecord(id) => {
                let mut record = self.records[&id].clone();
                let start = std::mem::take(&mut record.start);
                if let Some(sleep) = record.sleep.take() {
                    let details = record.details.take();
                    let stored = record.stored_attempts.take();
                    return MessageRow::SleepingJob(record, details, start, stored, sleep);
                }
                if let Some(stored) = record.stored_attempts.take() {
                    let details = record.details.take();
                    return MessageRow::ReplayedJob(record, details, start, stored);
                }
                match record.details.take() {
                    details if start != JobStart::default() => {
                        MessageRow::StartingJob(record, details, start)
                    }
                    Some(details) => MessageRow::DetailedJob(record, details),
                    None => MessageRow::JobRecord(record),
                }
            }
            MessageKey::LegacyPack(number) => MessageRow::LegacyPack(self.legacy_packs[&number].clone()),
            MessageKey::RecordPack(id) => MessageRow::RecordPack(self.record_packs[&id].clone()),
            MessageKey::DormantJobPack(number) => MessageRow::DormantJobPack(self.dormant[&number].clone()),
            MessageKey::JobLists(id) => MessageRow::JobLists(self.lists[&id].clone()),
            MessageKey::Workflow(id) => MessageRow::Workflow(Box::new(self.workflows[&id].clone())),
        })
    }

    /// Loads a row. Returns false if it does not fit its key.
    pub(crate) fn put(&mut self, key: MessageKey, row: MessageRow) -> bool {
        match (key, row) {
            (MessageKey::LaneCounter, MessageRow::LaneCounter(count)) if count < 1 << 53 => {
                self.lanes_created = count
            }
            (MessageKey::Queue(id), MessageRow::Queue(state)) if id == state.queue.queue_id() => {
                self.queues.insert(*state);
            }
            (MessageKey::Lane(id), MessageRow::Lane(lane)) if lane.name.slot.0 < SLOTS => {
                self.lanes.insert(id, *lane);
            }
            (MessageKey::Page(page), MessageRow::Page(records))
                if !records.is_empty()
                    && records.is_sorted_by(|a, b| a.offset < b.offset)
                    && records.iter().all(|record| {
                        Position {
                            offset: record.offset,
                            ..page
                        }
                        .page()
                            == page
                    }) =>
            {
                self.pages.insert(page, Page::from_row(records));
            }
            (MessageKey::Acks(key), MessageRow::Acks(expires, acked)) => {
                self.acks.insert(key, expires, Unpadded(acked))
            }
            (MessageKey::Reply(key), MessageRow::Reply(expires, reply)) => {
                self.replies.insert(key, expires, reply)
            }
            (MessageKey::Parking(id), MessageRow::Parking(parking)) => self.put_parking(id, Some(*parking)),
            (MessageKey::Controls(key), MessageRow::Controls(job)) => _ = self.controls.insert(key, *job),
            (MessageKey::ControlState(key), MessageRow::ControlState(row)) => {
                _ = self.control_states.insert(key, row)
            }
            (MessageKey::KeyRate(key), MessageRow::KeyRate(row)) if key.slot.0 < SLOTS => {
                _ = self.key_rates.insert(key, row)
            }
            (MessageKey::Source(key), MessageRow::Source(row)) if key.slot.0 < SLOTS => {
                _ = self.sources.insert(key, row)
            }
            (MessageKey::JobRecord(id), row) => return self.put_record(id, row),
            (MessageKey::DormantJobPack(number), MessageRow::DormantJobPack(row)) if row.is_sound() => {
                self.dormant.insert(number, row);
            }
            (MessageKey::LegacyPack(number), MessageRow::LegacyPack(row)) if row.is_sound() => {
                self.legacy_packs.insert(number, row);
            }
            (MessageKey::RecordPack(id), MessageRow::RecordPack(row))
                if id.slot.0 < SLOTS && row.is_sound() =>
            {
                self.record_packs.insert(id, row);
            }
            (MessageKey::Workflow(id), MessageRow::Workflow(row))
                if row.plan.is_sound() && row.steps.len() == row.plan.steps.len() =>
            {
                self.workflows.insert(id, *row);
            }
            (MessageKey::JobLists(id), MessageRow::JobLists(row)) => _ = self.lists.insert(id, row),
            (MessageKey::RaisedLimits, MessageRow::RaisedLimits) => self.has_raised_limits = true,
            (MessageKey::FreeCancels, MessageRow::FreeCancels) => self.has_free_cancels = true,
            (MessageKey::KeepsJobs, MessageRow::KeepsJobs) => self.keeps_jobs = true,
            (_, _) => return false,
        }
        true
    }

    fn put_record(&mut self, id: JobId, row: MessageRow) -> bool {
        let record = if let MessageRow::JobRecord(record) = row {
            *record
        } else if let MessageRow::DetailedJob(record, details) = row {
            JobRecord {
                details: Some(details),
                ..*record
            }
        } else if let MessageRow::StartingJob(record, details, start) = row {
            JobRecord {
                details,
                start,
                ..*record
            }
        } else if let MessageRow::ReplayedJob(record, details, start, stored) = row {
            JobRecord {
                details,
                start,
                stored_attempts: Some(stored),
                ..*record
            }
        } else if let MessageRow::SleepingJob(record, details, start, stored_attempts, sleep) = row {
            JobRecord {
                details,
                start,
                stored_attempts,
                sleep: Some(sleep),
                ..*record
            }
        } else {
            return false;
        };
        self.records.insert(id, Box::new(record));
        true
    }

    pub(crate) fn remove(&mut self, key: MessageKey) {
        match key {
            MessageKey::LaneCounter => self.lanes_created = 0,
            MessageKey::RaisedLimits => self.has_raised_limits = false,
            MessageKey::FreeCancels => self.has_free_cancels = false,
            MessageKey::KeepsJobs => self.keeps_jobs = false,
            MessageKey::Queue(id) => self.queues.remove(&id),
            MessageKey::Lane(id) => drop(self.lanes.remove(&id)),
            MessageKey::Page(page) => drop(self.pages.remove(&page)),
            MessageKey::Acks(key) => self.acks.remove(key),
            MessageKey::Reply(key) => self.replies.remove(key),
            MessageKey::Parking(id) => self.put_parking(id, None),
            MessageKey::Controls(key) => _ = self.controls.remove(&key),
            MessageKey::ControlState(key) => _ = self.control_states.remove(&key),
            MessageKey::KeyRate(key) => _ = self.key_rates.remove(&key),
            MessageKey::Source(key) => _ = self.sources.remove(&key),
            MessageKey::JobRecord(id) => _ = self.records.remove(&id),
            MessageKey::JobLists(id) => _ = self.lists.remove(&id),
            MessageKey::Workflow(id) => _ = self.workflows.remove(&id),
            MessageKey::LegacyPack(number) => _ = self.legacy_packs.remove(&number),
            MessageKey::RecordPack(id) => _ = self.record_packs.remove(&id),
            MessageKey::DormantJobPack(number) => _ = self.dormant.remove(&number),
        }
    }

    /// Keys of all rows after the given one, ascending.
    pub(crate) fn keys_after(&self, after: Option<RowKey>) -> impl Iterator<Item = RowKey> + '_ {
        macro_rules! keys {
            ($table:expr, $variant:path) => {
                beyond(
                    $table,
                    after,
                    |key| RowKey::Messages($variant(key)),
                    |key| {
                        let RowKey::Messages($variant(key)) = key else {
                            return None;
                        };
                        Some(key)
                    },
                )
            };
        }
        let single = |key, exists: bool| {
            let key = Some(RowKey::Messages(key));
            key.filter(|_| exists && after < key)
        };
        let queue_key = |id| RowKey::Messages(MessageKey::Queue(id));
        let queues = self.queues.ids_after(move |id| Some(queue_key(id)) <= after);
        single(MessageKey::LaneCounter, self.lanes_created > 0)
            .into_iter()
            .chain(queues.map(queue_key))
            .chain(keys!(&self.lanes, MessageKey::Lane))
            .chain(keys!(&self.pages, MessageKey::Page))
            .chain(self.acks.keys_after(after, MessageKey::Acks))
            .chain(self.replies.keys_after(after, MessageKey::Reply))
            .chain(keys!(&self.parking, MessageKey::Parking))
            .chain(keys!(&self.controls, MessageKey::Controls))
            .chain(keys!(&self.control_states, MessageKey::ControlState))
            .chain(keys!(&self.key_rates, MessageKey::KeyRate))
            .chain(keys!(&self.sources, MessageKey::Source))
            .chain(keys!(&self.records, MessageKey::JobRecord))
            .chain(keys!(&self.workflows, MessageKey::Workflow))
            .chain(keys!(&self.legacy_packs, MessageKey::LegacyPack))
            .chain(keys!(&self.dormant, MessageKey::DormantJobPack))
            .chain(single(MessageKey::RaisedLimits, self.has_raised_limits))
            .chain(single(MessageKey::FreeCancels, self.has_free_cancels))
            .chain(keys!(&self.record_packs, MessageKey::RecordPack))
            .chain(keys!(&self.lists, MessageKey::JobLists))
            .chain(single(MessageKey::KeepsJobs, self.keeps_jobs))
    }

    pub(crate) fn finish_load(&mut self) -> Result<(), LoadError> {
        self.index = Index::default();
        if let Some(orphan) = self
            .pages
            .keys()
            .find(|page| !self.lanes.contains_key(&page.lane))
        {
            return Err(LoadError::Lane { lane: orphan.lane });
        }
        let mut live = Vec::new();
        for id in self.lanes.keys().copied().collect::<Vec<_>>() {
            let lane = &self.lanes[&id];
            if self.live_lane(id).is_none() {
                self.index
                    .dead
                    .entry((lane.queue, lane.generation))
                    .or_default()
                    .insert(id);
                continue;
            }
            if !self.is_consistent(id, lane) {
                return Err(LoadError::Lane { lane: id });
            }
            self.index.add_lane(id, lane, &self.queues[&lane.queue].queue);
            for (page, records) in self.pages.range(Position::start_of(id)..=Position::end_of(id)) {
                let summary = PageSummary::of(&records.to_row(page.offset));
                self.index
                    .update_page(lane, *page, PageSummary::default(), summary);
                let moved = super::moved::entries(*page, records, summary, lane.name.source.is_some());
                self.index.replace_moved(lane.queue, &[], &moved);
            }
            live.push(id);
        }
        // A lane's readiness depends on the other lanes of its key.
        for id in live {
            if self.lanes[&id].turn.is_some() != self.classify(id) {
                return Err(LoadError::Lane { lane: id });
            }
        }
        self.index_controls()?;
        self.index_records()?;
        self.index_lists()?;
        self.index_parking()
    }

    fn is_consistent(&self, id: LaneId, lane: &MessageLane) -> bool {
        let untracked = |offset: Offset, end: Offset| {
            let records = self
                .entries_from(Position { lane: id, offset })
                .take_while(|(offset, _)| *offset < end);
            end.0.checked_sub(offset.0)?.checked_sub(records.count() as u64)
        };
        id < lane_id(lane.name.slot, self.lanes_created)
            && !self.index.queues[&lane.queue].names.contains_key(&lane.name)
            && untracked(lane.head, lane.next) == Some(lane.garbage)
            && untracked(lane.next, lane.tail) == Some(lane.unread)
            && self.entries_from(Position::start_of(id)).all(|(offset, record)| {
                let is_ahead = lane.next < offset && offset < lane.tail;
                is_ahead || offset < lane.next && record.is_some_and(|it| it.state != DeliveryState::Done)
            })
    }
}
