//! Lane queues through the producer and the worker of `laneway-client`.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Result;
use laneway_client::{Cluster, Failure, Message, NewMessage, Producer};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::broker::{Broker, Tally, payload};
use crate::laneway::{GROUP, Laneway};

#[derive(Clone, Debug)]
pub(crate) struct Library {
    /// Creates and deletes queues.
    http: Laneway,
    cluster: Cluster,
    /// All senders of a queue share one, as the manual advises.
    producers: Arc<Mutex<HashMap<String, Producer>>>,
}

pub(crate) fn connect(http: &Laneway) -> Result<Cluster> {
    let clients = (0..http.addresses().len()).map(|node| http.client(node));
    Ok(Cluster::new(clients.collect::<Result<Vec<_>>>()?)?)
}

impl Library {
    pub(crate) fn new(http: Laneway) -> Result<Self> {
        Ok(Self {
            cluster: connect(&http)?,
            http,
            producers: Arc::default(),
        })
    }

    fn producer(&self, queue: &str) -> Producer {
        let mut producers = self.producers.lock();
        let start = || self.cluster.lane_queue(queue).producer();
        producers.entry(queue.to_owned()).or_insert_with(start).clone()
    }
}

impl Broker for Library {
    async fn create(&self, queue: &str) -> Result<()> {
        self.http.create(queue).await
    }

    async fn delete(&self, queue: &str) -> Result<()> {
        self.producer(queue).flush().await;
        self.http.delete(queue).await
    }

    async fn push(&self, _client: usize, queue: &str, count: u64, due: Instant) -> Result<()> {
        let (producer, lane) = (self.producer(queue), self.http.random_lane().to_string());
        let mut sends = Vec::new();
        for _ in 0..count {
            sends.push(
                producer
                    .enqueue(NewMessage::json(&payload(due))?.lane(&lane))
                    .await?,
            );
        }
        for send in sends {
            send.await?;
        }
        Ok(())
    }

    async fn consume(self, client: usize, queue: String, tally: Arc<Tally>) -> Result<()> {
        self.consume_all(vec![client], queue, tally).await
    }

    /// One worker stands for all the clients.
    async fn consume_all(self, clients: Vec<usize>, queue: String, tally: Arc<Tally>) -> Result<()> {
        let receiving = Arc::clone(&tally);
        let handle = move |message: &Message| {
            receiving
                .received(message.data::<&str>()?.as_bytes())
                .map_err(std::io::Error::other)?;
            Ok::<_, Failure>(())
        };
        let (counts, mut confirmed) = mpsc::unbounded_channel();
        let worker = self
            .cluster
            .lane_queue(&queue)
            .worker()
            .group(GROUP)
            .concurrency(clients.len())
            .report_confirmed_acks(counts);
        let count_acks = async move {
            while let Some(count) = confirmed.recv().await {
                tally.acked(count);
            }
        };
        let handler = move |message| std::future::ready(handle(&message));
        Ok(worker.run(handler, count_acks).await?)
    }
}
