//! A standby restores the newest point, keeps applying new ones, and can be promoted to a new cluster.
//!
//! One task, the [`Runner`], owns the data directory. Requests reach it through a [`Standby`], and interrupt
//! its downloads.

mod follow;
mod promote;
mod rewind;

use std::sync::Arc;
use std::time::Duration;

use laneway_core::time::WallTime;
use laneway_node::backup::OfflineError;
use laneway_node::follower::{Follower, Target};
use laneway_node::{EncryptionKey, ErrorClass, RequestError};
use laneway_replica::clock::Clock;
use laneway_wire::archive::{PromoteRequest, PromoteResponse, StandbyState, codes};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use self::follow::{Loading, Round};
use crate::restore::RestoreError;
use crate::{Chain, Error, Head};

const REQUESTS_MAX: usize = 8;

/// What a standby reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub state: StandbyState,
    pub applied_point: Option<WallTime>,
    pub newest_point: Option<WallTime>,
    pub last_error: Option<String>,
}

/// Why a standby has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The data directory is that of a new cluster's first node.
    Promoted,
    Stopped,
}

#[derive(Debug)]
enum Request {
    Promote(
        PromoteRequest,
        oneshot::Sender<Result<PromoteResponse, RequestError>>,
    ),
    SetKeys(Vec<EncryptionKey>),
    Stop,
}

/// The handle of a [`Runner`]. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Standby {
    status: watch::Receiver<Status>,
    requests: mpsc::Sender<Request>,
}

impl Standby {
    /// Takes the data directory, and checks the settings against its data. Returns `None` if it is ready to
    /// serve.
    pub async fn open(
        chain: Chain,
        target: Target,
        interval: Duration,
    ) -> Result<Option<(Self, Runner)>, OfflineError> {
        let clock = Arc::clone(&target.seams.clock);
        let Some(follower) = Follower::for_standby(target).await? else {
            return Ok(None);
        };
        let (status, reported) = watch::channel(Status {
            applied_point: follower.progress().map(|progress| progress.at),
            ..Status::default()
        });
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        let runner = Runner {
            chain,
            follower,
            interval,
            clock,
            head: Head::default(),
            head_seen: None,
            loading: None,
            retry_load: None,
            halted: None,
            damage: None,
            status,
            inbox,
            request: None,
        };
        Ok(Some((
            Self {
                status: reported,
                requests,
            },
            runner,
        )))
    }

    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Once the runner has begun it, the promotion goes on if the caller leaves.
    pub async fn promote(&self, request: PromoteRequest) -> Result<PromoteResponse, RequestError> {
        let (reply, response) = oneshot::channel();
        // A closed channel shows below.
        drop(self.requests.send(Request::Promote(request, reply)).await);
        response.await.unwrap_or_else(|_| {
            let message = "this node is no longer a standby: it was promoted, or is stopping";
            Err(refusal(ErrorClass::Conflict, codes::NOT_STANDBY, message))
        })
    }

    pub async fn set_encryption_keys(&self, keys: Vec<EncryptionKey>) {
        // A runner that has ended needs none.
        drop(self.requests.send(Request::SetKeys(keys)).await);
    }

    /// Asks the runner to end.
    pub async fn stop(&self) {
        drop(self.requests.send(Request::Stop).await);
    }
}

/// Follows the archive. See [`Runner::run`].
#[derive(Debug)]
pub struct Runner {
    chain: Chain,
    follower: Follower,
    interval: Duration,
    clock: Arc<dyn Clock>,
    head: Head,
    /// When the head was first seen, and whether it replaced another then.
    head_seen: Option<(Instant, bool)>,
    loading: Option<Loading>,
    /// When to try again after a base failed to load, and why it failed.
    retry_load: Option<(Instant, String)>,
    /// Why this node can apply nothing more.
    halted: Option<String>,
    /// What is damaged in the current state, until a base replaces that.
    damage: Option<String>,
    status: watch::Sender<Status>,
    inbox: mpsc::Receiver<Request>,
    /// The request that interrupted a round.
    request: Option<Request>,
}

impl Runner {
    /// Runs until a promotion or a stop, and then releases the data directory. Dropping the future is as safe
    /// as a crash.
    ///
    /// Fails if the settings do not fit the archive. If nothing was loaded yet, it leaves no data.
    pub async fn run(mut self) -> Result<Ended, RestoreError> {
        let ended = self.follow().await;
        self.cancel_loading().await;
        self.follower.close().await;
        if self.follower.progress().is_none() && self.follower.promotion().is_none() {
            // The first error is the one to report.
            drop(self.follower.delete().await);
        }
        ended
    }

