//! A group's options, and the openraft configuration that is derived from them.

use laneway_core::ids::PartitionId;
use openraft::{Config, SnapshotPolicy};

use super::error::OpenError;

/// Default of [`GroupOptions::heartbeat_ms`].
pub const HEARTBEAT_MS: u64 = 100;
/// Default of [`GroupOptions::election_ms_min`].
pub const ELECTION_MS_MIN: u64 = 200;
/// Default of [`GroupOptions::election_ms_max`].
pub const ELECTION_MS_MAX: u64 = 300;

/// Multiples of `election_ms_max` added to RPC timeouts. Round trips up to `election_ms_max` must work, a
/// leader's newest acknowledgment can be two of them old, and followers sync before they respond.
const LATENCY_ALLOWANCE: u64 = 3;

/// Twenty years. openraft takes its longest election timeout as the leader's lease, and would reject writes
/// after that long with only keepalives. `Timers` keeps the lease instead.
const OPENRAFT_LEASE_MS: u64 = 20 * 365 * 24 * 3_600_000;

/// Options of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupOptions {
    pub partition: PartitionId,
    /// This replica's Raft id; see [`node_id`](crate::node_id()).
    pub node_id: u64,
    /// The interval between a leader's heartbeats.
    pub heartbeat_ms: u64,
    /// Lower bound of the random election timeout. Must exceed `heartbeat_ms`.
    pub election_ms_min: u64,
    /// Its upper bound. Must exceed `election_ms_min`.
    pub election_ms_max: u64,
}

impl GroupOptions {
    /// The defaults for one group.
    #[must_use]
    pub fn new(partition: PartitionId, node_id: u64) -> Self {
        Self {
            partition,
            node_id,
            heartbeat_ms: HEARTBEAT_MS,
            election_ms_min: ELECTION_MS_MIN,
            election_ms_max: ELECTION_MS_MAX,
        }
    }

    pub(super) fn config(&self) -> Result<Config, OpenError> {
        let config = Config {
            cluster_name: format!("laneway/{}", self.partition),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_ms_min,
            election_timeout_max: self.election_ms_max,
            // The replica decides when to checkpoint and purge, so openraft must do neither by entry count.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            enable_pre_vote: Some(true),
            // A restarted leader would otherwise campaign at once, without a pre-vote, and depose its
            // successor.
            enable_leader_restore: Some(false),
            // Lets a follower whose data was rolled back catch up while it is told to stop (see
            // `PeerService::reverted`). Otherwise openraft retries one entry for ever, or panics in debug.
            allow_log_reversion: Some(true),
            ..Config::default()
        };
        let config = config.validate().map_err(|error| OpenError::InvalidOptions {
            reason: error.to_string(),
        })?;
        // Only the configured values are validated, because `Timers` runs on those. openraft gets longer
        // ones. It uses them only as the timeouts of a heartbeat and a vote.
        let allowance = self.election_ms_max.saturating_mul(LATENCY_ALLOWANCE);
        Ok(Config {
            enable_tick: false,
            enable_heartbeat: false,
            enable_elect: false,
            // A follower that has just confirmed an append needs no heartbeat.
            heartbeat_min_interval: Some(self.heartbeat_ms.min(self.election_ms_min - self.heartbeat_ms) / 2),
            heartbeat_interval: allowance.saturating_add(self.heartbeat_ms),
            election_timeout_min: allowance.saturating_add(self.election_ms_min),
            election_timeout_max: allowance
                .saturating_add(self.election_ms_max)
                .max(OPENRAFT_LEASE_MS),
            ..config
        })
    }
}
