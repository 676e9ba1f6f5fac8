//! The stored form of dormant jobs: the records of unread jobs and dead letters, with a column for each
//! field. See `docs/adr/2027-01-01-dormant-jobs.md`.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{JobDetails, JobEnd, JobId, JobKey, JobRecord, JobRetry, JobStart};
use super::{NewAttempts, SleepState, StoredAttempts, Wait};
use crate::column::Column;
use crate::ids::{MessageId, Offset, QueueId};
use crate::memory::{content_bytes, count};
use crate::messages::Position;
use crate::messages::stored_group::Extended;
use crate::time::WallTime;

/// A *span* is so many consecutive offsets of a lane, whose jobs share a pack. Its first position names it.
const SPAN_OFFSETS: u64 = 256;

/// A job's end is stored as its index here.
const ENDS: [Option<JobEnd>; 8] = [
    None,
    Some(JobEnd::Succeeded),
    Some(JobEnd::DeadLettered),
    Some(JobEnd::Expired),
    Some(JobEnd::Purged),
    Some(JobEnd::QueueDeleted),
    Some(JobEnd::Cancelled),
    Some(JobEnd::Skipped),
];

/// Moves attempts to disk, and then packs the jobs of these spans that have none in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MakeJobsDormant {
    pub attempts: Vec<NewAttempts>,
    pub spans: Vec<Position>,
}

/// How soon a leader makes jobs dormant.
#[derive(Clone, Copy, Debug)]
pub struct DormantPolicy {
    /// While a partition has more jobs to pack, it does not wait until they are idle.
    pub awake_max: u64,
    /// About how much one command may write. With 0, dead jobs keep their rows.
    pub attempt_bytes_max: u64,
    /// Packs every job at once, for simulations.
    pub is_eager: bool,
}

/// What a leader needs for one [`MakeJobsDormant`].
#[derive(Debug, Default)]
pub struct DormantDue {
    pub spans: Vec<Position>,
    /// The jobs whose attempts must move to disk.
    pub dead: Vec<(JobId, JobRecord)>,
    /// More may be due than fits one command.
    pub is_partial: bool,
}

/// The columns, in their stored order. An optional frame is its offset plus one, or else 0.
#[derive(Clone, Copy)]
enum Field {
    Offset,
    HasMessage,
    Template,
    MessageHigh,
    MessageLow,
    ChosenHigh,
    ChosenLow,
    /// Of its end, or else of its send.
    Time,
    SentBeforeTime,
    ReadyAfterSent,
    Waited,
    End,
    /// Its upper 32 bits hold the [`SleepState`].
    Receives,
    Arguments,
    ArgumentBytes,
    Progress,
    ProgressBytes,
    Attempts,
    AttemptBytes,
    ErrorBytes,
    AttemptsKept,
    LastAttempt,
}

const COLUMNS: usize = Field::LastAttempt as usize + 1;

/// The fields that neighbouring jobs usually share.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Template {
    queue: QueueId,
    project: Box<str>,
    queue_name: Box<str>,
    name: Box<str>,
    keep_seconds: u32,
    retry: JobRetry,
    start: JobStart,
    is_chosen: bool,
    /// Its times count from when the job became ready, so that neighbours with the same timeout share it.
    is_truncated: Extended,
}

/// A *dormant job pack*: the unread and dead jobs of one span in one row in memory, in the order of their
/// offsets. Methods name a job by its index, `at`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DormantJobPack {
    pub(crate) span: Position,
    pub(crate) ids: Vec<JobId>,
    /// How many of the jobs still have their message.
    pub(crate) messages: u64,
    /// When the first record expires.
    pub(crate) expires: Option<WallTime>,
    /// No job's time is later.
    pub(crate) newest: WallTime,
    templates: Vec<Template>,
    columns: [Column; COLUMNS],
}

impl Position {
    /// The positions of its span.
    pub(crate) fn span(self) -> Range<Self> {
        let first = self.offset.0 - self.offset.0 % SPAN_OFFSETS;
        let at = |offset| Self {
            offset: Offset(offset),
            ..self
        };
        at(first)..at(first.saturating_add(SPAN_OFFSETS))
    }
}

impl JobRecord {
    /// Whether a [`DormantJobPack`] can hold all of it.
    pub(crate) fn fits_pack(&self) -> bool {
        self.details
            .as_ref()
            .is_some_and(|details| details.attempts.is_empty())
            && self.error.is_none()
            && !self.is_held_by_others()
            && self.result.is_none()
            && self.sleep_bits().is_some()
    }

