//! Sends and settles numbered jobs, with the fields and the queue settings of the libraries.
//!
//! Requests have no idempotency key. The node keeps such replies for minutes, so a fast run would count them
//! as memory of the backlog.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::history::{Node, STALL_MAX, is_overload, progress};
use crate::messages::MessageQueues;

pub(super) const CLIENTS: usize = 8;
pub(super) const BATCH: usize = 100;
const ATTEMPTS: u8 = 10;
const DAY_SECONDS: u32 = 86_400;
const PAUSE: Duration = Duration::from_millis(50);

/// A node is full once it has accepted nothing for this long, which gives it time to pack jobs.
const FULL_AFTER: Duration = Duration::from_secs(20);

/// The length of a body, and of an error.
const TEXT_BYTES: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Waiting,
    Delayed,
    /// Every attempt fails.
    Dead,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Delayed => "delayed",
            Self::Dead => "dead",
        }
    }
}

#[derive(Deserialize)]
struct Items {
    #[serde(alias = "messages")]
    results: Vec<Item>,
}

/// A received message, or the result of sending or settling one.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Item {
    receipt: String,
    pub(super) group_id: Option<String>,
    body: String,
    error: Option<Value>,
}

#[derive(Deserialize)]
struct Arguments {
    order: usize,
}

pub(super) struct JobQueue {
    name: &'static str,
    kind: Kind,
    /// By job number. It is 0 for a job that was rejected or has ended.
    attempts_left: RefCell<Vec<u8>>,
    unfinished: Cell<usize>,
    progressed: Cell<Instant>,
    created: Instant,
    last_rejection: RefCell<String>,
}

impl JobQueue {
    pub(super) async fn create(node: &Node, kind: Kind) -> Result<Self> {
        Self::create_with(node, kind, "jobs", false).await
    }

    /// A queue of waiting jobs whose tenants take turns.
    pub(super) async fn create_fair(node: &Node, name: &'static str) -> Result<Self> {
        Self::create_with(node, Kind::Waiting, name, true).await
    }

    async fn create_with(node: &Node, kind: Kind, name: &'static str, is_fair: bool) -> Result<Self> {
        let dead = json!({"name": format!("{name}-dead"), "retention": "14d"});
        let mut jobs = json!({
            "name": name,
            "retention": "14d",
            "deadLetterOnExpiry": true,
            "retry": {"delay": 1, "backoff": "exponential", "maxDelay": 3600},
            "redrive": {"deadLetterQueue": format!("name:{name}-dead"), "maxReceiveCount": ATTEMPTS},
        });
        if is_fair {
            jobs["fairGroups"] = true.into();
        }
        for settings in [dead, jobs] {
            MessageQueues(node.http.clone())
                .post("/v1/queues", &settings)
                .await?;
        }
        Ok(Self {
            name,
            kind,
            attempts_left: RefCell::default(),
            unfinished: Cell::new(0),
            progressed: Cell::new(Instant::now()),
            created: Instant::now(),
            last_rejection: RefCell::default(),
        })
    }

    pub(super) fn unfinished(&self) -> usize {
        self.unfinished.get()
    }

    pub(super) async fn send(&self, node: &Node, count: usize) -> Result<()> {
        ensure!(
            self.send_until_full(node, count).await?,
            "the node is full; use fewer jobs"
        );
        Ok(())
    }

    /// Returns whether the node accepted all `count` jobs.
    pub(super) async fn send_until_full(&self, node: &Node, count: usize) -> Result<bool> {
        let unsent = Cell::new(count);
        self.progressed.set(Instant::now());
        let sender = async |_| {
            while unsent.get() > 0 && self.progressed.get().elapsed() < FULL_AFTER {
                let batch = unsent.get().min(BATCH);
                unsent.update(|unsent| unsent - batch);
                let accepted = self.send_batch(node, batch, None).await?;
                unsent.update(|unsent| unsent + batch - accepted);
            }
            anyhow::Ok(())
        };
        try_join_all((0..CLIENTS).map(&sender)).await?;
        if unsent.get() > 0 {
            eprintln!("the last rejection: {}", self.last_rejection.borrow());
        }
        Ok(unsent.get() == 0)
    }

    /// Sends at most one batch for a tenant, and repeats what the node rejects.
    pub(super) async fn send_for(&self, node: &Node, mut count: usize, tenant: &str) -> Result<()> {
        let started = Instant::now();
        while count > 0 {
            ensure!(
                started.elapsed() < STALL_MAX,
                "the node is full: {}",
                self.last_rejection.borrow()
            );
            count -= self.send_batch(node, count, Some(tenant)).await?;
        }
        Ok(())
    }

