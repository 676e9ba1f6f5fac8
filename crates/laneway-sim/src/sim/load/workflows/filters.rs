//! Cancels jobs by a filter, behind a message that nobody has read, and checks the count.

use laneway_core::messages::jobs::JobFilter;
use laneway_core::messages::limits::Limit;
use laneway_node::access::Principal;
use laneway_node::jobs::{JobAction, JobSelection};
use laneway_node::messages::{DEFAULT_PROJECT, NewMessage, Outgoing, QueuePatch, ReceiveRequest};

use super::{Checked, Client, STEP_MAX, text, until};
use crate::workload::Broker;
use crate::workload::messages::{Action, MessageBroker};

const JOBS: usize = 5;

pub(super) async fn run(mut client: Client) -> Checked {
    let queue = client.request_id();
    let mut settings = QueuePatch {
        visibility_seconds: Some(2),
        ..QueuePatch::default()
    };
    // A tenant has its own lane only in a queue that limits tenants.
    let one = Limit {
        rate: None,
        in_flight_max: Some(1),
    };
    settings.set_limits(Limit::default(), Some(one));
    client.create(&queue, settings).await?;
    while client.broker.may_work().await {
        // Each round has a new tenant, because a request that failed may still take effect later.
        let tenant = client.request_id();
        send(&mut client, &queue, &tenant).await?;
        client.pause(0..=1_000).await;
        let mut attempts = 0;
        let done = until("cancelling by a filter", STEP_MAX, async || {
            attempts += 1;
            cancel(&mut client, &queue, &tenant).await
        })
        .await?;
        // An attempt that failed takes its count with it.
        if done > JOBS as u64 || attempts == 1 && done < JOBS as u64 {
            return Err(format!("cancelling {JOBS} jobs of {tenant} counted {done}"));
        }
        drain(&mut client, &queue).await?;
        client.broker.shared.count("jobs cancelled by a filter");
    }
    Ok(())
}

/// Sends a plain message, and the jobs behind it.
async fn send(client: &mut Client, queue: &str, tenant: &str) -> Checked {
    let outgoing = |body: &'static str, keep_seconds| Outgoing {
        message: NewMessage {
            body: body.into(),
            tenant: Some(tenant.to_owned()),
            ..NewMessage::default()
        },
        keep_seconds,
        ..Outgoing::default()
    };
    until("sending jobs", STEP_MAX, async || {
        let mut batch = vec![outgoing("plain", None)];
        batch.resize(1 + JOBS, outgoing("job", Some(86_400)));
        let sent = client
            .broker
            .on_queue(queue, Some(tenant), async |api, queue, key| {
                let results = api.send(queue, batch, key).await?;
                results.into_iter().try_for_each(|result| result.map(drop))
            });
        sent.await.map_err(text)
    })
    .await
}

async fn cancel(client: &mut Client, queue: &str, tenant: &str) -> Checked<u64> {
    let selection = JobSelection {
        filter: JobFilter {
            project: DEFAULT_PROJECT.to_owned(),
            queue: Some(queue.to_owned()),
            ..JobFilter::default()
        },
        error: None,
        group: Some(tenant.to_owned()),
        arguments: None,
        with_arguments: false,
        caller: Principal::anonymous(),
    };
    let cancelled = client.ask(async move |api| {
        let (mut done, mut cursor) = (0, None);
        loop {
            let action = Some(JobAction::Cancel);
            let jobs = api
                .match_jobs(selection.clone(), action, cursor.as_deref())
                .await?;
            api.cancel_jobs(&jobs, &mut done).await?;
            cursor = jobs.next_cursor;
            if cursor.is_none() {
                return Ok(done);
            }
        }
    });
    cancelled.await
}

/// Only the plain message may be left.
async fn drain(client: &mut Client, queue: &str) -> Checked {
    let mut has_got_job = false;
    until("draining a queue", STEP_MAX, async || {
        let receive = client.broker.on_queue(queue, None, async |api, queue, _| {
            let request = ReceiveRequest {
                messages_max: 10,
                ..ReceiveRequest::default()
            };
            api.receive(queue, request, None).await
        });
        for received in receive.await.unwrap_or_default() {
            has_got_job |= received.message.body != "plain";
            let receipt = received.receipt.to_string();
            drop(client.broker.settle(queue, &[&receipt], Action::Ack, None).await);
        }
        match client.broker.count(queue).await {
            Ok(0) => Ok(()),
            other => Err(format!("{queue} has {other:?} messages")),
        }
    })
    .await?;
    if has_got_job {
        return Err(format!("a cancelled job of {queue} was delivered"));
    }
    Ok(())
}