    /// Whether it is a dead letter or has just slept, and fits a pack once its attempts are on disk.
    pub(crate) fn fits_pack_without_attempts(&self) -> bool {
        self.idle_from().is_some()
            && self.position.is_some()
            && self.details.is_some()
            && !self.is_held_by_others()
            && self.result.is_none()
            && self.sleep_bits().is_some()
    }

    /// The span of its message, if it may become dormant.
    pub(crate) fn packable_span(&self) -> Option<Position> {
        let position = self.position?;
        (self.fits_pack() || self.fits_pack_without_attempts()).then(|| position.span().start)
    }
}

impl DormantJobPack {
    pub(crate) fn new(span: Position) -> Self {
        Self {
            span,
            ids: Vec::new(),
            messages: 0,
            expires: None,
            newest: WallTime(0),
            templates: Vec::new(),
            columns: Default::default(),
        }
    }

    pub(crate) fn indexes(&self) -> Range<usize> {
        0..self.ids.len()
    }

    /// The index of the first job at or after this offset.
    pub(crate) fn index_from(&self, offset: Offset) -> usize {
        self.columns[Field::Offset as usize].count_below(self.ids.len(), offset.0)
    }

    pub(crate) fn position(&self, at: usize) -> Option<Position> {
        (self.get(Field::HasMessage, at) > 0).then(|| Position {
            offset: Offset(self.get(Field::Offset, at)),
            ..self.span
        })
    }

    pub(crate) fn key(&self, at: usize) -> JobKey {
        (WallTime(self.get(Field::Time, at)), self.ids[at])
    }

    /// No job's time is earlier.
    pub(crate) fn oldest(&self) -> WallTime {
        WallTime(self.columns[Field::Time as usize].floor())
    }

    pub(crate) fn end(&self, at: usize) -> Option<JobEnd> {
        ENDS[self.index(Field::End, at)]
    }

    pub(crate) fn is_asleep(&self, at: usize) -> bool {
        self.sleep(at).is_some_and(|sleep| sleep.saved_receives.is_some())
    }

    /// Each end that a job has, perhaps several times.
    pub(crate) fn ends(&self) -> impl Iterator<Item = Option<JobEnd>> {
        let uniform = self.columns[Field::End as usize].uniform();
        self.indexes()
            .take(uniform.map_or(usize::MAX, |_| 1))
            .map(|at| self.end(at))
    }

    /// The own queue of its first job. Only dead letters that were dead-lettered again can have another.
    pub(crate) fn queue(&self) -> QueueId {
        self.template(0).queue
    }

    /// The project and queue of each job, and perhaps of some that have left.
    pub(crate) fn queue_names(&self) -> impl Iterator<Item = (&str, &str)> {
        self.templates.iter().map(|it| (&*it.project, &*it.queue_name))
    }

    fn expiry(&self, at: usize) -> Option<WallTime> {
        self.end(at)?;
        Some(self.key(at).0.plus_seconds(self.template(at).keep_seconds.into()))
    }

    /// The job whose `keep` ends first, and when.
    pub(crate) fn next_to_expire(&self, with_dead_letters: bool) -> Option<(WallTime, usize)> {
        let first = self.expires?;
        if !with_dead_letters && self.messages == count(self.ids.len()) {
            return None;
        }
        let jobs = self
            .indexes()
            .filter(|at| with_dead_letters || self.position(*at).is_none());
        let expiries = jobs.filter_map(|at| Some((self.expiry(at)?, at)));
        // The pack knows its earliest time, which usually ends the search at once.
        let earliest = expiries.clone().find(|(expires, _)| *expires == first);
        earliest.or_else(|| expiries.min())
    }

    /// The frames of all jobs in their slot's value lane.
    pub(crate) fn frames(&self) -> impl Iterator<Item = Offset> {
        let fields = [Field::Arguments, Field::Progress, Field::Attempts];
        self.indexes().flat_map(move |at| {
            let values = self
                .template(at)
                .is_truncated
                .waits()
                .iter()
                .filter_map(Wait::value);
            let own = fields.map(|field| self.frame(field, at));
            own.into_iter().flatten().chain(values.map(|value| value.frame))
        })
    }

