//! Jobs that wait for a name while two callers race to wake them and its timeout nears. At most one caller
//! succeeds, and every run sees that value, or else the timeout.

use std::future::pending;

use bytes::Bytes;
use futures_util::future::try_join;
use laneway_core::messages::jobs::{JobId, NewWait, WaitKind};
use laneway_node::messages::{
    DEFAULT_PROJECT, Delivered, JobRequest, JobSleep, QueueRef, ReceiveMode, ReceiveRequest,
    SLEEP_SECONDS_MAX, SettleAction,
};

use super::{Checked, Client, Run, STEP_MAX, VISIBILITY_SECONDS, text, until};
use crate::workload::Broker;
use crate::workload::messages::MessageBroker;

const NAME: &str = "approval";
const TIMEOUT_SECONDS: u32 = 1;
const TIMED_OUT: &[u8] = b"0";

pub(super) async fn run(connect: &impl Fn() -> Client) -> Checked {
    let (mut client, mut rival) = (connect(), connect());
    let run = Run {
        queue: client.request_id(),
        ..Run::default()
    };
    let create = async || {
        let created = client.broker.create_queue(&run.queue, false, None).await;
        created.map_err(text)
    };
    until("creating a queue", STEP_MAX, create).await?;
    let produce = async {
        while client.broker.may_work().await {
            client.pause(100..=1_000).await;
            // A rolling upgrade begins below the level that brings costs and waits.
            let has_level = client
                .broker
                .on_queue(&run.queue, None, async |api, _, _| Ok(api.takes_costs()));
            if has_level.await.unwrap_or(false) {
                Box::pin(run_job(&run, &mut client, &mut rival)).await?;
                client.broker.shared.count("job waited");
            }
        }
        run.is_done.set(true);
        Ok(())
    };
    Box::pin(try_join(produce, work(&run, connect()))).await.map(drop)
}

async fn run_job(run: &Run, client: &mut Client, rival: &mut Client) -> Checked {
    let key = client.request_id();
    let sent = run.send_job(client, JobRequest::default(), Some(&key)).await?;
    let id = sent.job.ok_or("a job was sent without an id")?;
    let (first, second) = try_join(wake(client, id, "1"), wake(rival, id, "2")).await?;
    let result = until("the end of a job that waited", STEP_MAX, async || {
        let read = client.ask(async move |api| api.job(DEFAULT_PROJECT, id, 2, Box::pin(pending())).await);
        let status = read.await?;
        status.job.record.end.ok_or_else(|| format!("{status:?}"))?;
        Ok(status.result)
    });
    let (result, winners) = (result.await?, Vec::from_iter(first.into_iter().chain(second)));
    match winners[..] {
        [] if result.as_deref() == Some(TIMED_OUT) => Ok(()),
        [winner] if result.as_deref() == Some(winner.as_bytes()) => Ok(()),
        _ => Err(format!(
            "job {id} took the values {winners:?}, and saw {result:?}"
        )),
    }
}

/// Returns the value if the job has taken it.
async fn wake(client: &mut Client, id: JobId, value: &'static str) -> Checked<Option<&'static str>> {
    client.pause(0..=2_500).await;
    let key = client.request_id();
    until("waking a job by name", STEP_MAX, async || {
        let key = key.clone();
        let wake = client.ask(async move |api| {
            let job = api.job(DEFAULT_PROJECT, id, 0, Box::pin(pending())).await?.job;
            match api.wake_job(&job, Some(NAME), value.as_bytes(), Some(&key)).await {
                Ok(()) => Ok(Some(value)),
                Err(error) if matches!(error.code, "already_woken" | "wait_timed_out" | "job_ended") => {
                    Ok(None)
                }
                Err(error) => Err(error),
            }
        });
        wake.await
    })
    .await
}

async fn work(run: &Run, mut client: Client) -> Checked {
    let mut last_seen = None;
    while !run.is_done.get() {
        client.pause(20..=100).await;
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
        for Delivered { received, job } in receive.await.unwrap_or_default() {
            let id = job.ok_or_else(|| format!("{received:?} is no job"))?.id;
            let receipt = received.receipt.to_string();
            let (queue, own) = (QueueRef::new(DEFAULT_PROJECT, &run.queue), receipt.clone());
            // The lease may be lost by now, which is no odd refusal.
            let read = client.ask(async move |api| Ok(api.outcomes_of_delivery(&queue, &own, None).await));
            let Ok(Ok(mut page)) = read.await else { continue };
            let seen = page
                .items
                .pop()
                .map(|it| it.value.unwrap_or(Bytes::from_static(TIMED_OUT)));
            if let Some((other, earlier)) =
                std::mem::replace(&mut last_seen, seen.clone().map(|seen| (id, seen)))
                && other == id
                && seen.as_ref() != Some(&earlier)
            {
                return Err(format!("job {id} saw {earlier:?}, and then {seen:?}"));
            }
            client.pause(0..=300).await;
            match seen {
                Some(seen) => _ = run.report(&mut client, &receipt, SettleAction::Ack, &seen).await,
                None => wait(run, &mut client, receipt).await,
            }
        }
    }
    Ok(())
}

async fn wait(run: &Run, client: &mut Client, receipt: String) {
    let sleeps = [JobSleep {
        receipt,
        seconds: SLEEP_SECONDS_MAX,
        waits: vec![NewWait {
            key: NAME.into(),
            kind: WaitKind::Wake,
            timeout_seconds: Some(TIMEOUT_SECONDS),
        }],
    }];
    let sleep = client
        .broker
        .on_queue(&run.queue, None, async move |api, queue, _| {
            api.sleep_jobs(queue, &sleeps, Vec::new()).await
        });
    // After a failure the lease expires, and the job runs again.
    drop(sleep.await);
}
