//! Listing, counting and acting on jobs by one filter.

mod times;

use std::time::Duration;

use laneway_core::messages::jobs::{JobFilter, JobState};
use laneway_node::access::Principal;
use laneway_node::jobs::{JobAction, JobSelection};

use super::*;

fn job(name: &str, group: &str) -> Value {
    json!({"body": "{}", "attributes": {"job": name}, "groupId": group, "keep": "1h"})
}

async fn create_for_tenants(broker: &Broker) {
    create(broker, json!({"name": "dead"})).await;
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 2});
    create(
        broker,
        json!({"name": "q", "fairGroups": true, "redrive": redrive}),
    )
    .await;
}

async fn fail(broker: &Broker, message: &Value, error: &str) {
    let nack = json!([{"receipt": message["receipt"], "delay": 3600, "error": error}]);
    assert_eq!(settle(broker, "q/nack", nack).await[0]["ok"], true);
}

/// Follows the cursor, and returns the sums of `matched` and `done`, and the first `newestAt`.
async fn batches(broker: &Broker, method: &str, target: &str) -> (u64, u64, Value) {
    let (mut sum, mut cursor) = ((0, 0, Value::Null), String::new());
    loop {
        let batch = broker
            .request(method, &format!("{target}{cursor}"), "")
            .await
            .expect(200)
            .json();
        sum.0 += batch["matched"].as_u64().unwrap();
        sum.1 += batch["done"].as_u64().unwrap();
        if sum.2.is_null() {
            sum.2 = batch["newestAt"].clone();
        }
        let Some(next) = batch["nextCursor"].as_str() else {
            return sum;
        };
        cursor = format!("&cursor={next}");
    }
}

pub(super) async fn count(broker: &Broker, filter: &str) -> u64 {
    batches(broker, "GET", &format!("/v1/job-count?{filter}")).await.0
}

/// Returns how many jobs it changed, which a dry run must have predicted.
pub(super) async fn act(broker: &Broker, request: &str) -> u64 {
    let target = format!("/v1/job-actions/{request}");
    let (predicted, done, _) = batches(broker, "POST", &format!("{target}&dryRun=true")).await;
    assert_eq!(done, 0);
    assert_eq!(batches(broker, "POST", &target).await.1, predicted, "{request}");
    predicted
}

#[tokio::test(start_paused = true)]
async fn one_filter_lists_counts_runs_replays_and_cancels() {
    let (_leader, others) = Broker::start_spread::<4>().await;
    let broker = &others[0];
    create_for_tenants(broker).await;
    let mut ids = Vec::new();
    for (name, group, error) in [
        ("a", "x", "Timeout 1"),
        ("a", "y", "timeout 2"),
        ("b", "x", "declined"),
    ] {
        ids.push(send(broker, "q", json!([job(name, group)])).await[0]["jobId"].take());
        fail(broker, &next(broker, "q").await, error).await;
    }
    let mut later = job("later", "y");
    later["delay"] = json!(3600);
    send(broker, "q", json!([later])).await;
    for (filter, expected) in [
        ("queue=q", 4),
        ("error=TIMEOUT", 2),
        ("groupId=x", 2),
        ("groupId=x&error=timeout&name=a&state=waiting&since=1h", 1),
        ("until=1h", 0),
    ] {
        assert_eq!(count(broker, filter).await, expected, "{filter}");
        let listed = read(broker, &format!("/v1/jobs?{filter}")).await["jobs"].take();
        assert_eq!(listed.as_array().unwrap().len() as u64, expected, "{filter}");
    }
    let first = read(broker, "/v1/jobs?error=timeout&limit=1").await;
    let cursor = first["nextCursor"].as_str().unwrap();
    let second = read(broker, &format!("/v1/jobs?error=timeout&limit=1&cursor={cursor}")).await;
    let pages = [&first["jobs"][0]["id"], &second["jobs"][0]["id"]];
    assert!(pages.contains(&&ids[0]) && pages.contains(&&ids[1]), "{pages:?}");

    assert_eq!(act(broker, "run-now?groupId=y").await, 1, "a delay is no backoff");
    let again = next(broker, "q").await;
    assert_eq!(
        json!([again["job"]["id"], again["receiveCount"]]),
        json!([ids[1], 2])
    );
    fail(broker, &again, "timeout 3").await;
    let target = &path("jobs", &ids[1]);
    broker.until(target, |job| job["hasDeadLetter"] == true).await;

    assert_eq!(
        act(broker, "cancel?error=timeout").await,
        1,
        "a dead letter stays"
    );
    assert_eq!(act(broker, "replay?name=b").await, 0);
    assert_eq!(act(broker, "replay?name=a").await, 1);
    assert_eq!(next(broker, "q").await["job"]["id"], ids[1]);
    assert_eq!(act(broker, "cancel?queue=q").await, 3);
    assert_eq!(count(broker, "state=cancelled").await, 4);
}

