//! A node's periodic work on its groups: it replaces members that lost their data, balances leadership, and
//! discards damaged data.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_raft::{ChangeError, Group, node_number, run_blocking};
use laneway_storage::failpoint;
use laneway_storage::vfs::Vfs;
use tokio::time::Instant;

use super::Cluster;
use super::change::Change;
use super::overrides::LeaderOverrides;
use super::placement::Mover;
use super::repair::Repair;
use crate::background::report_error;
use crate::identity::write_whole;
use crate::routing::join::join_all;
use crate::routing::liveness::Health;

/// The pause between two rounds.
const ROUND: Duration = Duration::from_millis(300);

/// Leadership moves only after both the leader and its successor have been up this long.
const REBALANCE_AFTER: Duration = Duration::from_secs(5);

/// A slow disk moves leaders only after this long. By then, peers that share the stall have reported it.
const SLOW_GRACE: Duration = Duration::from_millis(500);

/// The pause after a failed change of members or leader.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);

/// The same while a broken link keeps the leaders from reaching each other.
const CUT_OFF_PAUSE: Duration = Duration::from_secs(1);

/// The longest wait for a leadership transfer at shutdown.
const HAND_OVER_WAIT: Duration = Duration::from_secs(2);

/// How often that transfer checks that the other nodes still run.
const QUORUM_POLL: Duration = Duration::from_millis(20);

/// What is kept between rounds.
struct Maintenance {
    cluster: Arc<Cluster>,
    takeover: Duration,
    /// The Raft id of each responding peer, and since when it has responded.
    seen: HashMap<u16, (u64, Instant)>,
    /// Since when this node leads each group.
    led: HashMap<PartitionId, Instant>,
    /// When a change of each group last failed.
    failed: HashMap<PartitionId, Instant>,
    overrides: LeaderOverrides,
    slow_since: Option<Instant>,
    vfs: Arc<dyn Vfs>,
    /// The smallest voter count of any group, as last saved.
    saved_voter_count: Option<usize>,
}

/// Runs until the task is aborted.
pub(crate) async fn run(cluster: Arc<Cluster>, takeover: Duration, vfs: Arc<dyn Vfs>) {
    let mut maintenance = Maintenance {
        cluster,
        takeover,
        seen: HashMap::new(),
        led: HashMap::new(),
        failed: HashMap::new(),
        overrides: LeaderOverrides::default(),
        slow_since: None,
        vfs,
        saved_voter_count: None,
    };
    let mut repair = Repair::default();
    let mut mover = Mover::default();
    let mut rounds = tokio::time::interval(ROUND);
    rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        maintenance.observe_peers();
        maintenance.save_voter_count().await;
        repair.check(&maintenance.cluster).await;
        let layout = maintenance.cluster.router.refresh_layout().layout;
        if let Some(layout) = &layout {
            mover.round(&maintenance.cluster, layout, &maintenance.seen).await;
        }
        let groups: Vec<PartitionId> = maintenance.cluster.router.group_ids().collect();
        let health = maintenance.cluster.health();
        let slow_since = maintenance.slow_since.unwrap_or_else(Instant::now);
        maintenance.slow_since = (health == Health::Slow).then_some(slow_since);
        maintenance.overrides = maintenance.cluster.overrides();
        let mut leaving = Vec::new();
        for id in groups {
            if layout.is_none()
                && id != PartitionId::CATALOG
                && let Err(error) = maintenance.cluster.replicas.open_empty(id).await
            {
                report_error(error);
            }
            leaving.extend(
                maintenance
                    .maintain_group(id, health)
                    .await
                    .map(|group| (id, group)),
            );
        }
        maintenance.give_up(&leaving, health).await;
    }
}

impl Maintenance {
    fn observe_peers(&mut self) {
        let Some(peers) = &self.cluster.router.peers else {
            return;
        };
        for peer in peers.nodes() {
            // A frozen process keeps its connections, but falls behind.
            let answers = self.cluster.router.liveness.answers(peer);
            match self.cluster.router.raft_id_of(peer).filter(|_| answers) {
                None => drop(self.seen.remove(&peer)),
                Some(raft_id) => {
                    let seen = self.seen.entry(peer).or_insert_with(|| (raft_id, Instant::now()));
                    if seen.0 != raft_id {
                        *seen = (raft_id, Instant::now());
                    }
                }
            }
        }
    }

