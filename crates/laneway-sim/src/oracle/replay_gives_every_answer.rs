//! Invariant 6: the reference model, fed the log from its first entry on, gives every answer that the log
//! holds, and every answer that clients saw is that of a command at its position.
//!
//! Needs journals without holes from index 1 on, or from the split that created the partition. Each answer of
//! the journal is compared with the model's; each push, delivery and dead letter that clients saw with what
//! the journal stored at its offset; and, of answers with a position, pushes by lane and items, pops by group
//! and span, acks by lane, group, lease and items, seeks by group, target and lanes moved, extensions,
//! replays and deletions by their ids. A listing is compared with the model's rows at the index that it was
//! read at. What was only refused is not in the log.
//!
//! Undecided: a hole, a log that begins later, an index that a client saw and no journal has.

mod answers;
mod seeks;

use std::collections::BTreeSet;

use laneway_core::ids::{LaneId, MessageId, Offset};

use super::Violation;
use super::evidence::{Evidence, PushFate, violation};
use super::history::Outcome;
use super::table::Finding;
use super::witness::{StoredFact, Witness};

use self::answers::{Answers, Fit};

/// Answers that fit no command, told one by one; a broken log breaks each of them.
const MISFITS_MAX: usize = 1000;

pub(super) fn check(evidence: &Evidence<'_>, witness: &Witness<'_>) -> Finding {
    if evidence.history.journals.is_empty() {
        return Finding::absent("journal");
    }
    let mut finding = Finding {
        judged: witness.replayed + witness.listings,
        undecided: witness.holes.clone(),
        ..Finding::default()
    };
    let mismatches = witness.mismatches.iter();
    finding
        .violations
        .extend(mismatches.map(|what| violation(6, &[], what.clone())));
    let listings = witness.listings_wrong.iter();
    finding
        .violations
        .extend(listings.map(|(op, what)| violation(6, &[*op], what.clone())));
    // With a hole a message may be stored where nobody can tell.
    let whole = witness.holes.is_empty();
    finding.violations.extend(deliveries(evidence, witness, whole));
    finding.violations.extend(dead_letters(evidence, witness, whole));
    finding.violations.extend(refused(evidence, witness));
    finding.judged += u64::try_from(evidence.deliveries.len() + evidence.rows.len()).unwrap_or(u64::MAX);
    let answers = Answers {
        journals: &evidence.history.journals,
        witness,
    };
    for (op, operation) in evidence.operations.iter().enumerate() {
        let Outcome::Ok(reply) = &operation.outcome else {
            continue;
        };
        if operation.positions.is_empty() || finding.violations.len() > MISFITS_MAX {
            continue;
        }
        match answers.fit(operation, reply) {
            Fit::Same => finding.judged += 1,
            Fit::NoneToCompare => {}
            Fit::Differs(what) => finding.violations.push(violation(6, &[op], what)),
        }
    }
    finding
}

/// Whether a message that a client saw is the stored one; what differs, if not.
fn compare(
    stored: &StoredFact<'_>,
    place: (LaneId, u64),
    message_id: Option<&str>,
    transaction_id: &str,
    payload_hash: Option<u64>,
) -> Result<(), String> {
    let id = MessageId::new(stored.wall, place.0, Offset(place.1)).to_string();
    let named = match stored.transaction_id {
        "" => id.as_str(),
        given => given,
    };
    let same_payload = payload_hash.is_none_or(|hash| hash == stored.payload_hash);
    if named == transaction_id && same_payload && message_id.is_none_or(|seen| seen == id) {
        return Ok(());
    }
    Err(format!(
        "offset {} of lane {} is {named:?} (message {id}, payload {}) in the journal, but was seen as {transaction_id:?} \
         (message {message_id:?}, payload {payload_hash:?})",
        place.1, place.0, stored.payload_hash
    ))
}

/// Finds a message that was seen in the journal, and compares them.
fn look_up(
    witness: &Witness<'_>,
    whole: bool,
    lane_id: &str,
    offset: u64,
    compare: impl FnOnce(&StoredFact<'_>, (LaneId, u64)) -> Result<(), String>,
) -> Result<(), String> {
    let Ok(lane) = lane_id.parse::<LaneId>() else {
        return Err(format!("{lane_id:?} is no lane id"));
    };
    match witness.stored.get(&(lane, offset)) {
        Some(stored) => compare(stored, (lane, offset)),
        None if whole => Err(format!(
            "offset {offset} of lane {lane} was seen, but the journal stored nothing there"
        )),
        None => Ok(()),
    }
}

fn deliveries(evidence: &Evidence<'_>, witness: &Witness<'_>, whole: bool) -> Vec<Violation> {
    let mut violations = Vec::new();
    for fact in &evidence.deliveries {
        let seen = fact.message;
        let looked = look_up(witness, whole, &seen.lane_id, seen.offset, |stored, place| {
            let id = Some(seen.message_id.as_str());
            compare(stored, place, id, &seen.transaction_id, Some(seen.payload_hash))
        });
        if let Err(what) = looked {
            violations.push(violation(6, &[fact.op], what));
        }
    }
    violations
}

fn dead_letters(evidence: &Evidence<'_>, witness: &Witness<'_>, whole: bool) -> Vec<Violation> {
    let mut violations = Vec::new();
    for fact in &evidence.rows {
        let row = fact.row;
        let looked = look_up(witness, whole, &row.lane_id, row.offset, |stored, place| {
            compare(stored, place, None, &row.transaction_id, Some(row.payload_hash))
        });
        if let Err(what) = looked {
            violations.push(violation(6, &[fact.op], what));
        }
    }
    violations
}

/// No payload all of whose pushes were refused is in the log.
fn refused(evidence: &Evidence<'_>, witness: &Witness<'_>) -> Vec<Violation> {
    let mut refused: BTreeSet<(u64, usize)> = BTreeSet::new();
    let mut possible: BTreeSet<u64> = BTreeSet::new();
    for push in &evidence.pushes {
        if push.fate == PushFate::Refused {
            refused.insert((push.payload_hash, push.op));
        } else {
            possible.insert(push.payload_hash);
        }
    }
    refused.retain(|(payload_hash, _)| !possible.contains(payload_hash));
    if refused.is_empty() {
        return Vec::new();
    }
    let stored: BTreeSet<u64> = witness
        .stored
        .values()
        .map(|stored| stored.payload_hash)
        .collect();
    let phantoms = refused
        .into_iter()
        .filter(|(payload_hash, _)| stored.contains(payload_hash));
    let told = phantoms.map(|(payload_hash, op)| {
        let what = format!("the push of payload {payload_hash} was refused, but the log holds it");
        violation(6, &[op], what)
    });
    told.collect()
}
