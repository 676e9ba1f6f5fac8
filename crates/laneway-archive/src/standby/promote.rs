//! Promotion: check, fence the old cluster in the archive, apply all that came before, and become a new
//! cluster.

use std::time::Duration;

use laneway_core::time::WallTime;
use laneway_node::{ErrorClass, RequestError};
use laneway_wire::archive::{PromoteRequest, PromoteResponse, codes};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::follow::Round;
use super::{Ended, Runner, refusal};
use crate::restore::RestoreError;
use crate::{Appended, Body, Error, Head, format_time};

/// A store that takes longer to give its head counts as unreachable.
const HEAD_TIMEOUT: Duration = Duration::from_secs(4);

/// How long the checks may catch up while the old cluster may still serve. The rest is applied after the
/// fence.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);

/// A cluster that has written a record within this many intervals is alive.
const ALIVE_INTERVALS: u32 = 3;

/// Each lost race means that the old cluster has written a record.
const FENCE_ATTEMPTS: usize = 20;

impl Runner {
    /// Does all but the last step. After an error the standby goes on following.
    pub(super) async fn prepare_promotion(
        &mut self,
        request: &PromoteRequest,
    ) -> Result<PromoteResponse, RequestError> {
        let unreachable = match self.read_current_head().await {
            Ok(head) => {
                self.set_head(head);
                self.check_source(request)?;
                None
            }
            Err(error) if request.without_fence => Some(format!("the archive may have later data ({error})")),
            Err(error) => return Err(self.unreachable(&error)),
        };
        let Some(old_cluster) = self.follower.progress().map(|progress| progress.base.cluster_id) else {
            return Err(no_point("the standby has not loaded a point yet"));
        };
        let missing_key = self.verify_data(request).await?;
        let mut lag = unreachable.clone();
        if unreachable.is_none() {
            let is_urgent = !request.dry_run && !self.is_handed_over();
            let time_max = if is_urgent { CATCH_UP_TIME } else { Duration::MAX };
            lag = self.apply_for_promotion(request, time_max).await?;
        }
        self.follower.check().await.map_err(no_point)?;
        let key_problem = |runner: &Self| runner.follower.key_problem().or_else(|| missing_key.clone());
        if let Some(problem) = key_problem(self).filter(|_| !request.force && !request.without_fence) {
            return Err(no_point(format!(
                "{problem}, and send SIGHUP; or pass --force, and the messages that need it cannot be read"
            )));
        }
        let mut response = PromoteResponse::default();
        response.dry_run = request.dry_run;
        response.fenced = !request.without_fence || self.has_fenced();
        if !request.dry_run {
            let cluster = self.follower.begin_promotion().await.map_err(internal)?;
            if !request.without_fence {
                self.fence(request, old_cluster, cluster).await?;
            }
            if unreachable.is_none() {
                lag = self.apply_for_promotion(request, Duration::MAX).await?;
            }
            response.cluster_id = Some(format!("{cluster:016x}"));
        }
        response.last_point_at = self.applied_point().map(format_time);
        response.warnings = [lag, self.damage.clone(), key_problem(self)]
            .into_iter()
            .flatten()
            .collect();
        response.handed_over = self.is_handed_over() && response.warnings.is_empty();
        Ok(response)
    }

    /// Ignores the known head, whose record may have been deleted and replaced.
    async fn read_current_head(&self) -> Result<Head, Error> {
        let head = timeout(HEAD_TIMEOUT, self.chain.head()).await;
        let head = head.unwrap_or_else(|_| Err(Error::Store("the store does not respond".to_owned())))?;
        if head.number() == 0 && self.follower.progress().is_some() {
            // A promotion that is written to a missing mount would fence nothing.
            return Err(Error::Store("it is missing from archive.url".to_owned()));
        }
        Ok(head)
    }

    /// Reads all the standby's files, and fails if one is damaged. Returns the problem with a key that they
    /// need.
    async fn verify_data(&mut self, request: &PromoteRequest) -> Result<Option<String>, RequestError> {
        let defects = self.follower.verify().await.map_err(no_point)?;
        self.set_damage(defects.damage);
        match &self.damage {
            Some(damage) if !(request.force && request.without_fence) => Err(no_point(format!(
                "{damage}: repeat when it has loaded the archive again; if that is lost, --force with --without-fence promotes what is left, unless the log is damaged"
            ))),
            _ => Ok(defects.missing_key),
        }
    }

    /// An error ends the standby, because the directory must be opened again.
    pub(super) async fn finish_promotion(
        &mut self,
        response: PromoteResponse,
        reply: oneshot::Sender<Result<PromoteResponse, RequestError>>,
    ) -> Result<Ended, RestoreError> {
        self.cancel_loading().await;
        if let Err(error) = self.follower.finish().await {
            drop(reply.send(Err(internal(format!(
                "{error}: start the standby again and repeat the promotion"
            )))));
            return Err(error.into());
        }
        tracing::info!(
            cluster_id = response.cluster_id,
            last_point = response.last_point_at,
            fenced = response.fenced,
            "promoted"
        );
        drop(reply.send(Ok(response)));
        Ok(Ended::Promoted)
    }

