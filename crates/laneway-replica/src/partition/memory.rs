//! Charges a partition to the node's memory account (`crate::memory`). It also estimates each request's
//! [`Growth`], the bytes that it would add, so that the leader can reject it before proposing it.

use std::sync::atomic::Ordering;

use laneway_core::command::{Ack, AckStatus, Command, NackContext};
use laneway_core::memory::Growth;
use laneway_core::state::MessagePart;
use laneway_raft::FeatureLevel;

use super::running::Running;
use super::state::Request;
use super::{Ask, PushAsk};

/// A lane queue's dead letter with a short error.
const DEAD_LETTER_BYTES: u64 = 768;

/// A nack that fails at most this many messages is admitted at any time, unless its queue fills the memory.
const SMALL_NACK_MESSAGES: usize = 100;

impl Running {
    pub(super) fn charge_memory(&mut self) {
        let bytes = self.machine.measure_memory();
        self.driver.charge_machine(bytes);
        let usage = &mut self.backpressure.usage;
        usage.set_kinds(self.machine.memory_by_kind());
        if usage.has_stale_owners(bytes) {
            usage.set_owners(self.machine.memory_by_owner());
        }
        let dormant = self.machine.dormant_lanes() as u64;
        self.handle.dormant_lanes.store(dormant, Ordering::Relaxed);
        let jobs = self.machine.messages().dormant_jobs() as u64;
        self.handle.dormant_jobs.store(jobs, Ordering::Relaxed);
    }

    /// What the request may add to the machine.
    pub(super) fn growth(&self, request: &Request) -> Growth {
        let machine = &self.machine;
        let of_push = |push: &PushAsk| machine.push_growth(push.queue.id, &push.lane, push.items.len());
        let state = request.state.as_ref().map(|state| &state.part);
        let of_lanes = match &request.ask {
            Ask::Push(push) => of_push(push),
            // Only timers and schedules drop duplicates, and they were admitted when they were set.
            Ask::Bundle(_) if state.is_some_and(|part| part.drops_duplicates) => Growth::None,
            Ask::Bundle(bundle) => bundle.pushes.iter().map(of_push).fold(Growth::None, Growth::and),
            Ask::Command(command, _) => match machine.growth(command) {
                // Below this level lists outlive their job in memory, so deliveries do not bound them.
                Growth::Finishing(bytes) if !self.context.level.allows(FeatureLevel::RELEASE_0_10) => {
                    Growth::Urgent(bytes)
                }
                growth => growth,
            },
            // The catalog has admitted its changes.
            Ask::Claim(_) | Ask::Changes(_) => Growth::None,
        };
        let of_state = state.map_or(Growth::None, |part| machine.state_growth(part));
        let parts = request.state.iter().flat_map(|state| &state.messages);
        let growth = parts
            .map(MessagePart::growth)
            .fold(of_lanes.and(of_state), Growth::and);
        if !request.has_acks || growth == Growth::None {
            growth
        } else if of_state.is_new() || self.messages_add_rows(request) {
            Growth::Draining(growth.bytes())
        } else {
            // Like a plain ack, it leaves only a kept reply.
            Growth::None
        }
    }

    /// What a lane queue's nacks may add. A lease takes no memory for each message, so stopping deliveries
    /// does not limit the dead letters of the batches that are already leased.
    pub(super) fn dead_letter_growth(&self, ask: &Ask) -> Growth {
        let of_nack = |ack: &Ack, context: &NackContext| {
            let failed = ack.items.iter().filter(|item| item.status >= AckStatus::Failed);
            let count = failed.count() + context.unacked.len();
            let fills_memory = || {
                self.machine
                    .lane(ack.lane)
                    .is_some_and(|lane| self.is_retry_only(lane.queue))
            };
            if count > SMALL_NACK_MESSAGES || count > 0 && fills_memory() {
                Growth::Urgent(DEAD_LETTER_BYTES * count as u64)
            } else {
                Growth::None
            }
        };
        match ask {
            Ask::Command(Command::Nack(nack) | Command::NackV2(nack), _) => of_nack(&nack.ack, &nack.context),
            Ask::Bundle(bundle) => {
                let growths = bundle.acks.iter().map(|(ack, context)| of_nack(ack, context));
                growths.fold(Growth::None, Growth::and)
            }
            _ => Growth::None,
        }
    }

    /// Whether a transaction's messages take memory while they wait.
    fn messages_add_rows(&self, request: &Request) -> bool {
        let adds_rows = |push: &PushAsk| self.machine.push_adds_rows(push.queue.id, &push.lane);
        let mut parts = request.state.iter().flat_map(|state| &state.messages);
        matches!(&request.ask, Ask::Bundle(bundle) if bundle.pushes.iter().any(adds_rows))
            || parts.any(|part| self.machine.send_adds_rows(part))
    }

    /// Proposes a tick when memory is short. Kept replies expire only when an entry is applied, so a
    /// partition that rejects every write would never free them.
    pub(super) fn expire_replies(&mut self) {
        let driver = &self.driver;
        if driver.is_serving()
            && driver.is_idle()
            && self.machine.has_kept_replies()
            && driver.fullness().is_short()
        {
            self.propose_internal(Command::Tick);
        }
    }
}
