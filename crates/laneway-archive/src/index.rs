//! Which times can be restored. Finding out reads each base and the last point of each series.

use laneway_core::time::WallTime;

use crate::chain::{Chain, Skipped};
use crate::error::Error;
use crate::names;
use crate::record::Record;

/// The restorable times of an archive.
#[derive(Clone, Debug, Default)]
pub struct Index {
    /// Ordered by their ends.
    pub(crate) spans: Vec<Span>,
    pub(crate) skipped: Skipped,
}

/// Times without a gap between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    pub cluster: u64,
    pub from: WallTime,
    /// Inclusive.
    pub to: WallTime,
    /// The time and the uncompressed size of each base, oldest first.
    pub bases: Vec<(WallTime, u64)>,
}

/// The bases of one series, and its last point.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    /// Oldest first, and never empty.
    pub(crate) bases: Vec<Record>,
    pub(crate) last_point: Option<Record>,
}

impl Span {
    pub(crate) fn from(&self) -> WallTime {
        self.bases.iter().map(|base| base.time).min().unwrap_or_default()
    }

    pub(crate) fn to(&self) -> WallTime {
        let records = self.bases.iter().chain(&self.last_point);
        records.map(|record| record.time).max().unwrap_or_default()
    }
}

impl Index {
    /// Oldest first. Between two ranges is a gap.
    pub fn ranges(&self) -> Vec<Range> {
        let describe = |record: &Record| Some((record.time, record.base()?.data.bytes));
        let range = |span: &Span| Range {
            cluster: span.bases.first().map_or(0, |base| base.cluster),
            from: span.from(),
            to: span.to(),
            bases: span.bases.iter().filter_map(describe).collect(),
        };
        self.spans.iter().map(range).collect()
    }

    pub fn oldest(&self) -> Option<WallTime> {
        self.spans.iter().map(Span::from).min()
    }

    pub fn newest(&self) -> Option<WallTime> {
        self.spans.last().map(Span::to)
    }

    pub fn newest_base(&self) -> Option<WallTime> {
        self.bases().map(|base| base.time).max()
    }

    /// An unreadable record that was met on the way. The ranges may then be incomplete.
    pub fn fault(&self) -> Option<&Error> {
        self.skipped.as_ref().map(|(_, error)| error)
    }

    pub(crate) fn bases(&self) -> impl Iterator<Item = &Record> {
        self.spans.iter().flat_map(|span| &span.bases)
    }
}

impl Chain {
    pub async fn index(&self) -> Result<Index, Error> {
        let mut skipped = None;
        let head = match self.numbers_below(None, 1).await?.pop() {
            Some(number) => self.at_or_before(number, &mut skipped).await?,
            None => None,
        };
        let links = head.as_ref().map(Record::links).unwrap_or_default();
        let (mut link, mut bases) = (links.base, Vec::new());
        while let Some(base) = self.follow(link, |links| links.base, &mut skipped).await? {
            link = base.before.base;
            bases.push(base);
        }
        // Retention never deletes the newest base.
        if let Some(number) = links
            .base
            .filter(|number| bases.first().is_none_or(|base| base.number != *number))
        {
            let name = names::record(number);
            skipped.get_or_insert((number, Error::Missing { name }));
        }
        let oldest = bases.iter().map(|base| base.first).min().unwrap_or(u64::MAX);
        let (mut link, mut spans) = (links.point, Vec::new());
        while !bases.is_empty()
            && let Some(point) = self.follow(link, |links| links.point, &mut skipped).await?
        {
            link = point.before_series.filter(|_| point.first > oldest);
            let mut own: Vec<_> = bases.extract_if(.., |base| belongs(base, &point)).collect();
            own.reverse();
            if !own.is_empty() {
                let (bases, last_point) = (own, Some(point));
                spans.push(Span { bases, last_point });
            }
        }
        spans.extend(bases.into_iter().map(|base| Span {
            bases: vec![base],
            last_point: None,
        }));
        spans.sort_by_key(Span::to);
        Ok(Index { spans, skipped })
    }
}

/// A base that was recorded after another series had begun is restorable only by itself.
fn belongs(base: &Record, last_point: &Record) -> bool {
    base.base().map(|base| base.series) == last_point.point().map(|point| point.series)
        && (base.first <= last_point.number || base.before.point == Some(last_point.number))
}
