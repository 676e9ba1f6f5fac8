//! One round of a standby: read the head, apply the new points, and load a new base after a gap.

use std::future::pending;
use std::io;
use std::time::Duration;

use laneway_node::backup::OfflineError;
use laneway_node::internal::follower::Unpacked;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Runner, receive};
use crate::restore::{RestoreError, apply};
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
pub(super) async fn read_head(chain: &Chain, known: &Head) -> Result<Head, Error> {
    let mut head = known.clone();
    chain.refresh(&mut head).await?;
    Ok(head)
}

impl Runner {
    pub(super) async fn round(&mut self) -> Result<Round, RestoreError> {
        self.adopt_loaded().await?;
        let head = tokio::select! {
            biased;
            () = receive(&mut self.inbox, &mut self.request) => return Ok(Round::Interrupted),
            head = read_head(&self.chain, &self.head) => head?,
        };
        self.set_head(head);
        self.catch_up(self.interval, true).await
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
        let (chain, head, follower) = (&self.chain, &self.head, &mut self.follower);
        let (inbox, request) = (&mut self.inbox, &mut self.request);
        let mut fault = None;
        let mut interrupt = Box::pin(async {
            if is_interruptible {
                receive(inbox, request).await
            } else {
                pending().await
            }
        });
        if let Some(progress) = follower.progress() {
            if head.number() < progress.record {
                let why = "the archive lacks records that this standby has applied: check archive.url";
                return Ok(Round::Stuck(why.to_owned()));
            }
            // A new series may have a base and no point yet.
            let (series, record) = (progress.series, progress.record);
            let new_base = head
                .base()
                .filter(|(at, base)| base.series != series && at.number > record);
            match apply::apply_points(chain, follower, head.number(), time_max, &mut interrupt).await {
                Ok(true) => match new_base {
                    Some((at, _)) => fault = Some(Error::Gap { number: at.number }),
                    None => return Ok(Round::Current),
                },
                Ok(false) => {
                    drop(interrupt);
                    return Ok(if self.request.is_some() {
                        Round::Interrupted
                    } else {
                        Round::Lagging
                    });
                }
                Err(RestoreError::Archive(error)) if !matches!(error, Error::Store(_)) => fault = Some(error),
                Err(RestoreError::Node(OfflineError::Rejected(why))) => {
                    drop(interrupt);
                    self.halted = Some(why.clone());
                    return Ok(Round::Stuck(why));
                }
                Err(error) => return Err(error),
            }
        }
        let own = follower.progress().map(|progress| progress.base.cluster_id);
        let plan = tokio::select! {
            biased;
            () = &mut interrupt => return Ok(Round::Interrupted),
            plan = newest_plan(chain, head, own) => plan,
        };
        drop(interrupt);
        self.reload(plan, fault).await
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
        let plan = plan.filter(|plan| {
            progress.is_none_or(|own| {
                plan.last >= own.record && (plan.start.series != own.series || plan.start.time > own.at)
            })
        });
        let Some(plan) = plan else {
            return Ok(match fault {
                Some(gap @ Error::Gap { .. }) => Round::Gap(format!("{gap}; waiting for a new base")),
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
        let (chain, base) = (self.chain.clone(), plan.clone());
        let task = tokio::spawn(async move { apply::unpack(&chain, &base, unpacker, cancelled).await });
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
