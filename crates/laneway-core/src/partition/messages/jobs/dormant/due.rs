//! Choosing the jobs that the leader makes dormant. `apply` does not depend on these rules.

use crate::messages::Position;
use crate::messages::jobs::{DormantDue, DormantPolicy, JobRecord};
use crate::partition::messages::MessageTables;
use crate::time::WallTime;

/// A queue that keeps up delivers its jobs within this time, so it packs nothing.
const IDLE_SECONDS: u64 = 10;

/// A command ends with the span that reaches this many jobs.
const COMMAND_JOBS_MAX: u64 = 4_096;

/// Beyond so many in a partition, jobs keep their rows, and so count towards `RECORDS_MAX`.
const DORMANT_JOBS_MAX: usize = 8_000_000;

/// What a dead job takes of a command beside its errors, and what each of its attempts does.
const ENTRY_BYTES: u64 = 384;

/// When a job was sent, released, replayed or dead-lettered.
fn idle_since(record: &JobRecord, now: WallTime) -> WallTime {
    let ended = record.end.map(|(ended, _)| ended);
    let ready = record.details.as_ref().map(|details| details.ready);
    ended
        .or_else(|| ready.filter(|ready| *ready <= now))
        .unwrap_or(record.sent)
}

impl MessageTables {
    pub fn has_packable_jobs(&self) -> bool {
        !self.index.jobs.dormant.packable.is_empty()
    }

    /// The work of one command.
    pub fn dormant_due(&self, policy: DormantPolicy, now: WallTime) -> DormantDue {
        let index = &self.index.jobs.dormant;
        let mut due = DormantDue::default();
        if index.jobs >= DORMANT_JOBS_MAX * self.limit_factor() {
            return due;
        }
        let spans: Box<dyn Iterator<Item = &Position>> = if policy.is_eager {
            Box::new(index.packable.keys())
        } else {
            Box::new(index.worthwhile.iter())
        };
        let is_urgent = policy.is_eager || self.has_more_packable_than(policy.awake_max);
        let mut jobs = 0;
        let mut bytes = 0;
        for &span in spans {
            let awake = self.index.jobs.by_position.range(span.span());
            let records = awake.map(|(_, id)| (*id, &*self.records[id]));
            let mut packable = records.filter(|(_, it)| it.packable_span().is_some()).peekable();
            let is_due = packable.peek().is_some_and(|(_, first)| {
                (is_urgent || idle_since(first, now).plus_seconds(IDLE_SECONDS) <= now)
                    && (first.fits_pack() || bytes < policy.attempt_bytes_max)
            });
            if !is_due {
                continue;
            }
            due.spans.push(span);
            for (id, record) in packable.filter(|(_, it)| !it.fits_pack()) {
                if bytes < policy.attempt_bytes_max {
                    bytes += record.error_bytes() + ENTRY_BYTES * (1 + record.attempts_kept());
                    due.dead.push((id, record.clone()));
                    due.is_partial |= bytes >= policy.attempt_bytes_max;
                }
            }
            jobs += index.packable[&span];
            if jobs >= COMMAND_JOBS_MAX {
                due.is_partial = true;
                break;
            }
        }
        due
    }

    fn has_more_packable_than(&self, limit: u64) -> bool {
        let index = &self.index.jobs.dormant;
        let mut jobs = 0;
        index.worthwhile.iter().any(|span| {
            jobs += index.packable[span];
            jobs > limit
        })
    }
}
