//! The headers with which clients and nodes handle a node's failure.

/// In a response: another node would serve the client better. The value is the reason.
pub const AVOID_HEADER: &str = "x-laneway-avoid";

/// In a request, with the value 1: a node without a quorum rejects it at once, and does not wait for a
/// leader.
pub const FAIL_FAST_HEADER: &str = "x-laneway-fail-fast";

/// In a long poll, with the value 1: a node with peers that has no response after half a second responds with
/// 200, and sends a space each second. A line with the real status and the real body follow. The line also
/// has the value of [`AVOID_HEADER`], if there is one, after a space.
pub const HEARTBEAT_HEADER: &str = "x-laneway-heartbeat";

/// In a receive or pop: 32 random hex digits, which are new for each attempt.
pub const RECEIVE_ID_HEADER: &str = "x-laneway-receive-id";

/// In a receive or pop: the ids of earlier ones whose responses were lost, separated by commas. The broker
/// returns their messages to the queue.
pub const LOST_RECEIVES_HEADER: &str = "x-laneway-lost-receives";

/// The most ids in [`LOST_RECEIVES_HEADER`].
pub const LOST_RECEIVES_MAX: usize = 8;

/// In a receive, with the value 1: the worker confirms the start of a job's last attempt.
pub const CONFIRMS_START_HEADER: &str = "x-laneway-confirms-start";

/// In every response of a node that has peers. The value is 1, [`SILENT_NODE`] or [`ABSENT_NODE`].
pub const CLUSTER_HEADER: &str = "x-laneway-cluster";

/// In a response of `/livez`: another node has just stopped responding, and a balancer may still lead to it.
pub const SILENT_NODE: &str = "silent-node";

/// In a response of `/livez`: another node has been silent for over 30 s, perhaps for good.
pub const ABSENT_NODE: &str = "absent-node";

/// In a receive that confirms starts: the attempt limits that the worker declares, as a form of job names and
/// numbers. The broker reads the first [`JOB_ATTEMPTS_MAX`].
pub const JOB_ATTEMPTS_HEADER: &str = "x-laneway-job-attempts";

/// The most names in [`JOB_ATTEMPTS_HEADER`].
pub const JOB_ATTEMPTS_MAX: usize = 32;

/// In a receive or a renewal: the names of the jobs that the worker declares for the queue, as a form of
/// names without values. The broker reads the first [`JOB_NAMES_BYTES_MAX`] bytes.
pub const JOB_NAMES_HEADER: &str = "x-laneway-job-names";

/// The most bytes of [`JOB_NAMES_HEADER`] that count.
pub const JOB_NAMES_BYTES_MAX: usize = 4_096;
