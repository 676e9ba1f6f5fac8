//! Standard message queues through the producer and the job worker of `laneway-client`.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Result;
use laneway_client::{Cluster, Failure, NamedJob, NewMessage, Producer};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::broker::{Broker, Tally, payload};
use crate::laneway::Laneway;
use crate::library::connect;
use crate::messages::MessageQueues;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Plain messages, only for sending. Each sender has its own producer, as separate processes have.
    Messages,
    Jobs,
    JobsWithPriorities,
}

#[derive(Clone, Debug)]
pub(crate) struct LibraryJobs {
    /// Creates and deletes queues.
    http: MessageQueues,
    cluster: Cluster,
    kind: Kind,
    producers: Arc<Mutex<HashMap<(String, usize), Producer>>>,
}

impl LibraryJobs {
    pub(crate) fn new(http: Laneway, kind: Kind) -> Result<Self> {
        Ok(Self {
            cluster: connect(&http)?,
            http: MessageQueues(http),
            kind,
            producers: Arc::default(),
        })
    }

    fn job(&self, queue: &str) -> NamedJob<String, ()> {
        self.cluster.message_queue(queue).job("bench")
    }

    fn producer(&self, queue: &str, client: usize) -> Producer {
        let key = (
            queue.to_owned(),
            if self.kind == Kind::Messages { client } else { 0 },
        );
        let start = || self.cluster.message_queue(queue).producer();
        self.producers.lock().entry(key).or_insert_with(start).clone()
    }
}

impl Broker for LibraryJobs {
    async fn create(&self, queue: &str) -> Result<()> {
        self.http.create(queue).await
    }

    async fn delete(&self, queue: &str) -> Result<()> {
        self.http.delete(queue).await
    }

    async fn push(&self, client: usize, queue: &str, count: u64, due: Instant) -> Result<()> {
        for _ in 0..count {
            let body = payload(due);
            let message = match self.kind {
                Kind::Messages => NewMessage::json(&body)?,
                Kind::Jobs => self.job(queue).message(&body)?,
                Kind::JobsWithPriorities => {
                    self.job(queue).message(&body)?.priority(rand::random_range(0..3))
                }
            };
            self.producer(queue, client).send(message).await?;
        }
        Ok(())
    }

    async fn consume(self, client: usize, queue: String, tally: Arc<Tally>) -> Result<()> {
        self.consume_all(vec![client], queue, tally).await
    }

    /// One worker stands for all the clients.
    async fn consume_all(self, clients: Vec<usize>, queue: String, tally: Arc<Tally>) -> Result<()> {
        let (counts, mut confirmed) = mpsc::unbounded_channel();
        let worker = self
            .cluster
            .message_queue(&queue)
            .worker()
            .concurrency(clients.len())
            .report_confirmed_acks(counts)
            .job(&self.job(&queue), |_, _| std::future::ready(Ok::<_, Failure>(())));
        let count_acks = async move {
            while let Some(count) = confirmed.recv().await {
                tally.acked(count);
            }
        };
        Ok(worker.run(count_acks).await?)
    }
}