    /// Whether the archive holds this standby's promotion.
    pub(super) fn has_fenced(&self) -> bool {
        self.follower
            .promotion()
            .is_some_and(|own| self.head.owner() == Some(own))
    }

    /// Whether the old cluster's last record is a hand-over.
    fn is_handed_over(&self) -> bool {
        match self.head.record() {
            Some(promotion) if self.has_fenced() => promotion.before.handed_over,
            _ => self.head.handed_over(),
        }
    }

    /// Fails if another standby was promoted, or the old cluster still writes.
    fn check_source(&self, request: &PromoteRequest) -> Result<(), RequestError> {
        let Some(progress) = self.follower.progress().filter(|_| !self.has_fenced()) else {
            return Ok(());
        };
        let owner = self
            .head
            .owner()
            .filter(|owner| *owner != progress.base.cluster_id);
        if let Some(owner) = owner.filter(|_| !request.without_fence) {
            let message = format!(
                "another node was promoted, to cluster {owner:016x}; this standby goes on to follow that cluster"
            );
            return Err(refusal(ErrorClass::Conflict, codes::SUPERSEDED, message));
        }
        if !request.force && self.is_source_alive() {
            let newest = self.newest_point().map(format_time).unwrap_or_default();
            let message = format!(
                "the old cluster is alive, with a point at {newest}: run `archive hand-over` there to lose nothing, or pass --force"
            );
            return Err(refusal(ErrorClass::Conflict, codes::SOURCE_ALIVE, message));
        }
        Ok(())
    }

    /// The sites' clocks may differ, so a record's time counts only if this node did not see it arrive.
    fn is_source_alive(&self) -> bool {
        let (Some(record), Some((seen, saw_arrival))) = (self.head.record(), self.head_seen) else {
            return false;
        };
        let point = self.head.point();
        let interval = point.map_or(self.interval, |(_, point)| {
            Duration::from_millis(point.interval_ms)
        });
        let window = interval.saturating_mul(ALIVE_INTERVALS);
        let written = point.map_or(record.time, |(point, _)| point.time.max(record.time));
        let age = Duration::from_micros(self.clock.wall_us().saturating_sub(written.0));
        !self.head.handed_over() && seen.elapsed() < window && (saw_arrival || age < window)
    }

    /// Returns why the standby is not at the archive's newest point. Fails if the request does not allow
    /// losing that.
    async fn apply_for_promotion(
        &mut self,
        request: &PromoteRequest,
        time_max: Duration,
    ) -> Result<Option<String>, RequestError> {
        let round = self.catch_up(time_max, false).await;
        self.report_points();
        let why = match round {
            Ok(Round::Current) => return Ok(None),
            Ok(Round::Lagging | Round::Interrupted) => {
                return Ok(Some("the standby is catching up".to_owned()));
            }
            // Nothing after the gap can be restored, so waiting would not help.
            Ok(Round::Gap(why)) if !self.is_handed_over() => return Ok(Some(why)),
            Ok(Round::Gap(why) | Round::Stuck(why)) => why,
            Ok(Round::Empty) => Error::Empty.to_string(),
            Ok(Round::Loading) => "a newer base is loading".to_owned(),
            Err(RestoreError::Archive(error @ Error::Store(_))) if !request.without_fence => {
                return Err(self.unreachable(&error));
            }
            Err(error) => error.to_string(),
        };
        let lag = format!("the archive has later data than this standby ({why})");
        match self.applied_point() {
            Some(at) if !request.force && !request.without_fence => Err(no_point(format!(
                "{lag}: repeat when it follows, or pass --force to lose all after {}",
                format_time(at)
            ))),
            _ => Ok(Some(lag)),
        }
    }

    /// Writes the promotion, unless it is there.
    async fn fence(&mut self, request: &PromoteRequest, ends: u64, cluster: u64) -> Result<(), RequestError> {
        for _ in 0..FENCE_ATTEMPTS {
            if self.has_fenced() {
                return Ok(());
            }
            self.check_source(request)?;
            let (mut head, now) = (self.head.clone(), WallTime(self.clock.wall_us()));
            match self
                .chain
                .append(&mut head, cluster, now, Body::Promotion { ends })
                .await
            {
                Ok(Appended::Won | Appended::Lost) => self.set_head(head),
                Err(error) => return Err(self.unreachable(&error)),
            }
        }
        let message = "the old cluster wrote first each time: repeat the promotion";
        Err(refusal(ErrorClass::Conflict, codes::SOURCE_ALIVE, message))
    }

    fn applied_point(&self) -> Option<WallTime> {
        self.follower.progress().map(|progress| progress.at)
    }

    fn unreachable(&self, error: &Error) -> RequestError {
        let advice = self.applied_point().map_or_else(String::new, |at| {
            format!(
                ", or pass --without-fence to promote the point at {}",
                format_time(at)
            )
        });
        let message = format!("cannot reach the archive ({error}): repeat the promotion{advice}");
        refusal(ErrorClass::Unavailable, codes::ARCHIVE_UNREACHABLE, message)
    }
}

fn no_point(why: impl ToString) -> RequestError {
    refusal(ErrorClass::Conflict, codes::NO_POINT, why.to_string())
}

fn internal(why: impl ToString) -> RequestError {
    refusal(ErrorClass::Internal, "internal", why.to_string())
}
