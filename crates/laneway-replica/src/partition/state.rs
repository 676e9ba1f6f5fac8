//! The replica's part in the state store: planning transactions, keeping replaced values readable, and announcing timers.

use std::collections::VecDeque;

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::internal::state::{
    Clock, LaneWork, Rejection, StateCommand, StatePart, StateReply, Transaction, value_lane,
};
use laneway_core::reply::{Reply, StoreChange};
use laneway_core::time::WallTime;

use super::bundle::put_frames;
use super::plan::Plan;
use super::running::{Draft, Running};
use super::{Ask, BundleAsk, PartitionHandle};
use crate::clock::Clock as _;
use crate::driver::Handle;
use crate::error::RequestError;
use crate::position::At;

/// A reply names values by their location, and the leader reads them afterwards, also for a resend after a failover.
const REPLACED_VALUES_KEPT_US: u64 = 10_000_000;

/// The state store's share of a transaction in one partition.
#[derive(Debug)]
pub(crate) struct StateAsk {
    pub(super) part: StatePart,
    frames: Bytes,
}

/// Deletions of values that the payload store has not been told of, each with its monotonic time.
pub(super) type Releases = VecDeque<(u64, StoreChange)>;

impl PartitionHandle {
    /// [`Self::ask`] for a transaction that uses the state store. The operations name ranges of `frames`.
    #[doc(hidden)]
    pub async fn ask_with_state(
        &self,
        bundle: BundleAsk,
        part: StatePart,
        frames: Bytes,
    ) -> Result<At<Reply>, RequestError> {
        let bytes = bundle.bytes() + listed_bytes(&part) + frames.len();
        let request = Request {
            ask: Ask::Bundle(bundle),
            state: Some(Box::new(StateAsk { part, frames })),
        };
        self.submit(request, bytes)?.outcome(self.link.waits, self).await
    }
}

/// What the actor queues. [`Ask`] is released, so it cannot gain a variant.
#[derive(Debug)]
pub(crate) struct Request {
    pub(super) ask: Ask,
    /// Only with [`Ask::Bundle`].
    pub(super) state: Option<Box<StateAsk>>,
}

impl From<Ask> for Request {
    fn from(ask: Ask) -> Self {
        Self { ask, state: None }
    }
}

/// The estimated size of its operations in an entry.
fn listed_bytes(part: &StatePart) -> usize {
    let keys = part
        .operations
        .iter()
        .map(|operation| 64 + operation.key.as_str().len());
    keys.sum::<usize>() + 512 * part.moves.len()
}

impl Running {
    pub(super) fn plan_with_state(
        &mut self,
        ask: Ask,
        StateAsk { part, frames }: StateAsk,
        draft: &mut Draft,
    ) -> Plan {
        // The caller will wait and ask again, so the log is spared the rejection.
        if let Some(key) = self.machine.held_key(&part, draft.stamps) {
            return Plan::Answer(Ok(Reply::State(StateReply::Rejected(Rejection::Held(key)))));
        }
        let (lanes, frames) = match self.plan(ask, draft) {
            Plan::Propose(Command::BundleV2(whole)) => (LaneWork::Whole(whole), draft.put_block(&frames)),
            Plan::Propose(Command::PrepareBundleV2(mut prepare)) => {
                let mut payload = std::mem::take(&mut prepare.command.payload).into();
                let block = put_frames(&mut payload, &frames);
                prepare.command.payload = payload.freeze();
                draft.bytes += frames.len();
                (LaneWork::Prepare(prepare), block)
            }
            rejection => return rejection,
        };
        draft.bytes += listed_bytes(&part);
        let transaction = Transaction {
            lanes,
            state: part,
            frames,
        };
        Plan::Propose(Command::State(StateCommand::Transact(Box::new(transaction))))
    }

    /// Returns the change, unless it deletes a value and so must wait.
    pub(super) fn defer_release(&mut self, change: StoreChange) -> Option<StoreChange> {
        match change {
            StoreChange::HeadMoved { lane, .. } | StoreChange::Unpinned { lane, .. }
                if lane == value_lane(lane.slot()) =>
            {
                self.releases
                    .push_back((self.context.clock.monotonic_us(), change));
                None
            }
            change => Some(change),
        }
    }

    /// Tells the payload store of the deletions that have waited long enough.
    pub(super) fn release_values(&mut self) {
        let before = self
            .context
            .clock
            .monotonic_us()
            .saturating_sub(REPLACED_VALUES_KEPT_US);
        let due = self.releases.partition_point(|(at, _)| *at < before);
        for (_, change) in self.releases.drain(..due) {
            match change {
                StoreChange::HeadMoved { lane, head } => self.stores.payloads.head_moved(lane, head),
                StoreChange::Unpinned { lane, offset } => self.stores.payloads.unpinned(lane, offset),
                other => unreachable!("{other:?} is never deferred"),
            }
        }
        self.releases.shrink_to(2 * self.releases.len());
    }

    pub(super) fn publish_next_timer(&self) {
        let first = self.machine.records_by_deadline(Clock::Due).next();
        for (watch, due) in [
            (
                &self.handle.next_timer,
                first.map(|timer| WallTime(timer.id.deadline)),
            ),
            (&self.handle.next_message_due, self.machine.messages().next_due()),
        ] {
            let due = due.filter(|_| self.driver.is_serving());
            watch.send_if_modified(|known| std::mem::replace(known, due) != due);
        }
    }
}
