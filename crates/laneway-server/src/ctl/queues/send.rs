//! Sends arguments, or the lines of standard input.

use anyhow::{Result, bail, ensure};
use clap::Args;
use laneway_client::wire::queues::{BATCH_MAX, SendMessage, SendResponse};
use laneway_client::{Client, MessageQueue};

use crate::ctl::input::Lines;
use crate::ctl::{fail_after_printing, shown};
use crate::flags;

/// The largest message that any queue accepts.
const BODY_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Args)]
pub(crate) struct SendArgs {
    /// Queue name or id.
    pub(super) queue: String,
    /// Message bodies. Without any, each line of standard input that is not blank is one.
    #[arg(value_name = "BODY")]
    bodies: Vec<String>,
    /// An attribute; can be repeated.
    #[arg(long = "attribute", alias = "attr", value_name = "NAME=VALUE", value_parser = attribute)]
    attributes: Vec<(String, String)>,
    /// Delay before the messages are visible.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    delay: Option<u32>,
    /// Message group, required on a FIFO queue.
    #[arg(long, alias = "group-id")]
    group: Option<String>,
    /// Deduplication id of a single BODY.
    #[arg(long)]
    dedup_id: Option<String>,
}

impl SendArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        ensure!(
            self.dedup_id.is_none() || self.bodies.len() == 1,
            "--dedup-id needs exactly one BODY: more would be dropped as duplicates"
        );
        let mut sent = SendResponse { messages: Vec::new() };
        let outcome = self.send_all(&client.message_queue(&self.queue), &mut sent).await;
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
    async fn send_all(&self, queue: &MessageQueue, sent: &mut SendResponse) -> Result<()> {
        if !self.bodies.is_empty() {
            for bodies in self.bodies.chunks(BATCH_MAX) {
                self.send(queue, bodies.to_vec(), sent).await?;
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
            self.send(queue, bodies, sent).await?;
            read?;
        }
    }

    async fn send(&self, queue: &MessageQueue, bodies: Vec<String>, sent: &mut SendResponse) -> Result<()> {
        let batch = bodies.into_iter().map(|body| SendMessage {
            body,
            attributes: self.attributes.iter().cloned().collect(),
            delay: self.delay,
            group_id: self.group.clone(),
            dedup_id: self.dedup_id.clone(),
        });
        let first = sent.messages.len();
        sent.messages.extend(queue.send(batch.collect()).await?.messages);
        for (index, result) in sent.messages.iter().enumerate().skip(first) {
            if let Some(error) = &result.error {
                bail!("message {} failed: {} ({})", index + 1, error.message, error.code);
            }
        }
        Ok(())
    }
}

fn attribute(text: &str) -> Result<(String, String), &'static str> {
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
