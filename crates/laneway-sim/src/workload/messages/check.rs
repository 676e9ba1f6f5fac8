//! Checks what the consumers of one queue saw.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{Action, Incoming};

/// The visibility timeout of every receive.
pub(super) const VISIBILITY_SECONDS: u32 = 5;

/// The part of it that is certain, since clock rates may differ by 0.1 %.
const HIDDEN_US: u64 = VISIBILITY_SECONDS as u64 * 999_000;

/// What must happen in one queue. Messages that it does not name must not be delivered.
pub(super) struct Expectation {
    pub(super) label: &'static str,
    /// Each of these is acknowledged exactly once.
    pub(super) acked: BTreeSet<u32>,
    /// Consumers never acknowledge these.
    pub(super) poison: BTreeSet<u32>,
    pub(super) receives_max: u32,
    /// The messages are dead letters from this queue.
    pub(super) source: Option<String>,
    /// Messages that stay in the queue.
    pub(super) left: u64,
}

impl Expectation {
    pub(super) fn acks(label: &'static str, acked: BTreeSet<u32>) -> Self {
        Self {
            label,
            acked,
            poison: BTreeSet::new(),
            receives_max: u32::MAX,
            source: None,
            left: 0,
        }
    }
}

/// One delivery and its end. Times span a request from its first attempt to its response, in microseconds.
#[derive(Clone, Debug)]
pub(super) struct Delivery {
    pub(super) number: u32,
    pub(super) message: Incoming,
    received: Range<u64>,
    /// `None` if the consumer abandoned the message.
    pub(super) action: Option<Action>,
    pub(super) settled: Range<u64>,
    pub(super) acked: bool,
}

impl Delivery {
    pub(super) fn new(message: Incoming, received: Range<u64>) -> Self {
        Self {
            number: message.body.parse().unwrap_or(u32::MAX),
            message,
            received,
            action: None,
            settled: u64::MAX..u64::MAX,
            acked: false,
        }
    }

    /// The message was certainly in flight from the receive's response until this time.
    fn held_until(&self) -> u64 {
        self.settled.start.min(self.received.start + HIDDEN_US)
    }
}

pub(super) fn group_of(number: u32, groups: Option<u32>) -> Option<String> {
    groups.map(|groups| format!("group-{}", number % groups))
}

/// Returns the first violation.
pub(super) fn check(
    batches: &[Vec<Delivery>],
    ids: &BTreeMap<u32, String>,
    groups: Option<u32>,
    expected: &Expectation,
) -> Result<(), String> {
    let mut by_number: BTreeMap<u32, Vec<&Delivery>> = expected
        .acked
        .union(&expected.poison)
        .map(|number| (*number, Vec::new()))
        .collect();
    for delivery in batches.iter().flatten() {
        let Delivery { number, message, .. } = delivery;
        let deliveries = by_number
            .get_mut(number)
            .ok_or_else(|| format!("unexpected message: {delivery:?}"))?;
        deliveries.push(delivery);
        if ids.get(number) != Some(&message.id)
            || message.group != group_of(*number, groups)
            || message.source != expected.source
        {
            return Err(format!(
                "wrong id, group or source: {delivery:?} was sent as {:?}",
                ids.get(number)
            ));
        }
    }
    for (number, deliveries) in &by_number {
        check_message(*number, deliveries, expected)
            .map_err(|why| format!("message {number} {why}: {deliveries:?}"))?;
    }
    groups.map_or(Ok(()), |groups| check_order(batches, groups))
}

