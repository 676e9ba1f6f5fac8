//! Answers kept for clients that ask again: by request id, and by the exact ack that ended a lease.

use std::borrow::Cow;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::PartitionMachine;
use super::index::request_hash;
use crate::command::{Ack, RequestKey};
use crate::ids::{LaneId, LeaseId};
use crate::reply::{Outcome, Refusal, Reply};
use crate::rows::{RequestRow, RowKey, SettledRow};

/// A request id that comes back with other content.
const REUSED: Reply = Reply::Refused(Refusal::RequestIdReused);

/// What a repeated ack must match.
#[derive(Clone, Copy, PartialEq, Eq)]
struct AckKey {
    lease: LeaseId,
    lane: LaneId,
    items_hash: u128,
}

impl AckKey {
    fn of_row(row: &SettledRow) -> Self {
        Self {
            lease: row.lease,
            lane: row.lane,
            items_hash: row.items_hash,
        }
    }

    /// For the index, which is smaller with hashes than with whole keys.
    fn short_hash(&self) -> u64 {
        xxh3_64_with_seed(&self.lease.0.to_le_bytes(), self.lane.0)
    }
}

impl PartitionMachine {
    /// Like [`Self::kept_answer`], but leaves nothing unpacked in memory.
    pub fn kept_reply(&self, request: &RequestKey) -> Option<Reply> {
        let (_, row) = self.find_request(request)?;
        Some(if row.request.content == request.content {
            row.into_owned().reply
        } else {
            REUSED
        })
    }

    /// The kept answer of a request: its reply, or `Refused(RequestIdReused)` if its content was another.
    pub fn kept_answer(&self, request: &RequestKey) -> Option<&Reply> {
        let (number, _) = self.find_request(request)?;
        let row = self.tables.requests.get_ref(number)?;
        Some(if row.request.content == request.content {
            &row.reply
        } else {
            &REUSED
        })
    }

    fn find_request(&self, request: &RequestKey) -> Option<(u64, Cow<'_, RequestRow>)> {
        let hash = request_hash(request);
        let mut same_hash = self.index.requests.range((hash, 0)..=(hash, u64::MAX));
        same_hash.find_map(|&(_, number)| {
            let row = self.tables.requests.get(number).expect("an indexed row exists");
            (row.request.id == request.id && row.request.part == request.part).then_some((number, row))
        })
    }

    /// Answers from what was kept, or runs the command and keeps its answer. A refusal changed nothing and is
    /// not kept: a repeat is judged anew, and may succeed.
    pub(super) fn answered(
        &mut self,
        request: Option<&RequestKey>,
        run: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let Some(request) = request.filter(|request| request.keeps_answer()) else {
            return run(self);
        };
        if let Some(reply) = self.kept_reply(request) {
            return Outcome::reply(reply);
        }
        let outcome = run(self);
        if !matches!(outcome.reply, Reply::Refused(_)) {
            self.keep_answer(request, &outcome.reply);
        }
        outcome
    }

    pub(super) fn keep_answer(&mut self, request: &RequestKey, reply: &Reply) {
        let number = self.next_kept();
        let row = RequestRow {
            request: request.clone(),
            kept: self.now(),
            reply: reply.clone(),
        };
        self.touch(RowKey::Request(number));
        self.index.requests.insert((request_hash(request), number));
        self.tables.requests.insert(number, row);
        if self.tables.requests.len() > self.kept_answers_max() {
            self.drop_oldest_request();
        }
    }

    pub(super) fn settled_answer(&self, ack: &Ack) -> Option<Reply> {
        let number = self.settled_number(&key_of(ack)?)?;
        Some(self.tables.settled.get(number)?.into_owned().reply)
    }

    fn settled_number(&self, key: &AckKey) -> Option<u64> {
        let hash = key.short_hash();
        let same_hash = self.index.settled.range((hash, 0)..=(hash, u64::MAX));
        same_hash
            .map(|(_, number)| *number)
            .find(|number| self.settled_key(*number) == *key)
    }

    fn settled_key(&self, number: u64) -> AckKey {
        AckKey::of_row(&self.tables.settled.get(number).expect("an indexed row exists"))
    }

    /// Keeps the answer of an ack that ended the lease that it named.
    pub(super) fn keep_settled(&mut self, ack: &Ack, reply: &Reply) {
        let Some(key) = key_of(ack) else { return };
        if let Some(older) = self.settled_number(&key) {
            self.drop_settled(older);
        }
        let number = self.next_kept();
        self.touch(RowKey::Settled(number));
        let row = SettledRow {
            lease: key.lease,
            lane: key.lane,
            items_hash: key.items_hash,
            kept: self.now(),
            reply: reply.clone(),
        };
        self.tables.settled.insert(number, row);
        self.index.settled.insert((key.short_hash(), number));
        if self.tables.settled.len() > self.kept_answers_max() {
            self.drop_oldest_settled();
        }
    }

    pub(super) fn drop_old_answers(&mut self) {
        let (now, kept_ms) = (self.now(), self.limits.kept_answer_ms);
        let is_old = |kept: crate::time::LeaseTime| kept.plus_ms(kept_ms) <= now;
        while self.tables.requests.first_kept().is_some_and(is_old) {
            self.drop_oldest_request();
        }
        while self.tables.settled.first_kept().is_some_and(is_old) {
            self.drop_oldest_settled();
        }
    }

    /// Fails with the number of a row that cannot exist.
    pub(super) fn index_kept(&mut self) -> Result<(), u64> {
        let next = self.tables.meta.kept_next;
        for (number, row) in self.tables.requests.rows() {
            if number >= next {
                return Err(number);
            }
            self.index.requests.insert((request_hash(&row.request), number));
        }
        for (number, row) in self.tables.settled.rows() {
            let key = AckKey::of_row(&row);
            if number >= next || self.settled_number(&key).is_some() {
                return Err(number);
            }
            self.index.settled.insert((key.short_hash(), number));
        }
        Ok(())
    }

    fn drop_oldest_request(&mut self) {
        let Some(number) = self.tables.requests.first() else {
            return;
        };
        let row = self.tables.requests.get(number).expect("the first row exists");
        self.index.requests.remove(&(request_hash(&row.request), number));
        self.remove_row(RowKey::Request(number));
    }

    fn drop_oldest_settled(&mut self) {
        if let Some(number) = self.tables.settled.first() {
            self.drop_settled(number);
        }
    }

    fn drop_settled(&mut self, number: u64) {
        let hash = self.settled_key(number).short_hash();
        self.index.settled.remove(&(hash, number));
        self.remove_row(RowKey::Settled(number));
    }

    fn next_kept(&mut self) -> u64 {
        let meta = self.meta_mut();
        let number = meta.kept_next;
        meta.kept_next += 1;
        number
    }

    fn kept_answers_max(&self) -> usize {
        usize::try_from(self.limits.kept_answers_max).unwrap_or(usize::MAX)
    }
}

fn key_of(ack: &Ack) -> Option<AckKey> {
    Some(AckKey {
        lease: ack.lease_id?,
        lane: ack.lane,
        items_hash: ack.items_hash,
    })
}