    async fn save_voter_count(&mut self) {
        let us = self.cluster.router.local.identity().raft_id();
        let members = self
            .cluster
            .hosted_groups()
            .map(|id| Some(self.cluster.replicas.group(id)?.members().voters));
        let Some(members) = members.collect::<Option<Vec<_>>>() else {
            // A replica is being opened.
            return;
        };
        // With a layout, a node need not vote in every group, and the others can do without a replica that
        // does not.
        let is_listed = self
            .cluster
            .router
            .layout()
            .is_some_and(|layout| layout.nodes.contains_key(&node_number(us)));
        let without_vote = if is_listed { super::VOTERS_MIN } else { 0 };
        let votes_in = |voters: &BTreeSet<u64>| {
            if voters.contains(&us) {
                voters.len()
            } else {
                without_vote
            }
        };
        let fewest = members.iter().map(votes_in).min().unwrap_or(0);
        if self.saved_voter_count == Some(fewest) {
            return;
        }
        let (cluster, vfs) = (self.cluster.clone(), Arc::clone(&self.vfs));
        let noting = Arc::clone(&vfs);
        let noted = run_blocking(&*vfs, move || cluster.save_voter_count(&*noting, fewest)).await;
        match noted.map_err(std::io::Error::other).and_then(|noted| noted) {
            Ok(()) => self.saved_voter_count = Some(fewest),
            // A full disk: it is tried again in the next round.
            Err(error) => report_error(format_args!("cannot save the voter count: {error}")),
        }
    }

    /// Returns the group if this node must give up its leadership.
    async fn maintain_group(&mut self, id: PartitionId, health: Health) -> Option<Group> {
        let group = self.cluster.replicas.group(id);
        let serves =
            |group: &Group| group.leadership().is_self && self.cluster.router.why_unavailable(id).is_none();
        let Some(group) = group.filter(serves) else {
            self.led.remove(&id);
            return None;
        };
        self.led.entry(id).or_insert_with(Instant::now);
        let pause = match health {
            Health::CutOff => CUT_OFF_PAUSE,
            _ => PAUSE_AFTER_FAILURE,
        };
        if self.failed.get(&id).is_some_and(|at| at.elapsed() < pause) {
            return None;
        }
        let mut outcome = match self.cluster.router.layout() {
            Some(_) => Ok(()),
            None => self.replace(id, &group).await,
        };
        let must_move = match health {
            Health::Healthy => false,
            Health::NoArchive => {
                let voters = group.members().voters;
                id == PartitionId::CATALOG && voters.iter().any(|voter| self.can_archive(*voter))
            }
            Health::Slow => self.slow_since.is_some_and(|since| since.elapsed() >= SLOW_GRACE),
            Health::Impaired | Health::CutOff => true,
        };
        if outcome.is_ok() && must_move {
            return Some(group);
        } else if outcome.is_ok() {
            outcome = self.rebalance(id, &group, health).await;
        }
        self.record(id, &group, outcome);
        None
    }

    /// Transfers all the groups at once, so that the time does not grow with their number.
    async fn give_up(&mut self, groups: &[(PartitionId, Group)], why: Health) {
        let transfers = groups
            .iter()
            .map(|(id, group)| self.transfer_to_healthier(*id, group, why));
        let outcomes = join_all(Vec::from_iter(transfers)).await;
        for ((id, group), outcome) in groups.iter().zip(outcomes) {
            self.record(*id, group, outcome);
        }
    }

    fn record(&mut self, id: PartitionId, group: &Group, outcome: Result<(), String>) {
        if let Err(why) = outcome {
            tracing::info!(partition = %id, why, "membership or leadership change failed, will retry");
            if group.leadership().is_self {
                report_error(why);
            }
            self.failed.insert(id, Instant::now());
        }
    }

