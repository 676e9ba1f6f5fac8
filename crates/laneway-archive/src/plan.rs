//! Chooses the base and the points that restore a time, and reads those points.

use std::collections::VecDeque;

use futures_util::future::join_all;
use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::chain::Chain;
use crate::error::Error;
use crate::index::{Index, Span};
use crate::record::{Base, Body, Point, Record, reaches};

/// How many records are requested at once. A day has 17,280 at the default interval.
const READ_AHEAD: u64 = 16;

/// What a restore reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub cluster: u64,
    /// The time of the chosen point.
    pub time: WallTime,
    pub base: Base,
    /// The base's moment.
    pub start: Position,
    /// The last record to read.
    pub last: u64,
}

/// How far a reader has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The last record consumed.
    pub number: u64,
    pub series: u64,
    pub indexes: Vec<u64>,
    pub time: WallTime,
}

/// Reads the points after a position, and checks that each continues the one before.
#[derive(Debug)]
pub struct Points {
    chain: Chain,
    position: Position,
    ahead: VecDeque<Record>,
}

impl Chain {
    /// Chooses the newest point at or before `at`, or the newest of all.
    pub async fn plan(&self, at: Option<WallTime>) -> Result<Plan, Error> {
        let index = self.index().await?;
        let plan = match at.or_else(|| index.newest()) {
            Some(time) => self.plan_in(&index, time).await,
            None => Err(Error::Empty),
        };
        // An unreadable record may hide the point that was asked for.
        match (plan, index.skipped) {
            (Ok(plan), Some((number, error))) if at.is_none() && number > plan.last => {
                Err(error.after(Some(plan.time)))
            }
            (
                Err(Error::NotRestorable {
                    before, after: None, ..
                }),
                Some((_, error)),
            ) => Err(error.after(before)),
            (Err(Error::Empty), Some((_, error))) => Err(error.after(None)),
            (plan, _) => plan,
        }
    }

    /// The newest point that does not need the plan's base, to be named if that base is damaged.
    pub async fn point_before_base(&self, plan: &Plan) -> Option<WallTime> {
        match self.plan(Some(WallTime(plan.start.time.0.checked_sub(1)?))).await {
            Ok(plan) => Some(plan.time),
            Err(Error::NotRestorable { before: time, .. } | Error::Incomplete { last_good: time, .. }) => {
                time
            }
            Err(_) => None,
        }
    }

    /// The plan that comes as close to `plan` as one can through an older base of its series. `None` if there
    /// is no such base.
    pub(crate) async fn plan_without_base(&self, plan: &Plan) -> Result<Option<Plan>, Error> {
        let mut index = self.index().await?;
        index.spans.retain_mut(|span| {
            let position = span
                .bases
                .iter()
                .position(|record| record.base() == Some(&plan.base));
            span.bases.truncate(position.unwrap_or(0));
            !span.bases.is_empty()
        });
        let Some(newest) = index.newest() else {
            return Ok(None);
        };
        match self.plan_in(&index, plan.time.min(newest)).await {
            Ok(plan) => Ok(Some(plan)),
            Err(error @ Error::Store(_)) => Err(error),
            Err(_) => Ok(None),
        }
    }

    pub fn points(&self, position: Position) -> Points {
        Points {
            chain: self.clone(),
            position,
            ahead: VecDeque::new(),
        }
    }

