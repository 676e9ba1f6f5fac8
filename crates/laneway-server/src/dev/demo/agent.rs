//! The demo's agent: a job that stores a step, waits for an approval, runs children and streams its answer.
//! The demo approves every other job, and leaves the rest to the user.

use std::future::pending;
use std::time::Duration;

use anyhow::Result;
use laneway_client::wire::queues::QueueSettings;
use laneway_client::{Client, Cluster, Failure, Job, NamedJob};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::CUSTOMERS;

pub(super) const AGENTS: &str = "demo-agents";

const APPROVAL: &str = "approval";
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(600);
const ANSWER: &str = "A storm closed the depot for a day, so your order is late. It should arrive before 6 pm. \
                      Because we missed the date that we promised, we have refunded the cost of shipping.";

#[derive(Serialize, Deserialize)]
struct Complaint {
    order: usize,
    customer: String,
}

#[derive(Serialize, Deserialize)]
struct Parcel {
    number: String,
}

/// Runs until a request fails.
pub(super) async fn run(clients: Vec<Client>) -> Result<()> {
    let queue = Cluster::new(clients)?.message_queue(AGENTS);
    Box::pin(queue.create_for_jobs(&QueueSettings::default())).await?;
    let (answer_job, track_job) = (queue.job("answer"), queue.job("track"));
    let worker = queue.worker().concurrency(8).job(&track_job, track);
    let worker = worker.job(&answer_job, move |job, complaint| {
        Box::pin(answer(job, complaint, track_job.clone()))
    });
    tokio::select! {
        ended = Box::pin(worker.run(pending())) => Ok(ended?),
        ended = Box::pin(send(&answer_job)) => ended,
    }
}

async fn send(job: &NamedJob<Complaint, bool>) -> Result<()> {
    for (order, customer) in (18_usize..).zip(CUSTOMERS.iter().cycle()) {
        let customer = (*customer).to_owned();
        let complaint = Complaint { order, customer };
        let sent =
            Box::pin(job.send_with(&complaint, |message| message.keep(Duration::from_secs(3600)))).await?;
        sleep(Duration::from_secs(5)).await;
        if order.is_multiple_of(2) {
            Box::pin(sent.wake_named(APPROVAL, &true)).await?;
        }
        sleep(Duration::from_secs(5)).await;
    }
    Ok(())
}

/// Returns whether it has refunded the shipping.
async fn answer(job: Job, complaint: Complaint, track: NamedJob<Parcel, String>) -> Result<bool, Failure> {
    let order = complaint.order;
    let find = async {
        job.log(format!("looking up order {order} of {}", complaint.customer));
        say(&job, &format!("Order {order} has three parcels, and is late. ")).await?;
        Ok::<_, Failure>(["A", "B", "C"].map(|letter| format!("{order}-{letter}")))
    };
    let numbers = job.memo("find the order", find).await?;
    job.emit("A refund needs an approval.\n\n").await?;
    if job.wait_for(APPROVAL, APPROVAL_TIMEOUT).await? != Some(true) {
        job.emit("The refund was not approved.").await?;
        return Ok(false);
    }
    let calls = numbers.map(|number| track.call(&Parcel { number }));
    for place in job.children::<String>("track the parcels", calls).await? {
        job.emit(&format!("{place}\n")).await?;
    }
    job.emit("\n").await?;
    say(&job, ANSWER).await?;
    Ok(true)
}

async fn track(job: Job, Parcel { number }: Parcel) -> Result<String, Failure> {
    job.log(format!("asking the carrier for parcel {number}"));
    sleep(Duration::from_secs(2)).await;
    Ok(format!("Parcel {number} is on a van."))
}

/// Emits at the pace of a model.
async fn say(job: &Job, text: &str) -> Result<(), Failure> {
    for word in text.split_inclusive(' ') {
        job.emit(word).await?;
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
