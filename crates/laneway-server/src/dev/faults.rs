//! Which faults are on, and which of them a request gets. Each fault takes its first chance, so that a short
//! test gets it with every seed. From then on, a decision depends only on the seed and on the requests before
//! it on the same queue.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;

use laneway_node::dev::{Decision, Fault, RequestKind};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const ALL: [Fault; 8] = [
    Fault::Repeat,
    Fault::LostResponse,
    Fault::LostDelivery,
    Fault::Slow,
    Fault::Overload,
    Fault::Reorder,
    Fault::Kill,
    Fault::Freeze,
];
const OUTAGES: [Fault; 2] = [Fault::Kill, Fault::Freeze];

const SHARE_DEFAULT: f64 = 0.1;

/// One slow response in twenty waits this long, which is beyond the default timeout of our libraries.
const LONG_DELAY_MS: u32 = 12_000;
const SHORT_DELAY_MS_MAX: u32 = 1_000;

/// Beyond these numbers, the counts start over and a message may be repeated or lost a second time.
const POSITIONS_MAX: usize = 10_000;
const MESSAGES_MAX: usize = 1_000_000;

/// The share of each fault that is on.
#[derive(Debug, Default)]
pub(super) struct Faults {
    shares: BTreeMap<Fault, f64>,
    /// Those that are on by their own name, and not only through `all`.
    pub(super) named: BTreeSet<Fault>,
    /// Says what `all` left out.
    pub(super) note: Option<String>,
}

impl Faults {
    /// Reads a list such as `repeat=1,slow`. A later entry overrides an earlier one.
    pub(super) fn parse(text: &str, nodes: usize) -> Result<Self, String> {
        let mut faults = Self::default();
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let (name, share) = match entry.split_once('=') {
                Some((name, share)) => (name.trim(), parse_share(name.trim(), share.trim())?),
                None => (entry, SHARE_DEFAULT),
            };
            let is_possible = |fault: &Fault| nodes >= 3 || !OUTAGES.contains(fault);
            let word = name.to_ascii_lowercase().replace('_', "-");
            match (word.as_str(), ALL.into_iter().find(|fault| fault.name() == word)) {
                ("none" | "off", _) => faults = Self::default(),
                ("all", _) => {
                    // A lost delivery uses an attempt, which a test that passes under the others may count.
                    let usual = ALL.into_iter().filter(|fault| *fault != Fault::LostDelivery);
                    faults
                        .shares
                        .extend(usual.filter(is_possible).map(|fault| (fault, share)));
                    let note = "kill and freeze are left out, because they need --nodes 3 or more";
                    faults.note = (nodes < 3).then(|| note.to_owned());
                }
                (_, Some(fault)) if is_possible(&fault) || share == 0.0 => {
                    faults.shares.insert(fault, share);
                    faults.named.insert(fault);
                }
                (_, Some(_)) => return Err(format!("the fault {word} needs laneway dev --nodes 3 or more")),
                (_, None) => {
                    let names = ALL.map(Fault::name).join(", ");
                    return Err(format!(
                        "unknown fault {name:?}: choose all, none, or some of {names}"
                    ));
                }
            }
        }
        faults.shares.retain(|_, share| *share > 0.0);
        faults.named.retain(|fault| faults.shares.contains_key(fault));
        Ok(faults)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.shares.is_empty()
    }
}

fn parse_share(name: &str, text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| format!("the share of {name:?} must be a number from 0 to 1, not {text:?}"))
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self
            .shares
            .iter()
            .map(|(fault, share)| format!("{}={share}", fault.name()));
        f.write_str(&entries.collect::<Vec<_>>().join(","))
    }
}

/// What is counted on a queue.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Counter {
    Requests(RequestKind),
    AckedMessages,
    DeliveredBatches,
}

#[derive(Debug, Default)]
pub(super) struct Dice {
    pub(super) faults: Faults,
    pub(super) seed: u32,
    happened: BTreeSet<Fault>,
    positions: BTreeMap<(String, Counter), u64>,
    /// The keys of the messages that have had their first ack.
    acked: HashSet<u64>,
    /// The keys of the messages that have lost a delivery.
    lost: HashSet<u64>,
}

impl Dice {
    pub(super) fn new(faults: Faults, seed: u32) -> Self {
        Self {
            faults,
            seed,
            ..Self::default()
        }
    }

    /// A fault that was decided may still not happen, such as a `reorder` with only one message.
    pub(super) fn note(&mut self, happened: Fault) {
        self.happened.insert(happened);
    }

