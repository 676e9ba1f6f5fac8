//! Finds a group's leader and sends it a request. The request is retried only while it cannot have taken
//! effect.

use std::fmt;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{Either, FutureExt};
use laneway_core::ids::PartitionId;
use laneway_raft::{Group, Leadership, PeerCallError, node_number};
use laneway_replica::caller::{WhoseOutcome, outcome_unknown};
use tokio::sync::watch;
use tokio::time::Instant;

use super::call::{Call, TypedCall};
use super::fanout::Outbox;
use super::retry::should_give_up;
use super::{AtLeader, GroupVerb, Route, RouteError, Router, Target, wire};
use crate::api::{ErrorClass, ErrorCode, RequestError};

/// The pause before a retry, unless leadership changes sooner.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// How long to wait for the old leader's response after a new leader appears. The old one may have committed
/// the request.
const OLD_LEADER_GRACE: Duration = Duration::from_millis(200);

/// A forwarded request waits this long before it also watches for another leader.
const WATCH_AFTER: Duration = Duration::from_millis(50);

/// How often a waiting request checks that its leader is still alive and has a quorum.
const LIVENESS_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// What this node knows about a Raft group and its leader.
struct GroupView<'a> {
    leadership: watch::Receiver<Leadership>,
    /// The leader that peers report. The catalog needs no hint, because every node has a replica of it.
    hint: Option<&'a watch::Sender<Leadership>>,
    serving: bool,
    /// Names the group in errors.
    whose: &'a dyn WhoseOutcome,
    /// The local replica, if there is one.
    group: Option<Group>,
    /// Why the local replica stopped, if it did.
    stopped: Option<String>,
    quorum_lost_after: Duration,
}

impl GroupView<'_> {
    fn current_leadership(&self) -> Leadership {
        let local = *self.leadership.borrow();
        self.hint
            .map_or(local, |hint| super::hints::newest(local, *hint.borrow()))
    }

    /// Whether the local leader has lost its quorum, so that a proposal could wait for ever. A lone voter is
    /// its own quorum.
    fn quorum_is_lost(&self) -> bool {
        let is_lost = |group: &Group| group.has_lost_quorum(self.quorum_lost_after);
        self.group.as_ref().is_some_and(is_lost)
    }

    /// Whether the leader has stopped replicating to this node, and does not claim the group in its pings.
    fn leader_is_lost(&self) -> bool {
        let is_lost = |group: &Group| group.has_lost_leader(self.quorum_lost_after * 2);
        self.hint.is_none_or(|hint| hint.borrow().leader.is_none())
            && self.group.as_ref().is_some_and(is_lost)
    }
}

/// The group's name in messages for users.
pub(crate) fn group_name(group: PartitionId) -> String {
    if group == PartitionId::CATALOG {
        group.to_string()
    } else {
        format!("partition {group}")
    }
}

