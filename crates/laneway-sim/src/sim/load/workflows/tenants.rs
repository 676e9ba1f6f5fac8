//! Workflows of a tenant that has its own limit of one job, and is paused until another tenant's workflow has
//! ended.

use std::ops::Range;

use futures_util::future::try_join3;
use laneway_core::messages::limits::Limit;
use laneway_core::messages::workflows::WorkflowId;
use laneway_node::messages::QueuePatch;

use super::{Checked, Client, Ended, Run, STEP_MAX, judge_tenant, judge_workflow, now_us, until};
use crate::workload::Broker;

/// Counts the workflows that had a job left at the end of their tenant's pause.
const HELD: &str = "workflow held by its tenant's pause";

const ONE: Limit = Limit {
    rate: None,
    in_flight_max: Some(1),
};

struct Round {
    tenant: String,
    ended: Ended,
    /// From the response to the pause until the first request to resume.
    pause: Range<u64>,
}

pub(super) async fn run(connect: impl Fn() -> Client) -> Checked {
    let mut client = connect();
    // A long search fails if a count stays at zero.
    client.broker.shared.counts.borrow_mut().entry(HELD).or_default();
    let run = Run {
        queue: client.request_id(),
        ..Run::default()
    };
    client.create(&run.queue, QueuePatch::default()).await?;
    let mut rounds = Vec::new();
    let produce = async {
        // The first round pauses before the start, so every run holds a workflow back.
        rounds.push(Box::pin(round(&run, &mut client, true)).await?);
        while client.broker.may_work().await {
            let starts_paused = client.chance(30);
            rounds.push(Box::pin(round(&run, &mut client, starts_paused)).await?);
        }
        run.is_done.set(true);
        Ok(())
    };
    Box::pin(try_join3(produce, run.work(connect()), run.work(connect()))).await?;
    let (attempts, deliveries) = (run.attempts.take(), run.deliveries.take());
    for Round { tenant, ended, pause } in &rounds {
        let was_held = judge_workflow(ended, &attempts)
            .and_then(|()| judge_tenant(ended, Some(tenant)))
            .and_then(|()| judge_pause(ended.status.id, pause, &deliveries))
            .map_err(|why| format!("{why}: {ended:?}"))?;
        if was_held {
            client.broker.shared.count(HELD);
        }
    }
    Ok(())
}

/// Each round has a new tenant, because a request that failed may still take effect later.
async fn round(run: &Run, client: &mut Client, starts_paused: bool) -> Checked<Round> {
    let tenant = client.request_id();
    client.set_tenant(&run.queue, &tenant, ONE, starts_paused).await?;
    let mut paused_at = now_us();
    let id = run.start_workflow(client, "work", Some(&tenant)).await?;
    if !starts_paused {
        client.pause(0..=800).await;
        client.set_tenant(&run.queue, &tenant, ONE, true).await?;
        paused_at = now_us();
    }
    let other = run.start_workflow(client, "work", Some("other")).await?;
    run.await_end(client, other, false).await?;
    let pause = paused_at..now_us();
    // The resume is repeated, in case a request to pause arrives after it.
    until("the end of a resumed workflow", STEP_MAX, async || {
        client.set_tenant(&run.queue, &tenant, ONE, false).await?;
        run.poll(client, id).await
    })
    .await?;
    let ended = run.await_end(client, id, false).await?;
    Ok(Round { tenant, ended, pause })
}

/// No receive within the pause gets a job of the workflow. Returns whether one got a job after it.
fn judge_pause(id: WorkflowId, pause: &Range<u64>, deliveries: &[(WorkflowId, Range<u64>)]) -> Checked<bool> {
    let mut was_held = false;
    for (_, receive) in deliveries.iter().filter(|(workflow, _)| *workflow == id) {
        if pause.start < receive.start && receive.end < pause.end {
            return Err(format!(
                "a receive in {receive:?} got a job of a tenant that was paused in {pause:?}"
            ));
        }
        was_held |= receive.end > pause.end;
    }
    Ok(was_held)
}