    /// Replaces a voter whose node has a new data directory: first as a learner, then as a voter. An
    /// interrupted change is finished first.
    async fn replace(&self, id: PartitionId, group: &Group) -> Result<(), String> {
        let members = group.members();
        if members.joint {
            return match group.finish_change().await {
                // Another task is already finishing it.
                Ok(_) | Err(ChangeError::InProgress) => Ok(()),
                Err(error) => Err(error.to_string()),
            };
        }
        let change = Change {
            cluster: &self.cluster,
            id,
            group,
        };
        for voter in &members.voters {
            let Some((now, since)) = self.seen.get(&node_number(*voter)) else {
                continue;
            };
            if now == voter || since.elapsed() < self.takeover {
                continue;
            }
            if !members.learners.contains(now) && !members.voters.contains(now) {
                tracing::info!(partition = %id, node = node_number(*now), "adding a node with a new data directory as a learner");
                return group.add_learner(*now).await.map_err(|error| error.to_string());
            }
            if change.is_caught_up(*now) {
                tracing::info!(partition = %id, node = node_number(*now), "promoting a node with a new data directory to voter");
                return change.make_voter(*now).await.map_err(|error| error.message);
            }
        }
        for learner in &members.learners {
            let replaced = self
                .seen
                .get(&node_number(*learner))
                .is_some_and(|(now, since)| now != learner && since.elapsed() >= self.takeover);
            if replaced {
                return group
                    .remove_learner(*learner)
                    .await
                    .map_err(|error| error.to_string());
            }
        }
        Ok(())
    }

    fn is_healthy(&self, voter: u64) -> bool {
        let health = self.cluster.router.liveness.health(node_number(voter));
        matches!(health, Some(Health::Healthy | Health::NoArchive))
            && self.cluster.may_lead(node_number(voter))
    }

    fn can_archive(&self, voter: u64) -> bool {
        let health = self.cluster.router.liveness.health(node_number(voter));
        health == Some(Health::Healthy) && self.cluster.may_lead(node_number(voter))
    }

    /// Whether moving the group's leadership to `voter` would stop an archive that works. A drain may do
    /// that.
    fn would_stop_archive(&self, id: PartitionId, voter: u64) -> bool {
        let us = self.cluster.router.local.identity().node;
        id == PartitionId::CATALOG
            && !self.can_archive(voter)
            && self.cluster.health() == Health::Healthy
            && self.cluster.may_lead(us)
    }

    /// Transfers leadership to a healthy voter, if there is one.
    async fn transfer_to_healthier(&self, id: PartitionId, group: &Group, why: Health) -> Result<(), String> {
        let mut voters = group.members().voters;
        voters.retain(|voter| match why {
            Health::NoArchive => self.can_archive(*voter),
            _ => self.is_healthy(*voter),
        });
        // Votes are synced to disk, so a majority of slow disks could not elect a successor.
        let too_few = why == Health::Slow && voters.len() * 2 <= group.members().voters.len();
        if voters.is_empty() || too_few {
            return Ok(());
        }
        tracing::info!(partition = %id, ?why, "transferring leadership to a healthier node");
        let change = Change {
            cluster: &self.cluster,
            id,
            group,
        };
        change.hand_over(&voters).await.map_err(|error| error.message)
    }

    /// Assigns leaders round-robin by node number, unless an override or the layout assigns them.
    async fn rebalance(&self, id: PartitionId, group: &Group, health: Health) -> Result<(), String> {
        let long_led = self
            .led
            .get(&id)
            .is_some_and(|since| since.elapsed() >= REBALANCE_AFTER);
        if !long_led {
            return Ok(());
        }
        let members = group.members();
        let place = if id == PartitionId::CATALOG {
            usize::from(self.cluster.replicas.partition_count())
        } else {
            usize::from(id.0)
        };
        let voter_on = |node| members.voters.iter().find(|it| Some(node_number(**it)) == node);
        let by_count = match self.cluster.router.layout() {
            Some(layout) => {
                let leader = layout
                    .assignments
                    .get(&id)
                    .and_then(|assignment| assignment.leader);
                voter_on(leader)
            }
            None => members.voters.iter().nth(place % members.voters.len().max(1)),
        };
        let preferred = self.cluster.override_of(&self.overrides, id, health);
        let Some(wanted) = voter_on(preferred).or(by_count) else {
            return Ok(());
        };
        let is_stable = self
            .seen
            .get(&node_number(*wanted))
            .is_some_and(|(now, since)| now == wanted && since.elapsed() >= REBALANCE_AFTER);
        let change = Change {
            cluster: &self.cluster,
            id,
            group,
        };
        let is_fit = self.is_healthy(*wanted) && !self.would_stop_archive(id, *wanted);
        if !is_stable || !is_fit || members.joint || !change.is_caught_up(*wanted) {
            return Ok(());
        }
        tracing::info!(partition = %id, to = node_number(*wanted), "rebalancing leadership");
        group
            .transfer_leader(*wanted)
            .await
            .map_err(|error| error.to_string())
    }
}

