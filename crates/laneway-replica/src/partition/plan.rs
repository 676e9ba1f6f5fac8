//! *Planning*: the leader turns a request into a command of the `draft`, the entry being built. It resolves
//! all that needs a disk or a clock, so that `apply` is deterministic. Most of this finds duplicate pushes;
//! `docs/internals/push-deduplication.md` has the cases, and defines push rows, kept answers and mixed
//! pushes.

use bytes::Bytes;
use laneway_core::command::{Block, Claim, Command, Push, PushItem, RequestKey};
use laneway_core::controls::ControlCommand;
use laneway_core::ids::{LaneId, LeaseId, Offset};
use laneway_core::parking::{Intervention, LaneAction};
use laneway_core::reply::{Claimed, Refusal, Reply};
use laneway_core::settings::QueueRow;
use laneway_core::time::WallTime;
use laneway_storage::codec;
use laneway_storage::dedup::{DedupBound, DedupKey};

use super::ask::ANSWER_IS_KEPT;
use super::overlay::LaneKey;
use super::ready::group_key;
use super::running::{Draft, Running};
use super::{Ask, ClaimAsk, PushAsk, PushAskItem};
use crate::caller::outcome_unknown;
use crate::error::{ErrorClass, ErrorCode, RequestError};

/// A claim with `leaves_others` takes one in this many ready lanes.
const READY_LANES_PER_CLAIMED: usize = 8;

/// The result of planning: a command for the log, or an immediate reply.
#[expect(
    clippy::large_enum_variant,
    reason = "moved once; a box would be an allocation per command"
)]
pub(super) enum Plan {
    Propose(Command),
    Answer(Result<Reply, RequestError>),
}

impl Running {
    pub(super) fn plan(&mut self, ask: Ask, draft: &mut Draft) -> Plan {
        if let Some(rejection) = self.reject_while_draining(&ask) {
            return rejection;
        }
        match ask {
            Ask::Push(push) => self.plan_push(push, draft),
            Ask::Claim(claim) => self.plan_claim(&claim, draft),
            Ask::Command(Command::Messages(command), blob) => self.plan_messages(command, &blob, draft),
            Ask::Command(command, blob) => self.plan_command(command, &blob, draft),
            Ask::Bundle(part) => self.plan_part(part, draft),
            Ask::Changes(_) => unreachable!("changes are drafted as a whole"),
        }
    }

    fn plan_command(&mut self, mut command: Command, blob: &Bytes, draft: &mut Draft) -> Plan {
        if let Some(request) = command.request() {
            self.overlay.add_request(request);
        }
        match &mut command {
            Command::ReplayDeadLetter(replay) | Command::ReplayToGroup(replay) => {
                replay.block = draft.put_block(blob);
                let dead = self.machine.dead_letter(replay.id);
                if let Some(lane) = dead.and_then(|dead| self.machine.lane(dead.lane)) {
                    // The replay appends to the lane, unless an earlier command removes the dead letter.
                    self.overlay.set_tail((lane.queue, lane.name.into()), None);
                }
            }
            Command::State(command) if !blob.is_empty() => {
                let start = draft.put_block(blob).at;
                for block in command.pack_blocks_mut() {
                    block.at += start;
                }
            }
            Command::FinishBundle(finish) if self.must_wait(finish) => {
                return Plan::Answer(Ok(Reply::Refused(Refusal::BundlePending)));
            }
            Command::FinishBundle(finish) => self.plan_finish(finish, draft),
            Command::Controls(ControlCommand::Intervene(Intervention {
                action: LaneAction::Resume(Some(payload)),
                ..
            })) => draft.bytes += payload.len(),
            _ => {}
        }
        Plan::Propose(command)
    }

