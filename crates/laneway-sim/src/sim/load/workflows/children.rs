//! Jobs that send children in two requests and wait for them, while some are cancelled. Each place has one
//! child, the parent reads the results that their records have, and no child outlives a cancelled parent.

use std::future::pending;

use bytes::Bytes;
use futures_util::future::try_join3;
use laneway_core::messages::jobs::{JobId, JobState, NewWait, WaitKind};
use laneway_node::jobs::children::ChildrenRequest;
use laneway_node::messages::{
    DEFAULT_PROJECT, Delivered, JobRequest, JobSleep, JobStatus, PageRequest, QueueRef, ReceiveMode,
    ReceiveRequest, SLEEP_SECONDS_MAX, SettleAction,
};

use super::{Checked, Client, Run, STEP_MAX, VISIBILITY_SECONDS, text, until};
use crate::workload::Broker;
use crate::workload::messages::MessageBroker;

const KEY: &str = "parts";
const COUNT: u32 = 3;

pub(super) async fn run(connect: &impl Fn() -> Client) -> Checked {
    let mut client = connect();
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
            Box::pin(run_parent(&run, &mut client)).await?;
            client.pause(100..=1_000).await;
        }
        run.is_done.set(true);
        Ok(())
    };
    let all = try_join3(produce, work(&run, connect()), work(&run, connect()));
    Box::pin(all).await.map(drop)
}

/// A parent's own result.
fn joined(children: &[JobStatus]) -> Bytes {
    let results = children.iter().filter_map(|child| child.result.as_deref());
    Vec::from_iter(results).join(&b',').into()
}

async fn read_ended(client: &mut Client, id: JobId) -> Checked<JobStatus> {
    until("the end of a parent or a child", STEP_MAX, async || {
        let read = client.ask(async move |api| api.job(DEFAULT_PROJECT, id, 2, Box::pin(pending())).await);
        let status = read.await?;
        status.job.record.end.ok_or_else(|| format!("{status:?}"))?;
        Ok(status)
    })
    .await
}

async fn run_parent(run: &Run, client: &mut Client) -> Checked {
    let key = client.request_id();
    let sent = run.send_job(client, JobRequest::default(), Some(&key)).await?;
    let id = sent.job.ok_or("a job was sent without an id")?;
    if client.chance(30) {
        client.pause(0..=800).await;
        drop(
            client
                .ask(async move |api| api.cancel_job(DEFAULT_PROJECT, id).await)
                .await,
        );
    }
    let parent = read_ended(client, id).await?;
    let (listed, _) = until("listing children", STEP_MAX, async || {
        let job = parent.job.clone();
        client
            .ask(async move |api| api.children(&job, &PageRequest::default()).await)
            .await
    })
    .await?;
    let mut children = Vec::new();
    for child in &listed.items {
        children.push(read_ended(client, child.job.id).await?);
    }
    let indexes = children
        .iter()
        .filter_map(|it| Some(it.job.record.parent()?.index));
    let has_succeeded = parent.job.state == JobState::Succeeded;
    let ended = |status: &JobStatus| status.job.record.end.map(|(at, _)| at);
    let is_right = indexes.eq(0..parent.job.record.children_sent())
        && children.len() <= COUNT as usize
        && children.iter().all(|child| ended(child) <= ended(&parent))
        && (!has_succeeded || children.len() == COUNT as usize && parent.result == Some(joined(&children)));
    if !is_right {
        return Err(format!("{parent:?} does not follow from {children:?}"));
    }
    let outcome = if has_succeeded {
        "parent succeeded"
    } else {
        "parent cancelled"
    };
    client.broker.shared.count(outcome);
    Ok(())
}

async fn work(run: &Run, mut client: Client) -> Checked {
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
        for Delivered { received, .. } in receive.await.unwrap_or_default() {
            let receipt = received.receipt.to_string();
            if &received.message.body[..] == b"child" {
                let value = Bytes::from(client.request_id());
                run.report(&mut client, &receipt, SettleAction::Ack, &value).await;
            } else {
                Box::pin(resume_parent(run, &mut client, receipt)).await;
            }
        }
    }
    Ok(())
}

/// Gives up after any failure. The lease then expires, and the parent runs again.
async fn resume_parent(run: &Run, client: &mut Client, receipt: String) -> Option<()> {
    let queue = QueueRef::new(DEFAULT_PROJECT, &run.queue);
    let (own_queue, own_receipt) = (queue.clone(), receipt.clone());
    // The lease may be lost by now, which is no odd refusal.
    let read = client.ask(async move |api| Ok(api.child_results(&own_queue, &own_receipt, None).await));
    let results = read.await.ok()?.ok()?;
    if !results.ended.is_empty() {
        return run
            .report(client, &receipt, SettleAction::Ack, &joined(&results.ended))
            .await
            .map(drop);
    }
    for (at, size) in [(0, 1), (1, COUNT - 1)]
        .into_iter()
        .filter(|_| results.pending.is_empty())
    {
        let mut child = run.step_job("child");
        child.key = None;
        let new = ChildrenRequest {
            receipt: receipt.clone(),
            key: KEY.to_owned(),
            count: COUNT,
            at,
            jobs: vec![child; size as usize],
        };
        let queue = queue.clone();
        let send = client.ask(async move |api| Ok(api.send_children(DEFAULT_PROJECT, &queue, new).await));
        send.await.ok()?.ok()?;
        // Some runs end between their requests.
        if client.chance(10) {
            return None;
        }
    }
    // The children may end before the sleep.
    client.pause(0..=400).await;
    let wait = NewWait {
        key: KEY.into(),
        kind: WaitKind::Children,
        timeout_seconds: None,
    };
    let sleeps = [JobSleep {
        receipt,
        seconds: SLEEP_SECONDS_MAX,
        waits: vec![wait],
    }];
    let sleep = client
        .broker
        .on_queue(&run.queue, None, async move |api, queue, _| {
            api.sleep_jobs(queue, &sleeps, Vec::new()).await
        });
    sleep.await.ok().map(drop)
}
