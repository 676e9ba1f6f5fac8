//! A dispatcher's account of what a queue's partitions hold and may deliver.
//!
//! **Invariant.** A partition has at most `in_flight + granted + lost` messages in flight, because only this
//! ledger's grants can add one. Tokens are spent when a grant's outcome is known, and count as taken until
//! then. A partition that it has not fenced has at most its share in the catalog: see [`super::shares`].

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use laneway_core::ids::{CatalogVersion, PartitionId};
use laneway_core::messages::YIELDS_MAX;
use laneway_core::messages::controls::{FencingToken, Grant};
use laneway_core::messages::limits::Limit;
use laneway_core::time::WallTime;
use rand::seq::IteratorRandom;
use serde::{Deserialize, Serialize};
use tokio::time::{Duration, Instant};

use super::scope::Scope;
use crate::messages::lease::Tally;

/// The end of a grant wakes the receive that waits for it, so this is only a fallback.
const GRANT_WAIT: Duration = Duration::from_millis(100);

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
    /// The last survey asked it, and has no response.
    is_unreported: bool,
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
    /// When its next messages were stored. Empty if they have no order by age.
    stamps: Vec<WallTime>,
    /// Until then it gets a grant only if no other partition has its priority.
    deferred_until: Option<Instant>,
    /// It delivered a message that keeps coming back, so the others go first for this many grants.
    yields: u8,
    /// The most messages that it may have in flight, as the catalog records.
    recorded: u64,
    /// The most that it has used since shares were last lowered.
    peak: u64,
    /// The cost of its next job, if the last grant did not cover that. The rate saves up for it.
    need: u32,
}

impl Share {
    /// The most messages that it can have in flight.
    fn used(&self) -> u64 {
        if self.is_fenced {
            self.in_flight + u64::from(self.granted + self.lost)
        } else {
            self.recorded
        }
    }

    /// The last stamp stays, as a lower bound for the messages after it.
    fn skip_stamps(&mut self, count: u32) {
        let last = self.stamps.len().saturating_sub(1);
        self.stamps.drain(..last.min(count as usize));
    }
}

type Candidate<'a> = (&'a PartitionId, &'a Share);

/// The partition with the oldest message. If any has groups or tenants that take turns, a random one.
fn oldest<'a>(candidates: &[Candidate<'a>], now: Instant) -> Option<Candidate<'a>> {
    let by_age = candidates.iter().all(|(_, share)| !share.stamps.is_empty());
    let rank = |share: &Share| {
        (
            share.deferred_until > Some(now),
            share.yields > 0,
            by_age.then(|| share.stamps[0]),
        )
    };
    let first = candidates.iter().map(|(_, share)| rank(share)).min()?;
    let tied = candidates.iter().filter(|(_, share)| rank(share) == first);
    tied.choose(&mut rand::rng()).copied()
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    pub(super) messages_max: u32,
    /// The receive cannot fill its batch from a second partition.
    pub(super) in_one_grant: bool,
}

impl Wanted {
    pub(super) fn up_to(messages_max: u32) -> Self {
        Self {
            messages_max,
            in_one_grant: false,
        }
    }
}