    async fn follow(&mut self) -> Result<Ended, RestoreError> {
        self.detect_damage().await;
        if self.follower.progress().is_some() && self.damage.is_none() {
            self.follower.check().await?;
        }
        loop {
            let round = self.round().await;
            let pause = match &round {
                Ok(Round::Lagging) => Duration::ZERO,
                Ok(Round::Gap(_) | Round::Stuck(_)) | Err(_) => self.interval,
                Ok(_) => self.interval / 4,
            };
            match round {
                Err(error) if self.follower.progress().is_none() && is_misconfigured(&error) => {
                    return Err(error);
                }
                round => self.report(round).await,
            }
            if self.request.is_none() {
                tokio::select! {
                    biased;
                    () = receive(&mut self.inbox, &mut self.request) => {}
                    () = follow::loaded(&mut self.loading) => {}
                    () = sleep(pause) => {}
                }
            }
            match self.request.take() {
                Some(Request::Promote(request, reply)) => match self.prepare_promotion(&request).await {
                    Ok(response) if !request.dry_run => return self.finish_promotion(response, reply).await,
                    response => drop(reply.send(response)),
                },
                Some(Request::SetKeys(keys)) => self.follower.set_encryption_keys(keys),
                Some(Request::Stop) => return Ok(Ended::Stopped),
                None => {}
            }
        }
    }

    async fn report(&mut self, round: Result<Round, RestoreError>) {
        let (state, error) = match round {
            Ok(Round::Interrupted) => return self.report_points(),
            Ok(Round::Current | Round::Lagging) => match self.obstacle().await {
                None => (StandbyState::Following, None),
                obstacle => (StandbyState::Failing, obstacle),
            },
            Ok(Round::Loading) => (StandbyState::Loading, None),
            Ok(Round::Empty) => (StandbyState::Loading, Some(Error::Empty.to_string())),
            Ok(Round::Gap(why) | Round::Stuck(why)) => (StandbyState::Failing, Some(why)),
            Err(error) => (StandbyState::Failing, Some(error.to_string())),
        };
        self.report_points();
        self.status.send_modify(|status| {
            match &error {
                Some(error) if status.last_error.as_ref() != Some(error) => {
                    tracing::warn!(state = state.as_str(), error, "the standby has a problem");
                }
                None if status.state != state => {
                    tracing::info!(state = state.as_str(), "standby state changed")
                }
                _ => {}
            }
            (status.state, status.last_error) = (state, error);
        });
    }

    fn report_points(&self) {
        self.status.send_modify(|status| {
            status.applied_point = self.follower.progress().map(|progress| progress.at);
            status.newest_point = self.newest_point();
        });
    }

    /// A base is a restorable moment too.
    fn newest_point(&self) -> Option<WallTime> {
        // The links know the time even if the point's record is lost.
        let links = self.head.links();
        let point = links.point.map(|_| links.point_time);
        let applied = self.follower.progress().map(|progress| progress.at);
        point
            .or_else(|| self.head.base().map(|(record, _)| record.time))
            .map(|time| time.max(applied.unwrap_or(time)))
    }

    /// What an operator must do although the standby keeps up.
    async fn obstacle(&mut self) -> Option<String> {
        if self.has_fenced() {
            return Some("a promotion was interrupted: repeat it".to_owned());
        }
        let checked = self.follower.check().await;
        checked
            .err()
            .map(|error| error.to_string())
            .or_else(|| Some(self.follower.key_problem()? + ", and send SIGHUP"))
    }
}

/// Resolves when a request has been put into `slot`. Cancel safe.
async fn receive(inbox: &mut mpsc::Receiver<Request>, slot: &mut Option<Request>) {
    *slot = Some(inbox.recv().await.unwrap_or(Request::Stop));
}

/// Whether waiting cannot help.
fn is_misconfigured(error: &RestoreError) -> bool {
    let cause = match error {
        RestoreError::Node(error) => return matches!(error, OfflineError::Rejected(_)),
        RestoreError::Archive(Error::Incomplete { cause, .. }) => cause,
        RestoreError::Archive(error) => error,
    };
    matches!(
        cause,
        Error::Settings(_)
            | Error::WrongKey { .. }
            | Error::KeyNeeded { .. }
            | Error::NotEncrypted { .. }
            | Error::TooNew { .. }
    )
}

fn refusal(class: ErrorClass, code: &'static str, message: impl Into<String>) -> RequestError {
    RequestError {
        class,
        code,
        message: message.into(),
    }
}
