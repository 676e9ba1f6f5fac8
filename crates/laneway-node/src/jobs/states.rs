//! Counting jobs by state. The partitions' counts serve a filter that names at most a queue. Any other is
//! counted by scans, a batch at a time, and so are the open jobs of a queue that also has plain messages.

use laneway_core::ids::Slot;
use laneway_core::messages::jobs::{JobState, JobView, PackId, StateCounts};

use super::Jobs;
use super::list::{format_cursor, resume};
use super::packs::delete as packs;
use super::select::JobSelection;
use crate::messages::Error;
use crate::messages::error::failed;
use crate::messages::records::read::Response;

/// Precedes the cursor of a count that is among the record packs.
const PACKS: &str = "packs.";

/// Precedes the cursor of a count that has the finished jobs already.
const OPEN: &str = "open.";

#[derive(Debug)]
pub struct CountedJobs {
    pub counts: StateCounts,
    pub next_cursor: Option<String>,
    /// In a search by arguments, the jobs that may match but could not be searched in full.
    pub unsearched: Option<u64>,
}

impl Jobs {
    /// One batch of counts.
    pub fn count_job_states<'a>(
        &'a self,
        mut selection: JobSelection,
        cursor: Option<&'a str>,
    ) -> Response<'a, CountedJobs> {
        Box::pin(async move {
            let after = |prefix| cursor.and_then(|cursor| cursor.strip_prefix(prefix));
            let mut from = PackId::start_of(Slot(0));
            if let Some(text) = after(PACKS).filter(|_| selection.is_whole_queues()) {
                from = packs::parse_cursor(text).ok_or_else(|| failed(Error::invalid_cursor()))?;
            } else {
                resume(&mut selection.filter, after(OPEN).or(cursor))?;
            }
            let grant = self.reserve_scan(&selection).await?;
            let (mut counts, mut only_open) = (StateCounts::default(), after(OPEN).is_some());
            if selection.is_whole_queues() {
                let (queues, next) = self.count_queues(&selection.filter, from).await?;
                for queue in queues {
                    if selection.caller.can_access(&queue.queue_name) {
                        counts
                            .iter_mut()
                            .zip(queue.jobs)
                            .for_each(|(sum, jobs)| *sum += jobs);
                        only_open |= queue.lacks_open;
                    }
                }
                if !only_open {
                    return Ok(CountedJobs {
                        counts,
                        next_cursor: next.map(|next| PACKS.to_owned() + &packs::format_cursor(next)),
                        unsearched: None,
                    });
                }
                counts[..=JobState::Running as usize].fill(0);
            }
            let no_action = None::<fn(&JobView) -> bool>;
            let matches = self.match_batch(&selection, grant, only_open, no_action).await?;
            for (_, status) in &matches.jobs {
                counts[status.job.state as usize] += 1;
            }
            let prefix = if only_open { OPEN } else { "" };
            Ok(CountedJobs {
                counts,
                next_cursor: matches.end.map(|end| prefix.to_owned() + &format_cursor(end)),
                unsearched: selection.count_unsearched(&matches),
            })
        })
    }
}
