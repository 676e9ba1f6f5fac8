//! Writing and reading packs. A pack's frame lists the id and the encoded [`FullJob`] of each of its jobs, so
//! that a reader decodes only those that it wants.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use laneway_core::ids::Offset;
use laneway_core::internal::jobs::{JobId, JobView, NewPack};
use laneway_core::internal::state::value_lane;
use laneway_core::messages::MessageCommand;
use laneway_storage::codec::{self, DecodeError};

use super::records::{FullJob, JobStatus};
use crate::api::{ErrorCode, RequestError};
use crate::messages::leader::Leader;
use crate::messages::payloads::write_block;
use crate::routing::unreadable;

/// A pack ends with the job that reaches this size, since reading one job reads them all.
const FRAME_BYTES_MAX: u64 = 256 << 10;

const PACKS_PER_COMMAND_MAX: usize = 8;
const COMMANDS_PER_PASS_MAX: usize = 16;

impl Leader<'_> {
    /// Needs feature level 5.
    pub(crate) async fn pack_jobs(&self) -> Result<(), RequestError> {
        for _ in 0..COMMANDS_PER_PASS_MAX {
            let due = self.query(|tables, now| {
                let due = tables.packs_due(now.wall).take(PACKS_PER_COMMAND_MAX);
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
                match self.with_values(jobs, FRAME_BYTES_MAX, true).await {
                    // One of them was deleted meanwhile.
                    Err(error) if error.is(ErrorCode::Retry) => {}
                    jobs => packs.push(pack(jobs?, &mut blob)),
                }
            }
            self.propose(MessageCommand::PackJobs(packs), blob.into()).await?;
        }
        Ok(())
    }

    /// Reads jobs from their frames. One whose pack has been removed meanwhile is missing.
    pub(super) async fn unpack(
        &self,
        wanted: Vec<(JobId, Offset)>,
        with_values: bool,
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
            for status in unpack(&frame.payload, &ids).map_err(|error| unreadable(&error))? {
                let status = if with_values {
                    status
                } else {
                    JobStatus::without_values(status.job)
                };
                all.insert(status.job.id, status);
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
        block: write_block(blob, |blob| codec::push_frame(blob, "", None, None, &frame)),
    }
}

fn unpack(frame: &[u8], ids: &BTreeSet<JobId>) -> Result<Vec<JobStatus>, DecodeError> {
    let all: Vec<(JobId, Bytes)> = codec::decode(frame)?;
    let wanted = all.iter().filter(|(id, _)| ids.contains(id));
    wanted
        .map(|(_, job)| codec::decode::<FullJob>(job).map(Into::into))
        .collect()
}
