//! The workload of memos and output. Each job makes a few memoized calls that emit their numbers, and a
//! follower reads them at any node. They are read again after the next job, when an eager leader has packed
//! them.

use std::cell::Cell;
use std::future::pending;

use bytes::Bytes;
use futures_util::future::try_join;
use laneway_core::messages::jobs::JobId;
use laneway_node::jobs::{Entry, EventId, JobEvent, NewEntries};
use laneway_node::messages::{
    DEFAULT_PROJECT, Delivered, JobRequest, QueueRef, ReceiveMode, ReceiveRequest, SettleError,
};

use super::{Checked, Client, MessageBroker, Run, STEP_MAX, VISIBILITY_SECONDS, text, until};
use crate::workload::Broker;
use crate::workload::messages::Action;

const CALLS: u32 = 4;

pub(super) async fn run(mut client: Client, mut reader: Client) -> Checked {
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
    let mut previous = None;
    while client.broker.may_work().await {
        client.pause(100..=1_000).await;
        let job = JobRequest {
            chosen_id: Some(JobId::of_chosen(&client.request_id(), 0).0),
            ..JobRequest::default()
        };
        let accepted = run.send_job(&mut client, job, None).await?;
        let id = accepted.job.ok_or("a job was sent without an id")?;
        let (has_ended, mut worker) = (Cell::new(false), Worker::default());
        let work = async {
            while !has_ended.get() {
                worker.attempt(&mut client, &run.queue).await?;
                client.pause(20..=200).await;
            }
            Ok(())
        };
        let watch = async { follow(&mut reader, id).await.inspect(|_| has_ended.set(true)) };
        let ((), live) = Box::pin(try_join(work, watch)).await?;
        let later = follow(&mut reader, id).await?;
        let numbers = Vec::from_iter((0..CALLS).map(number));
        if live.since_start != numbers || later != live {
            return Err(format!(
                "a follower of {id} saw {live:?}, and a later one {later:?}"
            ));
        }
        client.broker.shared.count("job followed");
        if let Some((id, seen)) = previous.replace((id, live)) {
            Box::pin(read_again(&mut reader, id, &seen)).await?;
        }
    }
    Ok(())
}

/// A finished job has all its memos until they are forgotten, and its output also after that.
async fn read_again(client: &mut Client, id: JobId, seen: &Seen) -> Checked {
    for (forgets, count) in [(false, CALLS), (true, 0)] {
        let page = until("reading a finished job's memos", STEP_MAX, async || {
            let read = client.ask(async move |api| {
                let job = api.job(DEFAULT_PROJECT, id, 0, Box::pin(pending())).await?.job;
                if forgets {
                    api.forget_memos(&job).await?;
                }
                api.memos_of_job(&job, None).await
            });
            read.await
        });
        let memos = Vec::from_iter(page.await?.items.into_iter().map(|memo| memo.value));
        if memos != Vec::from_iter((0..count).map(number)) {
            return Err(format!(
                "job {id} has the memos {memos:?}, and should have {count}"
            ));
        }
    }
    let again = follow(client, id).await?;
    if again != *seen {
        return Err(format!(
            "a follower of {id} saw {seen:?}, and a much later one {again:?}"
        ));
    }
    Ok(())
}

fn number(call: u32) -> Bytes {
    call.to_string().into()
}

#[derive(Default)]
struct Worker {
    /// The calls whose memos the broker has confirmed.
    stored: u32,
    last_receipt: Option<String>,
}

