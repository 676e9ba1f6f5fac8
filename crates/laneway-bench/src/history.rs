//! What settled history and backlogs cost one node: memory for each lane or job, and time at a start. These
//! benchmarks run long, so they print each row as it is measured.

pub(crate) mod jobs;
pub(crate) mod lanes;
pub(crate) mod start;

use std::cell::Cell;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use hyper::StatusCode;
use laneway_rig::{Process, Usage, free_port};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::laneway::Laneway;

const QUEUE: &str = "history";
const LANE_PREFIX: &str = "customer-";
const PUSH_ITEMS: usize = 1_000;
const CONSUMERS: usize = 16;
const PROGRESS_EVERY: usize = 100_000;
const STALL_MAX: Duration = Duration::from_secs(180);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A payload: the number of its lane, and its position in that lane.
type Mark = [usize; 2];

#[derive(Deserialize)]
struct Pushed<'a> {
    status: &'a str,
}

#[derive(Deserialize)]
struct Popped {
    messages: Vec<Message>,
}

#[derive(Deserialize)]
struct Message {
    data: Mark,
}

/// One node, whose memory is capped at 1 GiB.
struct Node {
    process: Process,
    http: Laneway,
    /// Requests that the node rejected, wholly or in part, and that were sent again.
    rejections: Cell<u64>,
}

impl Node {
    /// Returns as soon as the node is ready.
    async fn start(binary: &Path, dir: &Path, flags: &[&str]) -> Result<Self> {
        let address = format!("127.0.0.1:{}", free_port()?);
        let mut command = Command::new("sh");
        command
            .args(["-c", r#"ulimit -d 1048576 && exec "$0" "$@""#])
            .arg(binary);
        command.args(["serve", "--until-input-ends", "--listen", &address, "--data-dir"]);
        let mut node = Self {
            process: Process::spawn(command.arg(dir.join("data")).args(flags), &dir.join("log"))?,
            http: Laneway::new(vec![address]),
            rejections: Cell::new(0),
        };
        let started = Instant::now();
        while node.http.get(0, "/readyz").await.is_err() {
            node.process.ensure_running()?;
            ensure!(
                started.elapsed() < STALL_MAX,
                "the node is not ready:\n{}",
                node.process.log.tail()
            );
            sleep(Duration::from_millis(2)).await;
        }
        Ok(node)
    }

    fn usage(&self) -> Result<Usage> {
        Usage::of([self.process.id()])
    }

    async fn push_all(&self, marks: impl Iterator<Item = Mark>) -> Result<()> {
        let marks: Vec<_> = marks.collect();
        try_join_all(marks.chunks(PUSH_ITEMS).map(|chunk| self.push(chunk.to_vec())))
            .await
            .map(drop)
    }

    async fn push(&self, mut marks: Vec<Mark>) -> Result<()> {
        let item = |[lane, position]: &Mark| {
            format!(
                r#"{{"queue":"{QUEUE}","partition":"{LANE_PREFIX}{lane}","payload":[{lane},{position}]}}"#
            )
        };
        let started = Instant::now();
        loop {
            let items: Vec<_> = marks.iter().map(item).collect();
            let body = format!(r#"{{"items":[{}]}}"#, items.join(","));
            let may_retry = started.elapsed() < STALL_MAX;
            match self.http.call(0, "POST", "/api/v1/push", body).await {
                Ok(response) => {
                    let results: Vec<Pushed<'_>> = serde_json::from_slice(&response)?;
                    let mut results = results.iter();
                    marks.retain(|_| results.next().is_none_or(|result| result.status != "queued"));
                    if marks.is_empty() {
                        return Ok(());
                    }
                    ensure!(may_retry, "{}", String::from_utf8_lossy(&response));
                }
                Err(error) if may_retry && is_overload(&error) => {}
                Err(error) => return Err(error),
            }
            self.rejections.update(|count| count + 1);
            sleep(RETRY_PAUSE).await;
        }
    }

    /// One pop of as many lanes as the API allows, which settles what it returns.
    async fn pop(&self, group: &str) -> Result<Vec<Message>> {
        let options = "subscriptionMode=all&autoAck=true&partitions=64&batch=10000&wait=false";
        match self
            .http
            .get(
                0,
                &format!("/api/v1/pop/queue/{QUEUE}?consumerGroup={group}&{options}"),
            )
            .await
        {
            Ok(body) if body.is_empty() => Ok(Vec::new()),
            Ok(body) => Ok(serde_json::from_slice::<Popped>(&body)?.messages),
            Err(error)
                if is_overload(&error) || error.downcast_ref() == Some(&StatusCode::SERVICE_UNAVAILABLE) =>
            {
                self.rejections.update(|count| count + 1);
                sleep(RETRY_PAUSE).await;
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    }

    /// Settles a group's whole backlog, which must have `count` messages.
    async fn settle(&self, group: &str, count: usize, check: impl Fn(Mark) -> Result<()>) -> Result<()> {
        let received = Cell::new(0);
        let progressed = Cell::new(Instant::now());
        let consume = async |_| {
            while received.get() < count {
                let messages = self.pop(group).await?;
                if messages.is_empty() {
                    ensure!(
                        progressed.get().elapsed() < STALL_MAX,
                        "{group} got only {} of {count} messages",
                        received.get()
                    );
                    sleep(Duration::from_millis(2)).await;
                    continue;
                }
                progressed.set(Instant::now());
                received.update(|sum| sum + messages.len());
                messages.iter().try_for_each(|message| check(message.data))?;
            }
            Ok(())
        };
        try_join_all((0..CONSUMERS).map(&consume)).await?;
        let received = received.get() + self.pop(group).await?.len();
        ensure!(
            received == count,
            "{group} got {received} messages instead of {count}"
        );
        Ok(())
    }
}

fn is_overload(error: &anyhow::Error) -> bool {
    error.downcast_ref() == Some(&StatusCode::TOO_MANY_REQUESTS)
}

fn print(text: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{}", text.trim_end())?)
}

fn progress(node: &Node, verb: &str, count: usize, started: Instant) -> Result<()> {
    if count > 0 && count.is_multiple_of(PROGRESS_EVERY) {
        let usage = node.usage()?;
        eprintln!(
            "{verb} {count} in {:.0?}, {} rejections; the node: {:.0} CPU s, {} MiB resident, peak {}, {} of the cap",
            started.elapsed(),
            node.rejections.get(),
            usage.cpu_seconds,
            usage.rss_bytes >> 20,
            usage.rss_bytes_peak >> 20,
            usage.data_bytes >> 20
        );
    }
    Ok(())
}
