//! Receiving, settling and peeking.

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use laneway_client::Client;
use laneway_client::wire::queues::{
    Attributes, MessageState, Nack, PeekedJobPage, ReceiveRequest, ReceiveResponse, RescheduleRequest,
    SettleResponse,
};

use super::send::Due;
use crate::ctl::table::{Table, masked};
use crate::ctl::{deleted, fail_after_printing, shown, terminal};
use crate::flags;

#[derive(Debug, Subcommand)]
pub(crate) enum MessageCommand {
    /// Receive messages. They are delivered again unless acknowledged.
    Receive(ReceiveArgs),
    /// Acknowledge received messages, which deletes them.
    Ack(Receipts),
    /// Fail received messages, so that they are retried or dead-lettered.
    Nack {
        #[command(flatten)]
        which: Receipts,
        /// The reason, kept on the dead letter.
        #[arg(long)]
        error: Option<String>,
        /// Delay before the retry.
        #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
        delay: Option<u32>,
    },
    /// Return received messages without using an attempt.
    Release(Receipts),
    /// Delete a message that is not in flight.
    Cancel(MessageRef),
    /// Move a message that is not in flight to another time.
    #[command(mut_group("due", |group| group.required(true)))]
    Reschedule {
        #[command(flatten)]
        which: MessageRef,
        #[command(flatten)]
        due: Due,
    },
    /// List messages and what they are waiting for, without receiving them.
    Peek {
        /// Queue name or id.
        queue: String,
        /// Only ready messages (visible), those in flight (in-flight), or delayed ones (delayed).
        #[arg(long)]
        state: Option<MessageState>,
        /// Most messages, up to 100.
        #[arg(long, default_value_t = 20)]
        limit: u32,
        /// Continue after an earlier page.
        #[arg(long, allow_hyphen_values = true)]
        cursor: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ReceiveArgs {
    /// Queue name or id.
    queue: String,
    /// Most messages, up to 100.
    #[arg(long, alias = "max-messages", default_value_t = 1)]
    max: u32,
    /// Long poll for up to 60s.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    wait: Option<u32>,
    /// Overrides the queue's lease time.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    visibility_timeout: Option<u32>,
    /// Acknowledge the messages after printing them.
    #[arg(long)]
    ack: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Receipts {
    /// Queue name or id.
    queue: String,
    /// Receipts from `receive`.
    #[arg(required = true, value_name = "RECEIPT")]
    receipts: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct MessageRef {
    /// Queue name or id.
    queue: String,
    /// Message id, from `send` or `peek`.
    id: String,
}

impl MessageCommand {
    /// The queue, and what to do if that is a lane queue.
    pub(super) fn for_lane_queue(&self) -> (&str, &'static str) {
        match self {
            Self::Receive(args) => (&args.queue, "use laneway ctl pop"),
            Self::Ack(which) => (&which.queue, "use laneway ctl ack"),
            Self::Nack { which, .. } => (&which.queue, "use laneway ctl ack --status failed"),
            Self::Release(which) => (&which.queue, "use laneway ctl ack --status retry"),
            Self::Cancel(which) => (&which.queue, "use laneway ctl timer cancel, or message delete"),
            Self::Reschedule { which, .. } => (&which.queue, "use laneway ctl timer schedule"),
            Self::Peek { queue, .. } => (queue, "use laneway ctl tail --no-follow"),
        }
    }

    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let response = match self {
            Self::Receive(args) => return args.run(client, json).await,
            Self::Peek {
                queue,
                state,
                limit,
                cursor,
            } => {
                let page = client
                    .message_queue(queue)
                    .peek_jobs(*state, *limit, cursor.as_deref())
                    .await?;
                return shown(json, &page, peeked);
            }
            Self::Cancel(MessageRef { queue, id }) => {
                client.message_queue(queue).cancel(id).await?;
                return deleted(json, "id", id);
            }
            Self::Reschedule { which, due } => {
                let mut to = RescheduleRequest::default();
                (to.delay, to.deliver_at) = (due.delay, due.deliver_at.clone());
                let moved = client
                    .message_queue(&which.queue)
                    .reschedule(&which.id, &to)
                    .await?;
                return shown(json, &moved, |moved| {
                    format!("{} is due at {}\n", moved.message_id, moved.deliver_at)
                });
            }
            Self::Ack(which) => {
                client
                    .message_queue(&which.queue)
                    .ack(which.receipts.clone())
                    .await?
            }
            Self::Release(which) => {
                client
                    .message_queue(&which.queue)
                    .release(which.receipts.clone())
                    .await?
            }
            Self::Nack { which, error, delay } => {
                let nacks = which.receipts.iter().map(|receipt| Nack {
                    receipt: receipt.clone(),
                    delay: *delay,
                    error: error.clone(),
                });
                client.message_queue(&which.queue).nack(nacks.collect()).await?
            }
        };
        let report = shown(json, &response, |response| {
            let accepted = response.results.iter().filter(|result| result.ok).count();
            format!("{accepted} of {} receipt(s) accepted\n", response.results.len())
        })?;
        match first_failure(&response) {
            Some(problem) => fail_after_printing(&report, &problem),
            None => Ok(report),
        }
    }
}

impl ReceiveArgs {
    async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let queue = client.message_queue(&self.queue);
        let request = ReceiveRequest {
            max_messages: Some(self.max),
            wait_time: self.wait,
            visibility_timeout: self.visibility_timeout,
        };
        let response = queue.receive(&request).await?;
        let report = shown(json, &response, received)?;
        if !self.ack || response.messages.is_empty() {
            return Ok(report);
        }
        // Print first: a closed pipe must not lose messages.
        terminal::print(&report).context("cannot print, so nothing was acknowledged")?;
        let receipts = response.messages.into_iter().map(|message| message.receipt);
        if let Some(problem) = first_failure(&queue.ack(receipts.collect()).await?) {
            bail!("{problem}");
        }
        Ok(String::new())
    }
}

fn first_failure(response: &SettleResponse) -> Option<String> {
    response.results.iter().find_map(|result| {
        let error = result.error.as_ref()?;
        Some(format!("{}: {} ({})", result.receipt, error.message, error.code))
    })
}

fn received(response: &ReceiveResponse) -> String {
    let mut text = String::new();
    for message in &response.messages {
        let mut field = |name: &str, value: &str| text += &format!("{name:10}{}\n", masked(value));
        field("id", &message.message_id);
        field("receipt", &message.receipt);
        field("receives", &message.receive_count.to_string());
        if let Some(group) = &message.group_id {
            field("group", group);
        }
        for (name, value) in &message.attributes {
            field("attribute", &format!("{name}={value}"));
        }
        for (index, line) in message.body.lines().enumerate() {
            field(if index == 0 { "body" } else { "" }, line);
        }
        text.push('\n');
    }
    if text.is_empty() {
        "no visible messages\n".to_owned()
    } else {
        text
    }
}

/// The attributes' prefix is a cluster setting, so it is recognized by the names that share it.
fn dead_letter_reason(attributes: &Attributes) -> Option<&String> {
    attributes.iter().find_map(|(name, reason)| {
        let prefix = name.strip_suffix("deadLetterReason")?;
        attributes
            .contains_key(&format!("{prefix}deadLetteredAt"))
            .then_some(reason)
    })
}

fn peeked(page: &PeekedJobPage) -> String {
    let mut table = Table::new([
        "ID",
        "SENT AT",
        "STATE",
        "ATTEMPTS",
        "GROUP",
        "PRIORITY",
        "WAITING FOR",
        "ERROR",
        "BODY",
    ]);
    for job in &page.messages {
        let message = &job.message;
        let waiting_for = match job.waiting_for {
            _ if job.group_paused => "group paused",
            cause => cause.map_or("", |cause| cause.as_str()),
        };
        let reason = dead_letter_reason(&message.attributes);
        table.row([
            message.message_id.clone(),
            message.sent_at.clone(),
            message.state.as_str().to_owned(),
            message.receive_count.to_string(),
            message.group_id.clone().unwrap_or_default(),
            job.priority.to_string(),
            job.deliver_at
                .as_ref()
                .map_or_else(|| waiting_for.to_owned(), |at| format!("{waiting_for} {at}")),
            message
                .last_error
                .as_ref()
                .or(reason)
                .cloned()
                .unwrap_or_default(),
            message.body.clone(),
        ]);
    }
    match &page.next_cursor {
        Some(cursor) => format!("{table}there are more: --cursor {cursor}\n"),
        None => table.to_string(),
    }
}
