//! The archiver on the catalog's leader. Each round reads the archive's head, then the fence, and appends
//! what is due.
//!
//! An append succeeds only directly after the head that was read. So a deposed leader, or one that missed a
//! promotion, changes nothing on the strength of what it read before.

use std::sync::Arc;
use std::time::Duration;

use laneway_core::time::WallTime;
use laneway_node::background::Task;
use laneway_node::backup::archive::{ArchiveState, Archiving, Fence, Shipped};
use laneway_node::backup::{FenceRow, Moment};
use tokio::time::{Instant, sleep_until};

use super::audit::Audit;
use super::base::BaseUpload;
use super::housekeeping::Housekeeping;
use super::series::{self, Series};
use super::{Context, Failure, LEADER_FAILURES_MAX, point};
use crate::{Appended, Base, Body, Error, Head, Point};

/// The longest pause between rounds while a hand-over or a resume waits, or before the first base.
const HURRIED_INTERVAL: Duration = Duration::from_millis(500);

/// The longest pause after a failed base. Each attempt makes a snapshot of every partition.
const BASE_BACKOFF_MAX: Duration = Duration::from_secs(300);

/// After this many failed cuts in a row the archive is failing, as when commits take longer than a cut may
/// pause writes.
const FAILED_CUTS_MAX: u32 = 3;

/// How a round ended, if nothing failed.
#[derive(Debug)]
enum Outcome {
    Done,
    /// The archive or the series has changed, so the next round starts at once.
    Again,
    WaitingFor(String),
    /// The cluster writes nothing to the archive, and the report says why.
    Stopped,
}

#[derive(Debug)]
pub(super) struct Leader {
    context: Arc<Context>,
    head: Head,
    is_probed: bool,
    /// Since the last cut that succeeded.
    failed_cuts: u32,
    /// A series that has no record yet, and the head's number when it began.
    unrecorded: Option<(Series, u64)>,
    /// A series that cannot be continued.
    broken: Option<u64>,
    base: Option<BaseUpload>,
    base_failure: Option<BaseFailure>,
    /// The revision of the last request for a base that was fulfilled.
    fulfilled_request: Option<u64>,
    housekeeping: Option<Housekeeping>,
    audit: Option<Audit>,
}

#[derive(Debug)]
struct BaseFailure {
    error: Failure,
    at: Instant,
    backoff: Duration,
}

