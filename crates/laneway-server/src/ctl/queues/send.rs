//! Sends arguments, or the lines of standard input.

use anyhow::{Result, bail, ensure};
use clap::Args;
use laneway_client::wire::queues::{Attributes, BATCH_MAX, JobMessage, OnDuplicate, SendResponse};
use laneway_client::{Client, ClientError};

use crate::ctl::input::Lines;
use crate::ctl::retry::random_id;
use crate::ctl::terminal::Exit;
use crate::ctl::{fail_after_printing, shown};
use crate::flags;

/// The largest message that any queue accepts.
const BODY_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Args)]
pub(crate) struct SendArgs {
    /// Queue name or id.
    pub(super) queue: String,
    #[command(flatten)]
    bodies: Bodies,
    #[command(flatten)]
    due: Due,
    /// Standard queue: 0 (the default) to 9, which is delivered first.
    #[arg(long)]
    priority: Option<u8>,
    /// Standard queue: a single BODY is a duplicate while a message with this key is not yet settled.
    #[arg(long, value_name = "KEY")]
    unique_key: Option<String>,
    /// ignore (the default), or replace the stored message's body and time.
    #[arg(long, value_name = "ACTION", requires = "unique_key")]
    on_duplicate: Option<OnDuplicate>,
    /// Time after which a message expires, counted from when it is due.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    ttl: Option<u32>,
    /// Make each message a job, whose record lasts this long after its end. Name it with --attribute
    /// job=NAME.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    keep: Option<u32>,
    /// The job's id, for a single BODY. While its record lasts, a repeat is a duplicate.
    #[arg(long, value_name = "UUID", requires = "keep")]
    job_id: Option<String>,
    /// The job's own limit, in place of the queue's.
    #[arg(long, value_name = "COUNT", requires = "keep")]
    max_attempts: Option<u32>,
}

/// When a message is due.
#[derive(Debug, Args)]
#[group(id = "due", multiple = false)]
pub(crate) struct Due {
    /// Deliver after this time, up to 366d.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    pub(crate) delay: Option<u32>,
    /// Deliver at this time, such as 2027-08-01T10:00:00Z.
    #[arg(long, value_name = "TIME", visible_alias = "at", value_parser = crate::ctl::times::time)]
    pub(crate) deliver_at: Option<String>,
}

/// What a send to a queue and a publish to a topic share.
#[derive(Debug, Args)]
pub(crate) struct Bodies {
    /// Message bodies. Without any, each line of standard input that is not blank is one.
    #[arg(value_name = "BODY")]
    bodies: Vec<String>,
    /// An attribute; can be repeated.
    #[arg(long = "attribute", alias = "attr", value_name = "NAME=VALUE", value_parser = attribute)]
    attributes: Vec<(String, String)>,
    /// Message group. FIFO needs it, and limits per key count by it.
    #[arg(long, alias = "group-id")]
    pub(crate) group: Option<String>,
    /// Deduplication id of a single BODY.
    #[arg(long)]
    pub(crate) dedup_id: Option<String>,
}

impl SendArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let bodies = &self.bodies;
        ensure!(
            self.unique_key.is_none() || bodies.bodies.len() == 1,
            Exit::Usage("--unique-key needs exactly one BODY: more would be duplicates")
        );
        ensure!(
            self.job_id.is_none() || bodies.bodies.len() == 1,
            Exit::Usage("--job-id needs exactly one BODY: more would be duplicates")
        );
        let message = |body: String| {
            let mut message = JobMessage::default();
            (message.body, message.attributes) = (body, bodies.attributes());
            (message.group_id, message.dedup_id) = (bodies.group.clone(), bodies.dedup_id.clone());
            (message.delay, message.deliver_at) = (self.due.delay, self.due.deliver_at.clone());
            (message.unique_key, message.on_duplicate) = (self.unique_key.clone(), self.on_duplicate);
            (message.priority, message.ttl) = (self.priority, self.ttl);
            (message.keep, message.max_attempts) = (self.keep, self.max_attempts);
            message.job_id.clone_from(&self.job_id);
            message
        };
        let send = async |batch: Vec<String>| {
            let queue = client.with_request_id(&random_id()).message_queue(&self.queue);
            queue
                .send_messages(batch.into_iter().map(message).collect())
                .await
        };
        bodies.send(json, send).await
    }
}

impl Bodies {
    pub(crate) fn attributes(&self) -> Attributes {
        self.attributes.iter().cloned().collect()
    }

    /// Passes the bodies to `send` in batches, and reports their ids.
    pub(crate) async fn send(
        &self,
        json: bool,
        send: impl AsyncFn(Vec<String>) -> Result<SendResponse, ClientError>,
    ) -> Result<String> {
        ensure!(
            self.dedup_id.is_none() || self.bodies.len() == 1,
            "--dedup-id needs exactly one BODY: more would be dropped as duplicates"
        );
        let mut sent = SendResponse { messages: Vec::new() };
        let outcome = self
            .each_batch(async |batch| record(send(batch).await?, &mut sent))
            .await;
        let report = shown(json, &sent, ids)?;
        match outcome {
            Ok(()) => Ok(report),
            Err(error) if sent.messages.is_empty() => Err(error),
            Err(error) => {
                let problem = format!("stopped after {} message(s): {error:#}", sent.messages.len());
                fail_after_printing(&report, &problem)
            }
        }
    }

    /// Stops at the first bad line, after sending all lines before it.
    async fn each_batch(&self, mut send: impl AsyncFnMut(Vec<String>) -> Result<()>) -> Result<()> {
        if !self.bodies.is_empty() {
            for bodies in self.bodies.chunks(BATCH_MAX) {
                send(bodies.to_vec()).await?;
            }
            return Ok(());
        }
        let mut lines = Lines::stdin();
        loop {
            let (bodies, read) = lines.read_batch(BATCH_MAX, |line| {
                ensure!(line.len() <= BODY_BYTES_MAX, "longer than {BODY_BYTES_MAX} bytes");
                Ok(line)
            });
            if bodies.is_empty() {
                return read;
            }
            send(bodies).await?;
            read?;
        }
    }
}

fn record(response: SendResponse, sent: &mut SendResponse) -> Result<()> {
    let first = sent.messages.len();
    sent.messages.extend(response.messages);
    for (index, result) in sent.messages.iter().enumerate().skip(first) {
        if let Some(error) = &result.error {
            bail!("message {} failed: {} ({})", index + 1, error.message, error.code);
        }
    }
    Ok(())
}

pub(crate) fn attribute(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn ids(sent: &SendResponse) -> String {
    let mut text = String::new();
    for result in &sent.messages {
        text += result.message_id.as_deref().unwrap_or("failed");
        text += if result.duplicate == Some(true) {
            " duplicate\n"
        } else {
            "\n"
        };
    }
    text
}
