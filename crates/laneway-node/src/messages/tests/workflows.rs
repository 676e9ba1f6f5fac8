//! Records of jobs and workflows across splits and partitions.

use bytes::Bytes;

use super::*;
use crate::jobs::workflows::create::{StepRequest, WorkflowRequest};
use crate::messages::outgoing::Outgoing;
use crate::messages::receive::ReceiveMode;
use crate::messages::records::context::Delivered;
use crate::messages::records::settling::Extras;
use crate::test_util::grow;
use laneway_core::messages::jobs::JobState;
use laneway_core::messages::workflows::When;

#[tokio::test(start_paused = true)]
async fn progress_and_results_survive_a_split_and_end_a_wait() {
    let (fixture, pending) = (Fixture::start().await, || Box::pin(std::future::pending()));
    let (api, queue) = (fixture.api(), QueueRef::new("", "spread"));
    let new = NewQueue {
        name: "spread".into(),
        ..NewQueue::default()
    };
    api.create_queue(new, None).await.unwrap();
    let job = Outgoing {
        keep_seconds: Some(600),
        ..Outgoing::default()
    };
    // The keys scatter the jobs over the slots.
    for key in 0..16 {
        api.send(&queue, vec![job.clone()], Some(&key.to_string()))
            .await
            .unwrap();
    }
    let report = async |receipt: Receipt, action, value: String| {
        let request = SettleRequest {
            receipts: vec![(receipt.to_string(), action)],
            lenient: false,
            extras: vec![Extras::of_value(Some(value.into()))],
        };
        let results = api.settle(&queue, request, None).await;
        assert_eq!(results, Ok(vec![Ok(())]));
    };
    let receive = async || {
        let mut all = Vec::new();
        while all.len() < 16 {
            let request = ReceiveRequest {
                messages_max: 16,
                visibility_seconds: Some(9_000),
                ..ReceiveRequest::default()
            };
            let delivered = api.receive_until(&queue, request, ReceiveMode::Key(None), pending());
            all.extend(delivered.await.unwrap());
        }
        all
    };
    for Delivered { received, job } in receive().await {
        report(
            received.receipt,
            SettleAction::Release,
            job.unwrap().id.to_string(),
        )
        .await;
    }
    grow(&fixture.node, 2).await;

    for Delivered { received, job } in receive().await {
        let job = job.unwrap();
        assert_eq!(received.message.attributes, []);
        assert_eq!(job.progress, Some(job.id.to_string().into()));
        let ack = report(received.receipt, SettleAction::Ack, "7".to_owned());
        let (status, ()) = tokio::join!(fixture.node.jobs().job("", job.id, 60, pending()), ack);
        let status = status.unwrap();
        assert_eq!(
            (status.job.state, status.result),
            (JobState::Succeeded, Some(Bytes::from("7")))
        );
        assert_eq!(
            fixture
                .node
                .jobs()
                .job("other", job.id, 0, pending())
                .await
                .unwrap_err()
                .code,
            "job_not_found"
        );
    }
    fixture.node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn pages_list_each_workflow_of_the_project_once() {
    let fixture = Fixture::start().await;
    grow(&fixture.node, 2).await;
    let mut expected = Vec::new();
    for project in ["", "other"].repeat(10) {
        let step = StepRequest {
            name: "only".into(),
            after: Vec::new(),
            when: When::Succeeded,
            jobs: Vec::new(),
        };
        let new = WorkflowRequest {
            steps: vec![step],
            ..WorkflowRequest::default()
        };
        let (status, _) = fixture
            .node
            .jobs()
            .create_workflow(project, new, None)
            .await
            .unwrap();
        expected.extend(project.is_empty().then_some((status.workflow.created, status.id)));
    }
    expected.sort_unstable_by(|a, b| b.cmp(a));
    let (mut page, mut listed) = (
        PageRequest {
            limit: 3,
            cursor: None,
        },
        Vec::new(),
    );
    loop {
        let found = fixture.node.jobs().workflows("", None, &page).await.unwrap();
        assert!(found.items.len() <= 3);
        listed.extend(found.items.iter().map(|it| (it.workflow.created, it.id)));
        page.cursor = found.next_cursor;
        if page.cursor.is_none() {
            break;
        }
    }
    assert_eq!(listed, expected);
    fixture.node.shutdown().await;
}
