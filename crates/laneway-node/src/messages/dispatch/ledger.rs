//! A dispatcher's account of what a queue's partitions hold and may deliver.
//!
//! **Invariant.** A partition has at most `in_flight + granted + lost` messages in flight, because only this ledger's grants
//! can add one. Tokens are spent when a grant's outcome is known, and count as taken until then.

use std::collections::BTreeMap;

use laneway_core::ids::{CatalogVersion, PartitionId};
use laneway_core::internal::jobs::{FencingToken, Grant, Limit};
use rand::seq::IteratorRandom;
use serde::{Deserialize, Serialize};
use tokio::time::{Duration, Instant};

/// A partition's response to a survey.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(super) fence: FencingToken,
    pub(super) in_flight: u64,
    pub(super) visible: u64,
    /// `None` if it has nothing to deliver.
    pub(super) top_priority: Option<u8>,
    pub(super) debt_us: u64,
}

#[derive(Debug, Default)]
struct Share {
    /// It has accepted this ledger's fence, so no other dispatcher's grant can still take effect.
    is_fenced: bool,
    round: u64,
    in_flight: u64,
    /// Messages of grants that are under way.
    granted: u32,
    /// Messages of grants whose outcome is unknown. The next fence ends those grants.
    lost: u32,
    /// All messages that grants have leased, which tells what a survey may have missed.
    leased: u64,
    visible: u64,
    top_priority: Option<u8>,
}

/// One partition's part of a survey that is under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Question {
    pub(super) partition: PartitionId,
    pub(super) fence: Option<FencingToken>,
    leased: u64,
    lost: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Grant(PartitionId, u32, Grant),
    Empty,
    /// The rate has no token for this long.
    Rate(Duration),
    InFlight,
    /// The partition has not been fenced, so its messages in flight are unknown.
    Unfenced(PartitionId),
}

#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) version: CatalogVersion,
    limit: Limit,
    pub(super) token: FencingToken,
    shares: BTreeMap<PartitionId, Share>,
    /// When the rate's bucket is full again.
    busy_until: Instant,
    /// When the last survey began. `None` once it is known to be out of date.
    pub(super) surveyed: Option<Instant>,
    /// The epoch of a later dispatcher that a partition has reported.
    pub(super) superseded_by: Option<u64>,
}

impl Ledger {
    pub(super) fn new(
        version: CatalogVersion,
        limit: Limit,
        epoch: u64,
        partitions: impl Iterator<Item = PartitionId>,
    ) -> Self {
        let share = || Share {
            is_fenced: !limit.is_set(),
            ..Share::default()
        };
        Self {
            version,
            limit,
            token: FencingToken {
                epoch,
                owner: rand::random(),
                round: 0,
            },
            shares: partitions.map(|partition| (partition, share())).collect(),
            busy_until: Instant::now(),
            surveyed: None,
            superseded_by: None,
        }
    }

    pub(super) fn partitions(&self) -> usize {
        self.shares.len()
    }

    fn debt_us(&self, now: Instant) -> u64 {
        u64::try_from(self.busy_until.saturating_duration_since(now).as_micros()).unwrap_or(u64::MAX)
    }

    fn spend(&mut self, tokens: u32, now: Instant) {
        if let Some(rate) = self.limit.rate {
            self.busy_until = now + Duration::from_micros(rate.spend(self.debt_us(now), tokens));
        }
    }

    fn share(&mut self, partition: PartitionId) -> &mut Share {
        self.shares
            .get_mut(&partition)
            .expect("a ledger is for one slot table")
    }

    /// No grant may be made until each question has been passed to [`Self::report`].
    pub(super) fn begin_survey(&mut self, now: Instant) -> Vec<Question> {
        self.surveyed = Some(now);
        let questions = self.shares.iter_mut().map(|(&partition, share)| {
            let fences = self.limit.is_set() && (!share.is_fenced || share.lost > 0);
            share.round += u64::from(fences);
            share.top_priority = None;
            Question {
                partition,
                fence: fences.then_some(FencingToken {
                    round: share.round,
                    ..self.token
                }),
                leased: share.leased,
                lost: share.lost,
            }
        });
        questions.collect()
    }

