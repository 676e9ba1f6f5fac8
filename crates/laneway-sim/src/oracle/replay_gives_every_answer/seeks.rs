//! What clients were told of seeks, beside the commands: one in each partition.

use std::collections::BTreeMap;

use laneway_core::command::{self, Command, Seek};
use laneway_core::reply::Reply;

use super::super::history::{Op, Operation, SeekTo};
use super::answers::{Answers, Fit, differs};

impl Answers<'_> {
    /// The lanes of all partitions together are those that the answer tells.
    pub(super) fn seek(&self, operation: &Operation, told: u32) -> Fit {
        // Of several alike in one entry any may be its own.
        let mut lanes: BTreeMap<u16, (u32, u32)> = BTreeMap::new();
        let mut nearest = None;
        for position in &operation.positions {
            let record = self.journals.record(position.partition.0, position.index);
            let commands = record.into_iter().flat_map(|record| &record.commands);
            for (at, applied) in commands.enumerate() {
                let (Command::Seek(seek) | Command::SeekV2(seek, _), Reply::Sought(count)) =
                    (&applied.command, &applied.reply)
                else {
                    continue;
                };
                if !self.is_asked_for(seek, operation) {
                    continue;
                }
                let place = (position.partition.0, position.index, at);
                if let Some(what) = self.passed_over(place, operation) {
                    return Fit::Differs(what);
                }
                nearest = Some(applied);
                let span = lanes.entry(position.partition.0).or_insert((*count, *count));
                *span = (span.0.min(*count), span.1.max(*count));
            }
        }
        let least: u32 = lanes.values().map(|span| span.0).sum();
        let most: u32 = lanes.values().map(|span| span.1).sum();
        match nearest {
            Some(_) if (least..=most).contains(&told) => Fit::Same,
            _ => differs(operation, nearest),
        }
    }

    fn is_asked_for(&self, seek: &Seek, operation: &Operation) -> bool {
        let Op::Seek {
            queue,
            group,
            lane,
            to,
        } = &operation.op
        else {
            return false;
        };
        let named = self.witness.queue_names.get(&seek.queue);
        let to_end = seek.to == command::SeekTo::Tail;
        let request = seek.request.as_ref().map(|request| &request.id);
        named.is_none_or(|named| named == queue)
            && seek.group == *group
            && seek.lane.is_some() == lane.is_some()
            && to_end == (*to == SeekTo::End)
            && request == operation.request_id.as_ref()
    }

    /// Whether a seek to a time left a message from then on behind, by the state that the command led to.
    fn passed_over(&self, place: (u16, u64, usize), operation: &Operation) -> Option<String> {
        let Op::Seek {
            to: SeekTo::Time(at), ..
        } = &operation.op
        else {
            return None;
        };
        for (lane, cursor) in self.witness.sought.get(&place)? {
            let before = cursor.0.checked_sub(1);
            let last = before.and_then(|before| self.witness.stored.get(&(*lane, before)));
            if let Some(last) = last.filter(|last| last.wall.0 >= *at) {
                return Some(format!(
                    "a seek to time {at} took a group to {cursor} of lane {lane}, past a message of time {}",
                    last.wall.0
                ));
            }
        }
        None
    }
}
