//! Jobs that sleep for longer than the run, and are woken twice at random moments. Each must see both values
//! in order, and only a lost lease may cost an attempt.

use std::cell::Cell;
use std::future::pending;

use futures_util::future::try_join;
use laneway_core::messages::jobs::{AttemptEnd, JobId};
use laneway_node::messages::{
    DEFAULT_PROJECT, Delivered, JobRequest, JobSleep, JobStatus, ReceiveMode, ReceiveRequest, SettleAction,
};

use super::{Checked, Client, Run, STEP_MAX, VISIBILITY_SECONDS, text, until};
use crate::workload::Broker;
use crate::workload::messages::MessageBroker;

const SLEEP_SECONDS: u32 = 300 * 86_400;
const FIRST: &[u8] = b"1";
const LAST: &[u8] = b"2";

pub(super) async fn run(mut client: Client, worker: Client) -> Checked {
    let run = Run {
        queue: client.request_id(),
        ..Run::default()
    };
    let create = async || {
        client
            .broker
            .create_queue(&run.queue, false, None)
            .await
            .map_err(text)
    };
    until("creating a queue", STEP_MAX, create).await?;
    let saw_first = Cell::new(None);
    let produce = async {
        while client.broker.may_work().await {
            run_job(&run, &mut client, &saw_first).await?;
            client.broker.shared.count("job woken");
            client.pause(100..=1_000).await;
        }
        run.is_done.set(true);
        Ok(())
    };
    Box::pin(try_join(produce, work(&run, worker, &saw_first)))
        .await
        .map(drop)
}

async fn run_job(run: &Run, client: &mut Client, saw_first: &Cell<Option<JobId>>) -> Checked {
    let key = client.request_id();
    let sent = run.send_job(client, JobRequest::default(), Some(&key)).await?;
    let id = sent.job.ok_or("a job was sent without an id")?;
    wake(client, id, FIRST).await?;
    let has_seen = async || {
        (saw_first.get() == Some(id))
            .then_some(())
            .ok_or_else(|| id.to_string())
    };
    until("the first signal", STEP_MAX, has_seen).await?;
    wake(client, id, LAST).await?;
    // A repeat must not replace the later value.
    wake(client, id, FIRST).await?;
    let JobStatus { job, result, .. } = until("the end of a woken job", STEP_MAX, async || {
        let read = client.ask(async move |api| api.job(DEFAULT_PROJECT, id, 2, Box::pin(pending())).await);
        let status = read.await?;
        match status.job.record.end {
            Some(_) => Ok(status),
            None => Err(format!("{status:?}")),
        }
    })
    .await?;
    let timeline = job.record.details.as_ref().map_or(&[][..], |it| &it.attempts[..]);
    let is_right = timeline.split_last().is_some_and(|(last, earlier)| {
        last.number == job.record.attempts
            && earlier
                .iter()
                .all(|it| matches!(it.end, Some((_, AttemptEnd::LeaseExpired | AttemptEnd::Slept))))
    });
    if !is_right || result.as_deref() != Some(LAST) {
        return Err(format!("a woken job ended as {job:?} with {result:?}"));
    }
    Ok(())
}

async fn wake(client: &mut Client, id: JobId, signal: &'static [u8]) -> Checked {
    client.pause(0..=400).await;
    until("waking a job", STEP_MAX, async || {
        let wake = client.ask(async move |api| {
            let status = api.job(DEFAULT_PROJECT, id, 0, Box::pin(pending())).await?;
            api.wake_job(&status.job, None, signal, std::str::from_utf8(signal).ok())
                .await
        });
        wake.await
    })
    .await
}

async fn work(run: &Run, mut client: Client, saw_first: &Cell<Option<JobId>>) -> Checked {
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
            let job = job.ok_or_else(|| format!("{received:?} is no job"))?;
            let receipt = received.receipt.to_string();
            match &job.signal {
                None if job.sleeps > 0 => return Err(format!("{job:?} woke without a signal")),
                None => {}
                Some(signal) if signal == FIRST => saw_first.set(Some(job.id)),
                Some(signal) => {
                    run.report(&mut client, &receipt, SettleAction::Ack, signal).await;
                    continue;
                }
            }
            client.pause(0..=300).await;
            let sleeps = [JobSleep {
                receipt,
                seconds: SLEEP_SECONDS,
                waits: Vec::new(),
            }];
            let sleep = client
                .broker
                .on_queue(&run.queue, None, async move |api, queue, _| {
                    api.sleep_jobs(queue, &sleeps, Vec::new()).await
                });
            // After a failure the lease expires, and the job runs again.
            drop(sleep.await);
        }
    }
    Ok(())
}
