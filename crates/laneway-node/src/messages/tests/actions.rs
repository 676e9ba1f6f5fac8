//! Actions by a filter, across a failover.

use laneway_core::ids::PartitionId;

use super::*;
use crate::access::Principal;
use crate::jobs::actions::JobAction;
use crate::jobs::select::JobSelection;
use crate::messages::outgoing::Outgoing;
use crate::test_util::advance;
use laneway_core::messages::jobs::JobFilter;

const JOBS: u32 = 20;

/// Gives `q` jobs to which the action applies.
async fn prepare(fixture: &Fixture, action: JobAction) {
    let (api, queue) = (fixture.api(), QueueRef::new("", "q"));
    let mut job = Outgoing {
        keep_seconds: Some(600),
        ..Outgoing::default()
    };
    job.job.retry.attempts_max = Some(if action == JobAction::Replay { 1 } else { 2 });
    let jobs = vec![job; JOBS as usize];
    api.send(&queue, jobs, None).await.unwrap();
    let nack = SettleAction::Nack {
        delay_seconds: Some(500),
        error: None,
    };
    let leased = fixture.receive("q", JOBS).await;
    let receipts = leased.iter().map(|it| (it.receipt.to_string(), nack.clone()));
    let request = SettleRequest {
        receipts: receipts.collect(),
        lenient: false,
        extras: Vec::new(),
    };
    api.settle(&queue, request, None).await.unwrap();
    if action == JobAction::Replay {
        fixture.await_totals([JOBS.into(), 0]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn changes_that_outlast_their_leader_are_counted() {
    for action in [JobAction::Cancel, JobAction::RunNow, JobAction::Replay] {
        let mut cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
        let leads = |at: &usize| cluster.node(*at).inner.replicas.leads(PartitionId(0));
        let fixture = Fixture::on(cluster.node(0).clone(), Arc::clone(&cluster.clock)).await;
        fixture.receive("q", 1).await;
        let leader = (0..3).find(leads).unwrap();
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        let node = cluster.node(leader).clone();
        prepare(&Fixture { node, ..fixture }, action).await;

        let gateway = cluster.node(followers[0]).clone();
        let api = gateway.jobs();
        let selection = JobSelection {
            filter: JobFilter::default(),
            error: None,
            group: None,
            arguments: None,
            with_arguments: false,
            caller: Principal::anonymous(),
        };
        let jobs = api.match_jobs(selection, Some(action), None).await.unwrap();
        let mut done = 0;
        let change = match action {
            JobAction::Cancel => api.cancel_jobs(&jobs, &mut done),
            JobAction::RunNow => api.run_jobs_now(&jobs, &mut done),
            JobAction::Replay => gateway.dead_letter_service().replay_jobs(api, &jobs, &mut done),
        };
        // The followers get the entries, but commit them only under the next leader.
        cluster.stall_disks(&followers);
        let fail_over = async {
            advance(50).await;
            cluster.crash(leader).await;
            cluster.stall_disks(&[]);
        };
        let (result, ()) = tokio::join!(change, fail_over);
        assert_eq!((result, done), (Ok(()), JOBS.into()), "{action:?}");
        cluster.stop().await;
    }
}
