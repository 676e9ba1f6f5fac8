//! One round of a standby: read the head, apply the new points, and load a new base after a gap or damage.

use std::future::pending;
use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use laneway_node::backup::OfflineError;
use laneway_node::follower::{Progress, Unpacked};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Request, Runner, receive, rewind};
use crate::restore::{RestoreError, apply};
use crate::time::next_ms;
use crate::{Chain, Error, Head, Plan, format_time};

/// Intervals between two attempts to load a base, each of which may download all of it.
const LOAD_RETRY_INTERVALS: u32 = 5;

/// How a round ended.
#[derive(Debug)]
pub(super) enum Round {
    /// The newest point is applied.
    Current,
    /// More points can be applied.
    Lagging,
    Loading,
    /// The archive has no base yet.
    Empty,
    /// The chain is broken, and nothing later is restorable yet.
    Gap(String),
    /// The archive has a later point that this node cannot reach.
    Stuck(String),
    Interrupted,
}

/// A base that is being unpacked beside the current state.
#[derive(Debug)]
pub(super) struct Loading {
    plan: Plan,
    task: JoinHandle<Result<Unpacked, RestoreError>>,
    outcome: Option<Result<Unpacked, RestoreError>>,
    /// Dropping it cancels the task.
    cancel: oneshot::Sender<()>,
}

/// Resolves when a running load ends. Cancel safe.
pub(super) async fn loaded(loading: &mut Option<Loading>) {
    let Some(loading) = loading.as_mut().filter(|loading| loading.outcome.is_none()) else {
        return pending().await;
    };
    let joined = (&mut loading.task).await;
    loading.outcome =
        Some(joined.unwrap_or_else(|lost| Err(OfflineError::from(io::Error::other(lost)).into())));
}

/// The archive's newest record. Cancel safe.
async fn read_head(chain: &Chain, known: &Head) -> Result<Head, Error> {
    let mut head = known.clone();
    chain.refresh(&mut head).await?;
    Ok(head)
}

impl Runner {
    pub(super) async fn round(&mut self) -> Result<Round, RestoreError> {
        self.adopt_loaded().await?;
        self.detect_damage().await;
        let head = tokio::select! {
            biased;
            () = receive(&mut self.inbox, &mut self.request) => return Ok(Round::Interrupted),
            head = read_head(&self.chain, &self.head) => head?,
        };
        self.set_head(head);
        self.catch_up(self.interval, true).await
    }

    pub(super) async fn detect_damage(&mut self) {
        if self.damage.is_none() && self.follower.progress().is_some() {
            let damage = self.follower.damage().await;
            self.set_damage(damage);
        }
    }

    pub(super) fn set_damage(&mut self, damage: Option<String>) {
        if let Some(damage) = damage.filter(|_| self.damage.is_none()) {
            tracing::error!(
                damage,
                "the standby's data is damaged, so it loads the archive again"
            );
            self.damage = Some(format!("the standby's data is damaged ({damage})"));
        }
    }

    pub(super) fn set_head(&mut self, head: Head) {
        if self.head_seen.is_none() || head.number() != self.head.number() {
            self.head_seen = Some((Instant::now(), self.head_seen.is_some()));
        }
        self.head = head;
    }

    /// Applies points up to the known head, for about `time_max`.
    pub(super) async fn catch_up(
        &mut self,
        time_max: Duration,
        is_interruptible: bool,
    ) -> Result<Round, RestoreError> {
        if let Some(why) = &self.halted {
            return Ok(Round::Stuck(why.clone()));
        }
        if self.loading.is_some() {
            return Ok(Round::Loading);
        }
        let mut fault = self.damage.clone().map(Error::Invalid);
        if fault.is_none() && self.follower.progress().is_some() {
            match self.apply_or_rewind(time_max, is_interruptible).await? {
                ControlFlow::Break(round) => return Ok(round),
                ControlFlow::Continue(found) => fault = Some(found),
            }
        }
        let own = self.follower.progress().map(|progress| progress.base.cluster_id);
        let plan = tokio::select! {
            biased;
            () = interrupted(&mut self.inbox, &mut self.request, is_interruptible) => return Ok(Round::Interrupted),
            plan = newest_plan(&self.chain, &self.head, own) => plan,
        };
        self.reload(plan, fault).await
    }

    /// Continues with the fault, if there is one that only a base can lead past.
    async fn apply_or_rewind(
        &mut self,
        time_max: Duration,
        is_interruptible: bool,
    ) -> Result<ControlFlow<Round, Error>, RestoreError> {
        loop {
            let (chain, head) = (&self.chain, &self.head);
            let interrupt = interrupted(&mut self.inbox, &mut self.request, is_interruptible);
            let applied =
                apply::apply_points(chain, &mut self.follower, head.number(), time_max, interrupt).await;
            let Some(own) = self.follower.progress() else {
                return Ok(ControlFlow::Break(Round::Empty));
            };
            let fault = match applied {
                Ok(true) => match mismatch(head, own) {
                    Some(fault) => fault,
                    None => return Ok(ControlFlow::Break(Round::Current)),
                },
                Ok(false) if self.request.is_some() => return Ok(ControlFlow::Break(Round::Interrupted)),
                Ok(false) => return Ok(ControlFlow::Break(Round::Lagging)),
                Err(RestoreError::Archive(error)) if !matches!(error, Error::Store(_)) => error,
                Err(RestoreError::Node(OfflineError::Rejected(why))) => {
                    self.halted = Some(why.clone());
                    return Ok(ControlFlow::Break(Round::Stuck(why)));
                }
                Err(error) => return Err(error),
            };
            let found = tokio::select! {
                biased;
                () = interrupted(&mut self.inbox, &mut self.request, is_interruptible) => {
                    return Ok(ControlFlow::Break(Round::Interrupted));
                }
                found = rewind::find(chain, head, own) => found?,
            };
            let Some(record) = found else {
                return Ok(ControlFlow::Continue(fault));
            };
            tracing::warn!(
                record,
                "applied records were deleted from the archive, so the standby reads on from an earlier one"
            );
            self.follower.rewind(record);
        }
    }

