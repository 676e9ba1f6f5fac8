//! Follows a job through failovers.

use std::time::Duration;

use futures_util::stream::{BoxStream, StreamExt, try_unfold};
use laneway_wire::workflows::{JobEvent, JobEventKind};
use tokio::time::sleep;

use super::handle::UNSENT_PAUSE;
use crate::failover::Backoff;
use crate::{Client, ClientError, Cluster, JobEventStream, JobHandle, LanewayError};

/// The broker sends a comment every five seconds.
const SILENCE_MAX: Duration = Duration::from_secs(15);

impl<R> JobHandle<R> {
    /// The job's events from its beginning, or after the one with this id, until its `end`.
    ///
    /// It goes on through a failover without a gap or a repeat, and ends with an error once no node has
    /// responded for a minute. Each follower holds a connection.
    pub fn follow(&self, after: Option<&str>) -> BoxStream<'static, Result<JobEvent, LanewayError>> {
        let follower = Follower {
            cluster: self.cluster.clone(),
            id: self.id().to_owned(),
            after: after.map(str::to_owned),
            may_be_unsent: self.may_be_unsent,
            stream: None,
            has_ended: false,
        };
        try_unfold(follower, Follower::next).boxed()
    }
}

struct Follower {
    cluster: Cluster,
    id: String,
    after: Option<String>,
    may_be_unsent: bool,
    stream: Option<JobEventStream>,
    has_ended: bool,
}

impl Follower {
    async fn next(mut self) -> Result<Option<(JobEvent, Self)>, LanewayError> {
        let mut backoff = Backoff::default();
        while !self.has_ended {
            let Some(stream) = &mut self.stream else {
                self.stream = Box::pin(self.connect()).await?;
                self.has_ended = self.stream.is_none();
                continue;
            };
            match stream.next().await {
                Ok(Some(event)) => {
                    self.after = Some(event.id.clone());
                    self.has_ended = event.kind == JobEventKind::End;
                    return Ok(Some((event, self)));
                }
                // Another connection would bring the same event.
                Err(error @ ClientError::BadAnswer { .. }) => return Err(error.into()),
                // The next connection says whether this lasts.
                Ok(None) | Err(_) => self.stream = None,
            }
            sleep(backoff.next_pause()).await;
        }
        Ok(None)
    }

    /// Returns `None` if the last event was the job's end.
    async fn connect(&self) -> Result<Option<JobEventStream>, LanewayError> {
        let (id, after) = (self.id.as_str(), self.after.as_deref());
        let open =
            |client: Client| async move { client.with_answer_wait(SILENCE_MAX).job_events(id, after).await };
        loop {
            match self.cluster.request(open).await {
                Err(error) if self.may_be_unsent && error.may_be_missing("job_not_found") => {
                    sleep(UNSENT_PAUSE).await
                }
                result => return result,
            }
        }
    }
}