    pub(crate) fn record(&self, at: usize) -> JobRecord {
        let template = self.template(at);
        let get = |field| self.get(field, at);
        let narrow = |field| u32::try_from(get(field)).unwrap_or(u32::MAX);
        let wide = |high, low| u128::from(get(high)) << 64 | u128::from(get(low));
        let half = |bits: u64| u32::try_from(bits & u64::from(u32::MAX)).expect("masked to 32 bits");
        let sent = get(Field::Time).wrapping_sub(get(Field::SentBeforeTime));
        let chosen_id = template
            .is_chosen
            .then(|| wide(Field::ChosenHigh, Field::ChosenLow));
        let ready = sent.wrapping_add(get(Field::ReadyAfterSent));
        let extended = template.is_truncated.clone().shifted(ready);
        let details = JobDetails {
            spec: extended.into_spec(template.name.clone(), chosen_id, template.retry),
            arguments: self
                .frame(Field::Arguments, at)
                .expect("a sound pack has all arguments"),
            argument_bytes: narrow(Field::ArgumentBytes),
            ready: WallTime(ready),
            waited_us: get(Field::Waited),
            attempts: Vec::new(),
        };
        let stored_attempts = self.frame(Field::Attempts, at).map(|frame| StoredAttempts {
            frame,
            bytes: narrow(Field::AttemptBytes),
            error_bytes: get(Field::ErrorBytes),
            kept: get(Field::AttemptsKept),
            last_number: narrow(Field::LastAttempt),
        });
        JobRecord {
            queue: template.queue,
            project: template.project.clone(),
            queue_name: template.queue_name.clone(),
            message: MessageId(wide(Field::MessageHigh, Field::MessageLow)),
            sent: WallTime(sent),
            keep_seconds: template.keep_seconds,
            position: self.position(at),
            end: self.end(at).map(|end| (self.key(at).0, end)),
            attempts: half(get(Field::Receives)),
            error: None,
            progress: self.frame(Field::Progress, at),
            result: None,
            value_bytes: [narrow(Field::ProgressBytes), 0],
            member: None,
            details: Some(Box::new(details)),
            start: template.start,
            stored_attempts: stored_attempts.map(Box::new),
            sleep: self.sleep(at).map(Box::new),
        }
    }

    /// Adds a record that fits, whose message is at this offset of the span.
    pub(crate) fn insert(&mut self, offset: Offset, id: JobId, record: &JobRecord) {
        let at = self.index_from(offset);
        let values = self.admit(offset, record);
        for (column, value) in self.columns.iter_mut().zip(values) {
            column.insert(self.ids.len(), at, value);
        }
        self.ids.insert(at, id);
    }

    /// The new record must fit.
    pub(crate) fn replace(&mut self, at: usize, record: &JobRecord) {
        let expires_later = self.expiry(at).is_some_and(|old| record.expires() != Some(old));
        self.messages -= self.get(Field::HasMessage, at);
        let values = self.admit(Offset(self.get(Field::Offset, at)), record);
        for (column, value) in self.columns.iter_mut().zip(values) {
            if column.get(at) != value {
                column.remove(at);
                column.insert(self.ids.len() - 1, at, value);
            }
        }
        if expires_later {
            self.expires = self.first_expiry();
        }
    }

    pub(crate) fn remove(&mut self, at: usize) {
        let expires_first = self.expires.is_some() && self.expiry(at) == self.expires;
        self.messages -= self.get(Field::HasMessage, at);
        self.columns.iter_mut().for_each(|column| column.remove(at));
        self.ids.remove(at);
        if self.ids.len() * 2 < self.ids.capacity() {
            self.ids.shrink_to_fit();
        }
        if expires_first {
            self.expires = self.first_expiry();
        }
    }

    /// Its memory, without index entries.
    pub(crate) fn bytes(&self) -> u64 {
        let columns: usize = self.columns.iter().map(Column::heap_bytes).sum();
        count(size_of::<Self>() + size_of_val(self.ids.as_slice()) + columns) + content_bytes(&self.templates)
    }

    /// How much the columns may still widen when jobs end in the pack. The first end widens them for all.
    pub(crate) fn bytes_to_end(&self) -> u64 {
        let widths = [
            (Field::HasMessage, 1),
            (Field::End, 1),
            // Six bytes of microseconds are eight years.
            (Field::Time, 6),
            (Field::SentBeforeTime, 6),
            (Field::Receives, if self.sleep(0).is_some() { 5 } else { 0 }),
        ];
        let missing = |(field, width): (Field, usize)| {
            (width * self.ids.len()).saturating_sub(self.columns[field as usize].heap_bytes())
        };
        count(widths.into_iter().map(missing).sum())
    }

