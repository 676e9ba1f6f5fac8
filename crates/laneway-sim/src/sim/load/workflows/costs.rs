//! The workload of costs. Cheap and costly jobs share the rates of a queue and a tenant, and their outcomes
//! have charges and pauses. Every job must succeed, and show the charge of its last run.

use std::future::pending;

use laneway_core::messages::jobs::{JobId, JobState};
use laneway_core::messages::limits::{Limit, Rate};
use laneway_node::messages::{
    DEFAULT_PROJECT, Delivered, Extras, JobRequest, Outgoing, QueuePatch, ReceiveMode, ReceiveRequest,
    SettleAction, SettleRequest,
};

use super::{Checked, Client, Run, STEP_MAX, VISIBILITY_SECONDS, text, until};
use crate::workload::Broker;

/// Each job's cost and tenant.
const JOBS: [(u32, Option<&str>); 4] = [(1, None), (100, None), (2, Some("acme")), (50, Some("acme"))];

/// What every successful run reports. It is above some costs, and below the others.
const CHARGE: u32 = 20;

pub(super) async fn run(mut client: Client) -> Checked {
    let run = Run {
        queue: client.request_id(),
        ..Run::default()
    };
    let limit = |count| Limit {
        rate: Some(Rate::new(count, 1)),
        in_flight_max: None,
    };
    let mut settings = QueuePatch::default();
    settings.set_limits(limit(100), Some(limit(50)));
    client.create(&run.queue, settings).await?;
    while client.broker.may_work().await {
        client.pause(500..=3_000).await;
        // A rolling upgrade begins at a level without costs.
        let takes_costs = client
            .broker
            .on_queue(&run.queue, None, async |api, _, _| Ok(api.takes_costs()));
        if !takes_costs.await.unwrap_or(false) {
            continue;
        }
        let mut ids = Vec::new();
        for (cost, tenant) in JOBS {
            ids.push((send(&run, &mut client, cost, tenant).await?, cost));
        }
        for (id, cost) in ids {
            let status = until("the end of a job with a cost", STEP_MAX, async || {
                attempt(&run, &mut client).await;
                let read =
                    client.ask(async move |api| api.job(DEFAULT_PROJECT, id, 0, Box::pin(pending())).await);
                let status = read.await?;
                match status.job.state {
                    JobState::Succeeded => Ok(status),
                    _ => Err(format!("{status:?}")),
                }
            })
            .await?;
            let shown = status
                .job
                .record
                .spec()
                .map(|spec| (spec.cost.estimate, spec.cost.charged));
            if shown != Some((cost, Some(CHARGE))) {
                return Err(format!(
                    "a job that cost {cost} and was charged {CHARGE} is {status:?}"
                ));
            }
            client.broker.shared.count("job with a cost");
        }
    }
    Ok(())
}

async fn send(run: &Run, client: &mut Client, cost: u32, tenant: Option<&str>) -> Checked<JobId> {
    let mut outgoing = Outgoing {
        keep_seconds: Some(86_400),
        job: JobRequest {
            chosen_id: Some(JobId::of_chosen(&client.request_id(), 0).0),
            cost: Some(cost),
            ..JobRequest::default()
        },
        ..run.step_job("work").outgoing
    };
    outgoing.message.group_id = tenant.map(str::to_owned);
    let sent = until("sending a job with a cost", STEP_MAX, async || {
        let batch = vec![outgoing.clone()];
        let sent = client.broker.on_queue(&run.queue, None, async |api, queue, _| {
            api.send(queue, batch, None).await?.remove(0)
        });
        sent.await.map_err(text)
    });
    Ok(sent.await?.job.ok_or("a job was sent without an id")?)
}

/// Runs a job if one is ready.
async fn attempt(run: &Run, client: &mut Client) -> Option<()> {
    let request = ReceiveRequest {
        messages_max: 1,
        wait_seconds: Some(2),
        visibility_seconds: Some(VISIBILITY_SECONDS),
        ..ReceiveRequest::default()
    };
    let receive = client
        .broker
        .on_queue(&run.queue, None, async move |api, queue, _| {
            api.receive_until(queue, request, ReceiveMode::Key(None), Box::pin(pending()))
                .await
        });
    let Delivered { received, .. } = receive.await.ok()?.pop()?;
    let (mut action, mut extras) = (
        SettleAction::Ack,
        Extras {
            charge: Some(CHARGE),
            ..Extras::default()
        },
    );
    if client.chance(20) {
        action = SettleAction::Nack {
            delay_seconds: Some(1),
            error: None,
        };
        (extras.charge, extras.pause_seconds) = (Some(0), Some(1));
    }
    let request = SettleRequest {
        receipts: vec![(received.receipt.to_string(), action)],
        lenient: false,
        extras: vec![extras],
    };
    let settle = client
        .broker
        .on_queue(&run.queue, None, async move |api, queue, _| {
            api.settle(queue, request, None).await
        });
    settle.await.ok().map(drop)
}
