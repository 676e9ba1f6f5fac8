//! Finding the leader, and trying again as long as nothing can have been done.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::ids::{PartitionId, Slot};
use laneway_raft::{Group, Leadership, PeerCallError, node_number};
use laneway_replica::caller::{WhoseOutcome, outcome_unknown};
use tokio::sync::watch;
use tokio::time::Instant;

use super::call::{Call, TypedCall};
use super::{AtLeader, Router, slots, wire};
use crate::api::{ErrorClass, ErrorCode, RequestError};

/// Pause before the leader is asked again when no change of leadership is seen.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// How long an answer may still come after another leader was seen: the old one may have committed and answered.
const OLD_LEADER_GRACE: Duration = Duration::from_millis(200);

/// A forwarded request waits this long before it also watches for another leader.
const WATCH_AFTER: Duration = Duration::from_millis(50);

/// Between two looks at whether the quorum is still there, while a request waits for it.
const QUORUM_LOOK: Duration = Duration::from_millis(200);

/// A group as one who asks its leader sees it.
struct Place<'a> {
    leadership: watch::Receiver<Leadership>,
    hint: Option<&'a watch::Sender<Leadership>>,
    serving: bool,
    whose: &'a dyn WhoseOutcome,
    group: Option<Group>,
    stopped: Option<String>,
    quorum_lost_after: Duration,
}

impl Place<'_> {
    fn seen(&self) -> Leadership {
        let local = *self.leadership.borrow();
        self.hint
            .map_or(local, |hint| super::hints::newest(local, *hint.borrow()))
    }

    /// Leads in name only: what it would propose could wait for ever. A lone voter is its own quorum.
    fn quorum_is_lost(&self) -> bool {
        self.group.as_ref().is_some_and(|group| {
            let lost = |since: Duration| since > self.quorum_lost_after;
            group.metrics().since_quorum.is_some_and(lost) && group.members().voters.len() > 1
        })
    }
}

/// The group, for people.
pub(crate) fn title(group: PartitionId) -> String {
    if group == PartitionId::CATALOG {
        group.to_string()
    } else {
        format!("partition {group}")
    }
}