    fn plan_push(&mut self, push: PushAsk, draft: &mut Draft) -> Plan {
        if let Some(bound) = self.stores.dedup.full() {
            return Plan::Answer(Err(dedup_full(bound)));
        }
        let queue = push.queue.id;
        if self.lacks_encryption(&push.queue) {
            return Plan::Answer(Ok(Reply::Refused(Refusal::PlanOutdated)));
        }
        let rider = self.piggybacked_row(&push.queue);
        let key = push.key();
        let mut command = Push {
            request: push.request,
            queue,
            lane: push.lane.to_string(),
            rider,
            items: Vec::new(),
            block: Block::default(),
        };
        let client_key = command
            .request
            .as_ref()
            .filter(|request| !request.is_of_gateway());
        if self.has_kept_answer(client_key) {
            // The machine will reply with the kept answer, so the command needs no items.
            return Plan::Propose(Command::Push(command));
        }
        let window = dedup_window(self.machine.queue(queue), &push.queue);
        let not_before = if client_key.is_some() {
            // A client may reuse an id once its push row has expired.
            window_start(draft.stamps.wall, self.limits.push_row_seconds())
        } else {
            // A gateway's key is unique, so a row of any age counts. Wall time may have jumped.
            WallTime(0)
        };
        let push_row = key.map_or(Ok(Lookup::New), |key| self.look_up(key, not_before));
        let planned = match push_row {
            Ok(Lookup::Stored(ANSWER_IS_KEPT, _)) => {
                let kept = command.request.clone().map(RequestKey::with_answer_kept);
                if self.has_kept_answer(kept.as_ref()) {
                    command.request = kept;
                    return Plan::Propose(Command::Push(command));
                }
                self.plan_expired_retry(&push.items, window, draft)
            }
            Ok(Lookup::Stored(first, wall)) => Ok(Some(stored_before(&push.items, first, wall))),
            Ok(Lookup::Pending) => Ok(None),
            Ok(Lookup::New) if self.is_retry_too_late(push.first_sent, draft) => {
                return Plan::Answer(Err(outcome_unknown(
                    "the retry arrived too late to tell whether the push is already stored",
                    &*self.handle,
                )));
            }
            Ok(Lookup::New) => self.plan_items(&push.items, window, draft),
            Err(error) => Err(error),
        };
        match planned {
            Ok(Some(items)) => command.items = items,
            Ok(None) => return Plan::Answer(Ok(Reply::Refused(Refusal::BundlePending))),
            Err(error) => return Plan::Answer(Err(error)),
        }
        if key.is_some() && is_mixed(&command.items) {
            command.request = command.request.map(|request| request.with_answer_kept());
        }
        let is_kept = command.request.as_ref().is_some_and(RequestKey::keeps_answer);
        let lane = (queue, push.lane);
        let key = key.map(|key| (key, is_mixed(&command.items)));
        self.record_in_overlay(lane, key, &push.items, &command.items, window, draft);
        command.block = draft.put_block(&stored_frames(&push.block, &push.items, &command.items));
        if let Some(request) = command.request.as_ref().filter(|_| is_kept) {
            self.overlay.add_request(request);
        }
        Plan::Propose(Command::Push(command))
    }

    /// Whether a gateway's retry is so late that the first attempt's push row may have expired. It allows the
    /// gateway's clock to be off by half of a row's lifetime.
    fn is_retry_too_late(&self, first_sent: Option<WallTime>, draft: &Draft) -> bool {
        let kept_us = self.limits.push_row_seconds().saturating_mul(1_000_000);
        first_sent.is_some_and(|sent| draft.stamps.wall.0.saturating_sub(sent.0) > kept_us / 2)
    }

    /// Plans the retry of a mixed push whose kept answer has expired. Fails unless all items are duplicates.
    fn plan_expired_retry(
        &self,
        asked: &[PushAskItem],
        window_seconds: u64,
        draft: &Draft,
    ) -> Result<Option<Vec<PushItem>>, RequestError> {
        let planned = self.plan_items(asked, window_seconds, draft)?;
        let is_new = |item: &PushItem| matches!(item, PushItem::Store);
        if planned.as_ref().is_some_and(|items| items.iter().any(is_new)) {
            let why = "the push is stored, but its per-message results have expired";
            return Err(outcome_unknown(why, &*self.handle));
        }
        Ok(planned)
    }

    /// Whether the gateway left payloads unencrypted because its copy of the queue's settings is outdated.
    pub(super) fn lacks_encryption(&self, queue: &QueueRow) -> bool {
        let known = self.machine.queue(queue.id);
        !queue.settings.encryption_enabled && known.is_some_and(|row| row.settings.encryption_enabled)
    }

    /// The queue's row to send along in the command, if this partition lacks that version of it.
    pub(super) fn piggybacked_row(&self, queue: &QueueRow) -> Option<QueueRow> {
        let known = self.machine.queue(queue.id);
        let is_known = known.is_some_and(|row| row.version >= queue.version);
        (!is_known).then(|| queue.clone())
    }

    fn has_kept_answer(&self, request: Option<&RequestKey>) -> bool {
        request.is_some_and(|key| self.machine.kept_reply(key).is_some() || self.overlay.in_flight(key))
    }

