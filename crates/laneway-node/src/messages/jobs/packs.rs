//! Finished jobs on disk. The modules are about record packs, and this file about the packs of feature levels
//! 5 to 8, whose frame lists the id and the encoded [`FullJob`] of each job.

pub(crate) mod count;
pub(crate) mod delete;
mod read;
mod store;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use laneway_core::ids::Offset;
use laneway_core::internal::jobs::{JobId, JobView, NewPack, PackFrame};
use laneway_core::internal::state::value_lane;
use laneway_core::messages::MessageCommand;
use laneway_storage::codec::{self, DecodeError};

pub(crate) use self::read::decode_job;
use super::records::{FullJob, JobStatus};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::messages::leader::Leader;
use crate::messages::payloads::write_block;
use crate::routing::unreadable;

/// A pack ends with the job that reaches this size, since reading one job reads them all.
const FRAME_BYTES_MAX: u64 = 256 << 10;

/// Tells a pack from other payloads.
const MARK: &[u8] = b"pack";

const PACKS_PER_COMMAND_MAX: usize = 8;
const COMMANDS_PER_PASS_MAX: usize = 16;

pub(crate) fn moved() -> RequestError {
    let message = "a finished job was moved while it was read; retry";
    RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, message)
}

impl Leader<'_> {
    /// Needs feature level 5.
    pub(crate) async fn pack_jobs(&self) -> Result<(), RequestError> {
        for _ in 0..COMMANDS_PER_PASS_MAX {
            let policy = self.fullness().pack_policy();
            let due = self.query(move |tables, now| {
                let due = tables.packs_due(now.wall, policy).take(PACKS_PER_COMMAND_MAX);
                let view = |(_, id)| tables.job_view(id, now.wall);
                due.map(|keys| keys.into_iter().filter_map(view).collect())
                    .collect()
            });
            let due: Vec<Vec<JobView>> = due.await?;
            if due.is_empty() || self.replicas.check_disk().is_err() {
                break;
            }
            let (mut packs, mut blob) = (Vec::new(), Vec::new());
            for jobs in due {
                let whole = async {
                    self.with_values(self.with_attempts(jobs).await?, FRAME_BYTES_MAX, true)
                        .await
                };
                match whole.await {
                    // One of them was deleted meanwhile.
                    Err(error) if error.is(ErrorCode::Retry) => {}
                    jobs => packs.push(pack(jobs?, &mut blob)),
                }
            }
            self.propose(MessageCommand::PackJobs(packs), blob.into()).await?;
        }
        Ok(())
    }

    /// Reads what `keep` leaves of jobs from their frames. A job is missing if its pack has been removed
    /// meanwhile.
    pub(super) async fn unpack(
        &self,
        wanted: Vec<(JobId, Offset)>,
        keep: fn(JobStatus) -> JobStatus,
    ) -> Result<BTreeMap<JobId, JobStatus>, RequestError> {
        let mut frames: BTreeMap<_, BTreeSet<JobId>> = BTreeMap::new();
        for (id, frame) in wanted {
            frames
                .entry((value_lane(id.slot()), frame))
                .or_default()
                .insert(id);
        }
        let mut all = BTreeMap::new();
        for ((lane, at), ids) in frames {
            let frame = self.on_disk(move |store| store.read(lane, at, at.plus(1), u64::MAX));
            let Some(frame) = frame.await?.pop() else { continue };
            for status in unpack(&frame.payload, |id| ids.contains(id)).map_err(|error| unreadable(&error))? {
                all.insert(status.job.id, keep(status));
            }
        }
        Ok(all)
    }
}

fn pack(jobs: Vec<JobStatus>, blob: &mut Vec<u8>) -> NewPack {
    let key = |JobStatus { job, .. }: &JobStatus| Some((job.record.end?.0, job.id));
    let keys = jobs.iter().filter_map(key).collect();
    let encode = |status: JobStatus| (status.job.id, Bytes::from(codec::encode(&FullJob::from(status))));
    let frame = codec::encode(&jobs.into_iter().map(encode).collect::<Vec<_>>());
    NewPack {
        jobs: keys,
        block: write_block(blob, |blob| {
            codec::push_frame(blob, "", None, None, &[MARK, &frame].concat())
        }),
    }
}

fn unpack(frame: &[u8], is_wanted: impl Fn(&JobId) -> bool) -> Result<Vec<JobStatus>, DecodeError> {
    let all: Vec<(JobId, Bytes)> = codec::decode(frame.strip_prefix(MARK).unwrap_or_default())?;
    let wanted = all.iter().filter(|(id, _)| is_wanted(id));
    wanted
        .map(|(_, job)| codec::decode::<FullJob>(job).map(Into::into))
        .collect()
}

/// The values in a stored payload, if it is a pack. Each may be encrypted.
pub(crate) fn packed_values(payload: &Bytes) -> impl Iterator<Item = Bytes> {
    let jobs = match PackFrame::new(payload.clone()) {
        Ok(frame) => frame
            .entries()
            .filter(|entry| entry.kind.is_job())
            .flat_map(|entry| read::decode_job(&entry))
            .collect(),
        Err(_) => unpack(payload, |_| true).unwrap_or_default(),
    };
    jobs.into_iter()
        .flat_map(|job| [job.progress, job.result, job.arguments])
        .flatten()
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::{MessageId, QueueId};
    use laneway_core::internal::jobs::{JobEnd, JobRecord, JobState, PackWriter};
    use laneway_core::time::WallTime;

    use super::*;

    /// The details are golden as part of their row.
    #[test]
    fn stored_form_of_a_pack_never_changes() {
        let record = JobRecord {
            queue: QueueId(2),
            project: "p".into(),
            queue_name: "q".into(),
            message: MessageId(3),
            sent: WallTime(4),
            keep_seconds: 5,
            position: None,
            end: Some((WallTime(6), JobEnd::Succeeded)),
            attempts: 7,
            error: None,
            progress: None,
            result: None,
            value_bytes: [0, 8],
            start: laneway_core::internal::jobs::JobStart::default(),
            member: None,
            stored_attempts: None,
            sleep: None,
            details: None,
        };
        let (id, state) = (JobId(9), JobState::Succeeded);
        let status = JobStatus {
            job: JobView {
                id,
                state,
                record,
                step: None,
                wait: None,
            },
            progress: None,
            result: Some("r".into()),
            arguments: Some("a".into()),
            signal: None,
            log: None,
        };
        let stored = b"pack\x01\x01\x09\x20\x01\x09\x03\x02\x01p\x01q\x03\x04\x05\0\x01\x06\0\x07\0\0\0\0\x08\0\0\0\x01\x01r\0\0\x01\x01a";
        let mut blob = Vec::new();
        pack(vec![status.clone()], &mut blob);
        assert_eq!(
            codec::frames(&blob.into()).next().unwrap().unwrap().payload,
            stored[..]
        );
        assert_eq!(unpack(stored, |_| true).unwrap(), std::slice::from_ref(&status));
        assert!(packed_values(&stored[..].into()).eq(["r", "a"]));

        let mut writer = PackWriter::default();
        store::push_job(&mut writer, status.clone(), &mut Vec::new());
        let payload = Bytes::from(writer.finish().0);
        let frame = PackFrame::new(payload.clone()).unwrap();
        let entry = frame.entries().next().unwrap();
        assert_eq!(entry.body, &stored[8..]);
        assert_eq!(read::decode_job(&entry).unwrap(), status);
        assert!(packed_values(&payload).eq(["r", "a"]));
    }
}
