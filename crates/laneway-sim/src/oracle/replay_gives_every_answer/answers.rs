//! What clients were answered, beside the commands at the positions that the answers name.

use laneway_core::command::{self, Command};
use laneway_core::ids::{LaneId, LeaseId, MessageId, Offset, PartitionId};
use laneway_core::journal::Applied;
use laneway_core::reply::{self, Reply as CoreReply};

use super::super::history::{
    AckItem, AckStatus, AckedItem, Op, Operation, Popped, PushItem, PushedItem, Replayed, Reply,
};
use super::super::journal::Journals;
use super::super::witness::Witness;
use super::compare;

/// A lease id of a text that is none: the machine refuses it like any that has ended.
const NO_SUCH_LEASE: LeaseId = LeaseId(u128::MAX);

/// What became of one comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    /// A command at its position gives this answer.
    Same,
    /// It rests on no command, or the journals lack an index that it names (a hole is told as such).
    NoneToCompare,
    Differs(String),
}

/// The journals, for looking answers up in.
pub(super) struct Answers<'a> {
    pub(super) journals: &'a Journals,
    pub(super) witness: &'a Witness<'a>,
}

/// A command of the kind that was asked for, at a position: whether it gives the answer, and what it gives.
type Tried<'a> = Option<Result<(), &'a Applied>>;

impl<'a> Answers<'a> {
    pub(super) fn fit(&self, operation: &Operation, reply: &Reply) -> Fit {
        let mut commands: Vec<&'a Applied> = Vec::new();
        for position in &operation.positions {
            if position.partition == PartitionId::CATALOG {
                continue;
            }
            match self.journals.record(position.partition.0, position.index) {
                Some(record) => commands.extend(&record.commands),
                None => return Fit::NoneToCompare,
            }
        }
        match (&operation.op, reply) {
            (Op::Push { queue, lane, items }, Reply::Pushed(answers)) => {
                find(&commands, operation, |applied| {
                    self.push(queue, lane, items, answers, applied)
                })
            }
            (Op::Pop { group, .. }, Reply::Popped(popped)) if !popped.messages.is_empty() => {
                pop(&commands, operation, group, popped)
            }
            (
                Op::Ack {
                    lane_id,
                    group,
                    lease_id,
                    items,
                    ..
                },
                Reply::Acked(answers),
            ) => match lane_id.parse() {
                Ok(lane) => find(&commands, operation, |applied| {
                    ack((lane, group, lease_id.as_deref()), items, answers, applied)
                }),
                Err(_) => Fit::NoneToCompare,
            },
            (Op::Seek { .. }, Reply::Sought(lanes)) => self.seek(operation, *lanes),
            (Op::Extend { lease_id, lease_ms }, Reply::Extended(renewed)) => {
                extend(&commands, operation, lease_id, *lease_ms, *renewed)
            }
            (Op::Replay { dead_letter_id }, Reply::Replayed(replayed)) => {
                find(&commands, operation, |applied| {
                    replay(dead_letter_id, replayed, applied)
                })
            }
            (Op::DeleteDeadLetter { dead_letter_id }, Reply::DeadLetterDeleted) => {
                find(&commands, operation, |applied| delete(dead_letter_id, applied))
            }
            _ => Fit::NoneToCompare,
        }
    }