impl Worker {
    /// Runs the job if it is ready, until it is done, loses its lease or gives up.
    async fn attempt(&mut self, client: &mut Client, queue: &str) -> Checked {
        let request = ReceiveRequest {
            messages_max: 1,
            wait_seconds: Some(1),
            visibility_seconds: Some(VISIBILITY_SECONDS),
            ..ReceiveRequest::default()
        };
        let receive = client.broker.on_queue(queue, None, async move |api, queue, _| {
            let mode = ReceiveMode::Key(None);
            api.receive_until(queue, request, mode, Box::pin(pending())).await
        });
        let Some(Delivered {
            received,
            job: Some(job),
        }) = receive.await.unwrap_or_default().pop()
        else {
            return Ok(());
        };
        let (receipt, [mut place, memos]) = (received.receipt.to_string(), job.lengths);
        if memos < self.stored {
            return Err(format!("job {} has {memos} of {} memos", job.id, self.stored));
        }
        if let Some(old) = self.last_receipt.replace(receipt.clone()) {
            let late = item(&old, place, Entry::Value("\"late\"".into()));
            if append(client, queue, vec![late]).await? {
                return Err(format!("job {} stored output after its lease", job.id));
            }
        }
        let Some(repeats) = read_memos(client, queue, &receipt).await? else {
            return Ok(());
        };
        for repeat in repeats {
            if !append(client, queue, vec![item(&receipt, place, repeat)]).await? {
                return Ok(());
            }
            place += 1;
        }
        for call in memos..CALLS {
            let memo = Entry::Memo {
                key: call.to_string(),
                value: number(call),
                output: vec![[place, place + 1]],
            };
            let both = vec![
                item(&receipt, place, Entry::Value(number(call))),
                item(&receipt, call, memo),
            ];
            if client.chance(15) || !append(client, queue, both).await? {
                return Ok(());
            }
            (place, self.stored) = (place + 1, call + 1);
        }
        drop(client.broker.settle(queue, &[&receipt], Action::Ack, None).await);
        Ok(())
    }
}

fn item(receipt: &str, at: u32, entry: Entry) -> NewEntries {
    NewEntries {
        receipt: receipt.to_owned(),
        at,
        entries: vec![entry],
    }
}

/// Repeats the request until it is decided, and sometimes after that. Returns false if the lease is lost.
async fn append(client: &mut Client, queue: &str, items: Vec<NewEntries>) -> Checked<bool> {
    let results = until("an append", STEP_MAX, async || {
        let (queue, items) = (QueueRef::new(DEFAULT_PROJECT, queue), items.clone());
        let results = client
            .ask(async move |api| api.append(&queue, &items).await)
            .await?;
        if client.chance(20) {
            return Err("the worker sends it again".to_owned());
        }
        Ok(results)
    });
    match results.await?.into_iter().collect() {
        Ok(()) => Ok(true),
        Err(SettleError::Rejected(_)) => Ok(false),
        Err(other) => Err(format!("{items:?} were refused: {other}")),
    }
}

/// The entries that repeat the output of the stored calls, or `None` if they cannot be read.
async fn read_memos(client: &mut Client, queue: &str, receipt: &str) -> Checked<Option<Vec<Entry>>> {
    let (queue, receipt) = (QueueRef::new(DEFAULT_PROJECT, queue), receipt.to_owned());
    // The lease may be lost by now, which is no odd refusal.
    let read = client.ask(async move |api| Ok(api.memos_of_delivery(&queue, &receipt, None).await));
    let Ok(Ok(page)) = read.await else { return Ok(None) };
    if (0..)
        .zip(&page.items)
        .any(|(call, memo)| memo.value != number(call))
    {
        return Err(format!("a call was stored twice or left out: {:?}", page.items));
    }
    Ok(Some(
        page.items
            .into_iter()
            .map(|memo| Entry::Repeat(memo.output))
            .collect(),
    ))
}

#[derive(Debug, Default, PartialEq)]
struct Seen {
    output: Vec<Bytes>,
    since_start: Vec<Bytes>,
}

/// Takes a few events from each node that it asks, and goes on after the last one.
async fn follow(client: &mut Client, id: JobId) -> Checked<Seen> {
    let (mut seen, mut after) = (Seen::default(), EventId::default());
    until("the end of a followed job", STEP_MAX, async || {
        let read = client.ask(async move |api| {
            let status = api.job(DEFAULT_PROJECT, id, 0, Box::pin(pending())).await?;
            let (mut follower, mut events) = (api.follow(status, after).await?, Vec::new());
            // Between two repeats, three pages have no event.
            for _ in 0..4 {
                if let Some(follower) = follower.as_mut().filter(|_| events.is_empty()) {
                    events.extend(follower.next_events().await?);
                }
            }
            Ok(events)
        });
        let events = read.await?;
        let taken = if client.chance(30) { 1 } else { usize::MAX };
        for (id, event) in events.into_iter().take(taken) {
            after = id;
            match event {
                JobEvent::Start(_) => seen.since_start.clear(),
                JobEvent::Output { value, .. } => {
                    seen.since_start.push(value.clone());
                    seen.output.push(value);
                }
                JobEvent::End(_) => return Ok(()),
                JobEvent::Progress(_) | JobEvent::Log { .. } | JobEvent::Resume(_) | JobEvent::Wait(..) => {}
            }
        }
        Err(format!("{seen:?}"))
    })
    .await?;
    Ok(seen)
}
