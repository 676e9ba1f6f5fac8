//! Making unread, sleeping and dead jobs dormant, and reading the attempts that this moves to disk.

use laneway_core::messages::MessageCommand;
use laneway_core::messages::jobs::{
    DormantPolicy, JobId, JobRecord, JobView, MakeJobsDormant, NewAttempts, PastAttempts,
};
use laneway_core::state::value_lane;
use laneway_replica::memory::policy::Level;
use laneway_storage::codec::{self, DecodeError};

use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::messages::Messages;
use crate::messages::leader::Leader;
use crate::messages::payloads::write_block;
use crate::routing::unreadable;

/// Tells a frame of attempts from other payloads.
const MARK: &[u8] = b"past";

const COMMANDS_PER_PASS_MAX: usize = 16;
const COMMAND_BYTES_MAX: u64 = 1 << 20;

/// A partition with more jobs to pack does not wait until they are idle.
const AWAKE_JOBS_MAX: u64 = 8_192;

/// Nor does it wait unless the node has so much free memory for each, which is about ten records.
const FREE_BYTES_PER_JOB: u64 = 8 << 10;

impl Messages {
    pub(crate) fn dormant_policy(&self) -> DormantPolicy {
        let memory = &self.router.memory;
        let free = memory.stored_bytes_max().saturating_sub(memory.stored_bytes());
        let share = free / u64::from(self.replicas.partition_count()).max(1);
        let faults = self.replicas.settings.pipeline_faults.as_ref();
        DormantPolicy {
            awake_max: AWAKE_JOBS_MAX.min(share / FREE_BYTES_PER_JOB),
            attempt_bytes_max: self.replicas.check_disk().map_or(0, |()| COMMAND_BYTES_MAX),
            is_eager: faults.is_some_and(|faults| faults.packs_lanes_eagerly()),
        }
    }
}

impl Leader<'_> {
    pub(crate) async fn make_jobs_dormant(&self, mut policy: DormantPolicy) -> Result<(), RequestError> {
        if self.fullness().level >= Level::Full {
            policy.awake_max = 0;
        }
        let mut joined = Ok(());
        for _ in 0..COMMANDS_PER_PASS_MAX {
            let mut due = self
                .query(move |tables, now| tables.dormant_due(policy, now.wall))
                .await?;
            if due.spans.is_empty() {
                break;
            }
            // A frame that cannot be read must not keep the other jobs awake.
            let dead = due.dead.iter_mut().map(|(id, record)| (*id, record)).collect();
            joined = self.join_attempts(dead).await;
            let mut blob = Vec::new();
            let attempts = due
                .dead
                .into_iter()
                .filter_map(|(id, record)| write(id, record, &mut blob))
                .collect();
            let command = MakeJobsDormant {
                attempts,
                spans: due.spans,
            };
            self.propose(MessageCommand::MakeJobsDormant(command), blob.into())
                .await?;
            if !due.is_partial {
                break;
            }
        }
        joined
    }

    /// The jobs with all their attempts. Fails with `Retry` if a frame has been removed meanwhile.
    pub(crate) async fn with_attempts(&self, mut jobs: Vec<JobView>) -> Result<Vec<JobView>, RequestError> {
        let records = jobs.iter_mut().map(|job| (job.id, &mut job.record)).collect();
        self.join_attempts(records).await?;
        if jobs.iter().any(|job| job.record.stored_attempts.is_some()) {
            let message = "a job's attempts were replaced before they could be read; retry";
            return Err(RequestError::of(
                ErrorClass::Unavailable,
                ErrorCode::Retry,
                message,
            ));
        }
        Ok(jobs)
    }

    /// Adds the attempts that are on disk. A record whose frame has been removed meanwhile, or is skipped as
    /// damaged, stays as it is.
    pub(crate) async fn join_attempts(
        &self,
        mut jobs: Vec<(JobId, &mut JobRecord)>,
    ) -> Result<(), RequestError> {
        let frame_of = |(id, record): &(JobId, &mut JobRecord)| {
            Some((value_lane(id.slot()), record.stored_attempts.as_ref()?.frame))
        };
        jobs.retain(|job| frame_of(job).is_some());
        if jobs.is_empty() {
            return Ok(());
        }
        jobs.sort_unstable_by_key(frame_of);
        let frames: Vec<_> = jobs.iter().filter_map(frame_of).collect();
        let skips = self.skips_damage();
        let found = self.on_disk(move |store| {
            let mut reader = store.reader();
            let mut found = Vec::new();
            for (lane, at) in frames {
                let frame = match reader.read(lane, at, at.plus(1), u64::MAX) {
                    Err(_) if skips && store.is_damaged(lane, at) => None,
                    result => result?.pop(),
                };
                found.push(frame.map(|frame| decode(&frame.payload)));
            }
            Ok(found)
        });
        let found = found.await?;
        for ((_, record), past) in jobs.into_iter().zip(found) {
            if let Some(past) = past {
                record.join_attempts(past.map_err(|error| unreadable(&error))?);
            }
        }
        Ok(())
    }
}

/// `None` unless the record has all its attempts.
fn write(id: JobId, mut record: JobRecord, blob: &mut Vec<u8>) -> Option<NewAttempts> {
    let ended = record.idle_from().filter(|_| record.stored_attempts.is_none())?;
    let frame = encode(&record.take_attempts());
    Some(NewAttempts {
        id,
        ended,
        receives: record.attempts,
        block: write_block(blob, |blob| codec::push_frame(blob, "", None, None, &frame)),
    })
}

fn encode(past: &PastAttempts) -> Vec<u8> {
    [MARK, &codec::encode(past)].concat()
}

fn decode(frame: &[u8]) -> Result<PastAttempts, DecodeError> {
    codec::decode(frame.strip_prefix(MARK).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An attempt is golden as part of a record's row.
    #[test]
    fn stored_form_of_past_attempts_never_changes() {
        let past = PastAttempts {
            error: Some("e".into()),
            attempts: Vec::new(),
        };
        let stored = b"past\x01\x01\x01e\0";
        assert_eq!(encode(&past), stored);
        assert_eq!(decode(stored).unwrap(), past);
    }
}