impl Router {
    fn place(&self, group: PartitionId) -> Option<Place<'_>> {
        if group == PartitionId::CATALOG {
            let catalog = &self.replicas.catalog;
            return Some(Place {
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
        Some(Place {
            leadership: partition.leadership.subscribe(),
            hint: Some(&partition.remote.leadership),
            serving: partition.serving.load(Ordering::Acquire),
            whose: &**partition,
            group: partition.group(),
            quorum_lost_after: self.quorum_lost_after,
            stopped: partition.stopped(),
        })
    }

    /// Whether anybody leads the group, as far as this node knows.
    pub(crate) fn hears_of_leader(&self, group: PartitionId) -> bool {
        self.leader_of(group).is_some()
    }

    pub(crate) fn leader_of(&self, group: PartitionId) -> Option<u16> {
        self.place(group)?.seen().leader.map(node_number)
    }

    /// The answer of `peer` if it leads the group, else nothing; for questions only.
    pub(crate) async fn ask_peer<H, R: AtLeader<H>>(
        &self,
        peer: u16,
        group: PartitionId,
        question: R,
        within: Duration,
    ) -> Option<R::Answer> {
        const { assert!(!R::WRITES, "its outcome would be lost") };
        let peers = self.peers.as_ref()?;
        let answer = peers
            .call(peer, within, wire::encode_request(group, question))
            .await;
        wire::decode_answer::<R, H>(answer.ok()?).ok()?.ok()
    }

    /// What keeps requests from being served by the group now, for people.
    pub(crate) fn lack_of(&self, group: PartitionId) -> Option<String> {
        let place = self.place(group)?;
        let name = title(group);
        if let Some(why) = &place.stopped {
            return Some(format!("{name} is stopped: {why}"));
        }
        let seen = place.seen();
        let Some(leader) = seen.leader else {
            if let Some(why) = self.apart() {
                return Some(format!("{name} is not served here: {why}"));
            }
            let us = self.standing.identity();
            let is_member = place.group.as_ref().is_some_and(|group| {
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
        if seen.is_self {
            return if !place.serving {
                Some(format!("{name} has a new leader that is not ready yet"))
            } else if place.quorum_is_lost() {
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
        (!self.pulses.answers(leader))
            .then(|| format!("{name} is led by node {leader}, which does not respond"))
    }

    /// Has the leader of `group` carry out `request`. Definite refusals for want of a leader are tried again for
    /// `leader_wait_ms`, which is longer than an election.
    ///
    /// Errors: those of the request; `Unavailable` with `no_leader` when no leader took it up: nothing was done.
    /// `OutcomeUnknown` when the leader's node took it and was not heard of again. Cancel safety: dropping the future
    /// withdraws nothing.
    pub(crate) async fn at_leader<R: AtLeader>(
        &self,
        group: PartitionId,
        request: R,
    ) -> Result<R::Answer, RequestError> {
        self.at_leader_by(self.leader_deadline(), group, request).await
    }

    /// The same, for a request of several steps that share one wait: a leader is looked for until `leader_by`. It is asked
    /// once even after that.
    pub(crate) async fn at_leader_by<R: AtLeader>(
        &self,
        leader_by: Instant,
        group: PartitionId,
        request: R,
    ) -> Result<R::Answer, RequestError> {
        self.at_leader_with(&*self.replicas, leader_by, group, request)
            .await
    }

    /// The same, for a request that runs against `host` instead of the replicas.
    pub(crate) async fn at_leader_with<H: Sync, R: AtLeader<H>>(
        &self,
        host: &H,
        leader_by: Instant,
        group: PartitionId,
        request: R,
    ) -> Result<R::Answer, RequestError> {
        let mut call = TypedCall {
            replicas: &self.replicas,
            routed_by: slots::routed_by(),
            host,
            request,
            answer: None,
        };
        self.route(leader_by, group, &mut call)
            .await
            .map_err(slots::note_outdated)?;
        Ok(call.answer.expect("a successful call stores its response"))
    }

    /// [`Self::at_leader`] of the partition that owns `slot`, following the slot through splits.
    pub(crate) async fn at_slot<R: AtLeader>(
        &self,
        slot: Slot,
        request: R,
    ) -> Result<R::Answer, RequestError> {
        let replicas = &*self.replicas;
        let mut call = TypedCall {
            replicas,
            routed_by: 0,
            host: replicas,
            request,
            answer: None,
        };
        loop {
            let table = replicas.catalog.slots();
            call.routed_by = table.count();
            let Err(error) = self
                .route(self.leader_deadline(), table.owner(slot), &mut call)
                .await
            else {
                return Ok(call.answer.expect("a successful call stores its response"));
            };
            if !error.is(ErrorCode::WrongPartition) || !Box::pin(self.await_table_beyond(table.count())).await
            {
                return Err(slots::note_outdated(error));
            }
        }
    }

    /// Until when a request that starts now waits for a leader.
    pub(crate) fn leader_deadline(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.replicas.limits.leader_wait_ms)
    }

    async fn route(
        &self,
        leader_by: Instant,
        group: PartitionId,
        call: &mut dyn Call,
    ) -> Result<(), RequestError> {
        let Some(mut place) = self.place(group) else {
            return Err(RequestError::of(
                ErrorClass::Internal,
                ErrorCode::Internal,
                format!("internal error: there is no partition {group}"),
            ));
        };
        loop {
            place.leadership.mark_unchanged();
            let seen = place.seen();
            // Even with a leader in sight: one that was removed knows only who led at that time.
            if let Some(refusal) = self.outsider_refusal() {
                return Err(refusal);
            }
            let outcome = match seen.leader {
                Some(_) if seen.is_self && place.quorum_is_lost() => Err(place.whose.not_taken_up()),
                Some(_) if seen.is_self => self.here(group, call, &place).await,
                Some(leader) => self.at_peer(node_number(leader), group, call, &mut place).await,
                None => Err(place.whose.not_taken_up()),
            };
            match outcome {
                Err(error) if error.is_no_leader() => {
                    self.refresh_hint(group);
                    if Instant::now() >= leader_by || place.stopped.is_some() {
                        return Err(self.with_reason(group, error));
                    }
                }
                outcome => return outcome,
            }
            // Whichever comes first: the leader may be right but not yet know it.
            let _ = tokio::time::timeout(RETRY_PAUSE, place.leadership.changed()).await;
        }
    }

    /// The refusal of a group without a leader, with what is known of why.
    fn with_reason(&self, group: PartitionId, error: RequestError) -> RequestError {
        match self.lack_of(group) {
            Some(lack) if error.is_no_leader() => {
                let message = format!("nothing was done: {lack}; retry after a moment");
                RequestError { message, ..error }
            }
            _ => error,
        }
    }

    /// Carries it out, but does not wait for a quorum that is gone.
    async fn here(
        &self,
        group: PartitionId,
        call: &mut dyn Call,
        place: &Place<'_>,
    ) -> Result<(), RequestError> {
        let writes = call.writes();
        let running = call.run(group);
        let quorum_is_lost = async {
            loop {
                tokio::time::sleep(QUORUM_LOOK).await;
                if place.quorum_is_lost() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            answer = running => answer,
            () = quorum_is_lost => {
                Err(unheard(writes, "too few nodes can be reached to commit it", place.whose))
            }
        }
    }

    async fn at_peer(
        &self,
        node: u16,
        group: PartitionId,
        call: &mut dyn Call,
        place: &mut Place<'_>,
    ) -> Result<(), RequestError> {
        let writes = call.writes();
        let Some(peers) = &self.peers else {
            return Err(place.whose.not_taken_up());
        };
        let limits = &self.replicas.limits;
        let outcome_wait_ms = if writes { limits.outcome_wait_ms } else { 0 };
        let within = Duration::from_millis(limits.leader_wait_ms + outcome_wait_ms);
        let mut sent = pin!(peers.call(node, within, call.encode(group)));
        let term = place.seen().term;
        // Nearly all responses come before it is worth watching the leader.
        let answered = match tokio::time::timeout(WATCH_AFTER, &mut sent).await {
            Ok(answered) => answered,
            Err(_) => tokio::select! {
                biased;
                answered = sent => answered,
                why = Box::pin(self.leader_lost(node, term, place)) => return Err(unheard(writes, why, place.whose)),
            },
        };
        match answered {
            Ok(answer) => call.decode(answer).unwrap_or_else(|error| {
                tracing::error!(node, %error, "a peer's response is malformed");
                Err(unheard(writes, "the leader's response is malformed", place.whose))
            }),
            Err(PeerCallError::NotConnected { .. } | PeerCallError::Refused { .. }) => {
                Err(place.whose.not_taken_up())
            }
            Err(error @ PeerCallError::NoAnswer { .. }) => {
                let why = format!("it was sent to the leader, but {error}");
                Err(unheard(writes, &why, place.whose))
            }
        }
    }

    /// Resolves with the reason once no response is to be expected from `node`, which led in `term`.
    async fn leader_lost(&self, node: u16, term: u64, place: &mut Place<'_>) -> &'static str {
        let is_another = |seen: &Leadership| {
            seen.term >= term && seen.leader.is_some_and(|leader| node_number(leader) != node)
        };
        let another_leads = async {
            let hinted = async {
                match place.hint {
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
                _ = place.leadership.wait_for(is_another) => {}
                () = hinted => {}
            }
            tokio::time::sleep(OLD_LEADER_GRACE).await;
        };
        let silent = async {
            // It may just have come: the first answer takes a moment.
            tokio::time::sleep(QUORUM_LOOK * 5).await;
            while self.pulses.answers(node) {
                tokio::time::sleep(QUORUM_LOOK).await;
            }
        };
        tokio::select! {
            biased;
            () = silent => "it was sent to the leader, whose node has stopped responding",
            () = another_leads => "it was sent to the leader; another node leads by now and no response came",
        }
    }
}

/// What may have been done is told so; a question is simply asked again.
fn unheard(writes: bool, why: &str, whose: &dyn WhoseOutcome) -> RequestError {
    if writes {
        outcome_unknown(why, whose)
    } else {
        whose.not_taken_up()
    }
}