    /// Starts to load the base of `plan`, if that leads past `fault`.
    async fn reload(
        &mut self,
        plan: Result<Plan, Error>,
        fault: Option<Error>,
    ) -> Result<Round, RestoreError> {
        let plan = match (plan, &fault) {
            (Ok(plan), _) => Some(plan),
            (Err(Error::Empty), None) => return Ok(Round::Empty),
            (Err(Error::Empty), Some(_)) => None,
            (Err(error), _) => return Err(error.into()),
        };
        let progress = self.follower.progress();
        let has_later = plan
            .as_ref()
            .zip(progress)
            .is_some_and(|(plan, own)| plan.time > own.at);
        let plan = plan.filter(|plan| match progress {
            None => true,
            // Even a damaged state is not given up for an older one.
            Some(own) if self.damage.is_some() => next_ms(plan.time) > own.at,
            Some(own) => {
                plan.start.time > own.at || (plan.start.series != own.series && plan.last >= own.record)
            }
        });
        let Some(plan) = plan else {
            return Ok(match fault {
                Some(damage) if self.damage.is_some() => {
                    Round::Stuck(format!("{damage}, and the archive has no point to replace it"))
                }
                Some(gap @ Error::Gap { .. }) if !has_later => {
                    Round::Gap(format!("{gap}; waiting for a new base"))
                }
                Some(fault) => Round::Stuck(fault.after(progress.map(|own| own.at)).to_string()),
                None => Round::Empty,
            });
        };
        if let Some((_, why)) = self.retry_load.as_ref().filter(|(at, _)| Instant::now() < *at) {
            return Ok(Round::Stuck(why.clone()));
        }
        let reason = fault.map(|fault| fault.to_string());
        tracing::info!(base = format_time(plan.start.time), reason, "loading a base");
        let (unpacker, (cancel, cancelled)) = (self.follower.unpacker().await?, oneshot::channel());
        let (chain, base, is_damaged) = (self.chain.clone(), plan.clone(), self.damage.is_some());
        let task =
            tokio::spawn(async move { apply::unpack(&chain, &base, unpacker, is_damaged, cancelled).await });
        self.loading = Some(Loading {
            plan,
            task,
            outcome: None,
            cancel,
        });
        Ok(Round::Loading)
    }

    async fn adopt_loaded(&mut self) -> Result<(), RestoreError> {
        let Some(Loading {
            plan,
            outcome: Some(outcome),
            ..
        }) = self.loading.take_if(|loading| loading.outcome.is_some())
        else {
            return Ok(());
        };
        let adopted = async { apply::adopt(&mut self.follower, &plan, outcome?).await }.await;
        self.retry_load = None;
        self.damage.take_if(|_| adopted.is_ok());
        if let Err(error) = &adopted {
            // The first error is the one to report.
            drop(self.follower.delete_other_states().await);
            self.retry_load = Some((
                Instant::now() + self.interval * LOAD_RETRY_INTERVALS,
                error.to_string(),
            ));
            if let RestoreError::Node(OfflineError::Rejected(why)) = error {
                self.halted = Some(why.clone());
            }
        }
        adopted
    }

    /// Returns when nothing writes to the new state any more.
    pub(super) async fn cancel_loading(&mut self) {
        if let Some(Loading {
            task,
            outcome: None,
            cancel,
            ..
        }) = self.loading.take()
        {
            drop(cancel);
            drop(task.await);
        }
    }
}

/// Resolves when a request has arrived, if that may interrupt. Cancel safe.
async fn interrupted(
    inbox: &mut mpsc::Receiver<Request>,
    slot: &mut Option<Request>,
    is_interruptible: bool,
) {
    if !is_interruptible {
        return pending().await;
    }
    receive(inbox, slot).await;
}

/// Why a standby that has read every record up to `head` is not at its newest point. Numbers alone do not
/// tell, because those of deleted records are used again.
fn mismatch(head: &Head, own: &Progress) -> Option<Error> {
    if head.number() < own.record {
        let why = "the archive lacks records that this standby has applied: check archive.url";
        return Some(Error::Invalid(why.to_owned()));
    }
    let links = head.links();
    let later_point = links.point.filter(|_| links.point_time > own.at);
    // A new series may have a base and no point yet.
    let later_base = head
        .base()
        .filter(|(at, base)| base.series != own.series && (at.number > own.record || at.time > own.at));
    let number = later_point.or_else(|| Some(later_base?.0.number))?;
    Some(Error::Gap { number })
}

/// The plan for the newest point, if that is of the cluster `own` or of a successor.
async fn newest_plan(chain: &Chain, head: &Head, own: Option<u64>) -> Result<Plan, Error> {
    let plan = chain.plan(None).await?;
    match own.filter(|own| *own != plan.cluster) {
        Some(own) if chain.promotion_ending(head, own).await?.is_none() => Err(Error::Settings(
            "the archive is of another cluster than this standby's data: correct archive.url, or empty the data directory".to_owned(),
        )),
        _ => Ok(plan),
    }
}
