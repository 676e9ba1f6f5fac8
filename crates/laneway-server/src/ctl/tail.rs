//! `laneway ctl tail`: follows a queue by offset, so it takes no lease and leaves no group behind.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use anyhow::{Context, Result, bail};
use clap::Args;
use laneway_client::Client;
use laneway_client::wire::{
    ChangedEntry, ChangedRequest, FetchEntry, FetchRequest, FetchedRecord, Int, LaneName, Object,
};
use serde::Serialize;
use serde_json::value::RawValue;

use super::printed;
use super::queues::reject_message_queue;
use super::retry::{POLL_INTERVAL, retrying};
use super::terminal::{json_line, note, print};

const LANES_PER_FETCH: usize = 32;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  laneway ctl tail orders --lane acme --last 5
  laneway ctl tail orders --from-beginning --no-follow --json > orders.jsonl")]
pub(super) struct TailArgs {
    /// Queue name.
    queue: String,
    /// Only this lane.
    #[arg(long, alias = "partition")]
    lane: Option<String>,
    /// Start with the last N messages of each lane [default: 0, or 10 with --no-follow].
    #[arg(long, short = 'n', value_name = "N")]
    last: Option<u64>,
    /// Start with the oldest stored messages.
    #[arg(long, conflicts_with = "last")]
    from_beginning: bool,
    /// Exit at the end of the queue.
    #[arg(long)]
    no_follow: bool,
    /// Exit after N messages.
    #[arg(long, alias = "limit", value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
}

/// The fields have the names that `pop` gives them.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Line<'a> {
    partition: &'a str,
    offset: u64,
    transaction_id: &'a str,
    created_at: &'a str,
    data: &'a RawValue,
}

struct Tail<'a> {
    args: &'a TailArgs,
    client: &'a Client,
    json: bool,
    /// When the previous listing was complete.
    since: Option<String>,
    /// Each lane's end in the previous listing, by id: a recreated queue reuses names and offsets.
    ends: BTreeMap<String, u64>,
    count: u64,
}

/// A lane's name and the offsets to print.
type Unread = (String, Range<u64>);

impl TailArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        reject_message_queue(client, &self.queue, "queue peek").await?;
        let mut tail = Tail {
            args: self,
            client,
            json,
            since: None,
            ends: BTreeMap::new(),
            count: 0,
        };
        let last = self.last.unwrap_or(if self.no_follow { 10 } else { 0 });
        let mut unread = tail
            .list(if self.from_beginning { u64::MAX } else { last })
            .await?;
        if !self.no_follow {
            note(&format!("following {}; Ctrl-C stops", self.queue));
        }
        while tail.read(&unread).await?.is_continue() && !self.no_follow {
            tokio::time::sleep(POLL_INTERVAL).await;
            unread = tail.list(u64::MAX).await?;
        }
        Ok(String::new())
    }
}

impl Tail<'_> {
    /// What was pushed since the previous call, and up to `last` messages of each lane that is new.
    async fn list(&mut self, last: u64) -> Result<Vec<Unread>> {
        let (mut unread, mut after, since) = (Vec::new(), None, self.since.take());
        let queue = self.args.queue.as_str();
        loop {
            let entry = ChangedEntry {
                queue: queue.into(),
                since: since.as_deref().map(Into::into),
                after,
                limit: Some(Int(1000)),
            };
            let request = ChangedRequest {
                entries: Some(vec![Object(entry)]),
            };
            let mut response = retrying(|| self.client.changed_lanes(&request)).await?;
            self.since.get_or_insert(response.safe_time);
            let page = response.entries.pop().filter(|page| page.error.is_none());
            let page = page.with_context(|| format!("there is no lane queue {queue:?}"))?;
            for lane in page.partitions {
                let end = u64::try_from(lane.last_offset.saturating_add(1))?;
                let first = self
                    .ends
                    .insert(lane.id, end)
                    .unwrap_or_else(|| end.saturating_sub(last))
                    .max(lane.log_start);
                if first < end && self.args.lane.as_deref().is_none_or(|name| name == lane.name) {
                    unread.push((lane.name.into_owned(), first..end));
                }
            }
            let Some(next) = page.next else { return Ok(unread) };
            after = Some(next.into());
        }
    }

    async fn read(&mut self, unread: &[Unread]) -> Result<ControlFlow<()>> {
        for mut lanes in unread.chunks(LANES_PER_FETCH).map(Vec::from) {
            while !lanes.is_empty() {
                let entries = lanes.iter().map(|(name, offsets)| FetchEntry {
                    queue: self.args.queue.as_str().into(),
                    partition: Some(LaneName(name.clone().into())),
                    offset: Int(offsets.start.cast_signed()),
                    max_bytes: None,
                });
                let request = FetchRequest {
                    entries: entries.collect(),
                    max_wait_ms: Some(Int(0)),
                    min_bytes: None,
                };
                let fetched = retrying(|| self.client.fetch(&request)).await?;
                for ((name, offsets), entry) in lanes.iter_mut().zip(fetched.parse()?.entries) {
                    // Retention may have overtaken this reader.
                    if let Some(error) = entry.error.filter(|_| entry.log_start_offset <= offsets.start) {
                        bail!("cannot read lane {name:?}: {error}");
                    }
                    *offsets =
                        offsets.start.max(entry.log_start_offset)..offsets.end.min(entry.high_watermark);
                    for record in entry.records.iter().filter(|record| record.offset < offsets.end) {
                        offsets.start = record.offset + 1;
                        if self.show(name, record)?.is_break() {
                            return Ok(ControlFlow::Break(()));
                        }
                    }
                }
                lanes.retain(|(_, offsets)| !offsets.is_empty());
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn show(&mut self, lane: &str, record: &FetchedRecord<'_>) -> Result<ControlFlow<()>> {
        let line = if self.json {
            json_line(&Line {
                partition: lane,
                offset: record.offset,
                transaction_id: &record.transaction_id,
                created_at: &record.ts,
                data: record.payload,
            })?
        } else {
            format!(
                "{}  {lane}  {}  {}",
                record.ts,
                record.offset,
                json_line(&record.payload)?
            )
        };
        self.count += 1;
        match print(&line) {
            Ok(()) if self.args.max != Some(self.count) => Ok(ControlFlow::Continue(())),
            written => printed(written).map(ControlFlow::Break),
        }
    }
}