    pub(crate) fn is_sound(&self) -> bool {
        let offset = |at| Offset(self.get(Field::Offset, at));
        let is_job_sound = |at: usize| {
            self.ids[at].slot() == self.span.lane.slot()
                && Position {
                    offset: offset(at),
                    ..self.span
                }
                .span()
                .start
                    == self.span
                && (at == 0 || offset(at - 1) < offset(at))
                && self.index(Field::Template, at) < self.templates.len()
                && self.index(Field::End, at) < ENDS.len()
                && self.get(Field::HasMessage, at) <= 1
                && self.frame(Field::Arguments, at).is_some()
                && self.key(at).0 <= self.newest
        };
        !self.ids.is_empty()
            && self.columns.iter().all(|column| column.has_len(self.ids.len()))
            && self.indexes().all(is_job_sound)
            && self.messages == self.columns[Field::HasMessage as usize].sum(self.ids.len())
            && self.expires == self.first_expiry()
    }

    /// Counts a record in the pack's totals, and returns its value for each column.
    fn admit(&mut self, offset: Offset, record: &JobRecord) -> [u64; COLUMNS] {
        let details = record.details.as_ref().filter(|_| record.fits_pack());
        let details = details.expect("the caller checked that the record fits");
        let time = record.end.map_or(record.sent, |(ended, _)| ended);
        self.messages += u64::from(record.position.is_some());
        self.expires = self.expires.into_iter().chain(record.expires()).min();
        self.newest = self.newest.max(time);

        let low = |wide: u128| u64::try_from(wide & u128::from(u64::MAX)).expect("masked to 64 bits");
        let frame = |offset: Option<Offset>| offset.map_or(0, |offset| offset.0 + 1);
        let chosen = details.spec.chosen_id.unwrap_or(0);
        let end = ENDS.iter().position(|it| *it == record.end.map(|(_, end)| end));
        let mut values = [0; COLUMNS];
        let mut set = |field: Field, value: u64| values[field as usize] = value;
        set(Field::Offset, offset.0);
        set(Field::HasMessage, record.position.is_some().into());
        set(Field::Template, count(self.intern(record, details)));
        set(Field::MessageHigh, low(record.message.0 >> 64));
        set(Field::MessageLow, low(record.message.0));
        set(Field::ChosenHigh, low(chosen >> 64));
        set(Field::ChosenLow, low(chosen));
        set(Field::Time, time.0);
        set(Field::SentBeforeTime, time.0.wrapping_sub(record.sent.0));
        set(Field::ReadyAfterSent, details.ready.0.wrapping_sub(record.sent.0));
        set(Field::Waited, details.waited_us);
        set(Field::End, count(end.expect("every end is listed")));
        let sleep = record.sleep_bits().expect("the record fits");
        set(
            Field::Receives,
            u64::from(sleep) << 32 | u64::from(record.attempts),
        );
        set(Field::Arguments, frame(Some(details.arguments)));
        set(Field::ArgumentBytes, details.argument_bytes.into());
        set(Field::Progress, frame(record.progress));
        set(Field::ProgressBytes, record.value_bytes[0].into());
        if let Some(stored) = &record.stored_attempts {
            set(Field::Attempts, frame(Some(stored.frame)));
            set(Field::AttemptBytes, stored.bytes.into());
            set(Field::ErrorBytes, stored.error_bytes);
            set(Field::AttemptsKept, stored.kept);
            set(Field::LastAttempt, stored.last_number.into());
        }
        values
    }

    /// The index of the record's template, which is added if it is new.
    fn intern(&mut self, record: &JobRecord, details: &JobDetails) -> usize {
        let spec = &details.spec;
        let template = Template {
            queue: record.queue,
            project: record.project.clone(),
            queue_name: record.queue_name.clone(),
            name: spec.name.clone(),
            keep_seconds: record.keep_seconds,
            retry: spec.retry,
            start: record.start,
            is_chosen: spec.chosen_id.is_some(),
            is_truncated: Extended::of(spec).shifted(details.ready.0.wrapping_neg()),
        };
        let known = self.templates.iter().position(|it| *it == template);
        known.unwrap_or_else(|| {
            self.templates.reserve_exact(1);
            self.templates.push(template);
            self.templates.len() - 1
        })
    }

    fn sleep(&self, at: usize) -> Option<SleepState> {
        SleepState::from_bits(u32::try_from(self.get(Field::Receives, at) >> 32).ok()?)
    }

    fn first_expiry(&self) -> Option<WallTime> {
        self.indexes().filter_map(|at| self.expiry(at)).min()
    }

    fn template(&self, at: usize) -> &Template {
        &self.templates[self.index(Field::Template, at)]
    }

    fn frame(&self, field: Field, at: usize) -> Option<Offset> {
        self.get(field, at).checked_sub(1).map(Offset)
    }

    fn index(&self, field: Field, at: usize) -> usize {
        usize::try_from(self.get(field, at)).unwrap_or(usize::MAX)
    }

    fn get(&self, field: Field, at: usize) -> u64 {
        self.columns[field as usize].get(at)
    }
}