    fn push(
        &self,
        queue: &str,
        lane: &str,
        items: &[PushItem],
        answers: &[PushedItem],
        applied: &'a Applied,
    ) -> Tried<'a> {
        let Command::Push(push) = &applied.command else {
            return None;
        };
        let named = self.witness.queue_names.get(&push.queue);
        if push.lane != lane || named.is_some_and(|named| *named != queue) {
            return None;
        }
        let CoreReply::Pushed(pushed) = &applied.reply else {
            return Some(Err(applied));
        };
        let same = pushed.items.len() == items.len()
            && answers.len() == items.len()
            && pushed
                .items
                .iter()
                .zip(items.iter().zip(answers))
                .all(|(told, (item, seen))| self.pushed_item(pushed.lane, *told, item, seen));
        Some(if same { Ok(()) } else { Err(applied) })
    }

    fn pushed_item(&self, lane: LaneId, told: reply::PushedItem, item: &PushItem, seen: &PushedItem) -> bool {
        let id = MessageId::new(told.wall, lane, told.offset);
        let same = told.offset.0 == seen.offset && told.duplicate == seen.duplicate;
        if !same || seen.message_id.parse() != Ok(id) {
            return false;
        }
        let place = (lane, told.offset.0);
        let Some(stored) = self.witness.stored.get(&place) else {
            return true; // in a hole
        };
        let payload = (!told.duplicate).then_some(item.payload_hash);
        let stored_same = compare(stored, place, None, &seen.transaction_id, payload).is_ok();
        let asked = item.transaction_id.as_deref().filter(|id| !id.is_empty());
        stored_same && asked.is_none_or(|id| id == seen.transaction_id)
    }
}

/// Whether any command of the right kind gives the answer.
fn find<'a>(commands: &[&'a Applied], operation: &Operation, test: impl Fn(&'a Applied) -> Tried<'a>) -> Fit {
    let mut nearest = None;
    for applied in commands {
        match test(applied) {
            Some(Ok(())) => return Fit::Same,
            Some(Err(applied)) => nearest = Some(applied),
            None => {}
        }
    }
    differs(operation, nearest)
}

pub(super) fn differs(operation: &Operation, nearest: Option<&Applied>) -> Fit {
    let places: Vec<String> = operation.positions.iter().map(|at| at.to_string()).collect();
    let places = places.join(", ");
    Fit::Differs(match nearest {
        Some(applied) => format!(
            "no command at {places} gives this answer; {:?} gave {:?}",
            applied.command, applied.reply
        ),
        None => format!("no command at {places} is what was asked for"),
    })
}

/// Each lane of the answer was claimed from its first message on. What has no room in the answer is given
/// back, so the claim may reach further.
fn pop(commands: &[&Applied], operation: &Operation, group: &str, popped: &Popped) -> Fit {
    let mut claimed = Vec::new();
    let mut nearest = None;
    for applied in commands {
        if let (Command::Claim(claim), CoreReply::Claimed(reply)) = (&applied.command, &applied.reply) {
            let under = popped.lease_id.is_empty() || popped.lease_id.parse() == Ok(claim.lease_id);
            if claim.group == group && under {
                claimed.extend(&reply.lanes);
                nearest = Some(*applied);
            }
        }
    }
    let mut messages = popped.messages.iter().peekable();
    while let Some(first) = messages.next() {
        let mut last = first;
        while let Some(next) = messages.next_if(|next| next.lane_id == first.lane_id) {
            last = next;
        }
        let same = |lane: &&&reply::ClaimedLane| {
            lane.lane.to_string() == first.lane_id
                && lane.name == first.lane
                && lane.offset_first == Offset(first.offset)
                && Offset(last.offset) < lane.batch_end
                && lane.attempt == first.attempt
        };
        if !claimed.iter().any(|lane| same(&lane)) {
            return differs(operation, nearest);
        }
    }
    Fit::Same
}

fn status_of(status: AckStatus) -> command::AckStatus {
    match status {
        AckStatus::Completed => command::AckStatus::Completed,
        AckStatus::Retry => command::AckStatus::Retry,
        AckStatus::Failed => command::AckStatus::Failed,
        AckStatus::Dlq => command::AckStatus::DeadLetter,
    }
}

