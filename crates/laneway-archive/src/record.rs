//! The records of the chain. Each is JSON in an envelope.
//!
//! A record links to the newest earlier record of each kind, so that no reader has to visit them all.

use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::data::Data;
use crate::error::Error;
use crate::names::{self, Upload};

/// One step in the archive's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Consecutive, from 1.
    pub number: u64,
    /// The id of the cluster that wrote it, and owns the archive from here on.
    pub cluster: u64,
    /// For a point or a base, the moment whose state it holds.
    pub time: WallTime,
    pub body: Body,
    /// Random, so that a writer recognizes its own record.
    pub(crate) id: u64,
    /// Of a point, the first point of its series. Of a base, the first record that a restore reads after it.
    pub(crate) first: u64,
    /// Of a point, the last point before its series.
    pub(crate) before_series: Option<u64>,
    pub(crate) before: Links,
}

/// A record of a newer release that this one cannot read is reported as too new.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Body {
    Point(Point),
    Base(Base),
    /// The cluster has stopped serving, and its last point precedes this record.
    HandOver,
    Resume,
    /// The record's cluster takes the archive over.
    Promotion {
        ends: u64,
    },
}

/// The log entries between two moments. Indexes are in the order of a backup: the partitions, then the
/// catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The same for all points and bases between two gaps.
    pub series: u64,
    /// Exclusive.
    pub from: Vec<u64>,
    /// Inclusive.
    pub to: Vec<u64>,
    pub data: Data,
    /// How soon the writer meant to add the next point.
    pub interval_ms: u64,
    /// What the archiver leaves for its successor.
    pub note: String,
}

/// A backup. Its moment need not be that of a point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    pub series: u64,
    pub indexes: Vec<u64>,
    pub data: Data,
    /// What the archiver leaves for its successor.
    pub note: String,
}

/// A summary of the chain up to some record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Links {
    /// The id of that record.
    pub(crate) id: u64,
    /// The latest time of any record.
    pub(crate) clock: WallTime,
    pub(crate) point: Option<u64>,
    pub(crate) point_time: WallTime,
    pub(crate) base: Option<u64>,
    pub(crate) promotion: Option<u64>,
    pub(crate) handed_over: bool,
}

impl Record {
    pub fn point(&self) -> Option<&Point> {
        match &self.body {
            Body::Point(point) => Some(point),
            _ => None,
        }
    }

    pub fn base(&self) -> Option<&Base> {
        match &self.body {
            Body::Base(base) => Some(base),
            _ => None,
        }
    }

    /// The summary that includes this record.
    pub(crate) fn links(&self) -> Links {
        let (mut links, number) = (self.before, Some(self.number));
        (links.id, links.clock) = (self.id, links.clock.max(self.time));
        match self.body {
            Body::Point(_) => (links.point, links.point_time) = (number, self.time),
            Body::Base(_) => links.base = number,
            Body::HandOver => links.handed_over = true,
            Body::Resume => links.handed_over = false,
            Body::Promotion { .. } => (links.promotion, links.handed_over) = (number, false),
        }
        links
    }

    pub(crate) fn decode(number: u64, content: &[u8]) -> Result<Self, Error> {
        let name = names::record(number);
        // The checksum held, so this is what some release wrote.
        let Ok(record) = serde_json::from_slice::<Self>(content) else {
            return Err(Error::TooNew { name });
        };
        if record.number != number || !record.is_consistent() {
            return Err(Error::damaged(&name, "its fields contradict each other"));
        }
        Ok(record)
    }

    /// Links point backwards, so every walk along them ends.
    pub(crate) fn is_consistent(&self) -> bool {
        let Links {
            point,
            base,
            promotion,
            ..
        } = self.before;
        let has_groups = |indexes: &[u64]| (2..=usize::from(u16::MAX)).contains(&indexes.len());
        let is_in =
            |data: &Data, prefix| Upload::parse(&data.name).is_some_and(|upload| upload.prefix == prefix);
        let mut links = [point, base, promotion, self.before_series].into_iter().flatten();
        links.all(|link| (1..self.number).contains(&link))
            && (1..=self.number).contains(&self.first)
            && self.number < names::NUMBER_MAX
            && match &self.body {
                Body::Point(point) => {
                    has_groups(&point.to)
                        && reaches(&point.to, &point.from)
                        && is_in(&point.data, names::POINTS)
                }
                Body::Base(base) => has_groups(&base.indexes) && is_in(&base.data, names::BASES),
                Body::Promotion { ends } => *ends != self.cluster,
                Body::HandOver | Body::Resume => true,
            }
    }
}

/// Whether every log is at least as long in `indexes` as in `other`.
pub(crate) fn reaches(indexes: &[u64], other: &[u64]) -> bool {
    indexes.len() == other.len() && indexes.iter().zip(other).all(|(index, other)| index >= other)
}
