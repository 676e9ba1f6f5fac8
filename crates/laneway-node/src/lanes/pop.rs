//! Pop: rotate over the partitions, park when nothing is there.

mod deliver;
mod settle;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, try_join_all};
use laneway_core::catalog::Discovery;
use laneway_core::ids::{CatalogVersion, LeaseId, PartitionId, QueueId, Slot};
use laneway_core::settings::{GroupStart, QueueRow};
use laneway_core::time::WallTime;
use laneway_replica::clock::Clock;
use laneway_replica::partition::ClaimAsk;
use laneway_replica::position::note;
use tokio::time::Instant;

use super::Lanes;
use super::plain::Claimable;
use crate::api::{
    Conflation, ErrorClass, ErrorCode, POP_LANES_MAX, PopLanes, PopRequest, PopSource, QUEUE_MODE_GROUP,
    RequestError,
};
use crate::lanes::PopReply;
use crate::waiting::{Hint, Parked};

pub(crate) use deliver::Claim;
#[cfg(test)]
pub(crate) use deliver::Delivered;
pub(super) use deliver::to_message;

/// Queues on which a pop over many registers its group at one time: the catalog takes them in together.
const REGISTERED_AT_ONCE_MAX: usize = 256;

/// Lease of an auto-ack pop while it reads and settles. As long as its lanes stay blocked when this process dies in between;
/// one that takes longer settles nothing and gives back what it claimed.
const AUTO_ACK_LEASE_MS: u64 = 5_000;

/// Before a waiting pop looks again at what a leader knew better.
const OUTDATED_PAUSE: Duration = Duration::from_millis(20);

/// A queue that a pop may take from.
struct PopQueue {
    row: Arc<QueueRow>,
    /// The pop's group gets only the newest message of each lane, by the catalog of this version.
    conflates: Option<CatalogVersion>,
}

/// When a pop began, and what the catalog here knew then.
#[derive(Clone, Copy)]
struct Began {
    at: WallTime,
    version: CatalogVersion,
}

/// What one look at the partitions found.
enum Found {
    Messages(PopReply),
    /// Nothing; with the trouble that some partition met.
    Nothing(Option<RequestError>),
}

impl Found {
    fn is_outdated(&self) -> bool {
        matches!(self, Self::Nothing(Some(error)) if is_outdated(error))
    }
}

impl Lanes {
    /// Claims deliverable messages, waiting for some if asked to.
    pub(crate) async fn pop(&self, request: PopRequest) -> Result<PopReply, RequestError> {
        self.pop_until(request, Box::pin(std::future::pending())).await
    }

    /// `Node::pop` that no longer waits once `stop_waiting` resolves: the answer is then empty. It ends the wait only; what
    /// is being claimed or settled at that time is finished and answered, as nobody else could give those messages.
    pub(crate) async fn pop_until(
        &self,
        request: PopRequest,
        stop_waiting: BoxFuture<'static, ()>,
    ) -> Result<PopReply, RequestError> {
        let (group, auto_ack) = (Arc::clone(&request.group), request.auto_ack);
        let mut reply = self.claim(request, stop_waiting).await?;
        self.open_lanes(&mut reply)?;
        if auto_ack {
            self.settle(&group, reply).await
        } else {
            Ok(reply)
        }
    }

    /// Decrypts what is sealed. Lanes that cannot be read stay under their lease, so that the next pops get others; it is an error when
    /// there are none here.
    fn open_lanes(&self, reply: &mut PopReply) -> Result<(), RequestError> {
        let mut unreadable = None;
        let guards = &mut reply.guards;
        reply.lanes.retain_mut(|lane| {
            let Err(error) = self.keyring.open_in_order(&mut lane.messages) else {
                return true;
            };
            unreadable = Some(error);
            guards.iter_mut().for_each(|guard| guard.keep_lane(lane.lane));
            false
        });
        match unreadable {
            Some(error) if reply.lanes.is_empty() => Err(error),
            _ => Ok(()),
        }
    }