    async fn plan_in(&self, index: &Index, at: WallTime) -> Result<Plan, Error> {
        let span = index
            .spans
            .iter()
            .rfind(|span| (span.from()..=span.to()).contains(&at));
        let record = span.and_then(|span| span.bases.iter().rfind(|base| base.time <= at));
        let (Some(span), Some(record), Some(base)) = (span, record, record.and_then(Record::base)) else {
            return Err(not_restorable(index, at));
        };
        let mut plan = Plan {
            cluster: record.cluster,
            time: record.time,
            base: base.clone(),
            start: Position {
                number: record.first - 1,
                series: base.series,
                indexes: base.indexes.clone(),
                time: record.time,
            },
            last: record.first - 1,
        };
        let Some(last_point) = span
            .last_point
            .as_ref()
            .filter(|last| last.number >= record.first)
        else {
            return Ok(plan);
        };
        let (found, unreadable) = if last_point.time <= at {
            (Some(last_point.clone()), None)
        } else {
            self.search(record.first, last_point.number, at).await?
        };
        if let Some(found) = found.filter(|found| found.number >= record.first)
            && found
                .point()
                .is_some_and(|point| reaches(&point.to, &base.indexes))
        {
            (plan.time, plan.last) = (found.time.max(record.time), found.number);
        }
        match unreadable.filter(|_| plan.time < at) {
            Some(number) => self
                .read(number)
                .await
                .map(|_| ())
                .map_err(|error| error.after(Some(plan.time)))?,
            None => return Ok(plan),
        }
        Err(Error::Store(
            "the archive changed while it was read: try again".to_owned(),
        ))
    }

    /// Finds the newest readable point at or before `at` by bisection, and an unreadable record that may be a
    /// better one.
    async fn search(
        &self,
        first: u64,
        last: u64,
        at: WallTime,
    ) -> Result<(Option<Record>, Option<u64>), Error> {
        let (mut low, mut high, mut best) = (first, last, None);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.at_or_before(middle, &mut None).await? {
                Some(record) if record.number >= low && record.links().point_time > at => {
                    high = record.number
                }
                record => (low, best) = (middle + 1, record),
            }
        }
        let link = best
            .as_ref()
            .and_then(|best| best.links().point)
            .filter(|link| *link >= first);
        let point = self.follow(link, |links| links.point, &mut None).await?;
        let next = best.map_or(first, |best| first.max(best.number + 1));
        let unreadable = link.filter(|link| point.as_ref().is_none_or(|point| point.number != *link));
        Ok((point, unreadable.or_else(|| (next < low).then_some(next))))
    }
}

impl Points {
    /// The next point up to record `last`, and the position after it. A failed call can be repeated.
    ///
    /// The first point after a base may begin before it, so skip the entries that the base has.
    pub async fn next(&mut self, last: u64) -> Result<Option<(Position, Point)>, Error> {
        while self.position.number < last {
            let Record {
                number, time, body, ..
            } = self.next_record(last).await?;
            let position = &mut self.position;
            let Body::Point(point) = body else {
                position.number = number;
                continue;
            };
            if point.series != position.series || !reaches(&position.indexes, &point.from) {
                self.ahead.clear();
                return Err(Error::Gap { number });
            }
            position.number = number;
            // A point that is older than the base can be recorded after it.
            if reaches(&point.to, &position.indexes) {
                position.indexes.clone_from(&point.to);
                position.time = position.time.max(time);
                return Ok(Some((position.clone(), point)));
            }
        }
        Ok(None)
    }

    async fn next_record(&mut self, last: u64) -> Result<Record, Error> {
        if let Some(record) = self.ahead.pop_front() {
            return Ok(record);
        }
        let first = self.position.number + 1;
        let rest = (first + 1..=last.min(first + READ_AHEAD)).map(|number| self.chain.read(number));
        let (record, rest) = futures_util::future::join(self.chain.read(first), join_all(rest)).await;
        let record = record?;
        self.ahead = rest.into_iter().map_while(Result::ok).collect();
        Ok(record)
    }
}

fn not_restorable(index: &Index, at: WallTime) -> Error {
    let before = index.spans.iter().map(Span::to).filter(|to| *to < at).max();
    let after = index.spans.iter().map(Span::from).filter(|from| *from > at).min();
    match before.or(after) {
        Some(_) => Error::NotRestorable { at, before, after },
        None => Error::Empty,
    }
}
