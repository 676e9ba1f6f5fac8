//! Listings of dead letters, beside the state of the model at the index that each was read at.

use std::collections::{BTreeMap, BTreeSet};

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::reply::DeadLetter;

use super::super::history::{DeadLetterSeen, History, Op, Outcome, Position, Reply};
use crate::model::Model;

/// The part of a listing that one partition gave.
#[derive(Debug)]
pub(super) struct Listing<'a> {
    pub(super) op: usize,
    /// The state was read when the entry with this index was the last one applied.
    pub(super) index: u64,
    pub(super) queue: &'a str,
    /// Those of all partitions.
    rows: &'a [DeadLetterSeen],
}

/// What tells one row from another; whether it is the message's own payload is compared elsewhere.
type Row = (String, String, u64, String, String, u32);

/// The parts of all listings whose answers name where they were read, by partition, in the order of their
/// indexes.
pub(super) fn listings(history: &History) -> BTreeMap<u16, Vec<Listing<'_>>> {
    let mut listings: BTreeMap<u16, Vec<Listing<'_>>> = BTreeMap::new();
    for (op, operation) in history.operations.iter().enumerate() {
        let (Op::ListDeadLetters { queue }, Outcome::Ok(Reply::DeadLetters(rows))) =
            (&operation.op, &operation.outcome)
        else {
            continue;
        };
        for position in &operation.positions {
            // A listing that meets a split starts over.
            let is_later =
                |other: &Position| other.partition == position.partition && other.index > position.index;
            if position.partition == PartitionId::CATALOG || operation.positions.iter().any(is_later) {
                continue;
            }
            listings.entry(position.partition.0).or_default().push(Listing {
                op,
                index: position.index,
                queue,
                rows,
            });
        }
    }
    for of_partition in listings.values_mut() {
        of_partition.sort_by_key(|listing| listing.index);
    }
    listings
}

impl Listing<'_> {
    /// Compares with the model's rows; `queues` are those that have the listing's name.
    pub(super) fn compare(&self, model: &Model, queues: &BTreeSet<QueueId>) -> Result<(), String> {
        let is_own = |row: &&DeadLetterSeen| {
            let ids = row.id.parse().ok().zip(row.lane_id.parse().ok());
            ids.is_some_and(|(id, lane)| model.would_hold(id, lane))
        };
        let told: BTreeSet<Row> = self.rows.iter().filter(is_own).map(row_seen).collect();
        let of_queue = model.dead_letters().filter(|row| queues.contains(&row.queue));
        let should: BTreeSet<Row> = of_queue.map(row_of).collect();
        if told == should {
            return Ok(());
        }
        let missing: Vec<&Row> = should.difference(&told).collect();
        let extra: Vec<&Row> = told.difference(&should).collect();
        Err(format!(
            "a listing of {} read at index {} lacks {missing:?} and has {extra:?}, by the model",
            self.queue, self.index
        ))
    }
}

fn row_seen(row: &DeadLetterSeen) -> Row {
    let (id, lane, group) = (row.id.clone(), row.lane_id.clone(), row.group.clone());
    (id, lane, row.offset, group, row.reason.clone(), row.retries_used)
}

fn row_of(row: &DeadLetter) -> Row {
    let (id, lane, group) = (row.id.to_string(), row.lane.to_string(), row.group.clone());
    (
        id,
        lane,
        row.offset.0,
        group,
        row.reason.clone(),
        row.retries_used,
    )
}
