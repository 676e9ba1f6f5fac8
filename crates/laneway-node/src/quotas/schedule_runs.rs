//! The quota on a project's scheduled runs per minute.
//!
//! A schedule that would exceed it is rejected. The runner enforces it too, because a project can be over it
//! already: the quota was lowered, or schedules were created at the same moment.

mod rates;

use std::collections::BTreeMap;
use std::time::Duration;

use laneway_core::registry::{Table, Write, tables};
use laneway_storage::codec;
use parking_lot::MutexGuard;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::rates::Rates;
pub(super) use self::rates::RunsPerMinute;
use super::{Quotas, key_of, limit_reached};
use crate::api::RequestError;

/// Its name in the API.
pub(crate) const SCHEDULE_RUNS: &str = "scheduleRunsPerMinute";

/// One [`Row`] per project that has this quota, under the hash of its name.
pub(super) const TABLE: Table = tables::SCHEDULE_QUOTAS;

const MINUTE: Duration = Duration::from_secs(60);

/// A project may run this far ahead of its rate: a minute's runs at once, and those that come a little late.
const BURST: Duration = Duration::from_secs(70);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Row {
    project: String,
    limit: u64,
}

#[derive(Debug)]
pub(super) struct ScheduleRuns {
    rates: Rates,
    /// For each limited project, when its runs so far will have been paid for at its rate.
    paid_at: BTreeMap<String, Instant>,
}

impl ScheduleRuns {
    pub(super) fn new(runs_per_minute: RunsPerMinute) -> Self {
        Self {
            rates: Rates::new(runs_per_minute),
            paid_at: BTreeMap::new(),
        }
    }
}

/// Allows one run. Dropping it returns the allowance, so that a schedule which keeps failing does not starve
/// the others.
#[derive(Debug)]
pub(crate) struct RunPermit<'a> {
    quotas: &'a Quotas,
    project: &'a str,
    cost: Duration,
}

impl Quotas {
    /// `None` removes the limit.
    pub(crate) async fn set_schedule_runs(
        &self,
        project: &str,
        limit: Option<u64>,
    ) -> Result<(), RequestError> {
        let row = limit.map(|limit| Row {
            project: project.to_owned(),
            limit,
        });
        let write = Write {
            table: TABLE,
            key: key_of(project),
            value: row.map(|row| codec::encode(&row).into()),
            if_revision: None,
            ttl_seconds: None,
        };
        let written = self.registry().write(write).await?;
        written.map_err(|error| limit_reached(format!("cannot store the quotas: {error}")))
    }

    pub(super) fn projects_with_schedule_quota(&self) -> impl Iterator<Item = String> + use<> {
        let entries = self.registry().entries(TABLE).into_iter();
        entries.filter_map(|(_, entry)| Some(codec::decode::<Row>(&entry.value).ok()?.project))
    }

    pub(super) fn schedule_runs_limit(&self, project: &str) -> Option<u64> {
        let entry = self.registry().get(TABLE, key_of(project))?;
        Some(codec::decode::<Row>(&entry.value).ok()?.limit)
    }

    pub(super) fn schedule_runs_used(&self, project: &str) -> u64 {
        self.runs().rates.refresh(&self.registry()).of_project(project)
    }

    /// Admits the creation or replacement of a schedule. One that adds no runs is always admitted.
    pub(crate) fn admit_schedule(
        &self,
        project: &str,
        key: u128,
        runs_per_minute: u64,
    ) -> Result<(), RequestError> {
        let Some(limit) = self.schedule_runs_limit(project) else {
            return Ok(());
        };
        let mut runs = self.runs();
        let rates = runs.rates.refresh(&self.registry());
        let used = rates.of_project(project);
        let wanted = runs_per_minute.saturating_sub(rates.of_schedule(key));
        if wanted == 0 || used + wanted <= limit {
            return Ok(());
        }
        Err(limit_reached(format!(
            "project {project} is at its {SCHEDULE_RUNS} quota: the limit is {limit}, {used} are in use and the schedule needs {wanted} more; pause or slow some, or have an admin raise the quota"
        )))
    }

    /// Admits one scheduled run.
    pub(crate) fn admit_run<'a>(&'a self, project: &'a str) -> Result<RunPermit<'a>, RequestError> {
        let mut cost = Duration::ZERO;
        if let Some(limit) = self.schedule_runs_limit(project) {
            let (mut runs, now) = (self.runs(), Instant::now());
            let paid_at = runs.paid_at.entry(project.to_owned()).or_insert(now);
            cost = charge(paid_at, now, limit).ok_or_else(|| {
                limit_reached(format!(
                    "project {project} is at its {SCHEDULE_RUNS} quota: the limit is {limit}; pause or slow some schedules, or have an admin raise the quota"
                ))
            })?;
        }
        Ok(RunPermit {
            quotas: self,
            project,
            cost,
        })
    }

    fn runs(&self) -> MutexGuard<'_, ScheduleRuns> {
        self.schedule_runs.lock()
    }
}

/// Adds the cost of one run to `paid_at` and returns it, unless that exceeds the burst.
fn charge(paid_at: &mut Instant, now: Instant, limit: u64) -> Option<Duration> {
    let cost = MINUTE.checked_div(limit.try_into().unwrap_or(u32::MAX))?;
    let after = now.max(*paid_at) + cost;
    (after <= now + BURST).then(|| {
        *paid_at = after;
        cost
    })
}

impl RunPermit<'_> {
    /// The run was sent.
    pub(crate) fn spend(mut self) {
        self.cost = Duration::ZERO;
    }
}

impl Drop for RunPermit<'_> {
    fn drop(&mut self) {
        if !self.cost.is_zero()
            && let Some(paid_at) = self.quotas.runs().paid_at.get_mut(self.project)
        {
            *paid_at -= self.cost;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_is_golden() {
        let row = Row {
            project: "shop".to_owned(),
            limit: 7,
        };
        let stored = b"\x01\x04shop\x07";
        assert_eq!(codec::encode(&row), stored);
        assert_eq!(codec::decode::<Row>(stored).unwrap(), row);
    }

    #[test]
    fn runs_beyond_the_burst_follow_the_rate() {
        // Tries 100 runs in each second of ten minutes.
        let admitted = |limit| {
            let start = Instant::now();
            let mut paid_at = start;
            let tries = (0..=60_000).map(|n| start + Duration::from_secs(n / 100));
            tries.filter_map(|now| charge(&mut paid_at, now, limit)).count()
        };
        assert_eq!([0, 1, 60, u64::MAX].map(admitted), [0, 11, 670, 60_001]);
    }
}
