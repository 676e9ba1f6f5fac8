//! Leases: taking them away, extending them, giving claims back.

use super::PartitionMachine;
use super::expiry::GROUPS;
use super::index::GroupNumber;
use crate::command::{Extend, ReleaseClaim};
use crate::ids::{LaneId, LeaseId, Offset};
use crate::reply::{Effect, Extended, Outcome, Reply};
use crate::rows::Lease;
use crate::time::{LeaseTime, WallTime};

impl PartitionMachine {
    /// Ends a lease, if there is one. The caller refreshes the standing.
    pub(super) fn end_lease(&mut self, lane: LaneId, group: GroupNumber) {
        let Some(lease) = self.lane_mut(lane).groups[group.at()].lease.take() else {
            return;
        };
        self.index.remove_lease(lane, group, *lease);
    }

    /// Ends a lease that has lapsed, if there is one.
    pub(super) fn end_lapsed_lease(&mut self, lane: LaneId, group: GroupNumber) {
        if let Some(lease) = &self.tables.lanes[&lane].groups[group.at()].lease {
            let now = self.now();
            assert!(
                lease.deadline <= now,
                "lane {lane}: {lease:?} is still live at {now:?}"
            );
            self.record_expiry(lane, group);
            self.record_lapse(lane, group);
            self.meta_mut().leases_expired += 1;
            self.end_lease(lane, group);
        }
    }

    /// Starts a lease, or changes the deadline or batch end of the present one. A lease with another id must
    /// be ended first.
    pub(super) fn set_lease(&mut self, lane: LaneId, group: GroupNumber, lease: Lease) {
        let old = self.lane_mut(lane).groups[group.at()]
            .lease
            .replace(Box::new(lease));
        if let Some(old) = old {
            assert_eq!(old.id, lease.id, "lane {lane}: {group:?} would have two leases");
            self.index.remove_lease(lane, group, *old);
        }
        self.index.insert_lease(lane, group, lease);
    }

    /// Live leases with an id, on `lane` or on all lanes.
    pub(super) fn live_leases(&self, id: LeaseId, lane: Option<LaneId>) -> Vec<(LaneId, GroupNumber, Lease)> {
        let lanes = lane.map_or((LaneId(0), LaneId(u64::MAX)), |lane| (lane, lane));
        let range = (id, lanes.0, *GROUPS.start())..=(id, lanes.1, *GROUPS.end());
        let live = self.index.leases.range(range).filter_map(|&(_, lane, group)| {
            let lease = self.live_lane(lane)?.groups[group.at()].live_lease(self.now())?;
            assert_eq!(
                lease.id, id,
                "lane {lane}: the lease index is stale for {group:?}"
            );
            Some((lane, group, lease))
        });
        live.collect()
    }

    pub(super) fn extend(&mut self, extend: &Extend) -> Outcome {
        self.answered(extend.request.as_ref(), |machine| machine.extend_all(extend))
    }

    /// The deadline of a lease that begins now. One so long that it could pass for a held one ends a moment
    /// earlier.
    pub(super) fn deadline(&self, lease_ms: u64) -> LeaseTime {
        self.now().plus_ms(lease_ms).min(LeaseTime(Lease::HELD.0 - 1))
    }

    fn extend_all(&mut self, extend: &Extend) -> Outcome {
        let leases = self.live_leases(extend.lease_id, None);
        let renewed = u32::try_from(leases.len()).expect("a partition has fewer than 2^32 lanes");
        let wanted = self.deadline(extend.lease_ms);
        let mut earliest = None;
        for (lane, group, lease) in leases {
            let deadline = if lease.is_held() {
                self.extend_held(lane, group, wanted)
            } else {
                lease.deadline.max(wanted)
            };
            earliest = Some(earliest.map_or(deadline, |earliest| deadline.min(earliest)));
            if deadline != lease.deadline && !lease.is_held() {
                self.set_lease(lane, group, Lease { deadline, ..lease });
            }
        }
        Outcome::reply(Reply::Extended(earliest.map(|earliest| {
            let left = earliest.0.saturating_sub(self.now().0);
            Extended {
                renewed,
                expires: WallTime(self.wall().0.saturating_add(left)),
            }
        })))
    }

    pub(super) fn release_claim(&mut self, release: &ReleaseClaim) -> Outcome {
        let mut effects = Vec::new();
        let mut released = 0;
        for &(lane, end) in &release.lanes {
            for (lane, group, lease) in self.live_leases(release.lease_id, Some(lane)) {
                let done = match end {
                    // Somebody has received it after all.
                    _ if lease.is_held() => false,
                    None => self.give_back(lane, group, &mut effects),
                    Some(end) => self.shorten(lane, group, lease, end),
                };
                released += u32::from(done);
            }
        }
        Outcome {
            reply: Reply::Released(released),
            changes: Vec::new(),
            effects,
        }
    }

    /// Gives a batch back as if it had not been delivered.
    fn give_back(&mut self, lane: LaneId, group: GroupNumber, effects: &mut Vec<Effect>) -> bool {
        self.end_lease(lane, group);
        let state = &mut self.lane_mut(lane).groups[group.at()];
        state.attempt = state.attempt.saturating_sub(1);
        self.refresh(lane, group, effects);
        true
    }

    /// Ends a batch earlier; false when `end` is not inside it.
    fn shorten(&mut self, lane_id: LaneId, group: GroupNumber, lease: Lease, end: Offset) -> bool {
        let lane = &self.tables.lanes[&lane_id];
        let from = lane.groups[group.at()].cursor.max(lane.head);
        let inside = from < end && end < lease.batch_end;
        if inside {
            self.set_lease(
                lane_id,
                group,
                Lease {
                    batch_end: end,
                    ..lease
                },
            );
        }
        inside
    }
}
