//! Creates a queue with the defaults for jobs.

use std::collections::BTreeSet;

use laneway_wire::queues::{QueueInfo, QueueSettings, job_defaults};
use tokio::time::Instant;

use crate::failover::RETRY_TIMEOUT;
use crate::{Client, Cluster, LanewayError, Queue};

impl Queue {
    /// Creates this message queue, or changes the given settings of an existing one. It ignores their `name`.
    ///
    /// A new queue gets the defaults for jobs where `settings` has no value. Jobs wait for 14 days, and then
    /// become dead letters. Without `redrive`, they get 10 attempts, exponential backoff and the dead-letter
    /// queue `<queue>-dead`. [`Client::declare_message_queue`] creates a queue without these defaults.
    pub async fn create_for_jobs(&self, settings: &QueueSettings) -> Result<QueueInfo, LanewayError> {
        self.check_for_jobs()?;
        let deadline = Some(Instant::now() + RETRY_TIMEOUT);
        if self
            .describe(deadline)
            .await
            .is_err_and(|error| is_missing(&error))
            && let Some(created) = Box::pin(self.create_with_defaults(settings.clone(), deadline)).await?
        {
            return Ok(created);
        }
        let mut settings = settings.clone();
        settings.name = None;
        settings.for_jobs = None;
        let (name, settings) = (&format!("name:{}", self.name), &settings);
        let change = |client: Client| async move { client.message_queue(name).configure(settings).await };
        match self.cluster.retry(None, deadline, change).await {
            // A key that may only create queues can still repeat an equal call.
            Err(error) if error.status() == Some(403) => {
                let mut same = settings.clone();
                same.name = Some(self.name.to_string());
                self.declare(&same, deadline).await.ok().flatten().ok_or(error)
            }
            result => result,
        }
    }

    /// Never changes a queue that exists. Returns the queue, unless it cannot be read.
    pub(crate) async fn create_if_missing(
        &self,
        deadline: Option<Instant>,
    ) -> Result<Option<QueueInfo>, LanewayError> {
        match self.describe(deadline).await {
            Err(error) if is_missing(&error) => {}
            // A key may use a queue that it cannot read, so other errors are left to the caller's own
            // request.
            result => return Ok(result.ok()),
        }
        Box::pin(self.create_with_defaults(QueueSettings::default(), deadline)).await
    }

    pub(crate) async fn describe(&self, deadline: Option<Instant>) -> Result<QueueInfo, LanewayError> {
        let name = &format!("name:{}", self.name);
        let read = |client: Client| async move { client.message_queue(name).describe().await };
        self.cluster.retry(None, deadline, read).await
    }

    /// Returns `None` if the queue exists with other settings.
    async fn create_with_defaults(
        &self,
        mut queue: QueueSettings,
        deadline: Option<Instant>,
    ) -> Result<Option<QueueInfo>, LanewayError> {
        queue.name = Some(self.name.to_string());
        if let Some(dead) = job_defaults::fill(&self.name, &mut queue) {
            self.declare(&dead, deadline).await?;
        }
        self.declare(&queue, deadline).await
    }

    async fn declare(
        &self,
        settings: &QueueSettings,
        deadline: Option<Instant>,
    ) -> Result<Option<QueueInfo>, LanewayError> {
        let create = |client: Client| async move { client.declare_message_queue(settings).await };
        match self.cluster.retry(None, deadline, create).await {
            Err(error) if error.code() == "queue_exists" => Ok(None),
            result => result.map(Some),
        }
    }
}

impl Cluster {
    /// Makes a request for jobs of these queues. If one is missing, it creates that and makes the request
    /// again.
    pub(crate) async fn creating_queues<T, F>(
        &self,
        queues: BTreeSet<&str>,
        request: impl Fn() -> F,
    ) -> Result<T, LanewayError>
    where
        F: Future<Output = Result<T, LanewayError>>,
    {
        match request().await {
            Err(error) if is_missing(&error) => {}
            result => return result,
        }
        let deadline = Some(Instant::now() + RETRY_TIMEOUT);
        for name in queues {
            Box::pin(self.message_queue(name).create_if_missing(deadline)).await?;
        }
        request().await
    }
}

pub(crate) fn is_missing(error: &LanewayError) -> bool {
    error.may_be_missing("queue_not_found")
}
