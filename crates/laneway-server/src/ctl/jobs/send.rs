//! `laneway ctl job send`

use anyhow::Result;
use clap::Args;
use laneway_client::Client;
use laneway_client::wire::queues::OnDuplicate;
use laneway_client::wire::workflows::SendJobRequest;
use serde_json::value::RawValue;

use super::{JobCommand, WaitArgs, json_value};
use crate::ctl::queues::{Due, attribute};
use crate::ctl::retry::random_id;
use crate::ctl::shown;
use crate::ctl::terminal::note;
use crate::flags;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  laneway ctl job send images resize '{\"url\": \"a.png\"}' --wait")]
pub(crate) struct SendArgs {
    /// Queue name or id.
    queue: String,
    /// The job's name.
    name: String,
    /// The job's arguments as JSON [default: {}].
    #[arg(value_parser = json_value, allow_negative_numbers = true)]
    arguments: Option<Box<RawValue>>,
    /// Wait for the job's end, and show it. Exits 4 unless it succeeded, and 5 if --max-wait passes first.
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this time, such as 5m. That cancels nothing [default: no limit].
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds, requires = "wait")]
    max_wait: Option<u32>,
    /// An attribute; can be repeated.
    #[arg(long = "attribute", alias = "attr", value_name = "NAME=VALUE", value_parser = attribute)]
    attributes: Vec<(String, String)>,
    #[command(flatten)]
    due: Due,
    /// The job's tenant or FIFO group.
    #[arg(long, alias = "group-id")]
    group: Option<String>,
    /// A job with the same id within 5 minutes is a duplicate.
    #[arg(long)]
    dedup_id: Option<String>,
    /// 0 (the default) to 9, which is delivered first.
    #[arg(long)]
    priority: Option<u8>,
    /// The send is a duplicate while a job with this key has not ended.
    #[arg(long, value_name = "KEY")]
    unique_key: Option<String>,
    /// ignore (the default), or replace the waiting job's arguments and time.
    #[arg(long, value_name = "ACTION", requires = "unique_key")]
    on_duplicate: Option<OnDuplicate>,
    /// How long replacements can postpone the job, counted from the first send that they replace.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds, requires = "on_duplicate")]
    debounce_max_wait: Option<u32>,
    /// What each run counts towards the rates of its queue and tenant [default: 1].
    #[arg(long)]
    cost: Option<u32>,
    /// Time after which the job expires, counted from when it is due.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    ttl: Option<u32>,
    /// How long the record lasts after the job's end [default: 1d].
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    keep: Option<u32>,
    /// The job's id. While its record lasts, a repeat is a duplicate.
    #[arg(long, value_name = "UUID")]
    job_id: Option<String>,
    /// The job's own limit, in place of the queue's.
    #[arg(long, value_name = "COUNT")]
    max_attempts: Option<u32>,
}

impl SendArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let queue = client.with_request_id(&random_id()).message_queue(&self.queue);
        let sent = queue.send_named_job(&self.request()).await?;
        let suffix = if sent.duplicate { " duplicate" } else { "" };
        if !self.wait {
            return shown(json, &sent, |sent| format!("{}{suffix}\n", sent.id));
        }
        if !json {
            note(&format!("waiting for job {}{suffix}", sent.id));
        }
        let wait = JobCommand::Wait(WaitArgs {
            id: sent.id,
            max_wait: self.max_wait,
        });
        Box::pin(wait.run(client, json, false)).await
    }

    fn request(&self) -> SendJobRequest {
        let mut job = SendJobRequest::default();
        (job.name, job.arguments) = (self.name.clone(), self.arguments.clone());
        job.attributes = self.attributes.iter().cloned().collect();
        (job.delay, job.deliver_at) = (self.due.delay, self.due.deliver_at.clone());
        (job.group_id, job.dedup_id) = (self.group.clone(), self.dedup_id.clone());
        (job.unique_key, job.on_duplicate) = (self.unique_key.clone(), self.on_duplicate);
        (job.priority, job.ttl, job.keep) = (self.priority, self.ttl, self.keep);
        (job.job_id, job.max_attempts) = (self.job_id.clone(), self.max_attempts);
        (job.cost, job.max_wait) = (self.cost, self.debounce_max_wait);
        job
    }
}