    /// A partition that does not respond keeps its messages in flight, and gets no grant.
    pub(super) fn report(&mut self, question: Question, status: Status, now: Instant) {
        let (ours, theirs) = (
            self.token,
            FencingToken {
                round: 0,
                ..status.fence
            },
        );
        if self.limit.is_set() && theirs != ours {
            // A lower token means that a recovery took the partition back in time.
            self.superseded_by = Some(theirs.epoch.max(ours.epoch));
            return;
        }
        let share = self.share(question.partition);
        let was_fenced = std::mem::replace(&mut share.is_fenced, true);
        share.in_flight = status.in_flight + (share.leased - question.leased);
        share.lost -= question.lost;
        (share.visible, share.top_priority) = (status.visible, status.top_priority);
        self.spend(question.lost, now);
        if let Some(rate) = self.limit.rate.filter(|_| !was_fenced) {
            // The debt may be that of an earlier, slower rate.
            let debt = Duration::from_micros(status.debt_us.min(rate.per_us()));
            self.busy_until = self.busy_until.max(now + debt);
        }
    }

    /// Follow a grant with [`Self::reserve`], and later [`Self::complete`].
    pub(super) fn decide(&self, messages_max: u32, now: Instant) -> Verdict {
        let ready = || {
            self.shares
                .iter()
                .filter(|(_, share)| share.top_priority.is_some())
        };
        let top = ready().filter_map(|(_, share)| share.top_priority).max();
        let best = ready()
            .filter(|(_, share)| share.top_priority == top)
            .choose(&mut rand::rng());
        if let Some((&partition, _)) = self.shares.iter().find(|(_, share)| !share.is_fenced) {
            return Verdict::Unfenced(partition);
        }
        let Some((&partition, share)) = best else {
            return Verdict::Empty;
        };
        let open: u32 = self.shares.values().map(|share| share.granted + share.lost).sum();
        let in_flight = self.shares.values().map(|share| share.in_flight).sum::<u64>() + u64::from(open);
        let room = self
            .limit
            .in_flight_max
            .map_or(u64::MAX, |max| u64::from(max).saturating_sub(in_flight));
        let mut count = u32::try_from(room.min(share.visible))
            .unwrap_or(u32::MAX)
            .min(messages_max);
        if room == 0 {
            return Verdict::InFlight;
        }
        let mut debt_us = 0;
        if let Some(rate) = self.limit.rate {
            count = count.min(rate.available(self.debt_us(now)).saturating_sub(open));
            if count == 0 {
                let wait_us = rate.wait_us(rate.spend(self.debt_us(now), open));
                return Verdict::Rate(Duration::from_micros(wait_us));
            }
            debt_us = rate.spend(self.debt_us(now), open + count);
        }
        let others = ready().filter(|(other, _)| **other != partition);
        let grant = Grant {
            version: self.version,
            token: self.limit.is_set().then_some(FencingToken {
                round: share.round,
                ..self.token
            }),
            priority_min: others
                .filter_map(|(_, share)| share.top_priority)
                .max()
                .unwrap_or(0),
            debt_us,
        };
        Verdict::Grant(partition, count, grant)
    }

    pub(super) fn reserve(&mut self, partition: PartitionId, count: u32) {
        let share = self.share(partition);
        share.granted += count;
        share.visible -= u64::from(count);
        share.top_priority.take_if(|_| share.visible == 0);
    }