    /// Decides for each item whether it is a duplicate. `None` if that depends on an unfinished transaction
    /// or an unknown offset. It leaves the overlay alone, because the push may still be rejected.
    pub(super) fn plan_items(
        &self,
        asked: &[PushAskItem],
        window_seconds: u64,
        draft: &Draft,
    ) -> Result<Option<Vec<PushItem>>, RequestError> {
        let not_before = window_start(draft.stamps.wall, window_seconds);
        let mut items = Vec::with_capacity(asked.len());
        for item in asked {
            items.push(match (item.same_as, item.key) {
                (Some(earlier), _) => PushItem::DuplicateOfItem(earlier),
                (None, Some(key)) if window_seconds > 0 => match self.look_up(key, not_before)? {
                    Lookup::Stored(offset, wall) => PushItem::DuplicateOf { offset, wall },
                    Lookup::Pending => return Ok(None),
                    Lookup::New => PushItem::Store,
                },
                (None, _) => PushItem::Store,
            });
        }
        Ok(Some(items))
    }

    /// Records a push's predicted offsets for later commands. `push` is its key and whether it is mixed.
    fn record_in_overlay(
        &mut self,
        lane: LaneKey,
        push: Option<(DedupKey, bool)>,
        asked: &[PushAskItem],
        items: &[PushItem],
        window_seconds: u64,
        draft: &Draft,
    ) {
        let mut tail = match self.overlay.tail(&lane) {
            Some(planned) => planned,
            None => Some(self.machine.next_offset(lane.0, &lane.1).0),
        };
        let first = tail.map(|tail| (Offset(tail), draft.stamps.wall));
        let stored = asked
            .iter()
            .zip(items)
            .filter(|(_, item)| matches!(item, PushItem::Store));
        let mut any = false;
        for (asked, _) in stored {
            any = true;
            if let Some(key) = asked.key.filter(|_| window_seconds > 0) {
                let place = tail.map(|tail| (Offset(tail), draft.stamps.wall));
                self.overlay.add_key(key, place);
            }
            tail = tail.map(|tail| tail + 1);
        }
        if any {
            self.overlay.set_tail(lane, tail);
            if let Some((push, is_kept)) = push {
                let first = if is_kept {
                    Some((ANSWER_IS_KEPT, draft.stamps.wall))
                } else {
                    first
                };
                self.overlay.add_key(push, first);
            }
        }
    }

    fn look_up(&self, key: DedupKey, not_before: WallTime) -> Result<Lookup, RequestError> {
        debug_assert!(
            !self.overlay.is_in_earlier_entry(key),
            "no plan may depend on an entry in flight"
        );
        match self.overlay.stored(key) {
            Some(Some((offset, wall))) => return Ok(Lookup::Stored(offset, wall)),
            Some(None) => return Ok(Lookup::Pending),
            None if self.machine.is_reserved(key.0) => return Ok(Lookup::Pending),
            None => {}
        }
        let stored = self.read_dedup_row(key, not_before)?;
        Ok(stored.map_or(Lookup::New, |(offset, wall)| Lookup::Stored(offset, wall)))
    }

    /// Looks a key up in the dedup store, which covers only applied entries.
    pub(super) fn read_dedup_row(
        &self,
        key: DedupKey,
        not_before: WallTime,
    ) -> Result<Option<(Offset, WallTime)>, RequestError> {
        self.stores.dedup.get(key, not_before).map_err(|error| {
            tracing::error!(partition = %self.id, %error, "dedup rows are not readable");
            RequestError::of(
                ErrorClass::Internal,
                ErrorCode::Internal,
                "transaction ids on disk cannot be read, so nothing was pushed; see the node's log for the corruption",
            )
        })
    }

    /// An empty claim is not proposed: idle polling writes nothing to the log.
    fn plan_claim(&mut self, ask: &ClaimAsk, draft: &Draft) -> Plan {
        let empty = |refusal: Option<Refusal>| {
            let nothing = Claimed {
                lease_id: LeaseId(0),
                lanes: Vec::new(),
            };
            Plan::Answer(Ok(refusal.map_or(Reply::Claimed(nothing), Reply::Refused)))
        };
        if self.machine.queue(ask.queue).is_none() {
            return empty(Some(Refusal::QueueGone));
        }
        if !self.machine.has_group(ask.queue, &ask.group) {
            return empty(Some(Refusal::GroupUnknown));
        }
        let mut lane: Option<LaneId> = match &ask.lane {
            None => None,
            Some(name) => match self.machine.lane_id(ask.queue, name) {
                Some(lane) => Some(lane),
                None => return empty(None),
            },
        };
        let allowance = self.allowance(ask.queue);
        if allowance == 0 {
            lane = self.choose_retry_lane(ask, lane);
            if lane.is_none() {
                return empty(None);
            }
        }
        let follows_push = lane.is_none() && self.gathering.take_woken(&group_key(ask.queue, &ask.group));
        if !follows_push
            && !self.machine.claimable(ask.queue, &ask.group, lane, draft.stamps)
            && !self.frees_lane(draft, ask.queue, &ask.group)
        {
            return empty(None);
        }
        let share = if ask.leaves_others {
            self.machine.ready_lanes(ask.queue, &ask.group) / READY_LANES_PER_CLAIMED
        } else {
            usize::MAX
        };
        let mut claim = Claim {
            lease_id: ask.lease_id,
            queue: ask.queue,
            group: ask.group.to_string(),
            lane,
            lanes_max: u16::try_from(share).map_or(ask.lanes_max, |share| share.clamp(1, ask.lanes_max)),
            messages_max: ask.messages_max,
            lease_ms: ask.lease_ms,
            // The gateway acks after reading the payloads. An ack here would lose an unreadable batch.
            auto_ack: false,
        };
        if allowance > 0 && self.is_retry_only(ask.queue) {
            self.limit_to_probes(&mut claim);
        }
        Plan::Propose(Command::Claim(claim))
    }
}

