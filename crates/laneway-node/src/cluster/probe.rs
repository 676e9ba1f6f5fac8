//! Whether this node can do its share of the cluster's work, whatever has become of the other nodes.

use std::time::Duration;

use laneway_core::ids::PartitionId;

use super::Cluster;

/// Until then a node that has started does not take silent peers for dead: it may not have connected to them
/// yet.
const CONNECT_GRACE: Duration = Duration::from_secs(10);

impl Cluster {
    /// What keeps this node from doing its share. A group that is down does not count, unless all are.
    ///
    /// A rolling restart waits for this to be empty, so every replica whose group can have a leader must have
    /// caught up.
    pub(crate) fn own_problems(&self, uptime: Duration) -> Vec<String> {
        let router = &self.router;
        let has_connected = uptime >= CONNECT_GRACE;
        // Without the catalog's quorum there may be nobody who could confirm the membership.
        if let Some(reason) = router
            .apart()
            .filter(|_| !(has_connected && router.awaits_word()))
        {
            return vec![reason];
        }
        let (mut problems, mut serves_any) = (Vec::new(), false);
        let partitions = router.partition_ids().len();
        // A split makes a new replica on all of its nodes at once, and must not take them out of service.
        let first_new = self
            .partitions_when_ready
            .get()
            .map_or(partitions, |count| *count);
        for group in router.group_ids() {
            let is_new = group != PartitionId::CATALOG && usize::from(group.0) >= first_new;
            let unavailable = router.why_unavailable(group);
            let is_down = self.is_down(group);
            serves_any |= unavailable.is_none() && !is_down;
            if self.is_stopped(group) {
                problems.extend(unavailable);
            } else if router.peers.is_some() && !is_new && !(is_down && has_connected) {
                problems.extend(self.catch_up.lack_of(group));
            }
        }
        // An overloaded cluster loses its leaders on all nodes at once, and a balancer would have none left.
        let is_excused = self.partitions_when_ready.get().is_some() && self.withdrawal.is_cluster_slow();
        if !serves_any && !is_excused {
            let refusals = router.refusals().map(|refusals| format!("; {refusals}"));
            problems.push(format!(
                "this node reaches no leader with a quorum{}",
                refusals.unwrap_or_default()
            ));
        }
        if problems.is_empty() {
            self.partitions_when_ready.get_or_init(|| partitions);
        }
        problems
    }

    /// A voter goes by the other voters, because it does not hear of a running leader that has yet to connect
    /// to it. Without a layout there are no hints, so a replica that has yet to join cannot tell.
    fn is_down(&self, group: PartitionId) -> bool {
        let us = self.router.local.identity().raft_id();
        let replica = self.replicas.group(group);
        if self.router.is_local(group)
            && replica.is_some_and(|replica| replica.members().voters.contains(&us))
        {
            self.lack_of_quorum(group).is_some()
        } else {
            self.router.layout().is_some() && self.router.why_unavailable(group).is_some()
        }
    }

    fn is_stopped(&self, group: PartitionId) -> bool {
        let reason = match group {
            PartitionId::CATALOG => self.replicas.catalog.stopped(),
            _ => self.replicas.handle(group).and_then(|handle| handle.stopped()),
        };
        reason.is_some()
    }
}