    /// `leased` is `None` if the outcome is unknown.
    pub(super) fn complete(&mut self, partition: PartitionId, count: u32, leased: Option<u32>, now: Instant) {
        let share = self.share(partition);
        share.granted -= count;
        share.lost += if leased.is_none() { count } else { 0 };
        share.in_flight += u64::from(leased.unwrap_or(0));
        share.leased += u64::from(leased.unwrap_or(0));
        self.spend(leased.unwrap_or(0), now);
        if leased != Some(count) {
            self.surveyed = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::internal::jobs::Rate;

    use super::*;

    const FIVE: Limit = Limit {
        rate: None,
        in_flight_max: Some(5),
    };

    fn ledger(limit: Limit) -> Ledger {
        Ledger::new(
            CatalogVersion(1),
            limit,
            7,
            [PartitionId(0), PartitionId(1)].into_iter(),
        )
    }

    fn status(ledger: &Ledger, in_flight: u64, top_priority: Option<u8>) -> Status {
        Status {
            fence: ledger.token,
            in_flight,
            visible: 100,
            top_priority,
            debt_us: 0,
        }
    }

    fn survey(ledger: &mut Ledger, statuses: [(u64, Option<u8>); 2]) {
        for (question, (in_flight, top)) in ledger.begin_survey(Instant::now()).into_iter().zip(statuses) {
            ledger.report(question, status(ledger, in_flight, top), Instant::now());
        }
    }

    fn grant(ledger: &mut Ledger) -> (u16, u32, Grant) {
        let verdict = ledger.decide(100, Instant::now());
        let Verdict::Grant(partition, count, grant) = verdict else {
            panic!("{verdict:?}")
        };
        ledger.reserve(partition, count);
        (partition.0, count, grant)
    }

    #[test]
    fn grants_nothing_until_every_partition_is_fenced() {
        let mut ledger = ledger(FIVE);
        let questions = ledger.begin_survey(Instant::now());
        ledger.report(questions[0], status(&ledger, 0, Some(0)), Instant::now());
        assert_eq!(
            ledger.decide(1, Instant::now()),
            Verdict::Unfenced(PartitionId(1))
        );
        survey(&mut ledger, [(0, Some(0)), (3, None)]);
        assert_eq!(grant(&mut ledger).1, 2);
        assert_eq!(ledger.decide(1, Instant::now()), Verdict::InFlight);
    }

    #[test]
    fn survey_that_misses_a_grant_frees_nothing() {
        let mut ledger = ledger(FIVE);
        survey(&mut ledger, [(0, Some(0)), (0, None)]);
        grant(&mut ledger);
        let questions = ledger.begin_survey(Instant::now());
        ledger.complete(PartitionId(0), 5, Some(5), Instant::now());
        ledger.report(questions[0], status(&ledger, 0, Some(0)), Instant::now());
        assert_eq!(ledger.decide(1, Instant::now()), Verdict::InFlight);
    }

    #[test]
    fn lost_grant_counts_until_its_partition_is_fenced_again() {
        let mut ledger = ledger(FIVE);
        survey(&mut ledger, [(0, Some(0)), (0, None)]);
        let (_, count, lost) = grant(&mut ledger);
        ledger.complete(PartitionId(0), count, None, Instant::now());
        let questions = ledger.begin_survey(Instant::now());
        assert!(questions[0].fence > lost.token && questions[1].fence.is_none());
        ledger.report(questions[1], status(&ledger, 0, Some(0)), Instant::now());
        assert_eq!(ledger.decide(1, Instant::now()), Verdict::InFlight);
        survey(&mut ledger, [(1, None), (0, Some(0))]);
        assert_eq!(grant(&mut ledger).1, 4);
    }

    #[test]
    fn successor_inherits_the_debt_and_ends_its_predecessor() {
        let rate = Some(Rate {
            count: 10,
            per_seconds: 3600,
        });
        let (mut old, mut new) = (
            ledger(Limit {
                rate,
                in_flight_max: None,
            }),
            ledger(Limit {
                rate,
                in_flight_max: None,
            }),
        );
        survey(&mut old, [(0, Some(0)), (0, None)]);
        let (_, count, Grant { debt_us, .. }) = grant(&mut old);
        let inherited = Status {
            debt_us,
            ..status(&new, 0, Some(0))
        };
        for question in new.begin_survey(Instant::now()) {
            new.report(question, inherited, Instant::now());
            old.report(question, inherited, Instant::now());
        }
        assert!(matches!(new.decide(1, Instant::now()), Verdict::Rate(wait) if wait.as_secs() > 300));
        assert_eq!((count, old.superseded_by), (10, Some(7)));
    }

    #[test]
    fn highest_priority_goes_first_and_stops_at_the_next_partitions() {
        let mut ledger = ledger(Limit::default());
        survey(&mut ledger, [(0, Some(4)), (0, Some(9))]);
        let (partition, _, grant) = grant(&mut ledger);
        assert_eq!((partition, grant.priority_min, grant.token), (1, 4, None));
    }
}
