//! `laneway ctl dlq list`. Lane queues have columns and filters of their own, so they get their own table.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use anyhow::{Result, bail, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use laneway_client::wire::DeadLetterList;
use laneway_client::wire::failures::LetterDetails;
use laneway_client::{Client, ClientError, DeadLetterQuery, DeadLetterScope};
use laneway_node::messages::DEFAULT_PROJECT;
use serde::Serialize;
use serde_json::json;

use super::letters::Holder;
use crate::ctl::queues::only_message_queue;
use crate::ctl::shown;
use crate::ctl::table::Table;
use crate::ctl::terminal::{Exit, note};
use crate::ctl::times;

/// Most dead letters skipped by a listing; the broker's limit.
const DEAD_LETTERS_SKIPPED_MAX: u32 = 1_000_000_000;

const LANE_FILTERS_HINT: &str = "--group, --lane, --since and --until are for lane queues only; \
    for jobs, use `laneway ctl job list --state failed` with --group TENANT, --since or --until";

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    Lane,
    Message,
    Realm,
    /// Every kind, in one table.
    All,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only this queue.
    #[arg(long)]
    queue: Option<String>,
    /// Only this kind of queue. Without it, --json lists only lane queues, or the message queue that --queue
    /// names.
    #[arg(long, ignore_case = true)]
    kind: Option<Kind>,
    /// Only this consumer group of a lane queue.
    #[arg(long)]
    group: Option<String>,
    /// Only this lane of a lane queue.
    #[arg(long)]
    lane: Option<String>,
    /// Only this group from `dlq groups`. The rows are those of --kind all.
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new(), requires = "queue", conflicts_with_all = ["group", "lane", "since", "until"])]
    error_group: Option<String>,
    /// Only failures in lane queues since a time, or an age such as 2h.
    #[arg(long, value_name = "TIME", value_parser = times::guessed_time_or_age)]
    since: Option<String>,
    /// Only failures in lane queues up to a time or an age.
    #[arg(long, value_name = "TIME", value_parser = times::guessed_time_or_age)]
    until: Option<String>,
    /// Maximum number of rows in each table.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Rows to skip.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=i64::from(DEAD_LETTERS_SKIPPED_MAX)))]
    offset: u32,
}

/// A dead letter of any kind, with the queue or realm that holds it.
#[derive(Serialize)]
struct Row {
    kind: String,
    queue: String,
    #[serde(flatten)]
    details: LetterDetails,
}

