//! The workload of outcomes that take one commit. Its queue has no dead-letter queue, and its jobs have a
//! limit of their own.

use std::future::pending;
use std::sync::Arc;

use laneway_core::messages::jobs::{JobId, JobState};
use laneway_node::messages::{
    DEFAULT_PROJECT, Delivered, DeliveryLog, Extras, JobRequest, JobStatus, LogLine, Receipt, ReceiveMode,
    ReceiveRequest, SettleAction, SettleRequest,
};

use super::{Checked, Client, MessageBroker, Run, STEP_MAX, VISIBILITY_SECONDS, text, until};
use crate::workload::Broker;

const ATTEMPTS_MAX: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Ack,
    Nack,
    DeadLetter,
}

pub(super) async fn run(mut client: Client) -> Checked {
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
    while client.broker.may_work().await {
        client.pause(100..=1_000).await;
        let mut job = JobRequest::default();
        job.retry.attempts_max = Some(ATTEMPTS_MAX);
        job.chosen_id = Some(JobId::of_chosen(&client.request_id(), 0).0);
        let accepted = run.send_job(&mut client, job, None).await?;
        let id = accepted.job.ok_or("a job was sent without an id")?;
        let mut confirmed = Vec::new();
        let status = until("the end of a job", STEP_MAX, async || {
            confirmed.extend(attempt(&run, &mut client).await);
            let read =
                client.ask(async move |api| api.job(DEFAULT_PROJECT, id, 0, Box::pin(pending())).await);
            let status = read.await?;
            match status.job.record.end {
                Some(_) => Ok(status),
                None => Err(format!("{status:?}")),
            }
        })
        .await?;
        judge(&status, &confirmed).map_err(|why| format!("{why}: {confirmed:?} led to {status:?}"))?;
        client.broker.shared.count("job with a binding limit");
    }
    Ok(())
}

/// Runs the job if it is ready. Returns the outcome and the line that it logged, if the broker confirms them.
async fn attempt(run: &Run, client: &mut Client) -> Option<(Outcome, String)> {
    let request = ReceiveRequest {
        messages_max: 1,
        wait_seconds: Some(1),
        visibility_seconds: Some(VISIBILITY_SECONDS),
        ..ReceiveRequest::default()
    };
    let receive = client
        .broker
        .on_queue(&run.queue, None, async move |api, queue, _| {
            let mode = ReceiveMode::Key(None);
            api.receive_until(queue, request, mode, Box::pin(pending())).await
        });
    let Delivered { received, .. } = receive.await.ok()?.pop()?;
    let outcome = match (client.chance(50), client.chance(70)) {
        (true, _) => Outcome::Nack,
        (false, true) => Outcome::DeadLetter,
        (false, false) => Outcome::Ack,
    };
    let line = client.request_id();
    let (receipt, extras) = (received.receipt.to_string(), with_log(received.receipt, &line));
    let settle = client
        .broker
        .on_queue(&run.queue, None, async move |api, queue, _| {
            let action = match outcome {
                Outcome::DeadLetter => {
                    return api.dead_letter(queue, vec![(receipt, None)], extras, None).await;
                }
                Outcome::Ack => SettleAction::Ack,
                Outcome::Nack => SettleAction::Nack {
                    delay_seconds: None,
                    error: None,
                },
            };
            let request = SettleRequest {
                receipts: vec![(receipt, action)],
                lenient: false,
                extras,
            };
            api.settle(queue, request, None).await
        });
    settle.await.ok()?[0].is_ok().then_some((outcome, line))
}

fn with_log(receipt: Receipt, line: &str) -> Vec<Extras> {
    let log = DeliveryLog {
        receipt,
        dropped: 0,
        lines: vec![LogLine::new(0, line.to_owned())],
    };
    vec![Extras {
        log: Some(Arc::new(log)),
        ..Extras::default()
    }]
}

fn judge(status: &JobStatus, confirmed: &[(Outcome, String)]) -> Checked {
    let record = &status.job.record;
    let decided = confirmed
        .iter()
        .position(|(outcome, _)| *outcome != Outcome::Nack);
    if decided.is_some_and(|at| at + 1 < confirmed.len()) || record.attempts > ATTEMPTS_MAX {
        return Err("the job ran again after its end".to_owned());
    }
    let is_kept = status.job.state == JobState::Failed && record.position.is_some();
    let is_right = match decided.map(|at| confirmed[at].0) {
        Some(Outcome::Ack) => status.job.state == JobState::Succeeded,
        Some(_) => is_kept,
        None => is_kept || status.job.state == JobState::Succeeded,
    };
    if !is_right {
        return Err("the job has the wrong end".to_owned());
    }
    let is_logged = |line: &str| {
        status
            .log
            .iter()
            .flat_map(|log| log.lines())
            .any(|it| it.2 == line)
    };
    let has_gap = record.spec().is_some_and(|spec| spec.log_gap.is_some());
    if !has_gap && !confirmed.iter().all(|(_, line)| is_logged(line)) {
        return Err("a line was lost without a mark".to_owned());
    }
    Ok(())
}