    /// Claims and reads.
    async fn claim(
        &self,
        mut request: PopRequest,
        stop_waiting: impl Future<Output = ()>,
    ) -> Result<PopReply, RequestError> {
        self.check_pop_names(&request)?;
        if &*request.group == QUEUE_MODE_GROUP {
            request.start = GroupStart::Beginning;
        }
        request.batch = request.batch.clamp(1, self.replicas.limits.pop_messages_max);
        let deadline = request.wait.map(|wait| Instant::now() + wait);
        let patience = Patience::new(
            deadline,
            Duration::from_millis(self.replicas.limits.leader_wait_ms),
        );
        let began = self.began();
        let (mut queues, found) = self.first_look(&request, began, patience).await?;
        let mut trouble = match found {
            Found::Messages(reply) => return Ok(reply),
            Found::Nothing(trouble) => trouble,
        };
        let Some(deadline) = deadline else {
            return self.nothing(trouble, &queues, &request, patience).await;
        };
        let _slot = self.waiters.parking_slot()?;
        let mut stop_waiting = pin!(stop_waiting);
        loop {
            let parked = self.park(&request, &queues);
            let mut hinted = None;
            let is_behind = loop {
                let look = Look {
                    hinted,
                    until: Some(deadline),
                    ..Look::new(patience)
                };
                let found = self.look_everywhere(&request, &queues, look).await?;
                if found.is_outdated() && Instant::now() < deadline {
                    tokio::time::sleep(OUTDATED_PAUSE).await;
                    break true;
                }
                match found {
                    Found::Messages(reply) => return Ok(reply),
                    Found::Nothing(now) => trouble = now,
                }
                if hinted.take().is_some() && parked.hint_used() {
                    continue;
                }
                let hint = tokio::select! {
                    biased;
                    () = &mut stop_waiting => return Ok(empty(&request, &queues)),
                    hint = tokio::time::timeout_at(deadline, parked.hint()) => hint.ok(),
                };
                // There may be hints all the time.
                let Some(hint) = hint.filter(|_| Instant::now() < deadline) else {
                    return self.ran_out(trouble, &queues, &request, patience).await;
                };
                match hint {
                    Hint::Lane { partition, .. } => hinted = Some(partition),
                    // What is pushed to a new queue of that name is waited for as well.
                    Hint::QueueGone => break true,
                    Hint::LookAgain => break false,
                }
            };
            let earlier = queues.first().map(|queue| queue.row.id);
            let anew = async {
                if is_behind {
                    self.router.catalog_up_to_date().await?;
                }
                self.pop_queues(&request, began, earlier, patience).await
            };
            match tokio::time::timeout_at(deadline, anew).await {
                Ok(anew) => queues = anew?,
                Err(_) => return self.ran_out(trouble, &queues, &request, patience).await,
            }
        }
    }

    fn began(&self) -> Began {
        let catalog = self.replicas.catalog.machine();
        Began {
            // The catalog here may be behind, and the clock behind the catalog's.
            at: WallTime(self.replicas.clock.wall_us()).max(catalog.stamps().wall),
            version: catalog.version(),
        }
    }

    /// Parks a pop, which is to look again at once if there is another set of queues or its group is gone already: who was not parked
    /// was not told.
    fn park(&self, request: &PopRequest, queues: &[PopQueue]) -> Parked {
        let keys = queues
            .iter()
            .map(|queue| (queue.row.id, Arc::clone(&request.group)))
            .collect();
        let discovery = matches!(request.source, PopSource::Discovery { .. });
        let lane = pinned(&request.source).cloned();
        let parked = self.waiters.parking.park(keys, lane, discovery);
        let catalog = self.replicas.catalog.machine();
        let there = |row: &QueueRow| catalog.group(row.id, &request.group).map(|_| row.id);
        let known = queues.iter().map(|queue| Some(queue.row.id));
        let is_current = match &request.source {
            PopSource::Queue(queue) | PopSource::Lane(queue, _) => known.eq(catalog.queue(queue).map(there)),
            PopSource::Discovery { namespace, task } => {
                let by = discovery_of(namespace, task);
                known.eq(catalog.queues().filter(|row| by.finds(row)).map(there))
            }
        };
        drop(catalog);
        if !is_current {
            parked.look_again();
        }
        parked
    }

