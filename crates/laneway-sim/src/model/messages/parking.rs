//! Parked FIFO groups, and an operator's actions on single messages.

use std::collections::BTreeMap;

use laneway_core::ids::{LaneId, Offset};
use laneway_core::messages::DeliveryState::{Delayed, Exhausted, Held, InFlight, Visible};
use laneway_core::messages::jobs::JobEnd;
use laneway_core::messages::{Position, Queue, Rejection};
use laneway_core::parking::{Correction, Intervened, MessageAction, Parked};

use super::{Message, MessageModel};

/// Messages of one group that can have been received together.
const BATCH_MAX: usize = 100;

#[derive(Clone, Debug, Default)]
pub(super) struct Stop {
    pub(super) parked: Option<Parked>,
    /// The messages that are left of those that the group had when it last resumed.
    backlog: Vec<Offset>,
    pub(super) correction: Option<Correction>,
}

impl MessageModel {
    /// Follows every command, and the passing of time.
    pub(super) fn update_parking(&mut self) {
        let mut lanes: BTreeMap<LaneId, Vec<&Message>> = BTreeMap::new();
        for message in &self.messages {
            lanes.entry(message.position.lane).or_default().push(message);
        }
        let mut old = std::mem::take(&mut self.stops);
        for (lane, messages) in lanes {
            let offsets: Vec<_> = messages.iter().map(|message| message.position.offset).collect();
            let head =
                Some(messages[0]).filter(|head| head.state == Exhausted && self.queues[&head.queue].parks());
            let mut stop = old.remove(&lane).unwrap_or_default();
            if stop
                .parked
                .take_if(|parked| head.is_none() || parked.offset != offsets[0])
                .is_some()
            {
                stop.backlog.clone_from(&offsets);
            }
            stop.parked = stop.parked.take().or_else(|| {
                head.map(|head| Parked {
                    offset: head.position.offset,
                    error: head
                        .last_error
                        .as_deref()
                        .unwrap_or("max receives exceeded")
                        .to_owned(),
                    attempts: head.receives,
                    at: self.now.wall,
                })
            });
            stop.backlog.retain(|offset| offsets.contains(offset));
            stop.correction
                .take_if(|correction| !offsets.contains(&correction.offset));
            if stop.parked.is_some() || !stop.backlog.is_empty() {
                self.stops.insert(lane, stop);
            }
        }
    }

    fn is_parked(&self, position: Position) -> bool {
        let parked = self
            .stops
            .get(&position.lane)
            .and_then(|stop| stop.parked.as_ref());
        parked.is_some_and(|parked| parked.offset == position.offset)
    }

    pub(super) fn resume_all(&mut self, queue: &Queue) {
        let positions = self.of(queue).map(|message| message.position);
        for head in positions.filter(|at| self.is_parked(*at)).collect::<Vec<_>>() {
            self.reset_receives(head);
        }
    }

    fn batch_from(&mut self, from: Position) -> impl Iterator<Item = &mut Message> {
        let messages = self.messages.iter_mut();
        let later =
            messages.filter(move |message| message.position.lane == from.lane && message.position >= from);
        later
            .take(BATCH_MAX)
            .filter(|message| message.receives > 0 || message.state == Exhausted)
    }

    pub(super) fn reset_receives(&mut self, from: Position) {
        for message in self.batch_from(from).filter(|message| message.state != Held) {
            message.last_error = None;
            (message.state, message.receives) = match message.state {
                InFlight(deadline) => (InFlight(deadline), 1),
                _ => (Visible, 0),
            };
        }
    }

    pub(super) fn intervene(
        &mut self,
        queue: &Queue,
        actions: Vec<(Position, MessageAction)>,
    ) -> Result<Vec<Intervened>, Rejection> {
        let dead_letter_queue = self.dead_letter_queue(queue);
        if actions.iter().any(|(_, action)| {
            matches!(action, MessageAction::DeadLetter { target, .. } if Some(*target) != dead_letter_queue)
        }) {
            return Err(Rejection::Outdated);
        }
        let mut results = Vec::new();
        for (position, action) in actions {
            results.push(self.intervene_at(queue, position, action));
            self.update_parking();
        }
        Ok(results)
    }

    pub(super) fn intervene_at(
        &mut self,
        queue: &Queue,
        position: Position,
        action: MessageAction,
    ) -> Intervened {
        let Some(at) = self
            .find(queue, position)
            .filter(|at| self.messages[*at].state != Held)
            .filter(|at| !self.messages[*at].is_scheduled() || action == MessageAction::Delete)
        else {
            return Intervened::HeadMoved;
        };
        let is_first = self.ahead_of(queue, &self.messages[at]).next().is_none();
        match action {
            MessageAction::Retry if self.is_parked(position) => return Intervened::Parked,
            MessageAction::Retry if matches!(self.messages[at].state, InFlight(_)) => {
                return Intervened::Leased;
            }
            MessageAction::Retry => {
                let mut result = Intervened::Unneeded;
                for message in self.batch_from(position) {
                    if matches!(message.state, Delayed(_))
                        && (queue.is_fifo() || message.position == position)
                    {
                        (message.state, result) = (Visible, Intervened::Done);
                    }
                }
                return result;
            }
            MessageAction::Resume(_) if !self.is_parked(position) => return Intervened::Unneeded,
            MessageAction::Resume(None) => {}
            MessageAction::Resume(Some(payload)) => {
                let offset = position.offset;
                self.stops.entry(position.lane).or_default().correction =
                    Some(Correction { offset, payload });
            }
            MessageAction::DeadLetter { .. } if !is_first => return Intervened::HeadMoved,
            MessageAction::DeadLetter { target, .. } => self.move_to_dead_letters(at, target, None),
            MessageAction::Delete => drop(self.take(at, JobEnd::Cancelled)),
        }
        if queue.is_fifo() && is_first {
            self.reset_receives(position);
        }
        Intervened::Done
    }
}
