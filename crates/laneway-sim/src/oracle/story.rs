//! Hand-made histories: one queue `q` (retry limit 1, dedup window 60 s), one lane `l`, one group `g` unless
//! another one is named, one node, one step after the other.

use laneway_core::ids::{LaneId, MessageId, Offset};
use laneway_core::time::WallTime;

use super::history::{
    AckItem, AckStatus, AckedItem, DeadLetterSeen, Delivery, Fault, FaultKind, History, Op, Operation,
    Outcome, Popped, PushItem, PushedItem, QueueFacts, Record, Replayed, Reply, SeekTo, read_positions,
};
use super::{RuleRow, judge};

/// Length of every lease.
pub(super) const LEASE_US: u64 = 10_000_000;

/// Every step takes so long.
const STEP_US: u64 = 1000;

pub(super) struct Story {
    history: History,
    now: u64,
    payloads: Vec<(String, u64)>,
    group: &'static str,
}

/// The invariants that the oracle finds broken, each once.
pub(super) fn numbers(story: &Story) -> Vec<u8> {
    let mut numbers: Vec<u8> = judge(&story.history)
        .violations
        .iter()
        .map(|it| it.invariant)
        .collect();
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

/// Nothing is wrong with it; what is, if something is.
pub(super) fn assert_sound(story: &Story) {
    assert_eq!(judge(&story.history).violations, Vec::new());
}

/// The row of a rule in the verdict.
pub(super) fn row(story: &Story, rule: u8) -> RuleRow {
    let rules = judge(&story.history).rules;
    rules.into_iter().find(|row| row.rule == rule).unwrap()
}

/// The broker's clock when the message at an offset was stored: one second more each time.
fn stamp_of(offset: u64) -> u64 {
    (offset + 1) * 1_000_000
}

fn message_id(offset: u64) -> String {
    MessageId::new(WallTime(stamp_of(offset)), LaneId(5), Offset(offset)).to_string()
}

impl Story {
    pub(super) fn new() -> Self {
        let queue = QueueFacts {
            name: "q".to_owned(),
            retry_limit: 1,
            keeps_dead_letters: true,
            dedup_window_seconds: 60,
        };
        let history = History {
            queues: vec![queue],
            ..History::default()
        };
        Self {
            history,
            now: 1000,
            payloads: Vec::new(),
            group: "g",
        }
    }

    fn step(&mut self, op: Op, outcome: Outcome) -> &mut Self {
        let invoked = self.now;
        self.now += STEP_US;
        let returned = self.now;
        self.now += 1;
        let operation = Operation {
            client: 0,
            op,
            request_id: None,
            transaction: None,
            node: 1,
            invoked,
            returned,
            outcome,
            positions: Vec::new(),
        };
        self.history.operations.push(operation);
        self
    }

    /// The last answer named these positions.
    pub(super) fn at(&mut self, positions: &str) -> &mut Self {
        let last = self.history.operations.last_mut().unwrap();
        last.positions = read_positions(positions).unwrap();
        self
    }

    /// The last request was sent so much earlier.
    pub(super) fn sent_earlier(&mut self, us: u64) -> &mut Self {
        self.history.operations.last_mut().unwrap().invoked -= us;
        self
    }

    /// Adds something that the harness tells.
    pub(super) fn record(&mut self, record: Record) -> &mut Self {
        self.history.add(record);
        self
    }

    /// Something is done to a node now, and is over after `length_us`.
    pub(super) fn fault(&mut self, kind: FaultKind, node: u64, length_us: u64, quorum: bool) -> &mut Self {
        let from = self.now;
        self.now += 1;
        self.fault_from_to(kind, node, from, from + length_us, quorum)
    }

    pub(super) fn fault_from_to(
        &mut self,
        kind: FaultKind,
        node: u64,
        from: u64,
        until: u64,
        quorum: bool,
    ) -> &mut Self {
        self.record(Record::Fault(Fault {
            kind,
            name: format!("{kind:?}"),
            nodes: vec![node],
            from,
            until: Some(until),
            quorum,
        }))
    }

    pub(super) fn wait(&mut self, us: u64) -> &mut Self {
        self.now += us;
        self
    }

    /// The payload of a push is known by its offset, or else by the digit in its transaction id.
    fn push_with(&mut self, transaction_id: &str, payload_hash: u64, outcome: Outcome) -> &mut Self {
        self.payloads.push((transaction_id.to_owned(), payload_hash));
        self.step(Op::push("q", "l", Some(transaction_id), payload_hash), outcome)
    }

    fn pushed(transaction_id: &str, offset: u64, duplicate: bool) -> Outcome {
        let message_id = message_id(offset);
        let transaction_id = transaction_id.to_owned();
        Outcome::Ok(Reply::Pushed(vec![PushedItem {
            offset,
            message_id,
            transaction_id,
            duplicate,
        }]))
    }

    pub(super) fn push(&mut self, transaction_id: &str, offset: u64) -> &mut Self {
        self.push_with(
            transaction_id,
            offset,
            Self::pushed(transaction_id, offset, false),
        )
    }

    pub(super) fn push_duplicate(&mut self, transaction_id: &str, offset: u64) -> &mut Self {
        let payload = 1000 + self.now;
        self.step(
            Op::push("q", "l", Some(transaction_id), payload),
            Self::pushed(transaction_id, offset, true),
        )
    }

    pub(super) fn push_unknown(&mut self, transaction_id: &str) -> &mut Self {
        let payload = transaction_id[1..].parse().unwrap();
        self.push_with(transaction_id, payload, Outcome::Unknown("reset".to_owned()))
    }

    /// Several messages at once, with an unknown outcome.
    pub(super) fn push_batch_unknown(&mut self, transaction_ids: &[&str]) -> &mut Self {
        let mut items = Vec::new();
        for id in transaction_ids {
            let payload_hash = id[1..].parse().unwrap();
            self.payloads.push(((*id).to_owned(), payload_hash));
            items.push(PushItem {
                transaction_id: Some((*id).to_owned()),
                payload_hash,
            });
        }
        let push = Op::Push {
            queue: "q".to_owned(),
            lane: "l".to_owned(),
            items,
        };
        self.step(push, Outcome::Unknown("reset".to_owned()))
    }

    pub(super) fn push_refused(&mut self, transaction_id: &str) -> &mut Self {
        let payload = transaction_id[1..].parse().unwrap();
        self.push_with(transaction_id, payload, Outcome::Refused("no_leader".to_owned()))
    }

    fn popped(&mut self, lease_id: &str, messages: Vec<(u64, String, u64)>) -> &mut Self {
        let auto_ack = lease_id.is_empty();
        let op = Op::Pop {
            queue: "q".to_owned(),
            group: self.group.to_owned(),
            lane: None,
            auto_ack,
            lease_ms: LEASE_US / 1000,
        };
        let delivery = |(offset, transaction_id, payload_hash)| Delivery {
            lane: "l".to_owned(),
            lane_id: "5".to_owned(),
            offset,
            message_id: message_id(offset),
            transaction_id,
            payload_hash,
            attempt: 1,
        };
        let messages = messages.into_iter().map(delivery).collect();
        self.step(
            op,
            Outcome::Ok(Reply::Popped(Popped {
                lease_id: lease_id.to_owned(),
                messages,
            })),
        )
    }

    /// A leased answer with what was pushed at these offsets.
    pub(super) fn pop(&mut self, lease_id: &str, offsets: &[u64]) -> &mut Self {
        let of_offset = |offset: &u64| {
            let pushed = self.payloads.iter().find(|(_, payload)| payload == offset);
            (*offset, pushed.map(|(id, _)| id.clone()).unwrap(), *offset)
        };
        let messages = offsets.iter().map(of_offset).collect();
        self.popped(lease_id, messages)
    }

    /// Nothing was there.
    pub(super) fn pop_nothing(&mut self) -> &mut Self {
        self.pop("", &[])
    }

    /// From now on this group pops, acks and is sought.
    pub(super) fn as_group(&mut self, group: &'static str) -> &mut Self {
        self.group = group;
        self
    }

    /// The group is moved to the time of the message at an offset.
    pub(super) fn seek(&mut self, offset: u64) -> &mut Self {
        let to = SeekTo::Time(stamp_of(offset));
        self.seek_with(to, Outcome::Ok(Reply::Sought(1)))
    }

    pub(super) fn seek_end(&mut self) -> &mut Self {
        self.seek_with(SeekTo::End, Outcome::Ok(Reply::Sought(1)))
    }

    pub(super) fn seek_unknown(&mut self, offset: u64) -> &mut Self {
        let to = SeekTo::Time(stamp_of(offset));
        self.seek_with(to, Outcome::Unknown("reset".to_owned()))
    }

    pub(super) fn seek_with(&mut self, to: SeekTo, outcome: Outcome) -> &mut Self {
        let op = Op::Seek {
            queue: "q".to_owned(),
            group: self.group.to_owned(),
            lane: None,
            to,
        };
        self.step(op, outcome)
    }

    /// The last step was a part of this transaction.
    pub(super) fn in_transaction(&mut self, name: &str) -> &mut Self {
        let last = self.history.operations.last_mut().expect("there was a step");
        last.transaction = Some(name.to_owned());
        self
    }

    /// The last step had this request id.
    pub(super) fn requested(&mut self, id: &str) -> &mut Self {
        let last = self.history.operations.last_mut().expect("there was a step");
        last.request_id = Some(id.to_owned());
        self
    }

    /// The same, asked of this lane only.
    pub(super) fn pop_lane(&mut self, lease_id: &str, offsets: &[u64]) -> &mut Self {
        self.pop(lease_id, offsets);
        let last = self.history.operations.last_mut();
        if let Some(Op::Pop { lane, .. }) = last.map(|operation| &mut operation.op) {
            *lane = Some("l".to_owned());
        }
        self
    }

    /// No answer came.
    pub(super) fn pop_unknown(&mut self) -> &mut Self {
        let op = Op::Pop {
            queue: "q".to_owned(),
            group: self.group.to_owned(),
            lane: None,
            auto_ack: false,
            lease_ms: LEASE_US / 1000,
        };
        self.step(op, Outcome::Unknown("time-out".to_owned()))
    }

    pub(super) fn auto_pop(&mut self, offsets: &[u64]) -> &mut Self {
        self.pop("", offsets)
    }

    /// A leased answer with these (offset, transaction id, payload).
    pub(super) fn deliver(&mut self, lease_id: &str, messages: &[(u64, &str, u64)]) -> &mut Self {
        let messages = messages
            .iter()
            .map(|(offset, id, payload)| (*offset, (*id).to_owned(), *payload));
        self.popped(lease_id, messages.collect())
    }

    fn ack(
        &mut self,
        lease_id: &str,
        ids: &[&str],
        status: AckStatus,
        answer: Option<AckedItem>,
    ) -> &mut Self {
        let error = (status == AckStatus::Failed).then(|| "boom".to_owned());
        let item = |id: &&str| AckItem {
            transaction_id: (*id).to_owned(),
            status,
            error: error.clone(),
        };
        let op = Op::Ack {
            queue: "q".to_owned(),
            lane: "l".to_owned(),
            lane_id: "5".to_owned(),
            group: self.group.to_owned(),
            lease_id: Some(lease_id.to_owned()),
            items: ids.iter().map(item).collect(),
        };
        let outcome = match answer {
            Some(answer) => Outcome::Ok(Reply::Acked(vec![answer; ids.len()])),
            None => Outcome::Unknown("time-out".to_owned()),
        };
        self.step(op, outcome)
    }

    fn done(lease_released: bool, dead_lettered: bool) -> Option<AckedItem> {
        Some(AckedItem {
            success: true,
            error: None,
            lease_released,
            dead_lettered,
            noop: false,
        })
    }

    /// Completes the whole batch.
    pub(super) fn complete(&mut self, lease_id: &str, ids: &[&str]) -> &mut Self {
        self.ack(lease_id, ids, AckStatus::Completed, Self::done(true, false))
    }

    /// Completes the first part of the batch.
    pub(super) fn complete_some(&mut self, lease_id: &str, ids: &[&str]) -> &mut Self {
        self.ack(lease_id, ids, AckStatus::Completed, Self::done(false, false))
    }

    /// Gives the batch back.
    pub(super) fn give_back(&mut self, lease_id: &str, ids: &[&str]) -> &mut Self {
        self.ack(lease_id, ids, AckStatus::Retry, Self::done(true, false))
    }

    pub(super) fn fail(&mut self, lease_id: &str, ids: &[&str]) -> &mut Self {
        self.ack(lease_id, ids, AckStatus::Failed, Self::done(true, false))
    }

    /// Fails, and the answer says that it was filed.
    pub(super) fn file(&mut self, lease_id: &str, ids: &[&str]) -> &mut Self {
        self.ack(lease_id, ids, AckStatus::Failed, Self::done(true, true))
    }

    pub(super) fn fail_unknown(&mut self, lease_id: &str, ids: &[&str]) -> &mut Self {
        self.ack(lease_id, ids, AckStatus::Failed, None)
    }

    pub(super) fn ack_unknown(&mut self, lease_id: &str, ids: &[&str]) -> &mut Self {
        self.ack(lease_id, ids, AckStatus::Completed, None)
    }

    pub(super) fn ack_refused(&mut self, lease_id: &str, ids: &[&str]) -> &mut Self {
        let error = Some("invalid or expired lease".to_owned());
        let refused = AckedItem {
            success: false,
            error,
            lease_released: false,
            dead_lettered: false,
            noop: false,
        };
        self.ack(lease_id, ids, AckStatus::Completed, Some(refused))
    }

    pub(super) fn extend(&mut self, lease_id: &str) -> &mut Self {
        self.extend_with(lease_id, None, Outcome::Ok(Reply::Extended(1)))
    }

    /// Two attempts under one request id, of which the first was not heard of; `between` µs lie between them.
    pub(super) fn extend_again(&mut self, lease_id: &str, between: u64) -> &mut Self {
        self.extend_with(lease_id, Some("r"), Outcome::Unknown("nothing heard".to_owned()))
            .wait(between)
            .extend_with(lease_id, Some("r"), Outcome::Ok(Reply::Extended(1)))
    }

    fn extend_with(&mut self, lease_id: &str, request: Option<&str>, outcome: Outcome) -> &mut Self {
        let op = Op::Extend {
            lease_id: lease_id.to_owned(),
            lease_ms: LEASE_US / 1000,
        };
        self.step(op, outcome);
        let last = self.history.operations.last_mut().expect("it was just added");
        last.request_id = request.map(str::to_owned);
        self
    }

    /// A listing with these (offset, transaction id, payload); the row of offset n is `row-n`.
    pub(super) fn listing(&mut self, rows: &[(u64, &str, u64)]) -> &mut Self {
        self.listing_as("row", rows)
    }

    pub(super) fn listing_as(&mut self, prefix: &str, rows: &[(u64, &str, u64)]) -> &mut Self {
        let row = |(offset, transaction_id, payload_hash): &(u64, &str, u64)| DeadLetterSeen {
            id: format!("{prefix}-{offset}"),
            queue: "q".to_owned(),
            lane: "l".to_owned(),
            lane_id: "5".to_owned(),
            group: self.group.to_owned(),
            offset: *offset,
            transaction_id: (*transaction_id).to_owned(),
            payload_hash: *payload_hash,
            reason: "boom".to_owned(),
            retries_used: 1,
        };
        let op = Op::ListDeadLetters {
            queue: "q".to_owned(),
        };
        self.step(
            op,
            Outcome::Ok(Reply::DeadLetters(rows.iter().map(row).collect())),
        )
    }

    pub(super) fn replay(&mut self, id: &str, offset: u64) -> &mut Self {
        let replayed = Replayed {
            queue: "q".to_owned(),
            lane: "l".to_owned(),
            offset,
            message_id: message_id(offset),
            transaction_id: format!("dlq:{id}"),
        };
        self.step(
            Op::Replay {
                dead_letter_id: id.to_owned(),
            },
            Outcome::Ok(Reply::Replayed(replayed)),
        )
    }

    pub(super) fn delete(&mut self, id: &str) -> &mut Self {
        let op = Op::DeleteDeadLetter {
            dead_letter_id: id.to_owned(),
        };
        self.step(op, Outcome::Ok(Reply::DeadLetterDeleted))
    }

    pub(super) fn drained(&mut self) -> &mut Self {
        let op = Op::Drained {
            queue: "q".to_owned(),
            group: self.group.to_owned(),
            from_beginning: true,
        };
        self.step(op, Outcome::Ok(Reply::Drained))
    }
}