impl ListArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let kinds: &[&str] = match self.kind {
            None if self.error_group.is_some() => &["lane", "message", "realm"],
            Some(Kind::Lane) if self.error_group.is_some() => &["lane"],
            None => return self.without_kind(client, json).await,
            Some(Kind::Lane) => return self.only_lanes(client, json).await,
            Some(Kind::Message) => &["message"],
            Some(Kind::Realm) => &["realm"],
            Some(Kind::All) => &["lane", "message", "realm"],
        };
        self.reject_lane_filters()?;
        let (holders, exists) = self.holders(client, kinds).await?;
        if let Some(queue) = self.queue.as_ref().filter(|_| !exists) {
            bail!("there is no queue {queue:?} of this kind: see laneway ctl queue list");
        }
        self.show(&self.newest(client, &holders).await?, json)
    }

    async fn without_kind(&self, client: &Client, json: bool) -> Result<String> {
        if let Some(name) = &self.queue
            && let Some(queue) = only_message_queue(client, name).await?
        {
            self.reject_lane_filters()?;
            let holder = Holder::of(client, queue).await?;
            return self.show(&self.newest(client, &[holder]).await?, json);
        }
        // Scripts read the JSON rows as those of lane queues.
        if json {
            return self.only_lanes(client, true).await;
        }
        if self.has_lane_filters() {
            let lanes = self.only_lanes(client, false).await?;
            // Without this, an empty table would say that no job has failed.
            if self.queue.is_none() {
                note(LANE_FILTERS_HINT);
            }
            return Ok(lanes);
        }
        let others = match self.other_kinds(client).await {
            Ok(others) => others,
            // The key may see only the lane queues' dead letters.
            Err(error) => {
                let lanes = self.only_lanes(client, false).await?;
                note(&format!("only lane queues are listed: {error}"));
                return Ok(lanes);
            }
        };
        if client.me().await?.project != DEFAULT_PROJECT {
            return self.show(&others, false);
        }
        if others.is_empty() {
            return self.only_lanes(client, false).await;
        }
        let (lanes, rows) = self.lanes(client, false).await?;
        let lanes = if rows == 0 { String::new() } else { lanes + "\n" };
        Ok(lanes + &self.show(&others, false)?)
    }

    async fn other_kinds(&self, client: &Client) -> Result<Vec<Row>> {
        let (holders, _) = self.holders(client, &["message", "realm"]).await?;
        self.newest(client, &holders).await
    }

    fn has_lane_filters(&self) -> bool {
        [&self.group, &self.lane, &self.since, &self.until]
            .iter()
            .any(|filter| filter.is_some())
    }

    fn reject_lane_filters(&self) -> Result<()> {
        ensure!(!self.has_lane_filters(), Exit::Usage(LANE_FILTERS_HINT));
        Ok(())
    }

    /// What holds dead letters of these kinds, and whether any queue matches at all.
    async fn holders(&self, client: &Client, kinds: &[&str]) -> Result<(Vec<Holder>, bool)> {
        let holder = match self.queue {
            Some(_) => Holder::behind,
            None => Holder::holding,
        };
        let (mut holders, mut exists) = (BTreeSet::new(), false);
        for kind in kinds {
            let reports = client.queue_reports(kind, self.queue.as_deref()).await?;
            exists |= !reports.is_empty();
            holders.extend(reports.into_iter().filter_map(|report| holder(report.summary)));
        }
        // A topic's dead-letter queue is not marked as one, so only a search finds it.
        if kinds.contains(&"message") {
            let found = Holder::all(client, self.queue.as_deref()).await?;
            holders.extend(found.into_iter().filter(|holder| holder.kind == "message"));
        }
        Ok((Vec::from_iter(holders), exists))
    }

    /// The rows from the offset on, with one more than the limit if there are more.
    async fn newest(&self, client: &Client, holders: &[Holder]) -> Result<Vec<Row>> {
        let wanted = self.offset as usize + self.limit as usize + 1;
        let mut rows = Vec::new();
        for holder in holders {
            let end = rows.len() + wanted;
            let visit = |details| {
                let (kind, queue) = (holder.kind.clone(), holder.name.clone());
                rows.push(Row { kind, queue, details });
                rows.len() < end
            };
            holder
                .scan(client, self.error_group.as_deref(), &mut 0, visit)
                .await?;
            if holders.len() > 1 {
                // The times are in UTC and of one width, so they sort as text.
                rows.sort_by(|left, right| {
                    right.details.letter.failed_at.cmp(&left.details.letter.failed_at)
                });
                rows.truncate(wanted);
            }
        }
        Ok(rows.into_iter().skip(self.offset as usize).collect())
    }

    fn show(&self, rows: &[Row], json: bool) -> Result<String> {
        let page = &rows[..rows.len().min(self.limit as usize)];
        let more = if rows.len() > page.len() {
            format!("there are more: --offset {}\n", self.offset + self.limit)
        } else {
            String::new()
        };
        shown(json, &json!({"messages": page}), |_| table(page) + &more)
    }

    async fn only_lanes(&self, client: &Client, json: bool) -> Result<String> {
        let (text, rows) = self.lanes(client, json).await?;
        if let Some(queue) = &self.queue
            && rows == 0
            && !json
            // A listing of no such queue is empty as well.
            && let Err(ClientError::Refused(refusal)) = client.lane_queue_page(queue, 0, None).await
            && refusal.status == 404
        {
            bail!("there is no queue {queue:?}: see laneway ctl queue list");
        }
        Ok(text)
    }

    /// The listing of lane queues, and its number of rows.
    async fn lanes(&self, client: &Client, json: bool) -> Result<(String, usize)> {
        let ListArgs { limit, offset, .. } = *self;
        let query = |limit, skip| DeadLetterQuery {
            queue: self.queue.clone(),
            group: self.group.clone(),
            limit: Some(limit),
            skip,
        };
        let mut scope = DeadLetterScope::default();
        (scope.lane, scope.from, scope.to) = (self.lane.clone(), self.since.clone(), self.until.clone());
        let list = client.dead_letters_in(&query(limit, offset), &scope).await?;
        let mut text = shown(json, &list, lane_table)?;
        let next = offset.saturating_add(limit);
        let full = u32::try_from(list.messages.len()).is_ok_and(|rows| rows >= limit);
        if !json && full && next <= DEAD_LETTERS_SKIPPED_MAX {
            let more = client.dead_letters_in(&query(1, next), &scope).await?;
            if !more.messages.is_empty() {
                let _ = writeln!(text, "there are more: --offset {next}");
            }
        }
        Ok((text, list.messages.len()))
    }
}

fn lane_table(list: &DeadLetterList<'_>) -> String {
    let mut table = Table::new([
        "ID",
        "QUEUE",
        "LANE",
        "LANE ID",
        "GROUP",
        "TRANSACTION",
        "ATTEMPTS",
        "FAILED AT",
        "REASON",
    ]);
    for row in &list.messages {
        table.row([
            row.id.clone(),
            row.queue.to_string(),
            row.partition.to_string(),
            row.partition_id.clone(),
            row.consumer_group.to_string(),
            row.transaction_id.to_string(),
            row.retry_count.saturating_add(1).to_string(),
            row.failed_at.clone(),
            row.error_message.to_string(),
        ]);
    }
    table.to_string()
}

fn table(rows: &[Row]) -> String {
    let mut table = Table::new([
        "ID",
        "KIND",
        "QUEUE",
        "SOURCE",
        "GROUP",
        "MESSAGE ID",
        "ATTEMPTS",
        "FAILED AT",
        "REASON",
    ]);
    for Row { kind, queue, details } in rows {
        let letter = &details.letter;
        let has_expired = details.failures.last().is_some_and(|last| last.expired);
        table.row([
            letter.id.clone(),
            kind.clone(),
            queue.clone(),
            letter.origin.clone(),
            letter.ordering_key.clone().unwrap_or_default(),
            letter.message_id.clone(),
            letter.attempts.to_string(),
            letter.failed_at.clone(),
            letter.error.clone() + if has_expired { " (lease expired)" } else { "" },
        ]);
    }
    table.to_string()
}
