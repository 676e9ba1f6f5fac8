//! Adds a record to the chain.

use laneway_core::time::WallTime;

use super::{Chain, Head};
use crate::data::{BASE_UPLOAD_MAX, Data, POINT_RECORDS_MAX};
use crate::error::Error;
use crate::names::{self, Upload};
use crate::record::{Base, Body, Point, Record, reaches};
use crate::store::Created;
use crate::time::{minus, next_ms, whole_ms};

/// Who wrote the next record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Appended {
    /// The caller, whose record is now its head.
    Won,
    /// Someone else, or an earlier call that failed. The head is now the real one.
    Lost,
}

impl Chain {
    /// Creates the record after `head`. After [`Error::Store`] it may exist, or appear later; the next call
    /// finds out.
    ///
    /// `time` is the moment of a point or base. It is raised if an earlier state has a later time, as after a
    /// clock's step back.
    pub async fn append(
        &self,
        head: &mut Head,
        cluster: u64,
        time: WallTime,
        body: Body,
    ) -> Result<Appended, Error> {
        let writer = match body {
            Body::Promotion { ends } => ends,
            _ => cluster,
        };
        if let Some(owner) = head.owner().filter(|owner| *owner != writer) {
            return Err(Error::Foreign { owner });
        }
        // A stale writer's record exists until `is_linked` withdraws it. That is harmless only for a point.
        if !matches!(body, Body::Point(_)) && self.refresh(head).await? {
            return Ok(Appended::Lost);
        }
        let record = self.place(head, cluster, whole_ms(time), body).await?;
        let name = names::record(record.number);
        let content = serde_json::to_vec(&record).map_err(|error| Error::Invalid(error.to_string()))?;
        let created = self.objects.create(&name, content).await;
        let is_ours = created == Ok(Created::New)
            || match self.record(record.number).await {
                Ok(Some(winner)) => winner.id == record.id,
                Ok(None) => created.map(|_| false)?,
                Err(error) => return Err(created.err().unwrap_or(error)),
            };
        if is_ours {
            if self.is_linked(&record).await? {
                debug_assert!(
                    record.number == head.number() + 1 && record.before == head.links(),
                    "a record continues the head that it was placed after"
                );
                head.push(record);
                return Ok(Appended::Won);
            }
            // A store that forbids deleting has no retention either, and readers ignore the record.
            drop(self.objects.delete(&name).await);
        }
        *head = self.head().await?;
        Ok(Appended::Lost)
    }

    /// A free number is not always the next one: retention may have freed it, or someone emptied the bucket.
    /// A writer that took that for success would miss a promotion, or ship points that have no base.
    async fn is_linked(&self, record: &Record) -> Result<bool, Error> {
        let newest = self.numbers_below(None, 2).await?;
        match newest.first() {
            Some(number) if *number == record.number => Ok(newest.get(1).unwrap_or(&0) + 1 == record.number),
            Some(number) if *number > record.number => match self.record(record.number + 1).await? {
                Some(next) => Ok(next.before.id == record.id),
                None => {
                    let promotions = self.promotions(&self.head().await?).await?;
                    Ok(promotions.iter().any(|promotion| promotion.id == record.id))
                }
            },
            _ => Err(Error::Store(
                "the store does not list an object that it has just stored".to_owned(),
            )),
        }
    }

    async fn place(&self, head: &Head, cluster: u64, time: WallTime, body: Body) -> Result<Record, Error> {
        let number = head.number() + 1;
        let mut record = Record {
            number,
            cluster,
            time,
            body: body.clone(),
            id: rand::random(),
            first: number,
            before_series: None,
            before: head.links(),
        };
        match &body {
            Body::Point(point) => place_point(head, &mut record, point)?,
            Body::Base(base) => self.place_base(head, &mut record, base).await?,
            _ => {}
        }
        require(
            record.is_consistent(),
            "the record's fields contradict each other",
        )?;
        Ok(record)
    }

    async fn place_base(&self, head: &Head, record: &mut Record, base: &Base) -> Result<(), Error> {
        let is_in_time = start_of(&base.data) >= minus(record.before.clock, BASE_UPLOAD_MAX).0;
        require(is_in_time, "the base's upload took too long")?;
        if let Some((_, newest)) = head.base().filter(|(_, newest)| newest.series == base.series) {
            // Retention may be deleting the points between the two.
            require(
                reaches(&base.indexes, &newest.indexes),
                "a newer base was recorded meanwhile",
            )?;
        }
        let Some((newest, point)) = head.point() else {
            return Ok(());
        };
        if point.series != base.series {
            if newest.cluster != record.cluster {
                record.time = record.time.max(next_ms(newest.time));
            }
            return Ok(());
        }
        require(
            newest.cluster == record.cluster,
            "the series is another cluster's",
        )?;
        // Points went on during the upload. Find the first that is not older than the base.
        let (mut low, mut high, mut first, mut time_min) =
            (newest.first, newest.number + 1, None, record.time);
        while low < high {
            let middle = low + (high - low) / 2;
            let found = self.follow(Some(middle), |links| links.point, &mut None).await?;
            let found = found.filter(|found| found.number >= newest.first);
            match found.as_ref().and_then(|found| Some((found, found.point()?))) {
                Some((found, point))
                    if reaches(&point.to, &base.indexes)
                        && (point.to != base.indexes || found.time >= record.time) =>
                {
                    high = found.number;
                    first = Some((found.number, reaches(&base.indexes, &point.from)));
                }
                older => {
                    low = middle + 1;
                    time_min = time_min.max(older.map_or(time_min, |(older, _)| next_ms(older.time)));
                }
            }
        }
        let (first, fits) = first.unwrap_or_else(|| (record.number, reaches(&base.indexes, &point.to)));
        (record.first, record.time) = (first, time_min);
        require(fits, "the points of its series do not continue the base")
    }
}

fn place_point(head: &Head, record: &mut Record, point: &Point) -> Result<(), Error> {
    let age = record.number.checked_sub(start_of(&point.data));
    let is_in_time = age.is_some_and(|age| (1..=POINT_RECORDS_MAX).contains(&age));
    require(is_in_time, "the point's upload took too long")?;
    record.time = record.time.max(next_ms(record.before.point_time));
    if let Some((previous, last)) = head.point().filter(|(_, last)| last.series == point.series) {
        (record.first, record.before_series) = (previous.first, previous.before_series);
        let continues = previous.cluster == record.cluster && last.to == point.from;
        return require(continues, "the point does not continue the previous one");
    }
    record.before_series = record.before.point;
    match head.base().filter(|(_, base)| base.series == point.series) {
        Some((previous, base)) => {
            let continues = previous.cluster == record.cluster && reaches(&base.indexes, &point.from);
            require(continues, "the point does not continue its base")
        }
        None => Ok(()),
    }
}

fn start_of(data: &Data) -> u64 {
    Upload::parse(&data.name).map_or(0, |upload| upload.start)
}

fn require(holds: bool, otherwise: &str) -> Result<(), Error> {
    holds
        .then_some(())
        .ok_or_else(|| Error::Invalid(otherwise.to_owned()))
}
