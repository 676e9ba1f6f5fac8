//! What a harness did and measured, besides the operations of its clients.

use serde::{Deserialize, Serialize};

/// Something that was done to the cluster, from one moment to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// What sort of thing it was.
    pub kind: FaultKind,
    /// The same in the harness's own words.
    pub name: String,
    /// The nodes that it was done to.
    pub nodes: Vec<u64>,
    /// It had surely not begun before, in microseconds.
    pub from: u64,
    /// It was surely over from here on; `None`: it lasted to the end.
    #[serde(default)]
    pub until: Option<u64>,
    /// All the while a quorum of nodes that can serve was connected: clients are promised service.
    pub quorum: bool,
}

/// Sorts of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// Processes died; what they had written is still there.
    Kill,
    /// Nodes lost power: what they had not made durable is gone.
    PowerLoss,
    /// Processes stood still.
    Pause,
    /// Packets were lost, late, reset or cut off.
    Network,
    /// Leadership was handed on.
    Transfer,
    /// Clocks were wrong.
    Clock,
    /// Disks were slow, full, read-only or failing.
    Disk,
    /// Bytes of a node's files were changed, cut off or put back to an earlier time.
    Damage,
    /// A node's data was removed.
    Wipe,
    /// Nodes joined or left.
    Membership,
    /// Nodes were stopped and started in good order.
    Restart,
}

/// What the harness holds the cluster to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promises {
    /// Longest time that an election may take, in microseconds.
    pub election_us: u64,
    /// While a quorum is connected, no lane goes without a success for longer if it is asked, in
    /// microseconds.
    pub silence_us: u64,
}

/// A lease whose holder let it be. Others asked for its lane all the while, or from its deadline on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseEnd {
    /// The queue.
    pub queue: String,
    /// The lane's name.
    pub lane: String,
    /// The group.
    pub group: String,
    /// The lease.
    pub lease_id: String,
    /// When it is over at the latest by the harness's clock: its length after the answer to its pop or last
    /// extension.
    pub deadline: u64,
    /// When the answer came that gave the lane to another; `None`: none did.
    pub freed: Option<u64>,
    /// The last question was asked then.
    pub watched_until: u64,
}

/// A lane that does not get on, while the others of its queue are worked off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckLane {
    /// The queue.
    pub queue: String,
    /// The lane's name.
    pub lane: String,
    /// It is stuck for this group only; for all when `None`.
    #[serde(default)]
    pub group: Option<String>,
    /// It was stuck from here, in microseconds ...
    pub from: u64,
    /// ... to here.
    pub until: u64,
    /// Longest time that a message of another lane may wait for its first delivery, to each group that reads
    /// it.
    pub wait_us_max: u64,
}

/// What a node still had when everything was drained and its clients were gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftovers {
    /// When it was asked, in microseconds.
    pub at: u64,
    /// The node asked.
    pub node: u64,
    /// Messages under live leases; `None`, here and below: not told.
    #[serde(default)]
    pub leased: Option<u64>,
    /// Pops that wait.
    #[serde(default)]
    pub parked_pops: Option<u64>,
    /// Bytes of requests that are being worked on.
    #[serde(default)]
    pub in_flight_bytes: Option<u64>,
    /// Bytes of log.
    #[serde(default)]
    pub log_bytes: Option<u64>,
    /// Most bytes of log that may be left when all that can be purged is.
    #[serde(default)]
    pub log_bytes_max: Option<u64>,
}
