//! Reading jobs from record packs, outside the partition's actor.

use bytes::Bytes;
use laneway_core::messages::jobs::{
    JobFilter, JobId, Listed, PackEntry, PackFrame, PackId, PackScan, PackView, PackWriter, ReadPack,
    find_entry,
};
use laneway_core::state::value_lane;
use laneway_replica::partition::read_pack;
use laneway_storage::codec;

use super::legacy_packs;
use super::read::{FullJob, JobStatus};
use crate::api::RequestError;
use crate::messages::leader::Leader;
use crate::routing::unreadable;

pub(crate) fn decode_job(entry: &PackEntry<'_>) -> Result<JobStatus, RequestError> {
    let job = codec::decode::<FullJob>(entry.body);
    job.map(Into::into).map_err(|error| unreadable(&error))
}

impl Leader<'_> {
    /// Runs a search that reads frames.
    pub(crate) async fn with_packs<T: Send + 'static>(
        &self,
        search: impl FnOnce(ReadPack<'_, RequestError>) -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        self.on_disk(|store| Ok(search(&mut |id| read_pack(store, id))))
            .await?
    }

    /// Like [`Self::with_packs`], but a pack reads as empty if it is damaged and this leader skips damage.
    pub(crate) async fn with_intact_packs<T: Send + 'static>(
        &self,
        search: impl FnOnce(ReadPack<'_, RequestError>) -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let skips = self.skips_damage();
        let found = self.on_disk(move |store| {
            Ok(search(&mut |id| match read_pack(store, id) {
                Err(_) if skips && store.is_damaged(value_lane(id.slot), id.frame) => {
                    PackFrame::new(PackWriter::default().finish().0.into())
                        .map_err(|error| unreadable(&error))
                }
                result => result,
            }))
        });
        found.await?
    }

    /// [`find_entry`], which takes no turn at the disk if there is nothing to read.
    pub(crate) async fn find_packed<T: Send + 'static>(
        &self,
        views: Vec<PackView>,
        pick: impl FnMut(PackId, u16, &PackEntry<'_>) -> Option<T> + Send + 'static,
    ) -> Result<Option<T>, RequestError> {
        if views.is_empty() {
            return Ok(None);
        }
        self.with_packs(move |read| find_entry(&views, read, pick)).await
    }

    pub(crate) async fn packed_job(
        &self,
        views: Vec<PackView>,
        id: JobId,
    ) -> Result<Option<JobStatus>, RequestError> {
        let found = self.find_packed(views, move |_, _, entry| {
            (entry.kind.is_job() && entry.id == id.0).then(|| decode_job(entry))
        });
        found.await?.transpose()
    }

    /// What `keep` leaves of the matching jobs.
    pub(crate) async fn list_packed(
        &self,
        scan: PackScan,
        filter: JobFilter,
        keep: fn(JobStatus) -> JobStatus,
    ) -> Result<Listed<FullJob>, RequestError> {
        let decode = move |entry: &PackEntry<'_>| {
            if !entry.kind.is_job() {
                return Ok(None);
            }
            let status = decode_job(entry)?;
            let job = &status.job;
            let is_wanted = |wanted: &Option<String>, text| wanted.is_none() || wanted.as_deref() == text;
            let matches = is_wanted(&filter.queue, Some(&job.record.queue_name))
                && is_wanted(&filter.name, Some(job.record.name()))
                && is_wanted(&filter.group, job.group())
                && filter.state.is_none_or(|state| state == job.state);
            Ok(matches.then(|| keep(status).into()))
        };
        self.with_intact_packs(move |read| scan.list(read, decode)).await
    }
}

/// The values in a stored payload, if it is a record pack or a legacy pack. Each may be encrypted.
pub(crate) fn packed_values(payload: &Bytes) -> impl Iterator<Item = Bytes> {
    let jobs = match PackFrame::new(payload.clone()) {
        Ok(frame) => frame
            .entries()
            .filter(|entry| entry.kind.is_job())
            .flat_map(|entry| decode_job(&entry))
            .collect(),
        Err(_) => legacy_packs::unpack(payload, |_| true).unwrap_or_default(),
    };
    jobs.into_iter()
        .flat_map(|job| [job.progress, job.result, job.arguments])
        .flatten()
}