impl Router {
    fn view(&self, group: PartitionId) -> Option<GroupView<'_>> {
        if group == PartitionId::CATALOG {
            let catalog = &self.replicas.catalog;
            return Some(GroupView {
                leadership: catalog.leadership.subscribe(),
                hint: None,
                serving: catalog.serving.load(Ordering::Acquire),
                whose: &**catalog,
                group: catalog.group(),
                quorum_lost_after: self.quorum_lost_after,
                stopped: catalog.stopped(),
            });
        }
        let partition = self.replicas.handle(group)?;
        Some(GroupView {
            leadership: partition.leadership.subscribe(),
            hint: Some(&partition.remote.leadership),
            serving: partition.serving.load(Ordering::Acquire),
            whose: &**partition,
            group: partition.group(),
            quorum_lost_after: self.quorum_lost_after,
            stopped: partition.stopped(),
        })
    }

    /// Whether the group has a leader, as far as this node knows.
    pub(crate) fn knows_leader(&self, group: PartitionId) -> bool {
        self.leader_of(group).is_some()
    }

    pub(crate) fn leader_of(&self, group: PartitionId) -> Option<u16> {
        // A survey calls this for every partition, so it builds no view.
        let known = if group == PartitionId::CATALOG {
            *self.replicas.catalog.leadership.borrow()
        } else {
            let partition = self.replicas.handle(group)?;
            let local = *partition.leadership.borrow();
            super::hints::newest(local, *partition.remote.leadership.borrow())
        };
        known.leader.map(node_number)
    }

    /// Sends a read to `peer`, once. Returns `None` if the peer does not lead the group or the call fails.
    pub(crate) async fn ask_peer<H, R: AtLeader<H> + GroupVerb>(
        &self,
        peer: u16,
        group: PartitionId,
        request: R,
        within: Duration,
    ) -> Option<R::Answer> {
        const { assert!(R::REPEATABLE, "its outcome would be lost") };
        self.debug_assert_level(R::NUMBER, R::LEVEL);
        let peers = self.peers.as_ref()?;
        let answer = peers
            .call(peer, within, wire::encode_request(group, request))
            .await;
        wire::decode_answer::<R, H>(answer.ok()?).ok()?.ok()
    }

    /// Why the group cannot serve requests now, in words for users. `None` if it can.
    pub(crate) fn why_unavailable(&self, group: PartitionId) -> Option<String> {
        let view = self.view(group)?;
        let name = fmt::from_fn(|f| f.write_str(&group_name(group)));
        if let Some(why) = &view.stopped {
            return Some(format!("{name} is stopped: {why}"));
        }
        let known = view.current_leadership();
        let Some(leader) = known.leader else {
            if let Some(why) = self.apart() {
                return Some(format!("{name} is not served here: {why}"));
            }
            let us = self.local.identity();
            let is_member = view.group.as_ref().is_some_and(|group| {
                let members = group.members();
                members.voters.contains(&us.raft_id()) || members.learners.contains(&us.raft_id())
            });
            return Some(if is_member || self.layout().is_some() {
                let refused = self.refusals().map(|refused| format!("; {refused}"));
                format!("{name} has no leader{}", refused.unwrap_or_default())
            } else {
                format!(
                    "{name} has no replica here yet: a former member rejoins automatically; otherwise run laneway ctl cluster add-node {}",
                    us.node
                )
            });
        };
        if known.is_self {
            return if !view.serving {
                Some(format!("{name} has a new leader that is not ready yet"))
            } else if view.quorum_is_lost() {
                Some(format!(
                    "{name} has no quorum: too few of its nodes can be reached"
                ))
            } else {
                None
            };
        }
        let leader = node_number(leader);
        if self.raft_id_of(leader).is_none() {
            return Some(format!("{name} is led by node {leader}, which cannot be reached"));
        }
        if !self.liveness.answers(leader) {
            return Some(format!("{name} is led by node {leader}, which does not respond"));
        }
        view.leader_is_lost()
            .then(|| format!("{name} has no leader: node {leader} has stopped sending heartbeats"))
    }

    /// Sends `request` to the leader of a Raft group, whichever slots the group has. While there is no
    /// leader, it retries for `leader_wait_ms`, which is longer than an election.
    ///
    /// Errors: those of the request; `Unavailable` with `no_leader` if no leader accepted it, so nothing was
    /// done; `OutcomeUnknown` if a leader received a write and did not respond. Cancel safety: dropping the
    /// future does not withdraw the request.
    pub(crate) async fn at_group<R: AtLeader + GroupVerb>(
        &self,
        group: PartitionId,
        request: R,
    ) -> Result<R::Answer, RequestError> {
        self.at_group_by(self.leader_deadline(), group, request).await
    }

    /// Like [`Self::at_group`], but waits for a leader until `leader_by`, so that several steps can share one
    /// deadline. It makes one attempt even if that time has passed.
    pub(crate) async fn at_group_by<R: AtLeader + GroupVerb>(
        &self,
        leader_by: Instant,
        group: PartitionId,
        request: R,
    ) -> Result<R::Answer, RequestError> {
        self.call(&*self.replicas, leader_by, Target::Group(group), request)
            .await
            .map_err(RouteError::into_error)
    }

    /// Like [`Self::at_group_by`], for a request that runs against `host` instead of the replicas.
    pub(crate) async fn at_group_with<H: Sync, R: AtLeader<H> + GroupVerb>(
        &self,
        host: &H,
        leader_by: Instant,
        group: PartitionId,
        request: R,
    ) -> Result<R::Answer, RequestError> {
        self.call(host, leader_by, Target::Group(group), request)
            .await
            .map_err(RouteError::into_error)
    }

    /// Sends `request` to the leader of the route's partition, for the slots that the route's table gave it.
    ///
    /// Errors: `Outdated` if the partition was split since, so nothing was done. Otherwise as
    /// [`Self::at_group`].
    pub(crate) async fn at_route<R: AtLeader>(
        &self,
        route: Route,
        request: R,
    ) -> Result<R::Answer, RouteError> {
        self.call(
            &*self.replicas,
            self.leader_deadline(),
            Target::Route(route),
            request,
        )
        .await
    }

    /// Like [`Self::at_route`], but waits for a leader until `leader_by`.
    pub(crate) async fn at_route_by<R: AtLeader>(
        &self,
        leader_by: Instant,
        route: Route,
        request: R,
    ) -> Result<R::Answer, RouteError> {
        self.call(&*self.replicas, leader_by, Target::Route(route), request)
            .await
    }

    /// Like [`Self::at_route_by`], for a request that runs against `host` instead of the replicas.
    pub(crate) async fn at_route_with<H: Sync, R: AtLeader<H>>(
        &self,
        host: &H,
        leader_by: Instant,
        route: Route,
        request: R,
    ) -> Result<R::Answer, RouteError> {
        self.call(host, leader_by, Target::Route(route), request).await
    }

    /// [`Self::at_route_with`] or [`Self::at_group_with`], whichever `target` calls for.
    pub(crate) async fn at_target<H: Sync, R: AtLeader<H> + GroupVerb>(
        &self,
        host: &H,
        leader_by: Instant,
        target: Target,
        request: R,
    ) -> Result<R::Answer, RouteError> {
        self.call(host, leader_by, target, request).await
    }

    /// The time until which a request that starts now waits for a leader.
    pub(crate) fn leader_deadline(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.replicas.limits.leader_wait_ms)
    }

    async fn call<H: Sync, R: AtLeader<H>>(
        &self,
        host: &H,
        leader_by: Instant,
        target: Target,
        request: R,
    ) -> Result<R::Answer, RouteError> {
        let mut call = TypedCall::new(self, host, request);
        self.send(leader_by, target, &mut call).await?;
        Ok(call.take_answer())
    }

    /// Attempts `call` until a leader accepts it or `leader_by` has passed.
    pub(super) async fn send(
        &self,
        leader_by: Instant,
        target: Target,
        call: &mut dyn Call,
    ) -> Result<(), RouteError> {
        let outcome = self.attempt_until(leader_by, target, call).await;
        outcome.map_err(|error| RouteError::new(target.version(), error))
    }

    async fn attempt_until(
        &self,
        leader_by: Instant,
        target: Target,
        call: &mut dyn Call,
    ) -> Result<(), RequestError> {
        let group = target.partition();
        let Some(mut view) = self.view(group) else {
            return Err(RequestError::of(
                ErrorClass::Internal,
                ErrorCode::Internal,
                format!("internal error: there is no partition {group}"),
            ));
        };
        loop {
            view.leadership.mark_unchanged();
            let known = view.current_leadership();
            // Checked even if a leader is known: a node that was removed from the cluster remembers a stale
            // one.
            if let Some(refusal) = self.outsider_refusal() {
                return Err(refusal);
            }
            let outcome = match known.leader {
                Some(_) if known.is_self && view.quorum_is_lost() => Err(view.whose.not_taken_up()),
                Some(_) if known.is_self => self.run_locally(target, call, &view).await,
                Some(leader) => self.forward(node_number(leader), target, call, &mut view).await,
                None => Err(view.whose.not_taken_up()),
            };
            match outcome {
                Err(error) if error.is_no_leader() => {
                    self.refresh_hint(group);
                    if should_give_up(leader_by) || view.stopped.is_some() {
                        return Err(self.with_reason(group, error));
                    }
                }
                outcome => return outcome,
            }
            // Retry even without a change: the node that rejected the request may be about to learn that it
            // leads.
            let _ = tokio::time::timeout(RETRY_PAUSE, view.leadership.changed()).await;
        }
    }

    /// Adds to a `no_leader` error why the group is unavailable, if that is known.
    fn with_reason(&self, group: PartitionId, error: RequestError) -> RequestError {
        match self.why_unavailable(group) {
            Some(reason) if error.is_no_leader() => {
                let message = format!("nothing was done: {reason}; retry after a moment");
                RequestError { message, ..error }
            }
            _ => error,
        }
    }

    /// Runs the call on this node's leader, and gives up if that loses its quorum.
    async fn run_locally(
        &self,
        target: Target,
        call: &mut dyn Call,
        view: &GroupView<'_>,
    ) -> Result<(), RequestError> {
        let writes = call.writes();
        let is_repeatable = call.is_repeatable();
        let group = target.partition();
        let body = call.body(group);
        let running = self.replicas.fenced(group, target.version(), writes, || body);
        let quorum_is_lost = async {
            loop {
                tokio::time::sleep(LIVENESS_CHECK_INTERVAL).await;
                if view.quorum_is_lost() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            answer = running => answer,
            () = quorum_is_lost => {
                Err(no_response(is_repeatable, "too few nodes can be reached to commit it", view.whose))
            }
        }
    }

    /// Sends the call to the leader on `node`, and gives up if that node is replaced as leader or stops
    /// responding.
    async fn forward(
        &self,
        node: u16,
        target: Target,
        call: &mut dyn Call,
        view: &mut GroupView<'_>,
    ) -> Result<(), RequestError> {
        let is_repeatable = call.is_repeatable();
        // A call to a silent node would have an unknown outcome, and could run after its caller has left.
        let Some(peers) = self
            .peers
            .as_ref()
            .filter(|_| !self.liveness.has_gone_silent(node))
        else {
            return Err(view.whose.not_taken_up());
        };
        let limits = &self.replicas.limits;
        let outcome_wait_ms = if is_repeatable { 0 } else { limits.outcome_wait_ms };
        let within = Duration::from_millis(limits.leader_wait_ms + outcome_wait_ms);
        let request = call.encode(target, self.feature_level());
        let outbox = if is_repeatable {
            Outbox::for_read(&request)
        } else {
            None
        };
        let mut sent = pin!(match outbox {
            Some(outbox) => Either::Left(outbox.call(peers, node, within, request).boxed()),
            None => Either::Right(peers.call(node, within, request)),
        });
        let term = view.current_leadership().term;
        // Nearly all responses come before it is worth watching the leader.
        let response = match tokio::time::timeout(WATCH_AFTER, &mut sent).await {
            Ok(response) => response,
            Err(_) => tokio::select! {
                biased;
                response = sent => response,
                why = Box::pin(self.leader_lost(node, term, view)) => {
                    return Err(no_response(is_repeatable, why, view.whose));
                }
            },
        };
        match response {
            Ok(answer) => call.decode(answer).unwrap_or_else(|error| {
                tracing::error!(node, %error, "a peer's response is malformed");
                Err(no_response(
                    is_repeatable,
                    "the leader's response is malformed",
                    view.whose,
                ))
            }),
            Err(PeerCallError::NotConnected { .. } | PeerCallError::Refused { .. }) => {
                Err(view.whose.not_taken_up())
            }
            Err(error @ PeerCallError::NoAnswer { .. }) => {
                let why = format!("it was sent to the leader, but {error}");
                Err(no_response(is_repeatable, &why, view.whose))
            }
        }
    }

    /// Resolves, with the reason, once no response can be expected from `node`, which led in `term`.
    async fn leader_lost(&self, node: u16, term: u64, view: &mut GroupView<'_>) -> &'static str {
        let is_another = |known: &Leadership| {
            known.term >= term && known.leader.is_some_and(|leader| node_number(leader) != node)
        };
        let another_leads = async {
            let hinted = async {
                match view.hint {
                    Some(hint) => drop(
                        hint.subscribe()
                            .wait_for(|hint| hint.term > term && is_another(hint))
                            .await,
                    ),
                    None => std::future::pending().await,
                }
            };
            // The senders outlive this node.
            tokio::select! {
                biased;
                _ = view.leadership.wait_for(is_another) => {}
                () = hinted => {}
            }
            tokio::time::sleep(OLD_LEADER_GRACE).await;
        };
        let silent = async {
            // A node that has only just connected has not responded to a ping yet.
            tokio::time::sleep(LIVENESS_CHECK_INTERVAL * 5).await;
            while self.liveness.answers(node) {
                tokio::time::sleep(LIVENESS_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = silent => "it was sent to the leader, whose node has stopped responding",
            () = another_leads => "it was sent to the leader; another node leads by now and no response came",
        }
    }
}

/// The error for a request that got no response. A repeatable one gets `no_leader`, so it is retried.
fn no_response(is_repeatable: bool, why: &str, whose: &dyn WhoseOutcome) -> RequestError {
    if is_repeatable {
        whose.not_taken_up()
    } else {
        outcome_unknown(why, whose)
    }
}
