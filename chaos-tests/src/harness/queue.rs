//! A message queue whose deliveries are recorded.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::time::sleep;

use super::{Run, Scenario, items, wait_for};

/// Short, because each kill loses some responses, whose messages wait this long.
const VISIBILITY_SECONDS: u32 = 3;

/// A receive that got messages.
pub(crate) struct Receive {
    pub(crate) messages: Vec<Value>,
    pub(crate) arrived: OffsetDateTime,
    /// Taken just before the ack was first sent.
    pub(crate) acked: OffsetDateTime,
}

#[derive(Clone, Copy)]
pub(crate) struct Consumers {
    pub(crate) count: usize,
    pub(crate) batch: usize,
    /// Each holds its messages for a random time up to this.
    pub(crate) hold_ms_max: u64,
}

impl Consumers {
    pub(crate) const ONE: Self = Self {
        count: 1,
        batch: 100,
        hold_ms_max: 100,
    };
}

pub(crate) struct Queue<'a, S> {
    run: &'a Run<S>,
    pub(crate) path: String,
    pub(crate) receives: RefCell<Vec<Receive>>,
}

impl<'a, S: Scenario> Queue<'a, S> {
    pub(crate) async fn create(run: &'a Run<S>, name: &str, mut settings: Value) -> Result<Self> {
        (settings["name"], settings["visibilityTimeout"]) = (name.into(), VISIBILITY_SECONDS.into());
        run.client().post("/v1/queues", &settings).await?;
        Ok(Self {
            run,
            path: format!("/v1/queues/{name}"),
            receives: RefCell::default(),
        })
    }

    /// Receives, counts and acknowledges messages until `work` ends.
    pub(crate) async fn consume_during<T>(
        &self,
        consumers: Consumers,
        count: &Cell<usize>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let consumers = try_join_all((0..consumers.count).map(|_| self.consume(consumers, count)));
        let outcome = tokio::select! {
            outcome = work => outcome,
            Err(error) = consumers => Err(error),
        };
        outcome.with_context(|| self.path.clone())
    }

    async fn consume(&self, consumers: Consumers, count: &Cell<usize>) -> Result<()> {
        let [receive, ack] = ["receive", "ack"].map(|verb| format!("{}/{verb}", self.path));
        let options = json!({"maxMessages": consumers.batch, "waitTime": 2});
        let mut client = self.run.client();
        loop {
            let response = client.post(&receive, &options).await?;
            let (messages, arrived) = (items(&response["messages"]).to_vec(), OffsetDateTime::now_utc());
            if messages.is_empty() {
                continue;
            }
            sleep(Duration::from_millis(rand::random_range(
                0..=consumers.hold_ms_max,
            )))
            .await;
            let receipts: Vec<_> = messages.iter().map(|message| &message["receipt"]).collect();
            let receipts = json!({"receipts": receipts});
            count.update(|count| count + messages.len());
            self.receives.borrow_mut().push(Receive {
                messages,
                arrived,
                acked: OffsetDateTime::now_utc(),
            });
            client.post(&ack, &receipts).await?;
        }
    }

    pub(crate) async fn await_empty(&self) -> Result<()> {
        let mut client = self.run.client();
        let is_empty = async || {
            let queue = client.get(&self.path).await?;
            let states = ["visible", "inFlight", "delayed"];
            Ok(states.iter().all(|state| queue["approximate"][state] == 0))
        };
        wait_for("an empty queue", is_empty).await
    }

    /// The first delivery of each stored message, with its arrival. A message that was stored twice has two
    /// sequence numbers.
    pub(crate) fn first_deliveries(&self) -> Vec<(Value, OffsetDateTime)> {
        let (mut seen, mut firsts) = (BTreeSet::new(), Vec::new());
        for receive in self.receives.borrow().iter() {
            for message in &receive.messages {
                if seen.insert((message["messageId"].to_string(), message["seq"].as_u64())) {
                    firsts.push((message.clone(), receive.arrived));
                }
            }
        }
        firsts
    }
}