    /// Returns how many jobs were accepted.
    async fn send_batch(&self, node: &Node, count: usize, tenant: Option<&str>) -> Result<usize> {
        let group = tenant
            .map(|it| format!(r#","groupId":"{it}""#))
            .unwrap_or_default();
        let first = self.attempts_left.borrow().len();
        self.attempts_left.borrow_mut().resize(first + count, 0);
        let note = "x".repeat(TEXT_BYTES - r#"{"order":123456789,"note":""}"#.len());
        let job = |number| {
            let delay = if self.kind == Kind::Delayed {
                format!(r#","delay":{}"#, rand::random_range(DAY_SECONDS..2 * DAY_SECONDS))
            } else {
                String::new()
            };
            let body = format!(r#"{{\"order\":{number:9},\"note\":\"{note}\"}}"#);
            format!(r#"{{"body":"{body}","attributes":{{"job":"send_receipt"}},"keep":"1d"{delay}{group}}}"#)
        };
        let jobs = Vec::from_iter((first..first + count).map(job)).join(",");
        let results = self
            .post(node, "messages", format!(r#"{{"messages":[{jobs}]}}"#))
            .await?;
        let before = self.unfinished();
        for (number, _) in (first..)
            .zip(results)
            .filter(|(_, result)| result.error.is_none())
        {
            self.attempts_left.borrow_mut()[number] = if self.kind == Kind::Dead { ATTEMPTS } else { 1 };
            self.set_unfinished(node, self.unfinished() + 1)?;
        }
        Ok(self.unfinished() - before)
    }

    /// Works until every accepted job has a result, or has failed its last attempt.
    pub(super) async fn drain(&self, node: &Node, receive: u32) -> Result<()> {
        self.progressed.set(Instant::now());
        let options = json!({"maxMessages": receive, "visibilityTimeout": 60}).to_string();
        let worker = async |_| {
            while self.unfinished() > 0 {
                ensure!(
                    self.progressed.get().elapsed() < STALL_MAX,
                    "{} jobs did not end; the last rejection: {}",
                    self.unfinished(),
                    self.last_rejection.borrow()
                );
                let jobs = self.post(node, "receive", options.clone()).await?;
                if jobs.is_empty() {
                    sleep(PAUSE).await;
                }
                self.settle(node, jobs).await?;
            }
            Ok(())
        };
        try_join_all((0..CLIENTS).map(&worker)).await.map(drop)
    }

    pub(super) async fn settle(&self, node: &Node, jobs: Vec<Item>) -> Result<()> {
        let (verb, fields) = match self.kind {
            Kind::Dead => (
                "nack",
                format!(r#""delay":0,"error":"{}""#, "e".repeat(TEXT_BYTES)),
            ),
            Kind::Waiting | Kind::Delayed => ("ack", r#""result":{"ok":true}"#.to_owned()),
        };
        let entry = |job: &Item| format!(r#"{{"receipt":"{}",{fields}}}"#, job.receipt);
        let entries = Vec::from_iter(jobs.iter().map(entry)).join(",");
        let mut results = Vec::new();
        while results.len() < jobs.len() && self.progressed.get().elapsed() < STALL_MAX {
            results = self
                .post(node, verb, format!(r#"{{"receipts":[{entries}]}}"#))
                .await?;
        }
        let mut attempts_left = self.attempts_left.borrow_mut();
        for (job, _) in jobs
            .iter()
            .zip(results)
            .filter(|(_, result)| result.error.is_none())
        {
            let Arguments { order } = serde_json::from_str(&job.body)?;
            let left = attempts_left
                .get_mut(order)
                .context("a job that was never sent")?;
            if *left == 1 {
                self.set_unfinished(node, self.unfinished() - 1)?;
            }
            *left = left.saturating_sub(1);
        }
        Ok(())
    }

    /// Returns no items if the whole request was rejected for now. Pauses after any rejection.
    pub(super) async fn post(&self, node: &Node, verb: &str, body: String) -> Result<Vec<Item>> {
        let path = format!("/v1/queues/{}/{verb}", self.name);
        let (items, rejection) = match node.http.call(0, "POST", &path, body).await {
            Ok(response) => {
                let Items { results } = serde_json::from_slice(&response)?;
                let error = results
                    .iter()
                    .find_map(|item| item.error.as_ref().map(Value::to_string));
                (results, error)
            }
            Err(error)
                if is_overload(&error) || error.downcast_ref() == Some(&StatusCode::SERVICE_UNAVAILABLE) =>
            {
                (Vec::new(), Some(format!("{error:#}")))
            }
            Err(error) => {
                return Err(error.context(format!("the node's log ends with:\n{}", node.process.log.tail())));
            }
        };
        if let Some(rejection) = rejection {
            self.last_rejection.replace(rejection);
            node.rejections.update(|count| count + 1);
            sleep(PAUSE).await;
        }
        Ok(items)
    }

    fn set_unfinished(&self, node: &Node, count: usize) -> Result<()> {
        self.unfinished.set(count);
        self.progressed.set(Instant::now());
        progress(node, self.kind.name(), count, self.created)
    }
}
