//! Finding the records of jobs, whether or not they are packed.

use serde::{Deserialize, Serialize};

use super::{JobId, JobState, JobView};
use crate::ids::Offset;
use crate::time::WallTime;

/// A job's place in a listing: the time of its end, or else of its send.
pub type JobKey = (WallTime, JobId);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobFilter {
    pub project: String,
    /// The name of a queue, which need not exist any more.
    pub queue: Option<String>,
    pub name: Option<String>,
    pub state: Option<JobState>,
    pub since: WallTime,
    pub before: Option<JobKey>,
    /// A tenant. It travels beside the filter.
    #[serde(skip)]
    pub group: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Located {
    Record(Box<JobView>),
    /// In this frame of its slot's value lane.
    Legacy(JobId, Offset),
}

/// Jobs in descending order, and the place after which there may be more.
pub type Listed<T> = (Vec<(JobKey, T)>, Option<JobKey>);

/// Numbers of jobs, in the order of [`JobState`].
pub type StateCounts = [u64; 7];

/// One queue's jobs in one partition. Nodes exchange it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QueueJobCounts {
    pub queue_name: Box<str>,
    pub jobs: StateCounts,
    /// The jobs that have not ended are left out, because only a scan can tell their states.
    pub lacks_open: bool,
}