impl Cluster {
    /// Saves the smallest voter count, which tells the next start whether peers can replace damaged data.
    /// Blocking.
    fn save_voter_count(&self, vfs: &dyn Vfs, voters: usize) -> std::io::Result<()> {
        let file = self.replicas.data_dir.join(crate::identity::VOTERS_FILE);
        let text = format!("{voters}\n");
        write_whole(
            vfs,
            &self.replicas.data_dir,
            &file,
            text.as_bytes(),
            failpoint::VOTERS,
        )
    }

    /// The health that this node reports to its peers.
    pub(crate) fn health(&self) -> Health {
        if self.replicas.damaged_files().next().is_some()
            || self.replicas.has_unreadable_payloads()
            || self.replicas.disk.is_low()
            || self.is_unreachable()
        {
            Health::Impaired
        } else if self.has_broken_link() {
            Health::CutOff
        } else if self.disk_latency.is_slow() {
            Health::Slow
        } else if self.lacks_archive.load(Ordering::Relaxed) {
            Health::NoArchive
        } else {
            Health::Healthy
        }
    }

    /// Whether this node reaches peers and none reaches it, as after `replace-node` gave its number to
    /// another address.
    fn is_unreachable(&self) -> bool {
        self.router.peers.as_ref().is_some_and(|peers| {
            !peers.has_callers() && peers.nodes().any(|peer| self.router.liveness.answers(peer))
        })
    }

    /// Transfers the leadership of every group before a shutdown. Returns within seconds, and at once if the
    /// other nodes have no quorum.
    pub(crate) async fn hand_over(&self) {
        let handing = self.router.group_ids().filter_map(|id| {
            let group = self
                .replicas
                .group(id)
                .filter(|group| group.leadership().is_self)?;
            let voters = group.members().voters;
            (voters.len() > 1).then(|| self.hand_group_over(id, group, voters))
        });
        join_all(handing).await;
    }

    async fn hand_group_over(&self, id: PartitionId, group: Group, voters: BTreeSet<u64>) {
        let change = Change {
            cluster: self,
            id,
            group: &group,
        };
        let handing = tokio::time::timeout(HAND_OVER_WAIT, change.hand_over(&voters));
        // The others may be stopping too.
        let others_are_gone = async {
            while self.others_can_lead(&voters) {
                tokio::time::sleep(QUORUM_POLL).await;
            }
        };
        tokio::select! {
            biased;
            () = others_are_gone => {
                tracing::debug!(partition = %id, "skipping leadership transfer: the other nodes have no quorum");
            }
            handed = handing => match handed {
                Ok(Ok(())) => tracing::info!(partition = %id, "transferred leadership"),
                Ok(Err(error)) => tracing::warn!(
                    partition = %id,
                    %error,
                    "cannot transfer leadership: the others elect another leader once this node is gone"
                ),
                Err(_) => tracing::warn!(
                    partition = %id,
                    "leadership transfer timed out: the others elect another leader once this node is gone"
                ),
            }
        }
    }

    /// Whether the other connected voters are a quorum.
    fn others_can_lead(&self, voters: &BTreeSet<u64>) -> bool {
        let us = self.router.local.identity().raft_id();
        let others = voters
            .iter()
            .filter(|id| **id != us && self.router.raft_id_of(node_number(**id)) == Some(**id));
        is_quorum(others.count(), voters.len())
    }
}

fn is_quorum(count: usize, voters: usize) -> bool {
    count > voters / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_is_more_than_half_of_the_voters() {
        let least = |voters| (0..=voters).find(|count| is_quorum(*count, voters)).unwrap();
        assert_eq!([1, 2, 3, 4, 5].map(least), [1, 2, 2, 3, 3]);
    }
}