/// Rebuilds the items of an unmixed push whose messages were stored from `first` on.
fn stored_before(asked: &[PushAskItem], first: Offset, wall: WallTime) -> Vec<PushItem> {
    let mut next = first;
    let items = asked.iter().map(|item| match item.same_as {
        Some(earlier) => PushItem::DuplicateOfItem(earlier),
        None => {
            let offset = next;
            next = next.plus(1);
            PushItem::StoredBefore { offset, wall }
        }
    });
    items.collect()
}

/// Whether the push stores some items while others duplicate earlier messages.
pub(super) fn is_mixed(items: &[PushItem]) -> bool {
    let any = |wanted: fn(&PushItem) -> bool| items.iter().any(wanted);
    any(|item| matches!(item, PushItem::DuplicateOf { .. })) && any(|item| matches!(item, PushItem::Store))
}

/// The result of looking up a dedup key.
enum Lookup {
    New,
    Stored(Offset, WallTime),
    /// A transaction or an unapplied entry may store it, at an unknown offset.
    Pending,
}

/// The error for a push while the dedup store is full.
pub(super) fn dedup_full(bound: DedupBound) -> RequestError {
    let then = match bound {
        DedupBound::Bytes => "shorten dedupWindowSeconds of busy queues or raise dedup_bytes_max",
        DedupBound::RowsInMemory => {
            "a checkpoint is overdue: look for a slow or full disk, or raise dedup_rows_in_memory_max"
        }
    };
    let message = format!(
        "the partition's deduplication store is full; retry after a moment, and if this persists, {then}"
    );
    RequestError::of(ErrorClass::Overloaded, ErrorCode::LimitReached, message)
}

/// The start of the dedup window that ends at `wall`.
pub(super) fn window_start(wall: WallTime, window_seconds: u64) -> WallTime {
    WallTime(wall.0.saturating_sub(window_seconds.saturating_mul(1_000_000)))
}

/// The dedup window in seconds that will apply to the push: that of the newer queue row.
pub(super) fn dedup_window(known: Option<&QueueRow>, row: &QueueRow) -> u64 {
    match known {
        Some(known) if known.version >= row.version => known.settings.dedup_window_seconds,
        _ => row.settings.dedup_window_seconds,
    }
}

/// The frames of the items that are stored.
pub(super) fn stored_frames(block: &Bytes, asked: &[PushAskItem], items: &[PushItem]) -> Bytes {
    if items.iter().all(|item| matches!(item, PushItem::Store)) {
        return block.clone();
    }
    let is_compressed = codec::is_compressed(block);
    let block = &codec::decompress_block(block).expect("the frames of a push are checked");
    let mut frames = laneway_storage::Buffer::with_capacity(block.len());
    let mut at = 0;
    for (asked, item) in asked.iter().zip(items) {
        let end = at + asked.frame_bytes as usize;
        if matches!(item, PushItem::Store) {
            frames.extend(&block[at..end]);
        }
        at = end;
    }
    let compressed = is_compressed.then(|| codec::compress_block(frames.as_ref()));
    compressed.flatten().unwrap_or_else(|| frames.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_names_the_bound_that_was_met() {
        let check = |bound, named: &str, other: &str| {
            let refused = dedup_full(bound);
            assert_eq!(refused.code, "limit_reached");
            assert!(refused.message.contains(named), "{refused}");
            assert!(!refused.message.contains(other), "{refused}");
        };
        check(
            DedupBound::Bytes,
            "raise dedup_bytes_max",
            "dedup_rows_in_memory_max",
        );
        check(
            DedupBound::RowsInMemory,
            "raise dedup_rows_in_memory_max",
            "dedup_bytes_max",
        );
    }
}
