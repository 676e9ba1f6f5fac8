//! Deletes what is older than `retain`, and uploads that were never recorded.
//!
//! The order is: bases' records, then the other records, then the data that no record names. A base's record
//! is what makes times restorable, so a pass that is killed at any step leaves no listed time incomplete.

use std::time::Duration;

use futures_util::future::try_join_all;
use laneway_core::time::WallTime;

use crate::chain::{Chain, Head};
use crate::data::{BASE_UPLOAD_MAX, POINT_RECORDS_MAX};
use crate::error::Error;
use crate::index::Index;
use crate::names::{self, Upload};
use crate::record::{Body, Record};
use crate::time::minus;

/// How many names each step of a pass lists. One pass a minute outruns one point a second.
const PAGE: usize = 1000;
const DELETES_AT_ONCE: usize = 8;

/// The retention of one cluster's archive.
#[derive(Debug)]
pub struct Retention {
    chain: Chain,
    cluster: u64,
    retain: Duration,
    /// The points' objects up to this name were checked for a record.
    checked: String,
}

impl Retention {
    pub fn new(chain: Chain, cluster: u64, retain: Duration) -> Self {
        Self {
            chain,
            cluster,
            retain,
            checked: String::new(),
        }
    }

    /// One pass, with a bounded amount of work. It deletes nothing while a record that it needs is
    /// unreadable.
    pub async fn run(&mut self, now: WallTime) -> Result<(), Error> {
        // The head comes first: the index must have every base that was recorded up to it.
        let head = self.chain.head().await?;
        match head.owner() {
            None => return Ok(()),
            Some(owner) if owner != self.cluster => return Err(Error::Foreign { owner }),
            Some(_) => {}
        }
        let promotions = self.chain.promotions(&head).await?;
        let index = self.chain.index().await?;
        let ended = promotions.iter().filter_map(|record| match record.body {
            Body::Promotion { ends } => Some(ends),
            _ => None,
        });
        let owners: Vec<_> = ended.chain([self.cluster]).collect();
        let floor = floor(&head, &index, minus(now, self.retain));
        if let Some((_, fault)) = index.skipped.as_ref().filter(|(number, _)| *number >= floor) {
            return Err(fault.clone());
        }

        let (mut expired, kept): (Vec<_>, Vec<_>) = index.bases().partition(|base| base.number < floor);
        expired.sort_by_key(|base| base.number);
        for base in &expired {
            self.chain.objects.delete(&names::record(base.number)).await?;
        }
        let mut numbers = self
            .chain
            .numbers_below(Some(floor), PAGE + promotions.len())
            .await?;
        numbers.retain(|number| promotions.iter().all(|promotion| promotion.number != *number));
        self.delete(numbers.into_iter().map(names::record).collect())
            .await?;

        self.sweep_bases(&head, &owners, &expired, &kept).await?;
        self.sweep_expired_points(&owners, floor).await?;
        self.sweep_unrecorded_points(&head, &owners).await
    }

    async fn sweep_bases(
        &self,
        head: &Head,
        owners: &[u64],
        expired: &[&Record],
        kept: &[&Record],
    ) -> Result<(), Error> {
        let start_min = minus(head.links().clock, BASE_UPLOAD_MAX).0;
        let mut after = String::new();
        loop {
            let mut listed = self.chain.objects.list(names::BASES, &after, PAGE).await?;
            let is_garbage = |upload: Upload| {
                let name = upload.name();
                let names_it = |record: &&Record| record.base().is_some_and(|base| base.data.name == name);
                // An ended cluster can record nothing more.
                let is_over = upload.start < start_min || upload.cluster != self.cluster;
                owners.contains(&upload.cluster)
                    && !kept.iter().any(names_it)
                    && (is_over || expired.iter().any(names_it))
            };
            let garbage = listed
                .iter()
                .filter(|name| Upload::of_object(name).is_some_and(is_garbage));
            let garbage: Vec<_> = garbage.cloned().collect();
            let is_enough = listed.len() < PAGE || garbage.len() == PAGE;
            self.delete(garbage).await?;
            match listed.pop() {
                Some(last) if !is_enough => after = last,
                _ => return Ok(()),
            }
        }
    }

    async fn sweep_expired_points(&self, owners: &[u64], floor: u64) -> Result<(), Error> {
        let mut listed = self.chain.objects.list(names::POINTS, "", PAGE).await?;
        let is_expired = |upload: Upload| {
            owners.contains(&upload.cluster) && upload.start.saturating_add(POINT_RECORDS_MAX) < floor
        };
        listed.retain(|name| Upload::of_object(name).is_some_and(is_expired));
        self.delete(listed).await
    }

    async fn sweep_unrecorded_points(&mut self, head: &Head, owners: &[u64]) -> Result<(), Error> {
        let listed = self
            .chain
            .objects
            .list(names::POINTS, &self.checked, PAGE)
            .await?;
        for objects in listed.chunk_by(|one, other| Upload::of_object(one) == Upload::of_object(other)) {
            if let Some(upload) =
                Upload::of_object(&objects[0]).filter(|upload| owners.contains(&upload.cluster))
            {
                if upload.start.saturating_add(POINT_RECORDS_MAX) > head.number() {
                    break;
                }
                if !self.may_be_recorded(upload).await? {
                    self.delete(objects.to_vec()).await?;
                }
            }
            self.checked.clone_from(&objects[objects.len() - 1]);
        }
        Ok(())
    }

    async fn may_be_recorded(&self, upload: Upload) -> Result<bool, Error> {
        let name = upload.name();
        for number in upload.start + 1..=upload.start + POINT_RECORDS_MAX {
            match self.chain.read(number).await {
                Ok(record) if record.point().is_some_and(|point| point.data.name == name) => return Ok(true),
                Ok(_) => {}
                // In doubt it stays until it expires.
                Err(Error::Missing { .. } | Error::Damaged { .. }) => return Ok(true),
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        for names in names.chunks(DELETES_AT_ONCE) {
            let deletes: Vec<_> = names.iter().map(|name| self.chain.objects.delete(name)).collect();
            try_join_all(deletes).await?;
        }
        Ok(())
    }
}

/// The first record to keep, so that every time from `horizon` on stays restorable, and the newest in any
/// case.
fn floor(head: &Head, index: &Index, horizon: WallTime) -> u64 {
    let horizon = horizon.min(index.newest().unwrap_or_default());
    let spans = index.spans.iter().filter(|span| span.to() >= horizon);
    let needed = spans.filter_map(|span| {
        let covering = span.bases.iter().rfind(|base| base.time <= horizon);
        covering.or_else(|| span.bases.first()).map(|base| base.first)
    });
    // Writers continue from the newest point and base, and check that the head's predecessor exists.
    let links = head.links();
    let for_writers = [links.point, links.base, Some(head.number().saturating_sub(1))];
    let mut floor = (needed.min()).map_or(0, |needed| {
        for_writers.into_iter().flatten().fold(needed, u64::min)
    });
    // A base whose record stays needs the points that went on during its upload.
    while let Some(base) = index
        .bases()
        .find(|base| base.number >= floor && base.first < floor)
    {
        floor = base.first;
    }
    floor
}