    /// Looks once, and again when a leader knew better what there is.
    async fn first_look(
        &self,
        request: &PopRequest,
        began: Began,
        patience: Patience,
    ) -> Result<(Vec<PopQueue>, Found), RequestError> {
        let look = Look::new(patience);
        let mut queues = self.pop_queues(request, began, None, patience).await?;
        let mut found = self.look_everywhere(request, &queues, look).await?;
        if found.is_outdated() {
            self.router.catalog_up_to_date().await?;
            let earlier = queues.first().map(|queue| queue.row.id);
            queues = self.pop_queues(request, began, earlier, patience).await?;
            found = self.look_everywhere(request, &queues, look).await?;
        }
        Ok((queues, found))
    }

    fn check_pop_names(&self, request: &PopRequest) -> Result<(), RequestError> {
        match &request.source {
            PopSource::Queue(queue) => self.check_names(queue, &[&request.group]),
            PopSource::Lane(queue, lane) => self.check_names(queue, &[&request.group, lane]),
            PopSource::Discovery { .. } => self.check_names("", &[&request.group]),
        }
    }

    /// The queues that the pop may take from, with its group registered everywhere. `earlier` is the queue for which it waited.
    async fn pop_queues(
        &self,
        request: &PopRequest,
        began: Began,
        earlier: Option<QueueId>,
        patience: Patience,
    ) -> Result<Vec<PopQueue>, RequestError> {
        let names = match &request.source {
            PopSource::Queue(queue) | PopSource::Lane(queue, _) => vec![Arc::clone(queue)],
            PopSource::Discovery { namespace, task } => {
                let leader_by = patience.leader_by(Instant::now());
                self.discovered(discovery_of(namespace, task), &request.group, leader_by)
                    .await?
            }
        };
        let start = |row: Option<&QueueRow>| self.group_start(row, request, began, earlier);
        let mut queues = Vec::with_capacity(names.len());
        let conflates = request.conflation == Some(true);
        for some in names.chunks(REGISTERED_AT_ONCE_MAX) {
            let leader_by = patience.leader_by(Instant::now());
            let registered = some
                .iter()
                .map(|name| self.group_for_pop(name, &request.group, start, conflates, leader_by));
            for registered in join_all(registered).await {
                let (row, conflates) = registered?;
                queues.push(PopQueue {
                    row: Arc::new(row),
                    conflates,
                });
            }
        }
        Ok(queues)
    }

    /// Where the pop's group is to start on a queue on which it is not registered: where it says, but nothing is missed of what was pushed
    /// since the pop began to a queue that is new, or since the group was deleted there.
    fn group_start(
        &self,
        row: Option<&QueueRow>,
        request: &PopRequest,
        began: Began,
        earlier: Option<QueueId>,
    ) -> GroupStart {
        if request.start != GroupStart::Registration {
            return request.start;
        }
        let catalog = &self.replicas.catalog;
        let gone = row.and_then(|row| catalog.group_gone_since(began.version, row.id, &request.group));
        if let Some(gone) = gone {
            // A deletion from before the pop may have reached this node only now.
            return GroupStart::At(gone.max(began.at));
        }
        let is_newborn = match &request.source {
            PopSource::Queue(_) | PopSource::Lane(..) => {
                earlier.is_some() && row.map(|row| row.id) != earlier
            }
            PopSource::Discovery { .. } => row.is_some_and(|row| row.created > began.at),
        };
        if is_newborn {
            GroupStart::Beginning
        } else {
            GroupStart::Registration
        }
    }

