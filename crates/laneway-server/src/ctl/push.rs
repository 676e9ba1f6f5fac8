//! `laneway ctl push`

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use laneway_client::wire::PushStatus;
use laneway_client::{Client, Push};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::input::Lines;
use super::queues::reject_message_queue;
use super::retry::{random_id, retrying};
use super::terminal::{Exit, note, progress};
use super::{fail_after_printing, shown};

const BATCH_MAX: usize = 500;

#[derive(Debug, Args)]
#[command(after_help = r#"Examples:
  laneway ctl push orders '{"total":12}' --lane acme
  laneway ctl push orders --lane-field customer --id-field id < orders.jsonl
  laneway ctl push logs --text < app.log"#)]
pub(super) struct PushArgs {
    /// Queue name. The first push creates the queue.
    queue: String,
    /// JSON payloads. Without any, or with -, each line of standard input is one.
    #[arg(value_name = "PAYLOAD", allow_negative_numbers = true)]
    payloads: Vec<String>,
    /// Lane name.
    #[arg(long, alias = "partition")]
    lane: Option<String>,
    /// Take the lane from this field of each payload, such as customer.id.
    #[arg(long, value_name = "FIELD", conflicts_with_all = ["lane", "text"])]
    lane_field: Option<String>,
    /// Dedup id of a single PAYLOAD.
    #[arg(long, alias = "transaction-id")]
    id: Option<String>,
    /// Take the dedup id from this field, which makes a rerun safe.
    #[arg(long, value_name = "FIELD", conflicts_with_all = ["id", "text"])]
    id_field: Option<String>,
    /// Payloads are plain text; store each as a JSON string.
    #[arg(long)]
    text: bool,
}

#[derive(Default, Serialize)]
struct Pushed {
    queued: u64,
    duplicates: u64,
}

impl PushArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let reads_input = self.payloads.is_empty() || self.payloads == ["-"];
        if self.id.is_some() && (reads_input || self.payloads.len() > 1) {
            bail!(Exit::Usage(
                "--id needs exactly one PAYLOAD; use --id-field for several"
            ));
        }
        // Queen's API allows the empty name, and such queues exist.
        if self.queue.is_empty() {
            note("warning: the queue's name is empty; is a shell variable unset?");
        }
        reject_message_queue(client, &self.queue, "queue send").await?;
        let mut pushed = Pushed::default();
        let outcome = if reads_input {
            self.push_lines(client, &mut pushed).await
        } else {
            let batch = (1..)
                .zip(&self.payloads)
                .map(|(n, text)| self.message(text).with_context(|| format!("payload {n}")));
            pushed.send(client, &batch.collect::<Result<Vec<_>>>()?).await
        };
        let report = shown(json, &pushed, |pushed| match pushed.duplicates {
            0 => format!("pushed {} message(s)\n", pushed.queued),
            duplicates => format!(
                "pushed {} message(s), skipped {duplicates} duplicate(s)\n",
                pushed.queued
            ),
        })?;
        match outcome {
            Ok(()) => Ok(report),
            Err(error) if pushed.queued == 0 => Err(error),
            Err(error) => fail_after_printing(&report, &format!("{error:#}")),
        }
    }

    /// Stops at the first bad line, after pushing all lines before it.
    async fn push_lines(&self, client: &Client, pushed: &mut Pushed) -> Result<()> {
        let (mut lines, bar) = (Lines::stdin(), progress(None));
        loop {
            let (batch, read) = lines.read_batch(BATCH_MAX, |line| self.message(&line));
            if batch.is_empty() {
                return read;
            }
            pushed.send(client, &batch).await?;
            bar.inc(batch.len() as u64);
            read?;
        }
    }

    fn message(&self, text: &str) -> Result<Push> {
        let payload = if self.text {
            to_raw_value(text)
        } else {
            serde_json::from_str(text.trim_start_matches('\u{feff}'))
        };
        let payload = payload.map_err(|error| {
            let hint = if error.is_eof() {
                "each value must be complete on one line, as jq -c writes it (jq -c '.[]' for an array)"
            } else {
                "fix it, or use --text for plain text"
            };
            let cause = error.to_string().replace(" at line 1 ", " at ");
            anyhow!("not JSON ({cause}): {hint}")
        })?;
        let pick = |path: &Option<String>, fixed: &Option<String>| match path {
            Some(path) => field(&payload, path)
                .map(Some)
                .with_context(|| format!("no string or number at {path:?}")),
            None => Ok(fixed.clone()),
        };
        Ok(Push {
            queue: self.queue.clone(),
            lane: pick(&self.lane_field, &self.lane)?,
            transaction_id: pick(&self.id_field, &self.id)?,
            payload,
        })
    }
}

impl Pushed {
    async fn send(&mut self, client: &Client, batch: &[Push]) -> Result<()> {
        let client = client.with_request_id(&random_id());
        let before = self.queued + self.duplicates;
        let mut failure = None;
        // A rejection of the last attempt says nothing about the earlier ones.
        let is_unknown = AtomicBool::new(false);
        let attempt = || async {
            client.push(batch).await.inspect_err(|error| {
                is_unknown.fetch_or(error.outcome_unknown(), Ordering::Relaxed);
            })
        };
        let results = retrying(attempt).await.inspect_err(|_| {
            if is_unknown.load(Ordering::Relaxed) {
                note(&format!(
                    "messages {} to {} may or may not be stored",
                    before + 1,
                    before + batch.len() as u64
                ));
            }
        })?;
        for (number, result) in (before + 1..).zip(results) {
            match result.status {
                PushStatus::Queued => self.queued += 1,
                PushStatus::Duplicate => self.duplicates += 1,
                PushStatus::Error => {
                    failure.get_or_insert_with(|| {
                        anyhow!(
                            "message {number} was rejected: {}",
                            result.error.unwrap_or_default()
                        )
                    });
                }
            }
        }
        failure.map_or(Ok(()), Err)
    }
}

/// The string or number at a dotted path. A number keeps its digits, so long ids stay distinct.
fn field(payload: &RawValue, path: &str) -> Option<String> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_str(payload.get()).ok()?;
    let Some(text) = members.get(path).map(|value| value.get()) else {
        let (first, rest) = path.split_once('.')?;
        return field(members.get(first)?, rest);
    };
    if text.starts_with(|c: char| c == '-' || c.is_ascii_digit()) {
        return Some(text.to_owned());
    }
    serde_json::from_str(text).ok()
}
