//! One project's usage as a gateway knows it: the last measurement, plus what the gateway has admitted since.
//!
//! That sum misses what other gateways admitted, so it is measured again every second. It also misses what
//! consumers freed, so it is measured again before a request is rejected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

use super::measure::{self, LaneKey, Share};
use super::{Amounts, Limits, Quota, TOPICS_PROJECT_PREFIX, limit_reached};
use crate::api::RequestError;
use crate::routing::Router;

/// The quotas whose usage is in the partitions. The others are counted in the catalog each time.
const MEASURED: [Quota; 2] = [Quota::Lanes, Quota::StoredBytes];

/// How long a measurement is trusted.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// A slow measurement is trusted for this many times its duration, which bounds the load of measuring.
const FRESH_FOR_DURATIONS: u32 = 10;

/// A project below this fraction of its limits is measured [`FAR_BELOW_SLOWDOWN`] times less often.
const FAR_BELOW_DIVISOR: u64 = 32;
const FAR_BELOW_SLOWDOWN: u32 = 10;

/// Between two checks of a request that fits only if requests in flight turn out to add less than they
/// reserved.
const CONTENDED_PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Ledger {
    router: Arc<Router>,
    project: String,
    state: Mutex<State>,
    measuring: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct State {
    /// A partition that does not respond keeps its previous share.
    shares: BTreeMap<PartitionId, Share>,
    measurement: Option<Measurement>,
    in_flight: Amounts,
    /// Reserved by requests that ended after the measurement began.
    finished: Amounts,
    /// Of the project's topics and their subscriptions, which every node knows.
    topic_bytes: u64,
}

#[derive(Debug)]
struct Measurement {
    limits: Limits,
    total: Amounts,
    began: Instant,
    fresh_for: Duration,
}

/// Room for one request. Hold it until the request has ended.
#[derive(Debug)]
pub(crate) struct Reservation {
    ledger: Arc<Ledger>,
    amounts: Amounts,
}

/// Why a request does not fit.
struct Excess {
    quota: Quota,
    limit: u64,
    used: u64,
    /// It would fit without the requests in flight.
    is_contended: bool,
}

impl Ledger {
    pub(super) fn new(router: Arc<Router>, project: &str) -> Self {
        Self {
            router,
            project: project.to_owned(),
            state: Mutex::default(),
            measuring: Arc::default(),
        }
    }

    pub(super) fn set_topic_bytes(&self, bytes: u64) {
        self.state().topic_bytes = bytes;
    }

    pub(super) fn topic_bytes(&self) -> u64 {
        self.state().topic_bytes
    }

    /// Reserves `wanted`, whose count of lanes assumes that all of `lanes` are new.
    pub(super) async fn reserve(
        self: Arc<Self>,
        limits: Limits,
        mut wanted: Amounts,
        lanes: impl Fn() -> Vec<LaneKey>,
    ) -> Result<Reservation, RequestError> {
        if MEASURED
            .iter()
            .any(|quota| wanted[*quota] > 0 && limits[*quota].is_some())
        {
            self.keep_fresh(limits).await;
        }
        // Below half of the quota, it is not worth a call to learn which lanes exist.
        let mut halved = limits;
        halved[Quota::Lanes] = limits[Quota::Lanes].map(|limit| limit / 2);
        if let Ok(reservation) = self.try_reserve(halved, wanted) {
            return Ok(reservation);
        }
        let (deadline, mut is_measured) = (self.router.leader_deadline(), false);
        loop {
            if wanted[Quota::Lanes] > 0 && limits[Quota::Lanes].is_some() {
                wanted[Quota::Lanes] = Box::pin(measure::count_new(&self.router, &lanes())).await?;
            }
            let excess = match self.try_reserve(limits, wanted) {
                Ok(reservation) => return Ok(reservation),
                Err(excess) => excess,
            };
            if !is_measured && MEASURED.contains(&excess.quota) && self.state().may_be_outdated(limits) {
                self.measure_now(limits).await;
                is_measured = true;
            } else if excess.is_contended && Instant::now() < deadline {
                sleep(CONTENDED_PAUSE).await;
                is_measured = false;
            } else {
                return Err(self.rejection(&excess, wanted[excess.quota]));
            }
        }
    }

    fn try_reserve(self: &Arc<Self>, limits: Limits, wanted: Amounts) -> Result<Reservation, Excess> {
        let mut state = self.state();
        for quota in Quota::ALL {
            let Some(limit) = limits[quota].filter(|_| wanted[quota] > 0) else {
                continue;
            };
            let pending = state.in_flight[quota] + wanted[quota];
            let used = match quota {
                Quota::Lanes | Quota::StoredBytes => state.estimate(quota),
                Quota::Queues => self.queues_at_most(limit.saturating_sub(pending)),
                Quota::Subscriptions => {
                    measure::subscription_count(&self.router.replicas.catalog.machine(), &self.project)
                }
            };
            if used + pending > limit {
                let known = if MEASURED.contains(&quota) {
                    state.measured(quota)
                } else {
                    used
                };
                return Err(Excess {
                    quota,
                    limit,
                    used,
                    is_contended: known + wanted[quota] <= limit,
                });
            }
        }
        for quota in Quota::ALL {
            state.in_flight[quota] += wanted[quota];
        }
        Ok(Reservation {
            ledger: Arc::clone(self),
            amounts: wanted,
        })
    }

    /// The project's queues, or an upper bound if that is below `enough`. Counting takes time in proportion
    /// to the queues.
    fn queues_at_most(&self, enough: u64) -> u64 {
        let catalog = self.router.replicas.catalog.machine();
        let of_all_projects = catalog.messages().queue_count() as u64;
        if of_all_projects < enough && self.project != super::DEFAULT_PROJECT {
            return of_all_projects;
        }
        measure::queue_count(&catalog, &self.project)
    }

    /// Waits for the first measurement under these limits. Later ones run in the background.
    async fn keep_fresh(self: &Arc<Self>, limits: Limits) {
        let is_due = self.state().is_due(limits);
        match is_due {
            None => self.measure_now(limits).await,
            Some(false) => {}
            Some(true) => {
                if let Ok(measuring) = Arc::clone(&self.measuring).try_lock_owned() {
                    let ledger = Arc::clone(self);
                    tokio::spawn(async move {
                        ledger.measure(limits).await;
                        drop(measuring);
                    });
                }
            }
        }
    }

    /// Concurrent callers share a measurement.
    async fn measure_now(&self, limits: Limits) {
        let asked = Instant::now();
        let _measuring = self.measuring.lock().await;
        let is_needed = {
            let state = self.state();
            state.may_be_outdated(limits) && state.under(limits).is_none_or(|last| last.began <= asked)
        };
        if is_needed {
            self.measure(limits).await;
        }
    }

    /// The caller holds `measuring`.
    async fn measure(&self, limits: Limits) {
        let (began, included) = (Instant::now(), self.state().finished);
        let with_bytes = limits[Quota::StoredBytes].is_some();
        let shares = measure::all_partitions(&self.router, &self.project, with_bytes).await;
        // The time that a failed call took says nothing about the load of measuring.
        let took = if shares.iter().all(Result::is_ok) {
            began.elapsed()
        } else {
            Duration::ZERO
        };
        let mut state = self.state();
        state.shares.extend(shares.into_iter().flatten());
        let mut total = Amounts::default();
        for share in state.shares.values() {
            total[Quota::Lanes] += share.lanes;
            total[Quota::StoredBytes] += share.bytes;
        }
        for quota in MEASURED {
            state.finished[quota] -= included[quota];
        }
        state.measurement = Some(Measurement {
            limits,
            total,
            began,
            fresh_for: (began.elapsed() + FRESH_FOR).max(took * FRESH_FOR_DURATIONS),
        });
    }

    fn rejection(&self, excess: &Excess, wanted: u64) -> RequestError {
        let Excess {
            quota, limit, used, ..
        } = excess;
        let has_records = *quota == Quota::StoredBytes && !self.project.starts_with(TOPICS_PROJECT_PREFIX);
        let about_records = if has_records {
            ". Finished jobs and workflows count until their keep has passed: laneway ctl job delete and workflow delete remove them"
        } else {
            ""
        };
        limit_reached(format!(
            "project {} is at its {} quota: the limit is {limit}, {used} are in use and the request needs {wanted} more; free some, or have an admin raise the quota{about_records}",
            self.project
                .strip_prefix(TOPICS_PROJECT_PREFIX)
                .unwrap_or(&self.project),
            quota.as_str()
        ))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    /// The last measurement, unless the limits have changed since. They decide what is measured.
    fn under(&self, limits: Limits) -> Option<&Measurement> {
        self.measurement.as_ref().filter(|last| last.limits == limits)
    }

    fn measured(&self, quota: Quota) -> u64 {
        let of_topics = if quota == Quota::StoredBytes {
            self.topic_bytes
        } else {
            0
        };
        of_topics + self.measurement.as_ref().map_or(0, |last| last.total[quota])
    }

    fn estimate(&self, quota: Quota) -> u64 {
        self.measured(quota) + self.finished[quota]
    }

    fn may_be_outdated(&self, limits: Limits) -> bool {
        self.finished != Amounts::default()
            || self
                .under(limits)
                .is_none_or(|last| last.began.elapsed() >= last.fresh_for)
    }

    /// Whether the regular measurement is due, or `None` before the first.
    fn is_due(&self, limits: Limits) -> Option<bool> {
        let last = self.under(limits)?;
        let is_far_below = |quota: &Quota| {
            limits[*quota].is_none_or(|limit| self.estimate(*quota) < limit / FAR_BELOW_DIVISOR)
        };
        let slowdown = if MEASURED.iter().all(is_far_below) {
            FAR_BELOW_SLOWDOWN
        } else {
            1
        };
        Some(last.began.elapsed() >= last.fresh_for * slowdown)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.ledger.state();
        for quota in Quota::ALL {
            state.in_flight[quota] -= self.amounts[quota];
        }
        for quota in MEASURED {
            state.finished[quota] += self.amounts[quota];
        }
    }
}