    /// One round over queues and partitions, or only the hinted partition.
    async fn look_everywhere(
        &self,
        request: &PopRequest,
        queues: &[PopQueue],
        look: Look,
    ) -> Result<Found, RequestError> {
        let (mut trouble, mut damage) = (None, None);
        let start = rand::random_range(0..queues.len().max(1));
        // Not by the same count: one of four queues would always be looked for in the same one of four partitions first.
        let first = rand::random_range(0..self.replicas.partitions.len());
        for at in 0..queues.len() {
            if look.until.is_some_and(|until| Instant::now() >= until) {
                break;
            }
            let queue = &queues[(start + at) % queues.len()];
            let mut gathered = empty(request, std::slice::from_ref(queue));
            let mut room = Room::new(request, queue);
            for partition in self.candidates(&queue.row, request, first, look.hinted) {
                // One wait for a leader is enough for a pop that other partitions can still answer.
                if trouble.is_some() && self.router.lack_of(partition).is_some() {
                    continue;
                }
                match self.claim_from(partition, queue, request, &room, look).await {
                    Ok(Some(reply)) => room.take(reply, &mut gathered),
                    Ok(None) => {}
                    Err(error) if matches!(error.class, ErrorClass::Unavailable) => trouble = Some(error),
                    // A leader that fell silent, maybe with a claim that nobody will hear of: its lease ends, and until then others
                    // may have something. An auto-ack pop has settled nothing yet.
                    Err(error) if matches!(error.class, ErrorClass::OutcomeUnknown) => trouble = Some(error),
                    // Damage in one lane: what others hold can still be had.
                    Err(error) if matches!(error.class, ErrorClass::Internal) => damage = Some(error),
                    // What is claimed already is worth more than the trouble, which the next pop meets again.
                    Err(_) if !gathered.lanes.is_empty() => break,
                    Err(error) => return Err(error),
                }
                if !room.is_left(self.replicas.limits.pop_bytes_max) {
                    break;
                }
            }
            if !gathered.lanes.is_empty() {
                return Ok(Found::Messages(gathered));
            }
        }
        damage.map_or(Ok(Found::Nothing(trouble)), Err)
    }

    fn candidates(
        &self,
        row: &QueueRow,
        request: &PopRequest,
        first: usize,
        hinted: Option<PartitionId>,
    ) -> Vec<PartitionId> {
        if let Some(lane) = pinned(&request.source) {
            return vec![self.router.partition_of_slot(Slot::of(row.id, lane))];
        }
        if let Some(partition) = hinted {
            return vec![partition];
        }
        let partitions = &self.replicas.partitions;
        (0..partitions.len())
            .map(|at| partitions[(first + at) % partitions.len()].id)
            .collect()
    }

    async fn claim_from(
        &self,
        partition: PartitionId,
        queue: &PopQueue,
        request: &PopRequest,
        room: &Room,
        look: Look,
    ) -> Result<Option<PopReply>, RequestError> {
        let PopQueue { row, conflates } = queue;
        let (lanes_max, messages_max) = if conflates.is_some() {
            // One message of each lane, whatever stands before it.
            let lanes = u16::try_from(room.messages).unwrap_or(u16::MAX);
            (lanes.min(room.lanes), u32::MAX)
        } else {
            (room.lanes, room.messages)
        };
        let own_lease = || {
            let now = WallTime(self.replicas.clock.wall_us());
            LeaseId::new(now, partition, rand::random())
        };
        let ask = ClaimAsk {
            lease_id: room.lease_id.unwrap_or_else(own_lease),
            queue: row.id,
            group: Arc::clone(&request.group),
            lane: pinned(&request.source).cloned(),
            lanes_max,
            leaves_others: room.leaves_others,
            messages_max,
            lease_ms: if request.auto_ack {
                Some(AUTO_ACK_LEASE_MS)
            } else {
                request.lease_ms
            },
        };
        let claim = Claim {
            ask,
            queue_name: row.name.as_str().into(),
            bytes_max: self.replicas.limits.pop_bytes_max.saturating_sub(room.bytes),
            will_be_acked: !request.auto_ack,
            newest_only: *conflates,
            confirmed: look.confirmed,
        };
        self.claim_at_leader(partition, claim, look.patience.leader_by(Instant::now()))
            .await
    }

