//! Sends arguments, or the lines of standard input.

use std::io::{self, BufRead, BufReader, Read};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use laneway_client::wire::queues::{BATCH_MAX, SendMessage, SendResponse};
use laneway_client::{Client, MessageQueue};

use crate::ctl::{fail_after_printing, shown};
use crate::flags;

/// The largest message that any queue accepts.
const LINE_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Args)]
pub(crate) struct SendArgs {
    /// Queue name or id.
    queue: String,
    /// Message bodies. Without any, each non-empty line of standard input is one.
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

    async fn send_all(&self, queue: &MessageQueue, sent: &mut SendResponse) -> Result<()> {
        let mut arguments = self.bodies.chunks(BATCH_MAX);
        let mut input = BufReader::with_capacity(1 << 20, io::stdin());
        loop {
            let bodies = if self.bodies.is_empty() {
                read_batch(&mut input)?
            } else {
                arguments.next().unwrap_or_default().to_vec()
            };
            if bodies.is_empty() {
                return Ok(());
            }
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
        }
    }
}

/// Waits for one line and adds those already buffered, so a slow pipe is not held up. Empty at the end of the input.
fn read_batch(input: &mut BufReader<impl Read>) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    while lines.is_empty() || (lines.len() < BATCH_MAX && input.buffer().contains(&b'\n')) {
        let mut line = String::new();
        // Leaves room for a byte order mark and CRLF, so a line that is cut here is always too long.
        let mut limited = input.by_ref().take(LINE_BYTES_MAX as u64 + 8);
        if limited
            .read_line(&mut line)
            .context("cannot read standard input")?
            == 0
        {
            break;
        }
        let body = line
            .strip_prefix('\u{feff}')
            .unwrap_or(&line)
            .lines()
            .next()
            .unwrap_or_default();
        ensure!(
            body.len() <= LINE_BYTES_MAX,
            "a line is longer than {LINE_BYTES_MAX} bytes"
        );
        if !body.is_empty() {
            lines.push(body.to_owned());
        }
    }
    Ok(lines)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_lines_are_read_without_their_markers() {
        let mut input = BufReader::new("\u{feff}a\r\n\r\n b \r\nlast".as_bytes());
        assert_eq!(read_batch(&mut input).unwrap(), ["a", " b "]);
        assert_eq!(read_batch(&mut input).unwrap(), ["last"]);
        assert!(read_batch(&mut input).unwrap().is_empty());
    }

    #[test]
    fn endless_line_is_rejected() {
        let error = read_batch(&mut BufReader::new(io::repeat(b'x'))).unwrap_err();
        assert!(error.to_string().contains("longer than"));
    }
}