/// One partition's part of a survey that is under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Question {
    pub(super) partition: PartitionId,
    pub(super) fence: Option<FencingToken>,
    leased: u64,
    lost: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Grant(PartitionId, u32, Grant),
    /// The limit has room, but the catalog must first record these shares.
    Borrow(Vec<u64>),
    Empty,
    /// The rate has no token for this long.
    Rate(Duration),
    InFlight,
    /// The partition has not been fenced, so its messages in flight are unknown.
    Unfenced(PartitionId),
    /// The partition has not responded, and may hold a higher priority.
    Awaited(PartitionId),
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
    /// A partition that the last survey missed, and without which no grant is made: see [`super::outages`].
    pub(super) awaited: Option<PartitionId>,
    /// The epoch of a later dispatcher that a partition has reported.
    pub(super) superseded_by: Option<u64>,
    /// The catalog has named it as the queue's dispatcher and records its shares, so it need not fence every
    /// partition.
    pub(super) is_claimed: bool,
    has_predecessor: bool,
    /// When the bucket is full again if the predecessor emptied it. It counts while a partition's debt is
    /// unknown.
    assumed_busy_until: Option<Instant>,
    /// Jobs have costs, which only their partition knows. So a grant may spend the whole bucket, and only one
    /// is under way at a time.
    pub(super) counts_costs: bool,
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
            awaited: None,
            superseded_by: None,
            is_claimed: false,
            has_predecessor: false,
            assumed_busy_until: None,
            counts_costs: false,
        }
    }

    pub(super) fn partitions(&self) -> usize {
        self.shares.len()
    }

    pub(super) fn misses_partition(&self) -> bool {
        self.shares
            .values()
            .any(|share| !share.is_fenced || self.counts_costs && share.lost > 0)
    }

    fn debt_us(&self, now: Instant) -> u64 {
        let assumed = self.assumed_busy_until.filter(|_| self.misses_partition());
        let busy_until = assumed.map_or(self.busy_until, |assumed| assumed.max(self.busy_until));
        u64::try_from(busy_until.saturating_duration_since(now).as_micros()).unwrap_or(u64::MAX)
    }

    fn spend(&mut self, tokens: u32, now: Instant) {
        if let Some(rate) = self.limit.rate.filter(|_| tokens > 0) {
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
        self.begin(now, |_, _| true)
    }

    /// Like [`Self::begin_survey`], but a partition outside the scope is asked only if it must be fenced. It
    /// keeps its messages in flight, and gets no grant.
    pub(super) fn begin_survey_of(&mut self, scope: &Scope) -> Vec<Question> {
        self.begin(scope.chosen, |id, share| {
            scope.partitions.contains(&id) || share.need > 0 || scope.recounts && share.in_flight > 0
        })
    }

    fn begin(&mut self, now: Instant, asks: impl Fn(PartitionId, &Share) -> bool) -> Vec<Question> {
        self.surveyed = Some(now);
        let questions = self.shares.iter_mut().filter_map(|(&partition, share)| {
            let fences = self.limit.is_set() && (!share.is_fenced || share.lost > 0);
            share.round += u64::from(fences);
            share.top_priority = None;
            share.stamps.clear();
            share.is_unreported = fences || asks(partition, share);
            share.is_unreported.then(|| Question {
                partition,
                fence: fences.then_some(FencingToken {
                    round: share.round,
                    ..self.token
                }),
                leased: share.leased,
                lost: share.lost,
            })
        });
        questions.collect()
    }

    /// The partitions that have yet to respond to the last survey.
    pub(super) fn unreported(&self) -> Vec<PartitionId> {
        let shares = self.shares.iter();
        shares
            .filter_map(|(id, share)| share.is_unreported.then_some(*id))
            .collect()
    }

    pub(super) fn top_priority(&self) -> Option<u8> {
        self.shares.values().filter_map(|share| share.top_priority).max()
    }

    /// Ends the last survey's use if a message was stored that outranks all that it found.
    pub(super) fn notice_sent(&mut self, priority: u8) {
        if self.top_priority() < Some(priority) {
            self.surveyed = None;
        }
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
        share.is_unreported = false;
        let was_fenced = std::mem::replace(&mut share.is_fenced, true);
        share.in_flight = status.in_flight + (share.leased - question.leased);
        share.lost -= question.lost;
        (share.visible, share.top_priority) = (status.visible, status.top_priority);
        if status.top_priority.is_none() {
            share.need = 0;
        }
        let Some(rate) = self.limit.rate else { return };
        if self.counts_costs {
            if !was_fenced || question.lost > 0 {
                self.busy_until = self.busy_until.max(now + Duration::from_micros(status.debt_us));
            }
        } else {
            self.spend(question.lost, now);
            if !was_fenced {
                // The debt may be that of an earlier, slower rate.
                let debt = Duration::from_micros(status.debt_us.min(rate.capacity_us()));
                self.busy_until = self.busy_until.max(now + debt);
            }
        }
        if !was_fenced && self.has_predecessor {
            let emptied_us = if self.counts_costs {
                rate.overdrawn_us_max()
            } else {
                rate.debt_us_max()
            };
            self.assumed_busy_until
                .get_or_insert_with(|| now + Duration::from_micros(emptied_us));
        }
    }

    /// Follows [`Self::report`].
    pub(super) fn report_stamps(&mut self, partition: PartitionId, stamps: Vec<WallTime>) {
        let share = self.share(partition);
        share.stamps = stamps;
        // Grants that are under way take the oldest messages, and perhaps all.
        share.skip_stamps(share.granted);
        if share.visible <= u64::from(share.granted) {
            share.stamps.fill(WallTime(u64::MAX));
        }
    }

    pub(super) fn defer(&mut self, partition: PartitionId, until: Instant) {
        self.share(partition).deferred_until = Some(until);
    }

    pub(super) fn yield_to_others(&mut self, partition: PartitionId) {
        self.share(partition).yields = YIELDS_MAX;
    }

    /// Takes over from the dispatcher in the catalog, if there is one, and returns the shares to record.
    pub(super) fn inherit(
        &mut self,
        epoch: Option<u64>,
        share_of: impl Fn(PartitionId) -> Option<u64>,
    ) -> Vec<u64> {
        // Fences must have the order of the claims, or a predecessor could take a partition back.
        self.token.epoch = self.token.epoch.max(epoch.map_or(0, |epoch| epoch + 1));
        self.has_predecessor = epoch.is_some();
        let Some(limit) = self.limit.in_flight_max else {
            return Vec::new();
        };
        // Without a record, a partition holds only what it delivered before the limit was set.
        let even = u64::from(limit) / self.shares.len() as u64;
        for (id, share) in &mut self.shares {
            share.recorded = share_of(*id).unwrap_or(even);
        }
        self.shares.values().map(|share| share.recorded).collect()
    }

    /// The share that a partition has without borrowing. `None` if no shares are recorded.
    fn even_share(&self) -> Option<u64> {
        let limit = self.limit.in_flight_max.filter(|_| self.is_claimed)?;
        Some(u64::from(limit).div_ceil(self.shares.len() as u64))
    }

    pub(super) fn has_borrowed(&self) -> bool {
        self.even_share().is_some_and(|even| {
            let mut fenced = self.shares.values().filter(|share| share.is_fenced);
            fenced.any(|share| share.recorded.max(share.used()) > even)
        })
    }

    /// The shares that cover the use since the last call, unless those are recorded already.
    pub(super) fn lowered_shares(&mut self) -> Option<Vec<u64>> {
        let (even, mut shares, mut differ) = (self.even_share()?, Vec::new(), false);
        for share in self.shares.values_mut() {
            let used = share.used();
            let peak = std::mem::replace(&mut share.peak, used).max(used);
            let needed = if share.is_fenced { peak.max(even) } else { used };
            differ |= needed != share.recorded;
            shares.push(needed);
        }
        differ.then_some(shares)
    }

    /// Combines each recorded share with its new value.
    pub(super) fn set_shares(&mut self, shares: &[u64], combine: fn(u64, u64) -> u64) {
        for (share, new) in self.shares.values_mut().zip(shares) {
            share.recorded = combine(share.recorded, *new);
        }
    }

    /// The shares with which a partition can take `count` more messages. Its share at least doubles, which
    /// saves writes.
    fn raised_shares(&self, partition: PartitionId, count: u32, even: u64) -> Vec<u64> {
        let limit = u64::from(self.limit.in_flight_max.unwrap_or(u32::MAX));
        let shares = self.shares.iter().map(|(id, share)| {
            let (used, recorded) = (share.used(), share.recorded);
            if *id == partition {
                (used + u64::from(count)).max(limit.min(2 * recorded)).max(even)
            } else if share.is_fenced {
                recorded.max(used).max(even)
            } else {
                recorded
            }
        });
        shares.collect()
    }

    /// Chooses among the partitions of the top priority, and returns how many messages it may get without
    /// borrowing. That is `None` if borrowing is the only way to fill the batch.
    fn choose(&self, wanted: Wanted, now: Instant) -> Option<(PartitionId, &Share, Option<u64>)> {
        let top = self.top_priority()?;
        let shares = self.shares.iter();
        let best: Vec<_> = shares
            .filter(|(_, share)| share.top_priority == Some(top))
            .collect();
        if let Some((id, share)) = best.iter().find(|(_, share)| share.need > 0) {
            return Some((**id, *share, None));
        }
        if let Some(even) = self.even_share().filter(|_| !wanted.in_one_grant) {
            let room = |share: &Share| share.recorded.max(even).saturating_sub(share.used());
            let mut with_room = best.clone();
            with_room.retain(|(_, share)| room(share) > 0);
            if let Some((id, share)) = oldest(&with_room, now) {
                return Some((*id, share, with_room.get(1).map(|_| room(share))));
            }
        }
        let (id, share) = oldest(&best, now)?;
        Some((*id, share, None))
    }

    /// Follow a grant with [`Self::reserve`], and later [`Self::complete`].
    pub(super) fn decide(&self, wanted: Wanted, now: Instant) -> Verdict {
        let ready = || {
            self.shares
                .iter()
                .filter(|(_, share)| share.top_priority.is_some())
        };
        let unfenced = self.shares.iter().find(|(_, share)| !share.is_fenced);
        if let Some((&partition, _)) = unfenced.filter(|_| !self.is_claimed) {
            return Verdict::Unfenced(partition);
        }
        let Some((partition, share, share_room)) = self.choose(wanted, now) else {
            return Verdict::Empty;
        };
        let open: u32 = self.shares.values().map(|share| share.granted + share.lost).sum();
        let in_flight: u64 = self.shares.values().map(Share::used).sum();
        let room = self
            .limit
            .in_flight_max
            .map_or(u64::MAX, |max| u64::from(max).saturating_sub(in_flight));
        let mut count = u32::try_from(room.min(share.visible).min(share_room.unwrap_or(u64::MAX)))
            .unwrap_or(u32::MAX)
            .min(wanted.messages_max);
        if room == 0 {
            return Verdict::InFlight;
        }
        let mut debt_us = 0;
        if let Some(rate) = self.limit.rate.filter(|_| self.counts_costs) {
            debt_us = self.debt_us(now);
            match rate.wait_for_us(debt_us, share.need.max(1)) {
                _ if self.shares.values().any(|share| share.granted > 0) => return Verdict::Rate(GRANT_WAIT),
                0 => count = count.min(rate.available(debt_us)),
                wait_us => return Verdict::Rate(Duration::from_micros(wait_us)),
            }
        } else if let Some(rate) = self.limit.rate {
            count = count.min(rate.available(self.debt_us(now)).saturating_sub(open));
            if count == 0 {
                let wait_us = rate.wait_us(rate.spend(self.debt_us(now), open));
                return Verdict::Rate(Duration::from_micros(wait_us));
            }
            debt_us = rate.spend(self.debt_us(now), open + count);
        }
        if let Some(partition) = self.awaited {
            return Verdict::Awaited(partition);
        }
        if let Some(even) = self.even_share()
            && share.used() + u64::from(count) > share.recorded
        {
            return Verdict::Borrow(self.raised_shares(partition, count, even));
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
        for share in self.shares.values_mut() {
            share.yields = share.yields.saturating_sub(1);
        }
        let share = self.share(partition);
        share.granted += count;
        share.peak = share.peak.max(share.used());
        share.visible -= u64::from(count);
        share.skip_stamps(count);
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

    /// Follows [`Self::complete`]. `tally` is `None` if the outcome is unknown.
    pub(super) fn count_costs(&mut self, partition: PartitionId, tally: Option<Tally>, now: Instant) {
        let Some(rate) = self.limit.rate.filter(|_| self.counts_costs) else {
            return;
        };
        match tally {
            Some(tally) => {
                self.share(partition).need = tally.need;
                self.spend(tally.further_tokens.min(2 * rate.count), now);
            }
            None => self.assumed_busy_until = Some(now + Duration::from_micros(rate.overdrawn_us_max())),
        }
    }

    /// Takes further tokens or gives some back, and returns the debt for a partition to record.
    pub(super) fn correct(&mut self, tokens: i64, now: Instant) -> Grant {
        let known = self.busy_until.saturating_duration_since(now).as_micros();
        let known = u64::try_from(known).unwrap_or(u64::MAX);
        let debt_us = self.limit.rate.map_or(0, |rate| rate.correct(known, tokens));
        self.busy_until = now + Duration::from_micros(debt_us);
        Grant {
            version: self.version,
            // No fence of this ledger rejects it.
            token: Some(FencingToken {
                round: u64::MAX,
                ..self.token
            }),
            priority_min: 0,
            debt_us,
        }
    }

    /// Makes way for a new ledger, if this one made the grant.
    pub(super) fn retire(&mut self, grant: Grant) {
        if grant.token.is_some_and(|token| token.owner == self.token.owner) {
            self.superseded_by.get_or_insert(self.token.epoch);
        }
    }
}