    /// The end of a wait. A leader that could not be asked before may have come back, with nothing to wake anybody for.
    async fn ran_out(
        &self,
        mut trouble: Option<RequestError>,
        queues: &[PopQueue],
        request: &PopRequest,
        patience: Patience,
    ) -> Result<PopReply, RequestError> {
        if trouble.is_some() {
            match self.look_everywhere(request, queues, Look::new(patience)).await? {
                Found::Messages(reply) => return Ok(reply),
                Found::Nothing(now) => trouble = now,
            }
        }
        self.nothing(trouble, queues, request, patience).await
    }

    /// "Nothing" is said only on the word of a quorum that was given after the request came: a leader that was replaced
    /// without knowing it finds nothing, too.
    async fn nothing(
        &self,
        trouble: Option<RequestError>,
        queues: &[PopQueue],
        request: &PopRequest,
        patience: Patience,
    ) -> Result<PopReply, RequestError> {
        // In a queue that is gone there is nothing.
        let is_trouble = |error: &RequestError| !error.is(ErrorCode::QueueDeleted);
        if let Some(error) = trouble.filter(is_trouble) {
            return Err(error);
        }
        let claimable = Claimable {
            queues: queues.iter().map(|queue| queue.row.id).collect(),
            group: Arc::clone(&request.group),
            lane: pinned(&request.source).cloned(),
        };
        let partitions: Vec<PartitionId> = match (pinned(&request.source), queues.first()) {
            (Some(lane), Some(queue)) => vec![self.router.partition_of_slot(Slot::of(queue.row.id, lane))],
            _ => self
                .replicas
                .partitions
                .iter()
                .map(|partition| partition.id)
                .collect(),
        };
        let leader_by = patience.leader_by(Instant::now());
        let asked = partitions
            .into_iter()
            .map(|partition| self.router.at_leader_by(leader_by, partition, claimable.clone()));
        let seen = try_join_all(asked).await?;
        if seen.iter().any(|claimable| claimable.answer) {
            let look = Look {
                confirmed: true,
                ..Look::new(patience)
            };
            match self.look_everywhere(request, queues, look).await? {
                Found::Messages(reply) => return Ok(reply),
                Found::Nothing(Some(trouble)) if is_trouble(&trouble) => return Err(trouble),
                Found::Nothing(_) => {}
            }
        }
        for claimable in seen {
            note(claimable.position);
        }
        Ok(empty(request, queues))
    }
}

/// How long the steps of one pop wait for leaders: each for `leader_wait_ms`, all together for that beyond the pop's own wait.
#[derive(Clone, Copy, Debug)]
struct Patience {
    each: Duration,
    end: Instant,
}

impl Patience {
    /// Of a pop that waits for messages until `deadline`, if at all.
    fn new(deadline: Option<Instant>, each: Duration) -> Self {
        let end = deadline.unwrap_or_else(Instant::now) + each;
        Self { each, end }
    }

    /// Until when a step that begins `now` looks for a leader.
    fn leader_by(self, now: Instant) -> Instant {
        self.end.min(now + self.each)
    }
}

/// How the partitions are looked at.
#[derive(Clone, Copy)]
struct Look {
    /// Only this one.
    hinted: Option<PartitionId>,
    /// Each leader asks a quorum first, so that what it does not find was not there.
    confirmed: bool,
    /// No further queue is looked at from then on.
    until: Option<Instant>,
    patience: Patience,
}

impl Look {
    fn new(patience: Patience) -> Self {
        Self {
            hinted: None,
            confirmed: false,
            until: None,
            patience,
        }
    }
}

