//! The jobs that a job sends and waits for.

use std::collections::{BTreeMap, BTreeSet};

use laneway_wire::queues::WaitKind;
use laneway_wire::workflows::{
    self, AddJobsResponse, ChildResultPage, ChildResultsRequest, SendChildrenRequest, WorkflowJob,
};
use serde::de::DeserializeOwned;

use super::calls::Claim;
use super::job::Page;
use super::split::in_parts;
use super::{Failure, Job, Message};
use crate::jobs::handle::outcome_of;
use crate::{Call, Client, JobError, LanewayError};

/// What earlier runs have sent.
#[derive(Debug, Default)]
pub(super) struct Children {
    /// The keys whose children have all ended.
    ended: BTreeMap<String, Vec<workflows::Job>>,
    pending: BTreeSet<String>,
}

impl Job {
    /// Like [`Self::children`], for one job.
    pub async fn child<T: DeserializeOwned>(&self, key: &str, call: Call) -> Result<T, Failure> {
        let mut ended = Box::pin(self.wait_for_children(key, vec![call], true)).await?;
        Ok(outcome_of(ended.remove(0))?)
    }

    /// Sends each call once, however often this job runs, and returns the results in their order. A child
    /// without a result fails it with that child's [`JobError`].
    ///
    /// Until all have ended it fails with [`Failure::Suspended`], like [`Self::wait_for`]. The children
    /// inherit this job's tenant, and its end cancels those that have not ended.
    pub async fn children<T: DeserializeOwned>(
        &self,
        key: &str,
        calls: impl IntoIterator<Item = Call>,
    ) -> Result<Vec<T>, Failure> {
        let results = self.children_with_errors(key, calls).await?;
        Ok(results.into_iter().collect::<Result<_, _>>()?)
    }

    /// Like [`Self::children`], with the error of a child in its place.
    pub async fn children_with_errors<T: DeserializeOwned>(
        &self,
        key: &str,
        calls: impl IntoIterator<Item = Call>,
    ) -> Result<Vec<Result<T, JobError>>, Failure> {
        let ended = Box::pin(self.wait_for_children(key, Vec::from_iter(calls), false)).await?;
        Ok(ended.into_iter().map(outcome_of).collect())
    }

    /// Returns a record for each call.
    async fn wait_for_children(
        &self,
        key: &str,
        calls: Vec<Call>,
        is_single: bool,
    ) -> Result<Vec<workflows::Job>, Failure> {
        let (message, count) = (self.message(), calls.len());
        let claim = Claim::new(message, key, false)?;
        let refuse = |error| claim.store.refuse(message, error);
        let (ended, is_sent) = match &message.lease.recording {
            _ if calls.is_empty() => (Some(Vec::new()), true),
            Some(recording) => (recording.child_results(key, is_single), false),
            None => {
                let known = claim.store.children.get_or_try_init(|| read(message)).await;
                let known = known.map_err(refuse)?;
                (known.ended.get(key).cloned(), known.pending.contains(key))
            }
        };
        let Some(ended) = ended else {
            claim.store.state().calls.admit(claim.around())?;
            let is_sent = is_sent || self.send_children(&claim, calls).await?;
            let wait = is_sent.then(|| claim.new_wait(WaitKind::Children));
            return Err(claim.suspend(wait).await);
        };
        if ended.len() != count {
            return Err(Failure::DeadLetter(format!(
                "the children {key:?} have changed between runs, from {} calls to {count}; keep their \
                 arguments in a memo",
                ended.len()
            )));
        }
        claim.keep();
        Ok(ended)
    }

    /// Returns false if the broker cannot take them now. To wait for it here could keep the only handler from
    /// the jobs that would make room.
    async fn send_children(&self, claim: &Claim<'_>, calls: Vec<Call>) -> Result<bool, Failure> {
        let mut head = SendChildrenRequest::default();
        (head.receipt, head.key) = (claim.message.receipt().to_owned(), claim.key.to_owned());
        head.count = u32::try_from(calls.len()).unwrap_or(u32::MAX);
        let mut page = Page::default();
        for (index, call) in (0..head.count).zip(calls) {
            let job = call.into_job(self.cluster()).await?;
            if let Some(recording) = &claim.message.lease.recording {
                recording.send_child(claim.key, job);
            } else if page.add(job) || index + 1 == head.count {
                let jobs = Vec::from_iter((head.at..).zip(page.take()));
                let sent = in_parts(&jobs, |part| Box::pin(self.send_part(&head, part))).await;
                match sent.and_then(|verdicts| verdicts.into_iter().collect::<Result<(), _>>()) {
                    Ok(()) => head.at = index + 1,
                    Err(error) if error.is_transient() => {
                        tracing::warn!(queue = %claim.message.queue(), %error, "a job will send its children again");
                        return Ok(false);
                    }
                    Err(error) => return Err(claim.store.refuse(claim.message, error)),
                }
            }
        }
        Ok(true)
    }

    /// Each job comes with its index.
    async fn send_part(
        &self,
        head: &SendChildrenRequest,
        jobs: &[(u32, WorkflowJob)],
    ) -> Result<Vec<Result<(), LanewayError>>, LanewayError> {
        let mut request = head.clone();
        (request.at, request.jobs) = (jobs[0].0, jobs.iter().map(|(_, job)| job.clone()).collect());
        let queue = &self.message().lease.worker.queue;
        let (path, request) = (&queue.path("children"), &request);
        let send = |client: Client| async move { client.post::<AddJobsResponse>(path, request).await };
        let queues = request.jobs.iter().map(|job| job.queue.as_str()).collect();
        let cluster = &queue.cluster;
        let sent = cluster.creating_queues(queues, || cluster.request(send));
        Ok(vec![Ok(()); sent.await?.jobs.len()])
    }
}

async fn read(message: &Message) -> Result<Children, LanewayError> {
    let (queue, mut known) = (&message.lease.worker.queue, Children::default());
    let (path, mut request) = (&queue.path("child-results"), ChildResultsRequest::default());
    message.receipt().clone_into(&mut request.receipt);
    let mut counts = BTreeMap::new();
    loop {
        let body = &request;
        let read = |client: Client| async move { client.post::<ChildResultPage>(path, body).await };
        let page = queue.cluster.retry(None, None, read).await?;
        for child in page.children {
            counts.insert(child.key.clone(), child.count as usize);
            known.ended.entry(child.key).or_default().push(child.job);
        }
        known.pending.extend(page.pending);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            // A child may have been replayed between two pages.
            known
                .ended
                .retain(|key, jobs| counts.get(key) == Some(&jobs.len()));
            return Ok(known);
        }
    }
}
