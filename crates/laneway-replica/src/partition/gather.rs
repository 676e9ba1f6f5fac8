//! Delays a leader's next entry briefly, so that more requests share its commit.
//!
//! The actor yields for as long as that brings new requests, so an idle node adds no delay. It first wakes
//! the long polls that a queued push will satisfy. Their *claims*, requests to lease messages, then join its
//! entry.

use laneway_core::command::Command;
use laneway_core::ids::QueueId;
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::{MessageCommand, Operation};

use super::ready::{group_key, messages_key};
use super::{Ask, PushAsk, Running};
use crate::ready::ReadyKey;

/// The most yields before one entry.
const ROUNDS_MAX: u32 = 3;

/// An entry with this many commands gains little from more.
const COMMANDS_ENOUGH: usize = 256;

/// After this many entries in a row with one request each, the client is taken to be alone.
const LONE_ENTRIES_MIN: u8 = 8;

/// Progress towards the next entry.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    rounds: u32,
    /// Requests that were queued at the last yield.
    seen: usize,
    /// Long polls that were woken ahead of their messages.
    woken: Vec<ReadyKey>,
    /// Entries in a row that had a single request.
    lone_entries: u8,
}

impl Gathering {
    /// Starts over, after `requests` were proposed.
    pub(super) fn restart(&mut self, requests: usize) {
        let lone_entries = if requests > 1 {
            0
        } else {
            self.lone_entries.saturating_add(1)
        };
        *self = Self {
            lone_entries,
            ..Self::default()
        };
    }

    /// Whether to propose a claim although nothing is ready yet. True once for each early wake-up.
    pub(super) fn take_woken(&mut self, key: &ReadyKey) -> bool {
        let found = self.woken.iter().position(|woken| woken == key);
        found.map(|at| self.woken.swap_remove(at)).is_some()
    }
}

fn is_claim(ask: &Ask) -> bool {
    match ask {
        Ask::Command(Command::Messages(MessageCommand::Queue { operation, .. }), _) => {
            operation.is_free_receive()
        }
        _ => matches!(ask, Ask::Claim(_)),
    }
}

impl Running {
    /// Yields and returns true if the flush should come again, behind the requests that arrived meanwhile.
    pub(super) async fn gather(&mut self) -> bool {
        let queued = self.driver.queued().len();
        if queued >= COMMANDS_ENOUGH || self.gathering.rounds >= ROUNDS_MAX {
            return false;
        }
        let claims = self
            .driver
            .queued()
            .filter(|(request, _)| is_claim(&request.ask))
            .count();
        if queued <= self.gathering.seen && claims >= self.gathering.woken.len() {
            return false;
        }
        self.wake_long_polls();
        // A yield polls the sockets. If other clients come, they queue behind a commit and end this shortcut.
        if queued == 1 && self.gathering.woken.is_empty() && self.gathering.lone_entries >= LONE_ENTRIES_MIN {
            return false;
        }
        self.gathering.seen = queued;
        self.gathering.rounds += 1;
        tokio::task::yield_now().await;
        !self.gathering.woken.is_empty() || self.driver.expects_requests()
    }

    fn wake_long_polls(&mut self) {
        let mut keys = Vec::new();
        for (request, _) in self.driver.queued().skip(self.gathering.seen) {
            match &request.ask {
                Ask::Push(push) => keys.extend(self.made_ready_by(push)),
                Ask::Command(
                    Command::Messages(MessageCommand::Queue {
                        queue,
                        operation: Operation::Send(_) | Operation::Control(ControlOp::SendKept(..)),
                        ..
                    }),
                    _,
                ) if self.may_lease_with_send(*queue) => keys.push(messages_key(*queue)),
                _ => {}
            }
        }
        let sink = &self.ready.sink;
        for key in keys {
            if sink.has_waiters(&key, 1) && !self.gathering.woken.contains(&key) {
                sink.wake_early(self.id, &key);
                self.gathering.woken.push(key);
            }
        }
    }

    /// A dispatcher grants only messages that are stored, so its lease cannot join their entry.
    pub(super) fn may_lease_with_send(&self, queue: QueueId) -> bool {
        let tables = self.machine.messages();
        !tables.is_receivable(queue) && !tables.queue(queue).is_some_and(|row| row.needs_grants())
    }

    /// The groups that have nothing to claim until `push` is applied. A wrong guess costs one empty claim.
    fn made_ready_by(&self, push: &PushAsk) -> impl Iterator<Item = ReadyKey> {
        let (machine, queue, settings) = (&self.machine, push.queue.id, &push.queue.settings);
        let is_delayed = settings.delayed_processing_seconds > 0 || settings.window_buffer_seconds > 0;
        let is_leased = move |group: &str| {
            let view = machine
                .lane_id(queue, &push.lane)
                .and_then(|lane| machine.group(lane, group));
            view.is_some_and(|view| view.lease.is_some())
        };
        machine
            .groups_of(queue)
            .filter(move |group| {
                !is_delayed && machine.ready_lanes(queue, &group.name) == 0 && !is_leased(&group.name)
            })
            .map(move |group| group_key(queue, &group.name))
    }
}
