//! Reading jobs from legacy packs, whose frame lists the id and the encoded [`FullJob`] of each job.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use laneway_core::ids::Offset;
use laneway_core::messages::jobs::JobId;
use laneway_core::state::value_lane;
use laneway_storage::codec::{self, DecodeError};

use super::read::{FullJob, JobStatus};
use crate::api::RequestError;
use crate::messages::leader::Leader;
use crate::routing::unreadable;

/// Tells a pack from other payloads.
const MARK: &[u8] = b"pack";

impl Leader<'_> {
    /// Reads what `keep` leaves of jobs from their frames. A job is missing if its pack has been removed
    /// meanwhile.
    pub(crate) async fn unpack(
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

pub(super) fn unpack(
    frame: &[u8],
    is_wanted: impl Fn(&JobId) -> bool,
) -> Result<Vec<JobStatus>, DecodeError> {
    let all: Vec<(JobId, Bytes)> = codec::decode(frame.strip_prefix(MARK).unwrap_or_default())?;
    let wanted = all.iter().filter(|(id, _)| is_wanted(id));
    wanted
        .map(|(_, job)| codec::decode::<FullJob>(job).map(Into::into))
        .collect()
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::{MessageId, QueueId};
    use laneway_core::messages::jobs::{JobEnd, JobRecord, JobState, JobView, PackFrame, PackWriter};
    use laneway_core::time::WallTime;

    use super::*;
    use crate::jobs::packs::store::push_job;
    use crate::messages::records::packs::{decode_job, packed_values};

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
            start: laneway_core::messages::jobs::JobStart::default(),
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
        assert_eq!(unpack(stored, |_| true).unwrap(), std::slice::from_ref(&status));
        assert!(packed_values(&stored[..].into()).eq(["r", "a"]));

        let mut writer = PackWriter::default();
        push_job(&mut writer, status.clone(), &[], &mut Vec::new());
        let payload = Bytes::from(writer.finish().0);
        let frame = PackFrame::new(payload.clone()).unwrap();
        let entry = frame.entries().next().unwrap();
        assert_eq!(entry.body, &stored[8..]);
        assert_eq!(decode_job(&entry).unwrap(), status);
        assert!(packed_values(&payload).eq(["r", "a"]));
    }
}