    /// Also returns `kill` or `freeze`, with a random number that chooses the nodes.
    pub(super) fn decide(
        &mut self,
        queue: &str,
        kind: RequestKind,
        acks: &[u64],
    ) -> (Decision, Option<(Fault, u32)>) {
        let position = self.next_position(queue, Counter::Requests(kind));
        let roll = |fault| self.roll(fault, kind, position);
        let outages = OUTAGES
            .into_iter()
            .filter_map(|fault| Some((fault, roll(fault)?)));
        // Only one can begin, and `all` must not take the turn of one that was named.
        let outage =
            outages.min_by_key(|(it, _)| (self.happened.contains(it), !self.faults.named.contains(it)));
        let mut decision = Decision {
            overload: roll(Fault::Overload).map(|number| if number.is_multiple_of(2) { 429 } else { 503 }),
            ..Decision::default()
        };
        if decision.overload.is_some() {
            return (decision, outage);
        }
        let is_receive = kind == RequestKind::Receive;
        let writes = kind != RequestKind::Read && !(is_receive && acks.is_empty());
        decision.loses_response = writes && roll(Fault::LostResponse).is_some();
        decision.reorders = is_receive && roll(Fault::Reorder).is_some();
        decision.delay_ms = roll(Fault::Slow).map(|number| match number % 20 {
            // A receive that timed out would cost its messages an attempt.
            0 if !is_receive => LONG_DELAY_MS,
            _ => 1 + number / 20 % SHORT_DELAY_MS_MAX,
        });
        if self.acked.len() >= MESSAGES_MAX {
            self.acked.clear();
        }
        for (index, key) in acks.iter().enumerate() {
            if self.acked.insert(*key) {
                let position = self.next_position(queue, Counter::AckedMessages);
                decision.repeats.extend(
                    self.roll(Fault::Repeat, RequestKind::Ack, position)
                        .map(|_| index),
                );
            }
        }
        (decision, outage)
    }

    /// Whether a batch of deliveries is lost. Losing only a part would reorder a FIFO group. No message is
    /// lost twice, so one spare attempt is enough.
    pub(super) fn loses(&mut self, queue: &str, messages: &[u64]) -> bool {
        let position = self.next_position(queue, Counter::DeliveredBatches);
        let roll = self.roll(Fault::LostDelivery, RequestKind::Receive, position);
        if roll.is_none() || messages.iter().any(|key| self.lost.contains(key)) {
            return false;
        }
        if self.lost.len() >= MESSAGES_MAX {
            self.lost.clear();
        }
        self.lost.extend(messages);
        true
    }

    fn next_position(&mut self, queue: &str, counter: Counter) -> u64 {
        if self.positions.len() >= POSITIONS_MAX {
            self.positions.clear();
        }
        let position = self.positions.entry((queue.to_owned(), counter)).or_default();
        *position += 1;
        *position
    }

    /// A random number if the fault happens. The queue's name plays no part, because tests often make one up.
    fn roll(&self, fault: Fault, kind: RequestKind, position: u64) -> Option<u32> {
        let subject = format!("{} {kind:?} {position}", fault.name());
        let hash = xxh3_64_with_seed(subject.as_bytes(), self.seed.into());
        let [high, low] = [hash >> 32, hash & 0xffff_ffff].map(|half| u32::try_from(half).unwrap_or(0));
        let is_drawn = f64::from(high) < self.faults.shares.get(&fault)? * 2_f64.powi(32);
        (is_drawn || !self.happened.contains(&fault)).then_some(low)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_take_ordinary_variants_and_no_wrong_share() {
        let parse = |text| Faults::parse(text, 1).map(|faults| faults.to_string());
        assert_eq!(
            parse(" Lost_Response = .5, SLOW,").unwrap(),
            "lost-response=0.5,slow=0.1"
        );
        assert_eq!(
            parse("all=1,slow=0,reorder=0,kill=0").unwrap(),
            "repeat=1,lost-response=1,overload=1"
        );
        assert_eq!(parse("none").unwrap(), "");
        for wrong in ["slow=-0.1", "slow=NaN", "slow=", "slow=10%"] {
            assert!(parse(wrong).unwrap_err().contains("from 0 to 1"), "{wrong}");
        }
    }

    #[test]
    fn every_seed_gives_each_fault_its_first_chance() {
        for seed in 0..100 {
            let mut dice = Dice::new(Faults::parse("all=0.000001,freeze=0.000001", 3).unwrap(), seed);
            let (decision, outage) = dice.decide("q", RequestKind::Ack, &[1]);
            assert!(decision.overload.is_some());
            assert_eq!(outage.unwrap().0, Fault::Freeze);
            dice.note(Fault::Overload);
            dice.note(Fault::Freeze);
            let (decision, outage) = dice.decide("q", RequestKind::Ack, &[1]);
            assert!(decision.loses_response && decision.delay_ms.is_some());
            assert_eq!((decision.repeats, outage.unwrap().0), (vec![0], Fault::Kill));
        }
    }

    #[test]
    fn shares_hold_and_other_requests_change_nothing() {
        let sends = |with_others: bool| {
            let mut dice = Dice::new(Faults::parse("overload=0.25,slow", 1).unwrap(), 7);
            dice.note(Fault::Overload);
            dice.note(Fault::Slow);
            let send = |_| {
                if with_others {
                    dice.decide("q", RequestKind::Receive, &[]);
                    dice.decide("other", RequestKind::Send, &[]);
                }
                dice.decide("q", RequestKind::Send, &[]).0
            };
            (0..4_000).map(send).collect::<Vec<_>>()
        };
        let alone = sends(false);
        assert_eq!(alone, sends(true));
        let refused = alone.iter().filter(|decision| decision.overload.is_some());
        assert!((900..1_100).contains(&refused.count()));
        assert!(
            alone
                .iter()
                .any(|decision| decision.delay_ms == Some(LONG_DELAY_MS))
        );
    }
}
