//! Whether the replicas here have what the others have. Who restarts one node after the other must not go on
//! before that: a replica that lacks much can neither lead nor replace one that stops.

use std::collections::BTreeMap;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_raft::{Group, node_number};
use parking_lot::Mutex;

use super::change::CAUGHT_UP_LAG_MAX;
use super::{Cluster, DescribeGroup};
use crate::routing::group_name;
use crate::routing::membership::Membership;

/// Between two looks while a replica lacks something.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Between two looks at whether this node is still a member.
const CALM_LOOK_EVERY: Duration = Duration::from_millis(500);

/// Longest wait for a leader's word.
const WORD_WAIT: Duration = Duration::from_millis(500);

/// Of every replica whether it has caught up once, since the node started or was added.
#[derive(Debug, Default)]
pub(crate) struct CatchUp(Mutex<BTreeMap<PartitionId, Progress>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// Entries applied here, and entries that must be.
    Behind(u64, u64),
    /// It has caught up, but the group cannot count on its vote yet.
    AwaitsVote,
    /// What it lacks later is on its way.
    Done,
}

impl Progress {
    /// All that the leader had at the first look must be here, few as the entries may be: any of them may be
    /// large. What it got since then may be on its way. It may also have less now, if another one leads.
    fn next(before: Option<Self>, applied: Option<u64>, last: Option<u64>) -> Self {
        let past = |index: Option<u64>| index.map_or(0, |index| index + 1);
        let (here, end) = (past(applied), past(last));
        let there = match before {
            Some(Self::Behind(_, there)) => there.min(end),
            Some(Self::AwaitsVote) => here,
            Some(Self::Done) | None => end,
        };
        if here < there {
            Self::Behind(here, there)
        } else if here + CAUGHT_UP_LAG_MAX < end {
            Self::Behind(here, end)
        } else {
            Self::Done
        }
    }
}

impl CatchUp {
    fn of(&self, group: PartitionId) -> Option<Progress> {
        let known = self.0.lock();
        known.get(&group).copied()
    }

    fn note(&self, group: PartitionId, progress: Progress) {
        let mut known = self.0.lock();
        known.insert(group, progress);
    }

    fn forget(&self) {
        self.0.lock().clear();
    }

    /// What the replica of `group` lacks, for people.
    pub(crate) fn lack_of(&self, group: PartitionId) -> Option<String> {
        match self.of(group) {
            Some(Progress::Done) => None,
            Some(Progress::Behind(here, there)) => Some(format!(
                "{} is being copied from its leader: {here} of {there} entries are here",
                group_name(group)
            )),
            Some(Progress::AwaitsVote) => Some(format!(
                "{} has not made this node a voter yet",
                group_name(group)
            )),
            None => Some(format!(
                "{} is waiting for its leader to report the end of the log",
                group_name(group)
            )),
        }
    }
}

/// Runs until the task is aborted.
pub(super) async fn watch(cluster: &Cluster) {
    let catch_up = &cluster.catch_up;
    loop {
        if matches!(cluster.router.liveness.membership(), Membership::NonMember(_)) {
            catch_up.forget();
        }
        let mut all = true;
        for group in cluster.router.group_ids() {
            if catch_up.of(group) != Some(Progress::Done) {
                let now = look(cluster, group, catch_up.of(group)).await;
                all &= now == Some(Progress::Done);
                if let Some(progress) = now {
                    catch_up.note(group, progress);
                }
            }
        }
        let pause = if all { CALM_LOOK_EVERY } else { LOOK_EVERY };
        tokio::time::sleep(pause).await;
    }
}

/// How far the replica is; `None` when nobody tells who knows.
async fn look(cluster: &Cluster, id: PartitionId, before: Option<Progress>) -> Option<Progress> {
    if cluster.replicas.leads(id) {
        return Some(Progress::Done);
    }
    let leader = cluster.router.leader_of(id)?;
    let described = cluster
        .router
        .ask_peer(leader, id, DescribeGroup, WORD_WAIT)
        .await?;
    let us = cluster.router.local.identity().node;
    let counts_on_us = described
        .members
        .iter()
        .any(|member| member.node == us && member.voter);
    if !counts_on_us && id != PartitionId::CATALOG && cluster.router.layout().is_some() {
        return Some(Progress::Done);
    }
    let group = cluster.replicas.group(id)?;
    let member = described.members.iter().find(|member| member.node == leader)?;
    Some(
        match Progress::next(before, group.metrics().applied, member.matched) {
            Progress::Done if awaits_vote(cluster, &group) => Progress::AwaitsVote,
            progress => progress,
        },
    )
}

/// Whether this replica has yet to replace that of the node's former disk. Without a layout, every node is
/// meant to vote. The local log decides, because the leader may be the next node to stop.
fn awaits_vote(cluster: &Cluster, group: &Group) -> bool {
    let us = cluster.router.local.identity().raft_id();
    let voters = group.members().voters;
    voters
        .iter()
        .any(|voter| *voter != us && node_number(*voter) == node_number(us))
        || cluster.router.layout().is_none() && !voters.contains(&us)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_gets_all_of_the_first_look_and_then_nearly_all() {
        let next =
            |before, here: u64, end: u64| Progress::next(before, here.checked_sub(1), end.checked_sub(1));
        assert_eq!(next(None, 0, 0), Progress::Done);
        assert_eq!(next(None, 7, 7), Progress::Done);
        let first = next(None, 0, 7);
        assert_eq!(first, Progress::Behind(0, 7));
        assert_eq!(next(Some(first), 6, 900), Progress::Behind(6, 7));
        assert_eq!(next(Some(first), 7, 900), Progress::Done);
        assert_eq!(next(Some(first), 7, 1_008), Progress::Behind(7, 1_008));
        assert_eq!(
            next(Some(first), 6, 6),
            Progress::Done,
            "the last entry was voided"
        );
    }

    #[test]
    fn lack_is_told_until_it_is_made_up_for() {
        let (catch_up, group) = (CatchUp::default(), PartitionId(3));
        let lack = || catch_up.lack_of(group);
        assert!(lack().unwrap().contains("partition 3 is waiting for its leader"));
        catch_up.note(group, Progress::Behind(8, 5_001));
        assert_eq!(
            lack().unwrap(),
            "partition 3 is being copied from its leader: 8 of 5001 entries are here"
        );
        catch_up.note(group, Progress::Done);
        assert_eq!(lack(), None);
        catch_up.forget();
        assert!(lack().is_some());
    }
}
