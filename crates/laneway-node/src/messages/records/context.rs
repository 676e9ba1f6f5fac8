//! What a worker is told of the job that it receives.

use std::collections::BTreeMap;

use bytes::Bytes;
use laneway_core::ids::QueueId;
use laneway_core::messages::Received;
use laneway_core::messages::jobs::{Attempt, AttemptEnd, JobId, JobRef, JobRetry};
use laneway_core::messages::workflows::WorkflowId;
use serde::{Deserialize, Serialize};

use super::read::JobStatus;
use crate::api::RequestError;
use crate::messages::ReceivedMessage;
use crate::messages::leader::Leader;
use crate::messages::payloads::Stored;

/// A received message, with its job if it is one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    pub received: ReceivedMessage,
    pub job: Option<JobContext>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobContext {
    pub id: JobId,
    pub workflow: Option<WorkflowId>,
    pub step: Option<String>,
    pub progress: Option<Bytes>,
    pub chosen_id: Option<u128>,
    pub retry: JobRetry,
    /// The worker must confirm the start before it runs the job. The gateway sets it.
    #[serde(skip)]
    pub confirm_start: bool,
    /// The earlier receives by workers that did not know the job.
    pub unstarted: u32,
    pub sleeps: u32,
    pub signal: Option<Bytes>,
    /// The latest attempts in a row whose lease expired.
    pub expiries: u32,
    /// The gateway sets it.
    #[serde(skip)]
    pub is_unique: bool,
    /// The lengths of its output and of its memos.
    pub lengths: [u32; 2],
}

impl JobContext {
    pub fn reference(&self) -> JobRef {
        JobRef::new(self.id, self.chosen_id)
    }
}

impl Leader<'_> {
    /// The contexts of the leased jobs by index. It removes the jobs that were cancelled since the lease.
    pub(crate) async fn contexts(
        &self,
        queue: QueueId,
        received: &Received,
        stored: &mut [Option<Stored>],
    ) -> Result<BTreeMap<usize, JobContext>, RequestError> {
        let mut tagged = Vec::new();
        for (at, (leased, stored)) in received.messages.iter().zip(&*stored).enumerate() {
            if stored.as_ref().is_some_and(Stored::is_job) {
                tagged.push((at, leased.receipt.position));
            }
        }
        let found = self.query(move |tables, now| {
            let (mut gone, mut indexes, mut jobs) = (Vec::new(), Vec::new(), Vec::new());
            for (at, position) in tagged {
                let id = tables.job_id_at(queue, position);
                if let Some(job) = id.and_then(|id| tables.job_view(id, now.wall)) {
                    let lists = tables.job_lists(job.id);
                    indexes.push((at, lists.map_or([0; 2], |it| [it.output.length, it.memos.length])));
                    jobs.push(job);
                } else if tables.message_at(queue, position).is_none() {
                    gone.push(at);
                }
            }
            (gone, indexes, jobs)
        });
        let (gone, indexes, jobs) = found.await?;
        for at in gone {
            stored[at] = None;
        }
        let jobs = self.with_values(jobs, u64::MAX, false).await?;
        let contexts = indexes.into_iter().zip(jobs).map(
            |(
                (at, lengths),
                JobStatus {
                    job,
                    progress,
                    signal,
                    ..
                },
            )| {
                let timeline = job.record.details.as_ref().map_or(&[][..], |it| &it.attempts);
                let receives = received.messages[at].receive_count;
                let context = JobContext {
                    id: job.id,
                    workflow: job.record.member.map(|member| member.workflow),
                    chosen_id: job.record.spec().and_then(|spec| spec.chosen_id),
                    retry: job.record.retry(),
                    confirm_start: false,
                    unstarted: count_unstarted(timeline, receives),
                    expiries: count_expiries(timeline),
                    is_unique: false,
                    lengths,
                    sleeps: job.record.sleep_state().sleeps,
                    signal,
                    step: job.step,
                    progress,
                };
                (at, context)
            },
        );
        Ok(contexts.collect())
    }
}

/// `timeline` ends with the running attempt, and may begin before a replay, which restarts `receives`.
///
/// If it shows a worker that did not know the job, the receives that it has dropped count as unstarted too.
/// That errs towards running the job, and the queue's limit still ends it.
fn count_unstarted(timeline: &[Attempt], receives: u32) -> u32 {
    let earlier = receives.saturating_sub(1);
    let (mut unstarted, mut was_unknown) = (earlier, false);
    for (attempt, _) in earlier_attempts(timeline).zip(0..earlier) {
        if is_unknown(attempt) {
            was_unknown = true;
        } else {
            unstarted -= 1;
        }
    }
    if was_unknown { unstarted } else { 0 }
}

/// `timeline` ends with the running attempt. A worker that did not know the job does not clear it of
/// suspicion.
fn count_expiries(timeline: &[Attempt]) -> u32 {
    earlier_attempts(timeline)
        .filter(|attempt| !is_unknown(attempt))
        .map_while(|attempt| matches!(attempt.end, Some((_, AttemptEnd::LeaseExpired))).then_some(1))
        .sum()
}

/// Newest first, without the running one and the runs that used no attempt.
fn earlier_attempts(timeline: &[Attempt]) -> impl Iterator<Item = &Attempt> {
    let earlier = timeline.iter().rev().skip(1);
    earlier.filter(|attempt| !attempt.is_released())
}

fn is_unknown(attempt: &Attempt) -> bool {
    attempt.end.as_ref().is_some_and(|(_, end)| end.is_unknown())
}