#[tokio::test(start_paused = true)]
async fn batches_cover_a_backlog_and_spare_later_jobs() {
    let broker = &Broker::start().await;
    create_for_tenants(broker).await;
    for round in 0..25 {
        send(
            broker,
            "q",
            json!(vec![job("old", &format!("g{}", round % 3)); 100]),
        )
        .await;
    }
    let cancel = "/v1/job-actions/cancel?queue=q";
    let (matched, _, newest) = batches(broker, "POST", &format!("{cancel}&dryRun=true")).await;
    assert_eq!(matched, 2_500);
    tokio::time::sleep(Duration::from_millis(10)).await;
    send(broker, "q", json!([job("new", "g0")])).await;
    let (_, done, _) = batches(
        broker,
        "POST",
        &format!("{cancel}&until={}", newest.as_str().unwrap()),
    )
    .await;
    assert_eq!(done, 2_500);
    assert_eq!(
        column(&read(broker, "/v1/jobs?state=ready").await["jobs"], "/name"),
        json!(["new"])
    );
}

#[tokio::test(start_paused = true)]
async fn batch_is_full_although_one_partition_has_all_its_jobs() {
    let (broker, _others) = &Broker::start_spread::<4>().await;
    create_for_tenants(broker).await;
    let small = (0..8).map(|tenant| format!("small {tenant}"));
    for tenant in small.chain(vec!["large".to_owned(); 12]) {
        send(broker, "q", json!(vec![job("a", &tenant); 100])).await;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(read(broker, "/v1/job-count").await["matched"], 1_000);
    assert_eq!(act(broker, "cancel?queue=q").await, 2_000);
}

#[tokio::test(start_paused = true)]
async fn job_that_changes_after_the_listing_is_left_alone() {
    let (broker, node) = &Broker::start().await.with_node();
    let jobs = node.jobs();
    for (how, state, expected) in [
        ("receive", Some(JobState::Ready), "running"),
        ("ack", None, "succeeded"),
        ("dead-letter", None, "failed"),
    ] {
        create_pair(broker, how).await;
        let id = send(broker, how, json!([{"body": "a", "keep": "1h"}])).await[0]["jobId"].take();
        let selection = JobSelection {
            filter: JobFilter {
                project: "default".to_owned(),
                queue: Some(how.to_owned()),
                state,
                ..JobFilter::default()
            },
            error: None,
            group: None,
            arguments: None,
            with_arguments: false,
            caller: Principal::anonymous(),
        };
        let listed = jobs
            .match_jobs(selection, Some(JobAction::Cancel), None)
            .await
            .unwrap();
        if how == "receive" {
            next(broker, how).await;
        } else {
            end(broker, how, how, &Value::Null).await;
        }
        let (target, mut done) = (&path("jobs", &id), 0);
        broker.until(target, |job| job["state"] == expected).await;
        jobs.cancel_jobs(&listed, &mut done).await.unwrap();
        let job = read(broker, target).await;
        assert_eq!(
            json!([listed.count, done, job["state"], job["hasDeadLetter"]]),
            json!([1, 0, expected, how == "dead-letter"])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn bad_requests_change_nothing() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "dead.fifo", "type": "fifo"})).await;
    let redrive = json!({"deadLetterQueue": "dead.fifo", "maxReceiveCount": 1});
    create(
        broker,
        json!({"name": "q.fifo", "type": "fifo", "redrive": redrive}),
    )
    .await;
    let mut ordered = job("a", "g");
    ordered["dedupId"] = json!("1");
    let id = send(broker, "q.fifo", json!([ordered])).await[0]["jobId"].take();
    end(broker, "q.fifo", "dead-letter", &Value::Null).await;
    broker
        .until(&path("jobs", &id), |job| job["hasDeadLetter"] == true)
        .await;
    for (request, body, why) in [
        ("cancel?name=", "", "name has no value"),
        ("cancel", r#"{"name":"a"}"#, "name"),
        ("cancel?tenant=a", "", "unknown query parameter"),
        ("cancel?dryRun=perhaps", "", "dryRun"),
        ("cancel?until=soon", "", "until"),
        ("cancel?cursor=1", "", "cursor"),
        ("cancel?state=failed", "", "discard"),
        ("run-now?state=failed", "", "replay"),
        ("replay?dryRun=true", "", "dlq retry"),
    ] {
        let response = broker
            .request("POST", &format!("/v1/job-actions/{request}"), body)
            .await
            .expect(400);
        assert!(response.body.contains(why), "{request}: {response:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn actions_and_wakes_are_permitted_and_audited() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let ask = async |key: &str, line: &str, body: Value| {
        let (mut client, (method, target)) = (broker.client().await, line.split_once(' ').unwrap());
        client
            .send_with(method, &format!("/v1/{target}"), key, &body.to_string())
            .await;
        client.answer(method).await
    };
    let owner = &key(node, "shop", "admin", None).await;
    let post = async |target: &str, body| ask(owner, &format!("POST {target}"), body).await.json();
    post("queues", json!({"name": "q"})).await;
    post(
        "queues/q/messages",
        json!({"messages": [{"body": "a", "keep": "1h"}]}),
    )
    .await;
    let message = post("queues/q/receive", json!({"waitTime": 30})).await["messages"][0].take();
    post(
        "queues/q/nack",
        json!({"receipts": [{"receipt": message["receipt"], "delay": 3600}]}),
    )
    .await;
    for (project, role, pattern, status) in [
        ("shop", "producer", None, 403),
        ("shop", "read-only", None, 403),
        ("shop", "operator", Some("x*"), 200),
        ("other", "operator", None, 200),
    ] {
        let key = key(node, project, role, pattern).await;
        for verb in ["cancel", "run-now", "replay"] {
            let response = ask(&key, &format!("POST job-actions/{verb}"), json!({}))
                .await
                .expect(status);
            assert!(status == 403 || response.json()["matched"] == 0, "{response:?}");
        }
    }
    let wake = format!("jobs/{}/wake", message["job"]["id"].as_str().unwrap());
    ask(owner, &format!("POST {wake}"), json!({"signal": "secret"}))
        .await
        .expect(204);
    for verb in ["run-now", "cancel"] {
        post(&format!("job-actions/{verb}?queue=q&dryRun=true"), json!({})).await;
        assert_eq!(
            post(&format!("job-actions/{verb}?queue=q"), json!({})).await["done"],
            1
        );
    }
    for (action, detail) in [
        ("job.wake", format!("204 POST /v1/{wake}")),
        (
            "job.run-now",
            "200 POST /v1/job-actions/run-now?queue=q changed 1".to_owned(),
        ),
        (
            "job.cancel",
            "200 POST /v1/job-actions/cancel?queue=q changed 1".to_owned(),
        ),
    ] {
        let events = ask(owner, &format!("GET audit?action={action}"), json!({}))
            .await
            .json()["events"]
            .take();
        assert_eq!(column(&events, "/detail"), json!([detail]));
        assert_eq!(events[0]["target"], "q");
        assert!(
            events[0]["actor"].as_str().unwrap().starts_with("key:"),
            "{events}"
        );
    }
}