fn ack<'a>(
    (lane, group, lease_id): (LaneId, &str, Option<&str>),
    items: &[AckItem],
    answers: &[AckedItem],
    applied: &'a Applied,
) -> Tried<'a> {
    let (Command::Ack(ack)
    | Command::Nack(command::Nack { ack, .. })
    | Command::NackV2(command::Nack { ack, .. })) = &applied.command
    else {
        return None;
    };
    let lease = lease_id.map(|text| text.parse().unwrap_or(NO_SUCH_LEASE));
    let same_items = ack.items.len() == items.len()
        && ack
            .items
            .iter()
            .zip(items)
            .all(|(told, item)| told.status == status_of(item.status) && told.error == item.error);
    if (ack.lane, ack.group.as_str(), ack.lease_id) != (lane, group, lease) || !same_items {
        return None;
    }
    let CoreReply::Acked(acked) = &applied.reply else {
        return Some(Err(applied));
    };
    let same = acked.items.len() == answers.len()
        && acked.items.iter().zip(answers).all(|(told, seen)| {
            let released = seen.lease_released == acked.lease_released || !seen.success;
            released && acked_item(*told, seen)
        });
    Some(if same { Ok(()) } else { Err(applied) })
}

fn acked_item(told: reply::AckedItem, seen: &AckedItem) -> bool {
    let says = |text: &str| seen.error.as_deref().is_some_and(|error| error.contains(text));
    let (success, dead_lettered, noop) = (seen.success, seen.dead_lettered, seen.noop);
    match told {
        reply::AckedItem::Done => success && !dead_lettered && !noop,
        reply::AckedItem::DeadLettered => success && dead_lettered && !noop,
        reply::AckedItem::Noop => success && !dead_lettered && noop,
        reply::AckedItem::LeaseInvalid => !success && says("lease"),
        reply::AckedItem::Unresolvable => !success && says("unresolvable"),
        reply::AckedItem::LaneUnknown => !success && says("not found"),
        reply::AckedItem::DeadLetterRejected => !success && says("rejected"),
    }
}

/// Of a lease over several partitions each renewed some; of several such commands in one entry any may be its
/// own.
fn extend(commands: &[&Applied], operation: &Operation, lease_id: &str, lease_ms: u64, renewed: u32) -> Fit {
    let mut counts: Vec<u32> = Vec::new();
    let mut nearest = None;
    for applied in commands {
        let (Command::Extend(extend), CoreReply::Extended(extended)) = (&applied.command, &applied.reply)
        else {
            continue;
        };
        if lease_id.parse() != Ok(extend.lease_id) || extend.lease_ms != lease_ms {
            continue;
        }
        nearest = Some(*applied);
        let count = extended.map_or(0, |extended| extended.renewed);
        counts.push(count);
    }
    let most: u32 = counts.iter().sum();
    let least = counts.iter().copied().min();
    match least {
        // One of them alone, or some of them together.
        Some(least) if (least..=most).contains(&renewed) => Fit::Same,
        _ => differs(operation, nearest),
    }
}

fn replay<'a>(id: &str, seen: &Replayed, applied: &'a Applied) -> Tried<'a> {
    let Command::ReplayDeadLetter(_) = &applied.command else {
        return None;
    };
    // A repeat is known by its request id and may name no row.
    let CoreReply::Replayed(told) = &applied.reply else {
        return None;
    };
    if id.parse() != Ok(told.dead_letter.id) {
        return None;
    }
    let message = MessageId::new(told.wall, told.lane, told.offset);
    let same = told.offset.0 == seen.offset
        && seen.message_id.parse() == Ok(message)
        && seen.transaction_id == format!("dlq:{id}");
    Some(if same { Ok(()) } else { Err(applied) })
}

fn delete<'a>(id: &str, applied: &'a Applied) -> Tried<'a> {
    let Command::DeleteDeadLetter(delete) = &applied.command else {
        return None;
    };
    let repeat = delete.request.is_some();
    if id.parse() != Ok(delete.id) && !repeat {
        return None;
    }
    Some(match &applied.reply {
        CoreReply::DeadLetterDeleted => Ok(()),
        _ => Err(applied),
    })
}