/// What one answer may still take. With several lanes it may gather from several partitions, all under one lease id.
struct Room {
    /// Of claims in several partitions; each has its own when there is none.
    lease_id: Option<LeaseId>,
    lanes: u16,
    /// One partition's share of its ready lanes is all.
    leaves_others: bool,
    messages: u32,
    bytes: u64,
}

impl Room {
    fn new(request: &PopRequest, queue: &PopQueue) -> Self {
        let lanes = match request.lanes {
            _ if pinned(&request.source).is_some() => 1,
            PopLanes::UpTo(lanes) => lanes.clamp(1, POP_LANES_MAX),
            PopLanes::One if queue.conflates.is_none() => 1,
            PopLanes::One | PopLanes::Share => POP_LANES_MAX,
        };
        let leaves_others = request.lanes == PopLanes::Share && queue.conflates.is_none() && lanes > 1;
        // Such an id names no partition: whoever is asked about it asks them all.
        let shared = || LeaseId::new(queue.row.created, PartitionId::CATALOG, rand::random());
        Self {
            lease_id: (lanes > 1 && !leaves_others).then(shared),
            lanes,
            leaves_others,
            messages: request.batch,
            bytes: 0,
        }
    }

    fn take(&mut self, reply: PopReply, gathered: &mut PopReply) {
        for lane in &reply.lanes {
            self.lanes = self.lanes.saturating_sub(1);
            let messages = u32::try_from(lane.messages.len()).unwrap_or(u32::MAX);
            self.messages = self.messages.saturating_sub(messages);
            self.bytes += lane
                .messages
                .iter()
                .map(|message| message.payload.len() as u64)
                .sum::<u64>();
        }
        if self.leaves_others {
            self.lanes = 0;
        }
        gathered.lease_id = gathered.lease_id.or(reply.lease_id);
        gathered.lanes.extend(reply.lanes);
        gathered.guards.extend(reply.guards);
    }

    fn is_left(&self, bytes_max: u64) -> bool {
        self.lanes > 0 && self.messages > 0 && self.bytes < bytes_max
    }
}

/// Nothing of any of `queues`.
fn empty(request: &PopRequest, queues: &[PopQueue]) -> PopReply {
    let asked = request.conflation;
    let conflation = Conflation {
        applied: queues.iter().any(|queue| queue.conflates.is_some())
            || (queues.is_empty() && asked == Some(true)),
        conflict: queues
            .iter()
            .any(|queue| asked.is_some_and(|asked| asked != queue.conflates.is_some())),
    };
    PopReply {
        lease_id: None,
        lanes: Vec::new(),
        conflation,
        guards: Vec::new(),
    }
}

/// Whether what is known here of a queue or its groups is older than what a leader knows.
fn is_outdated(error: &RequestError) -> bool {
    error.is(ErrorCode::Retry) || error.is(ErrorCode::QueueDeleted)
}

fn discovery_of<'a>(namespace: &'a Option<Arc<str>>, task: &'a Option<Arc<str>>) -> Discovery<'a> {
    Discovery {
        namespace: namespace.as_deref(),
        task: task.as_deref(),
    }
}

fn pinned(source: &PopSource) -> Option<&Arc<str>> {
    match source {
        PopSource::Lane(_, lane) => Some(lane),
        PopSource::Queue(_) | PopSource::Discovery { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_of_a_pop_share_one_wait_for_leaders() {
        let second = Duration::from_secs(1);
        let began = Instant::now();
        let at_once = Patience {
            each: 3 * second,
            end: began + 3 * second,
        };
        assert_eq!(at_once.leader_by(began), began + 3 * second);
        assert_eq!(at_once.leader_by(began + 2 * second), began + 3 * second);
        let waits = Patience {
            each: 3 * second,
            end: began + 8 * second,
        };
        assert_eq!(waits.leader_by(began), began + 3 * second);
        assert_eq!(waits.leader_by(began + 7 * second), began + 8 * second);
    }
}