fn check_message(number: u32, deliveries: &[&Delivery], expected: &Expectation) -> Result<(), &'static str> {
    match deliveries.iter().filter(|delivery| delivery.acked).count() {
        0 if expected.acked.contains(&number) => return Err("was lost"),
        2.. => return Err("was duplicated"),
        _ => {}
    }
    let mut counts = BTreeSet::new();
    for delivery in deliveries {
        let count = delivery.message.receive_count;
        if !(1..=expected.receives_max).contains(&count)
            || delivery.action != Some(Action::Release) && !counts.insert(count)
        {
            return Err("has a wrong receive count");
        }
        if delivery.action == Some(Action::Ack)
            && !delivery.acked
            && delivery.settled.end < delivery.received.start + HIDDEN_US
        {
            return Err("had a live receipt rejected");
        }
        for other in deliveries.iter().filter(|other| !std::ptr::eq(*other, delivery)) {
            if delivery.acked && other.received.start > delivery.settled.end {
                return Err("came back after its ack");
            }
            if delivery.received.end.max(other.received.end) < delivery.held_until().min(other.held_until()) {
                return Err("was in flight twice at once");
            }
        }
    }
    Ok(())
}

/// A message comes only after its predecessor's ack, or behind it in the same batch.
fn check_order(batches: &[Vec<Delivery>], groups: u32) -> Result<(), String> {
    let acked = batches.iter().flatten().filter(|delivery| delivery.acked);
    let acked: BTreeMap<u32, &Delivery> = acked.map(|delivery| (delivery.number, delivery)).collect();
    for batch in batches {
        for (at, delivery) in batch.iter().enumerate() {
            if let Some(previous) = delivery
                .number
                .checked_sub(groups)
                .and_then(|number| acked.get(&number))
                && previous.settled.start > delivery.received.end
                && batch[..at]
                    .iter()
                    .all(|earlier| earlier.number != previous.number)
            {
                return Err(format!("out of order: {delivery:?} overtook {previous:?}"));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delivery(number: u32, receive_count: u32, at: u64, action: Action) -> Delivery {
        let message = Incoming {
            id: format!("id-{number}"),
            body: number.to_string(),
            group: group_of(number, Some(1)),
            receive_count,
            ..Incoming::default()
        };
        Delivery {
            action: Some(action),
            settled: at + 2..at + 3,
            acked: action == Action::Ack,
            ..Delivery::new(message, at..at + 1)
        }
    }

    /// Checks an edited history of one group: message 0 fails once, then 0 and 1 are acked together, then 2.
    fn verdict(edit: fn(&mut Vec<Vec<Delivery>>)) -> Result<(), String> {
        let mut batches = vec![
            vec![delivery(0, 1, 0, Action::Nack)],
            vec![delivery(0, 2, 10, Action::Ack), delivery(1, 1, 10, Action::Ack)],
            vec![delivery(2, 1, 20, Action::Ack)],
        ];
        edit(&mut batches);
        let ids = (0..4).map(|number| (number, format!("id-{number}"))).collect();
        let expected = Expectation {
            receives_max: 2,
            ..Expectation::acks("test", (0..3).collect())
        };
        check(&batches, &ids, Some(1), &expected)
    }

    #[test]
    fn correct_histories_pass() {
        assert_eq!(verdict(|_| {}), Ok(()));
        assert_eq!(
            verdict(|all| all[0][0] = delivery(0, 2, 0, Action::Release)),
            Ok(())
        );
    }

    #[test]
    fn each_kind_of_violation_is_found() {
        let finds = |text: &str, edit| {
            let why = verdict(edit).unwrap_err();
            assert!(why.contains(text), "{why}");
        };
        finds("lost", |all| all[2].clear());
        finds("duplicated", |all| all[2].push(delivery(2, 1, 20, Action::Ack)));
        finds("unexpected", |all| all[2].push(delivery(3, 1, 20, Action::Ack)));
        finds("wrong id", |all| all[2][0].message.id.clear());
        finds("source", |all| all[2][0].message.source = Some("q".into()));
        finds("receive count", |all| all[1][0].message.receive_count = 1);
        finds("receive count", |all| all[1][0].message.receive_count = 3);
        finds("live receipt", |all| all[0][0].action = Some(Action::Ack));
        finds("came back", |all| {
            all.push(vec![delivery(2, 2, 30, Action::Nack)])
        });
        finds("twice at once", |all| all[0][0].settled = 50..51);
        finds("out of order", |all| all[1].reverse());
        finds("out of order", |all| all[2][0] = delivery(2, 1, 5, Action::Ack));
    }
}