impl Leader {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self {
            context,
            head: Head::default(),
            is_probed: false,
            failed_cuts: 0,
            unrecorded: None,
            broken: None,
            base: None,
            base_failure: None,
            fulfilled_request: None,
            housekeeping: None,
            audit: None,
        }
    }

    /// Returns when this node no longer leads the catalog.
    pub(super) async fn run(mut self) {
        let context = Arc::clone(&self.context);
        let archive = context.node.archive();
        let mut fence = archive.watch_fence();
        let mut store_failures = 0_u32;
        while archive.leads() {
            let started = Instant::now();
            let is_awaited = matches!(
                *fence.borrow_and_update(),
                Some(Fence::HandingOver | Fence::Resuming)
            );
            let outcome = self.round().await;
            if matches!(outcome, Ok(Outcome::Again)) {
                continue;
            }
            store_failures = match outcome {
                Err(Failure::Archive(Error::Store(_))) => store_failures.saturating_add(1),
                _ => 0,
            };
            if store_failures >= LEADER_FAILURES_MAX {
                archive.set_reachable(false);
            }
            let is_starting = matches!(outcome, Ok(Outcome::WaitingFor(_))) && self.series().is_none();
            self.report(outcome);
            let mut pause = context.settings.interval;
            if is_awaited || is_starting {
                pause = pause.min(HURRIED_INTERVAL);
            }
            let base_advanced = async {
                match &mut self.base {
                    Some(base) => base.advanced().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                _ = fence.changed() => {}
                () = base_advanced => {}
                () = archive.deposed() => {}
                () = sleep_until(started + pause) => {}
            }
        }
    }

    async fn round(&mut self) -> Result<Outcome, Failure> {
        let context = Arc::clone(&self.context);
        let archive = context.node.archive();
        if archive.fence() != Some(Fence::Superseded) {
            let has_changed = context.chain.refresh(&mut self.head).await?;
            if let Some(error) = self.head.damage().filter(|_| has_changed) {
                tracing::error!(%error, "the archive's newest record is damaged");
            }
            context.fence_if_promoted(&self.head).await?;
        }
        let row = archive.fence_row().await?;
        if archive.fence() == Some(Fence::Superseded) {
            archive.record_superseded().await?;
            return Ok(self.stop(ArchiveState::Superseded, None));
        }
        if let Some(owner) = self.head.owner().filter(|owner| *owner != archive.cluster_id()) {
            return Ok(self.stop(ArchiveState::Foreign, Some(Error::Foreign { owner })));
        }
        if let Err(missing) = context.check_not_missing(&self.head) {
            self.base = None;
            return Err(missing.into());
        }
        if let Some(damage) = self
            .head
            .damage()
            .filter(|_| row.fence.is_some() || self.head.handed_over())
        {
            // After a hand-over, a promotion is the likeliest content of that record.
            return Err(damage.clone().into());
        }
        if !self.is_probed {
            match context.chain.probe().await {
                Err(Error::Unsupported) => {
                    return Ok(self.stop(ArchiveState::Unsupported, Some(Error::Unsupported)));
                }
                probed => probed?,
            }
            self.is_probed = true;
        }
        self.housekeeping
            .get_or_insert_with(|| Housekeeping::start(&context));
        self.audit.get_or_insert_with(|| Audit::start(&context));
        if row.fence.is_none() {
            self.update_catalog().await;
        }
        match row.fence {
            None if self.head.handed_over() => self.resume(row).await,
            None => self.ship().await,
            Some(Fence::HandingOver) => self.hand_over(row).await,
            Some(Fence::Resuming) => self.resume(row).await,
            Some(Fence::HandedOver | Fence::Superseded) => Ok(Outcome::Done),
        }
    }

    /// Notes the archive's directory, and deletes a fulfilled request. After a failure the next round tries
    /// again.
    async fn update_catalog(&self) {
        let mut updated = self.context.remember_directory(&self.head).await;
        let request = self.archive().base_request();
        if let Some(revision) = request.filter(|_| request == self.fulfilled_request) {
            updated = self.archive().finish_base_request(revision).await;
        }
        if let Err(error) = updated {
            tracing::debug!(%error, "cannot update the archive's rows in the catalog");
        }
    }

    async fn hand_over(&mut self, row: FenceRow) -> Result<Outcome, Failure> {
        // The cluster serves again only after a resume is recorded, so an earlier leader's hand-over still
        // holds.
        if !self.head.handed_over() {
            self.archive().seal().await?;
            let outcome = self.ship().await?;
            if !matches!(outcome, Outcome::Done) {
                return Ok(outcome);
            }
            if !self.append(self.archive().now(), Body::HandOver).await? {
                return Ok(Outcome::Again);
            }
        }
        (self.base, self.base_failure) = (None, None);
        self.report(Ok(Outcome::Done));
        self.archive().set_fence(row, Some(Fence::HandedOver)).await?;
        tracing::info!("the cluster is handed over: a promotion now loses nothing");
        Ok(Outcome::Done)
    }

    /// It appends even if no hand-over is recorded, so that one which is still on its way loses.
    async fn resume(&mut self, row: FenceRow) -> Result<Outcome, Failure> {
        if self.append(self.archive().now(), Body::Resume).await? && row.fence.is_some() {
            self.archive().set_fence(row, None).await?;
            tracing::info!("the hand-over is undone, and the cluster serves again");
        }
        Ok(Outcome::Again)
    }

    /// `Done` means that a restore now gives everything that was acknowledged before this call.
    async fn ship(&mut self) -> Result<Outcome, Failure> {
        if !self.advance_base().await? {
            return Ok(Outcome::Again);
        }
        let series = self.series();
        let shipped = series.as_ref().map(|series| series.shipped.clone());
        let shipped = shipped.map_or(Shipped::Unknown, Shipped::Through);
        self.archive().update(|report| report.shipped = shipped);
        if let Some(obstacle) = self.archive().obstacle() {
            return Ok(Outcome::WaitingFor(obstacle));
        }
        let outcome = match &series {
            Some(series) => self.ship_point(series).await?,
            None => Outcome::Done,
        };
        if matches!(outcome, Outcome::Again) {
            return Ok(outcome);
        }
        // After the point, which may show that the series is broken.
        let base_at = series.and_then(|series| series.base_at);
        self.start_base_if_due(base_at);
        Ok(base_at.map_or_else(|| Outcome::WaitingFor("a base".to_owned()), |_| outcome))
    }

    async fn ship_point(&mut self, series: &Series) -> Result<Outcome, Failure> {
        let cut = self.archive().cut().await;
        self.failed_cuts = if cut.is_ok() {
            0
        } else {
            self.failed_cuts.saturating_add(1)
        };
        let Moment { at, indexes } = match cut {
            Ok(moment) => moment,
            Err(error) if self.failed_cuts >= FAILED_CUTS_MAX => return Err(Failure::Cut(error)),
            Err(error) => return Ok(Outcome::WaitingFor(format!("a moment in all logs: {error}"))),
        };
        if !series.leads_to(&indexes, &series::note(self.archive().recoveries())) {
            return Ok(self.end_series(series, "the partitions grew, or a quorum was recovered"));
        }
        let Some(data) = point::upload(&self.context, &self.head, &series.shipped, &indexes).await? else {
            // A deposed leader may have shipped these entries since the head was read.
            if self.context.chain.refresh(&mut self.head).await? {
                return Ok(Outcome::Again);
            }
            return Ok(self.end_series(series, "the log was purged before it was shipped"));
        };
        let point = Point {
            series: series.id,
            from: series.shipped.clone(),
            to: indexes,
            data,
            interval_ms: u64::try_from(self.context.settings.interval.as_millis()).unwrap_or(u64::MAX),
            note: series.note.clone(),
        };
        match self.append(at, Body::Point(point)).await {
            Ok(true) => Ok(Outcome::Done),
            Ok(false) => Ok(Outcome::Again),
            Err(Error::Invalid(reason)) => Ok(self.end_series(series, &reason)),
            Err(error) => Err(error.into()),
        }
    }

    fn end_series(&mut self, series: &Series, reason: &str) -> Outcome {
        tracing::warn!(reason, "the archive has a gap, and continues with a new base");
        self.broken = Some(series.id);
        Outcome::Again
    }

    /// The series that the next point continues; `None` if that needs a new base first.
    fn series(&self) -> Option<Series> {
        let recorded = Series::newest(&self.head, self.archive().cluster_id());
        let mut series = match (&self.unrecorded, recorded) {
            (Some((_, began)), Some((series, number))) if number > *began => series,
            (Some((series, _)), _) => series.clone(),
            (None, recorded) => recorded?.0,
        };
        series.base_at = series.base_at.filter(|_| self.fault().is_none());
        (Some(series.id) != self.broken).then_some(series)
    }

    /// Why the newest point cannot be restored, although it was written.
    fn fault(&self) -> Option<Error> {
        let of_audit = || self.audit.as_ref()?.fault(&self.head);
        self.head.damage().cloned().or_else(of_audit)
    }

    fn start_base_if_due(&mut self, base_at: Option<WallTime>) {
        let age = |at: WallTime| Duration::from_micros(self.archive().now().0.saturating_sub(at.0));
        let request = self.archive().base_request();
        let is_requested = request.is_some() && request != self.fulfilled_request;
        let is_due = is_requested || base_at.is_none_or(|at| age(at) >= self.context.settings.base_every);
        let failure = self.base_failure.as_ref();
        if self.base.is_none()
            && is_due
            && failure.is_none_or(|failure| failure.at.elapsed() >= failure.backoff)
        {
            self.base = Some(BaseUpload::start(&self.context, &self.head, request));
        }
    }

    /// Gives the base its series once its moment is known, and records it once it is uploaded. False if the
    /// append lost.
    async fn advance_base(&mut self) -> Result<bool, Failure> {
        let current = self.series();
        let Some(upload) = &mut self.base else {
            return Ok(true);
        };
        let progress = upload.progress();
        let data = match progress.outcome.transpose() {
            Ok(data) => data,
            Err(error) => {
                self.fail_base(error);
                return Ok(true);
            }
        };
        let Some((moment, note)) = progress.moment else {
            return Ok(true);
        };
        let series = match (upload.series, current) {
            (Some(id), Some(series)) if id == series.id => id,
            (Some(_), _) => {
                self.base = None;
                return Ok(true);
            }
            (None, Some(series)) if series.has_same_logs(&moment.indexes, &note) => series.id,
            (None, _) => {
                let series = Series::begin(&moment, &note);
                self.unrecorded.insert((series, self.head.number())).0.id
            }
        };
        upload.series = Some(series);
        let Some(data) = data else { return Ok(true) };
        let base = Base {
            series,
            indexes: moment.indexes,
            data,
            note,
        };
        self.record_base(moment.at, base).await
    }

    async fn record_base(&mut self, at: WallTime, base: Base) -> Result<bool, Failure> {
        let bytes = base.data.bytes;
        let appended = match self.head.base() {
            // By an append whose response was lost.
            Some((_, recorded)) if recorded.data == base.data => Ok(true),
            _ => self.append(at, Body::Base(base)).await,
        };
        match appended {
            Ok(true) => {
                tracing::info!(bytes, "a base is in the archive");
                self.fulfilled_request = self.base.as_ref().and_then(|base| base.request);
                (self.base, self.base_failure) = (None, None);
                self.housekeeping.iter().for_each(Housekeeping::wake);
            }
            Err(error @ Error::Invalid(_)) => self.fail_base(error.into()),
            lost => return Ok(lost?),
        }
        Ok(true)
    }

    fn fail_base(&mut self, error: Failure) {
        let doubled = self.base_failure.as_ref().map(|failure| failure.backoff * 2);
        let backoff = doubled.unwrap_or(HURRIED_INTERVAL).min(BASE_BACKOFF_MAX);
        let at = Instant::now();
        (self.base, self.base_failure) = (None, Some(BaseFailure { error, at, backoff }));
    }

    /// False if another record took the number.
    async fn append(&mut self, time: WallTime, body: Body) -> Result<bool, Error> {
        let cluster = self.archive().cluster_id();
        let appended = self.context.chain.append(&mut self.head, cluster, time, body);
        Ok(matches!(appended.await?, Appended::Won))
    }

    fn stop(&mut self, state: ArchiveState, error: Option<Error>) -> Outcome {
        (self.base, self.housekeeping, self.audit) = (None, None, None);
        let error = error.map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|_| self.archive().report().state != state) {
            tracing::error!(error, "nothing is archived");
        }
        self.context.stop_shipping(state, error);
        Outcome::Stopped
    }

    fn report(&self, outcome: Result<Outcome, Failure>) {
        let (waiting_for, error) = match outcome {
            Ok(Outcome::Stopped) => return,
            Ok(Outcome::Done | Outcome::Again) => (None, None),
            Ok(Outcome::WaitingFor(what)) => (Some(what), None),
            Err(error) => (None, Some(error.to_string())),
        };
        let base_failure = self.base_failure.as_ref();
        let error = error.or_else(|| base_failure.map(|failure| format!("a base failed: {}", failure.error)));
        let error = error.or_else(|| Some(format!("{}; a new base will replace it", self.fault()?)));
        let runner = self.context.node.background();
        runner.record(Task::Archive, error.as_ref().map_or(Ok(()), Err));
        let series = self.series();
        let restorable = series.as_ref().filter(|series| series.base_at.is_some());
        self.archive().update(|report| {
            report.state = match (&error, restorable) {
                (Some(_), _) => ArchiveState::Failing,
                (None, Some(_)) => ArchiveState::Ok,
                (None, None) => ArchiveState::Starting,
            };
            report.waiting_for = waiting_for;
            report.last_error = error.or_else(|| self.housekeeping.as_ref()?.error());
            if let Some(series) = restorable {
                report.newest_point_at = Some(series.newest_at);
                report.newest_base_at = series.base_at;
                report.oldest_point_at = report.oldest_point_at.or(series.base_at);
            }
            if let Some(series) = &series {
                report.shipped = Shipped::Through(series.shipped.clone());
            }
        });
    }

    fn archive(&self) -> &Archiving {
        self.context.node.archive()
    }
}
