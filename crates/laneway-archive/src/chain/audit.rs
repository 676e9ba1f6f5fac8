//! Checks, a little at a time, that the newest point can still be restored. It reads records, and only lists
//! their data.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{Chain, Head};
use crate::data::Data;
use crate::error::Error;
use crate::names;
use crate::record::Record;

/// How many of the newest records a pass reads, and how many older ones.
const RECORDS_PER_PASS: u64 = 8;
const PAGE: usize = 1000;

impl Chain {
    /// Checks the newest base, the newest records, and some older ones from `cursor` on, which it advances.
    pub(crate) async fn audit(&self, head: &Head, cursor: &mut u64) -> Result<(), Error> {
        let Some((record, base)) = head.base() else {
            return Ok(());
        };
        self.read(record.number).await?;
        self.check_listed(names::BASES, &[&base.data]).await?;
        let end = head.number() + 1;
        let recent = end.saturating_sub(RECORDS_PER_PASS).max(record.first);
        self.check_points(recent..end).await?;
        if !(record.first..recent).contains(cursor) {
            *cursor = record.first;
        }
        let older = *cursor..recent.min(*cursor + RECORDS_PER_PASS);
        self.check_points(older.clone()).await?;
        *cursor = older.end;
        Ok(())
    }

    async fn check_points(&self, numbers: Range<u64>) -> Result<(), Error> {
        let mut records = Vec::new();
        for number in numbers {
            records.push(self.read(number).await?);
        }
        let points = records.iter().filter_map(Record::point);
        let uploads: Vec<_> = points.map(|point| &point.data).collect();
        self.check_listed(names::POINTS, &uploads).await
    }

    /// Fails unless every object of `uploads` exists. Their names are close together, so one listing usually
    /// covers them.
    async fn check_listed(&self, prefix: &str, uploads: &[&Data]) -> Result<(), Error> {
        let mut wanted = BTreeSet::new();
        for data in uploads {
            wanted.extend((0..data.objects).map(|part| names::data_object(&data.name, part)));
        }
        let mut after = uploads
            .iter()
            .map(|data| data.name.clone())
            .min()
            .unwrap_or_default();
        while !wanted.is_empty() {
            let mut listed = self.objects.list(prefix, &after, wanted.len().min(PAGE)).await?;
            for name in &listed {
                wanted.remove(name);
            }
            match (wanted.first(), listed.pop()) {
                (Some(name), Some(last)) if *name > last => after = last,
                (Some(name), _) => return Err(Error::Missing { name: name.clone() }),
                (None, _) => {}
            }
        }
        Ok(())
    }
}
