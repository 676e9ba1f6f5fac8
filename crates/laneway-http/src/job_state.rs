//! The word for a job's state, in responses and in the labels of metrics.

use laneway_core::messages::jobs::JobState;
use laneway_wire::workflows as wire;

pub(crate) fn job_state(state: JobState) -> wire::JobState {
    match state {
        JobState::Waiting => wire::JobState::Waiting,
        JobState::Ready => wire::JobState::Ready,
        JobState::Running => wire::JobState::Running,
        JobState::Succeeded => wire::JobState::Succeeded,
        JobState::Failed => wire::JobState::Failed,
        JobState::Cancelled => wire::JobState::Cancelled,
        JobState::Skipped => wire::JobState::Skipped,
    }
}
