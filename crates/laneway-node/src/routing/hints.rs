//! Leader hints: how a node finds the leader of a partition that it has no replica of. They travel in the
//! responses to pings.

use laneway_core::ids::PartitionId;
use laneway_raft::{Leadership, node_number};

use super::Router;
use super::liveness::Health;

/// The partitions that a node leads, each with its term.
pub(crate) type Led = Vec<(PartitionId, u64)>;

/// The local replica's view, unless the hint is newer.
pub(super) fn newest(local: Leadership, hint: Leadership) -> Leadership {
    let is_newer = hint.term > local.term || hint.term == local.term && local.leader.is_none();
    if hint.leader.is_some() && is_newer {
        hint
    } else {
        local
    }
}

impl Router {
    /// The hints for `peer`. Without a layout its own replicas know the leaders, unless its disk stalls them.
    pub(crate) fn led_partitions(&self, peer: u16) -> Led {
        if self.layout().is_none() && self.liveness.health(peer) != Some(Health::Slow) {
            return Led::new();
        }
        let led = self
            .replicas
            .partitions()
            .into_iter()
            .filter(|partition| self.serves(partition.id));
        led.map(|partition| (partition.id, partition.leadership.borrow().term))
            .collect()
    }

    /// Whether this node leads the group with a quorum.
    pub(crate) fn serves(&self, group: PartitionId) -> bool {
        self.replicas.leads(group) && self.why_unavailable(group).is_none()
    }

    /// Replaces what `peer` reported `before`.
    pub(crate) fn record_hints(&self, peer: u16, before: &Led, now: &Led) {
        let hint_of = |id| self.replicas.handle(id).map(|handle| &handle.remote.leadership);
        let leader = self.raft_id_of(peer);
        for &(id, term) in now {
            let Some(hint) = hint_of(id) else { continue };
            hint.send_if_modified(|hint| {
                let reported = Leadership {
                    term,
                    leader,
                    is_self: false,
                };
                (hint.leader.is_none() || term >= hint.term) && std::mem::replace(hint, reported) != reported
            });
        }
        let lost = before
            .iter()
            .filter(|(id, _)| now.binary_search_by_key(id, |(id, _)| *id).is_err());
        for hint in lost.filter_map(|(id, _)| hint_of(*id)) {
            hint.send_if_modified(|hint| {
                hint.leader
                    .take_if(|leader| node_number(*leader) == peer)
                    .is_some()
            });
        }
    }

    /// Pings the partition's nodes early, because a request waits for its leader.
    pub(super) fn refresh_hint(&self, partition: PartitionId) {
        // A new partition is on its parent's nodes until it is assigned.
        let table = self.slots();
        if let Some(layout) = self.layout()
            && let Some(assignment) = table
                .lineage(partition)
                .find_map(|id| layout.assignments.get(&id))
        {
            assignment
                .voters
                .iter()
                .for_each(|node| self.liveness.ping_trigger(*node).notify_one());
        }
    }
}
