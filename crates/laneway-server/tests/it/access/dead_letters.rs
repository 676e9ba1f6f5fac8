//! Bulk tasks, edits and replays to one group, by API and `ctl`, with their permissions, quotas and audit
//! events.

use serde_json::{Value, json};

use super::{Cluster, column};
use crate::broker::{Broker, laneway};
use crate::http::Http;

const D: &str = "/v1/dead-letters";

/// Runs `laneway ctl --json dlq` as `caller`.
fn dlq(caller: &Http, line: &str) -> Value {
    let mut command = laneway();
    command
        .args(["ctl", "--url", &caller.url, "--json", "dlq"])
        .args(line.split(' '));
    let output = command.env("LANEWAY_TOKEN", &caller.token).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Creates `dead`, and a queue of each name that sends its failures there.
async fn create(http: &Http, names: &[&str]) {
    http.expect(201, r#"POST /v1/queues {"name":"dead"}"#).await;
    for name in names {
        let redrive = json!({"deadLetterQueue": "name:dead", "maxReceiveCount": 1});
        let queue = json!({"name": name, "maxMessageBytes": 2048, "redrive": redrive});
        http.expect(201, &format!("POST /v1/queues {queue}")).await;
    }
}

async fn receive(http: &Http, queue: &str) -> Value {
    let line = format!(r#"POST /v1/queues/{queue}/receive {{"maxMessages":10,"visibilityTimeout":600}}"#);
    http.until(200, "receipt", &line).await["messages"].take()
}

/// Makes a dead letter in `dead`, and returns its id.
async fn fail_message(http: &Http, queue: &str, body: &str, error: &str) -> String {
    let send = json!({"messages": [{"body": body, "attributes": {"a": "b"}}]});
    http.expect(201, &format!("POST /v1/queues/{queue}/messages {send}"))
        .await;
    let nack = json!({"receipts": [{"receipt": receive(http, queue).await[0]["receipt"], "error": error}]});
    http.expect(200, &format!("POST /v1/queues/{queue}/nack {nack}"))
        .await;
    let listed = http
        .until(200, body, &format!("GET {D}/messages?kind=message&queue=dead"))
        .await;
    listed["messages"][0]["id"].as_str().unwrap().to_owned()
}

/// Makes a dead letter of `group` in the lane queue `q`, and returns its row id.
async fn fail_in_lane(http: &Http, group: &str, payload: Value) -> String {
    let push = json!({"items": [{"queue": "q", "payload": payload}]});
    http.expect(201, &format!("POST /api/v1/push {push}")).await;
    let pop = format!("GET /api/v1/pop/queue/q?subscriptionMode=all&consumerGroup={group}");
    let mut ack = http.until(200, "", &pop).await["messages"]
        .as_array()
        .unwrap()
        .last()
        .unwrap()
        .clone();
    (ack["status"], ack["consumerGroup"]) = (json!("dlq"), json!(group));
    http.expect(200, &format!("POST /api/v1/ack {ack}")).await;
    let listed = http.expect(200, "GET /api/v1/dlq?queue=q").await;
    listed["messages"][0]["id"].as_str().unwrap().to_owned()
}

/// All payloads that a group gets from a lane queue.
async fn consume(http: &Http, queue: &str, group: &str) -> Value {
    let pop = format!(
        "GET /api/v1/pop/queue/{queue}?subscriptionMode=all&autoAck=true&batch=99&consumerGroup={group}"
    );
    let mut payloads = Vec::new();
    while let (200, popped) = http.send(&pop).await {
        payloads.extend(
            popped["messages"]
                .as_array()
                .unwrap()
                .iter()
                .map(|message| message["data"].clone()),
        );
    }
    payloads.into()
}

async fn events(http: &Http, action: &str) -> Value {
    http.expect(200, &format!("GET /v1/audit?action={action}")).await["events"].take()
}

#[tokio::test]
async fn ctl_runs_filtered_tasks_on_a_message_queue_by_either_name() {
    let cluster = Cluster::start(1).await;
    let admin = &cluster.admin;
    create(admin, &["jobs", "mail"]).await;
    let first = fail_message(admin, "jobs", "job-1", "Timeout").await;
    fail_message(admin, "jobs", "job-2", "bad input").await;
    fail_message(admin, "mail", "mail-1", "Timeout").await;
    for (filter, total) in [
        (json!({}), 3),
        (json!({"origin": "mail"}), 1),
        (json!({"error": "Timeout"}), 2),
        (json!({"errorContains": "INPUT"}), 1),
        (json!({"orderingKey": "g"}), 0),
        (json!({"from": "2999-01-01T00:00Z"}), 0),
        (json!({"ids": [first.to_uppercase()]}), 1),
        (json!({"ids": []}), 0),
    ] {
        let mut filter = filter;
        filter["dryRun"] = json!(true);
        let counted = admin
            .expect(200, &format!("POST {D}/tasks/discard?queue=dead {filter}"))
            .await;
        assert_eq!(counted["total"], total, "{filter}");
    }
    for (status, line) in [
        (400, "discard {}"),
        (404, "discard?queue=nope {}"),
        (400, r#"discard?queue=dead {"eror":"x"}"#),
        (400, r#"discard?queue=dead {"ids":["x"]}"#),
        (400, r#"discard?queue=jobs {"origin":"mail"}"#),
        (409, r#"discard?queue=dead {"expectCount":2}"#),
        (400, r#"replay?queue=dead {"onlyFailedGroup":true}"#),
    ] {
        admin.expect(status, &format!("POST {D}/tasks/{line}")).await;
    }
    assert_eq!(events(admin, "purge").await, json!([]));

    let task = dlq(admin, "retry --all --queue jobs --error timeout --yes");
    assert_eq!(
        json!([task["kind"], task["queue"], task["status"], task["processed"]]),
        json!(["message", "dead", "done", 1])
    );
    assert_eq!(column(&receive(admin, "jobs").await, "body"), ["job-1"]);
    assert_eq!(dlq(admin, "wait --queue jobs")["id"], task["id"]);
    assert_eq!(dlq(admin, "tasks --queue mail")["tasks"], json!([]));
    assert_eq!(
        admin.expect(200, "GET /api/v1/dlq/tasks").await["tasks"],
        json!([])
    );

    // A dead letter whose source is gone cannot be replayed, and the task says so.
    admin.expect(204, "DELETE /v1/queues/mail").await;
    let task = admin
        .expect(201, &format!("POST {D}/tasks/replay?queue=dead {{}}"))
        .await;
    let task = admin
        .until(
            200,
            r#""failed""#,
            &format!("GET {D}/tasks/{}", task["id"].as_str().unwrap()),
        )
        .await;
    assert_eq!([&task["processed"], &task["remaining"]], [1, 1]);
    assert!(task["failure"].as_str().unwrap().contains("was deleted"));

    assert_eq!(
        dlq(admin, "discard --queue dead --kind Message --yes")["processed"],
        1
    );
    assert_eq!(column(&events(admin, "purge").await, "target"), ["dead"]);
    assert_eq!(dlq(admin, "cancel --queue dead")["status"], "done");
    assert_eq!(column(&events(admin, "redrive.cancel").await, "target"), ["dead"]);
}

#[tokio::test(start_paused = true)]
async fn tasks_are_visible_only_within_their_project_and_patterns() {
    let cluster = Cluster::simulate(1).await;
    let shop = cluster.key("admin", json!({"project": "shop"})).await;
    let narrow = cluster
        .key("operator", json!({"project": "shop", "queues": ["jobs"]}))
        .await;
    create(&shop, &["jobs"]).await;
    let task = shop
        .expect(201, &format!("POST {D}/tasks/discard?queue=jobs {{}}"))
        .await;
    let path = format!("{D}/tasks/{}", task["id"].as_str().unwrap());
    shop.expect(200, &format!("GET {path}")).await;
    for other in [&cluster.admin, &narrow] {
        assert_eq!(
            other.expect(200, &format!("GET {D}/tasks")).await["tasks"],
            json!([])
        );
        other.expect(404, &format!("GET {path}")).await;
        other.expect(404, &format!("POST {path}/cancel")).await;
        other
            .expect(404, &format!("POST {D}/tasks/discard?queue=jobs {{}}"))
            .await;
    }
    let line = format!("POST {D}/tasks/discard?queue=dead {{}}");
    cluster.jwt("read-write").expect(403, &line).await;
}

#[tokio::test]
async fn an_edit_needs_the_right_to_send_and_must_fit_its_queue_and_quota() {
    let cluster = Cluster::start(1).await;
    let admin = &cluster.admin;
    create(admin, &["jobs"]).await;
    let id = fail_message(admin, "jobs", "first-body", "boom").await;
    let edit = |payload: &str| {
        format!(
            "POST {D}/messages/{id}/replay?queue=dead {}",
            json!({"payload": payload})
        )
    };
    let replayer = json!({"name": "r", "permissions": ["queues.redrives.start"]});
    let replayer = admin.expect(201, &format!("POST /v1/keys {replayer}")).await;
    let replayer = admin.with_token(replayer["token"].as_str().unwrap());
    for line in [&edit("x"), r#"POST /api/v1/dlq/1/replay {"payload":1}"#] {
        replayer.expect(403, line).await;
    }
    cluster
        .key("operator", json!({"queues": ["dead"]}))
        .await
        .expect(403, &edit("x"))
        .await;
    admin.expect(413, &edit(&"x".repeat(2047))).await;
    admin
        .expect(200, r#"PATCH /v1/quotas/default {"storedBytes":100}"#)
        .await;
    admin.expect(429, &edit(&"x".repeat(1000))).await;

    dlq(admin, &format!("retry --from jobs --id {id} --payload fixed"));
    let replayed = receive(admin, "jobs").await;
    assert_eq!(
        json!([replayed[0]["body"], replayed[0]["attributes"]]),
        json!(["fixed", {"a": "b"}])
    );
    admin.expect(404, &edit("again")).await;
    let events = events(admin, "redrive").await;
    assert_eq!(column(&events, "target"), ["dead"]);
    assert!(column(&events, "detail")[0].ends_with("with an edited payload"));
}

#[tokio::test(start_paused = true)]
async fn a_lane_replay_is_held_to_quotas_only_for_what_it_adds() {
    let cluster = Cluster::simulate(1).await;
    let admin = &cluster.admin;
    let row = fail_in_lane(admin, "g", json!("0123456789")).await;
    admin
        .expect(200, r#"PATCH /v1/quotas/default {"storedBytes":10,"queues":1}"#)
        .await;
    let replay = format!("POST /api/v1/dlq/{row}/replay");
    admin
        .expect(429, &format!("{replay} {}", json!({"payload": "x".repeat(99)})))
        .await;
    admin.expect(429, &format!(r#"{replay} {{"queue":"new"}}"#)).await;
    let by_name = format!("POST {D}/messages/{row}/replay?queue=q");
    admin
        .expect(400, &format!(r#"{by_name} {{"payload":"not JSON"}}"#))
        .await;
    admin
        .expect(200, &format!(r#"{by_name} {{"payload":" [1]\r\n"}}"#))
        .await;
    assert_eq!(consume(admin, "q", "g").await, json!([[1]]));
}

#[tokio::test]
async fn a_replay_can_go_to_the_failed_group_alone() {
    let mut cluster = Cluster::spawn(1).await;
    let admin = &cluster.admin;
    let mut rows = Vec::new();
    for number in 0..4 {
        rows.push(fail_in_lane(admin, "billing", json!(number)).await);
    }
    assert_eq!(consume(admin, "q", "mail").await, json!([0, 1, 2, 3]));
    let redirected = format!(
        r#"POST /api/v1/dlq/{}/replay {{"onlyFailedGroup":true,"queue":"x"}}"#,
        rows[0]
    );
    admin.expect(400, &redirected).await;
    dlq(
        admin,
        &format!("retry --id {} --only-failed-group --payload 10", rows[0]),
    );
    dlq(admin, &format!("retry --id {} --all-groups", rows[1]));
    let task = dlq(admin, "retry --all --queue q --only-failed-group --yes");
    assert_eq!(
        json!([task["processed"], task["onlyFailedGroup"]]),
        json!([2, true])
    );

    cluster.brokers.pop().unwrap().kill();
    let broker = Broker::node(cluster.dir(), 1);
    let admin = &Http::ready(&broker.url, &cluster.admin.token).await;
    assert_eq!(consume(admin, "q", "billing").await, json!([10, 1, 2, 3]));
    assert_eq!(consume(admin, "q", "mail").await, json!([1]));
    assert_eq!(consume(admin, "q", "late").await, json!([0, 1, 2, 3, 1]));
    let groups = admin.expect(200, "GET /v1/overview/groups?queue=q").await;
    assert!(
        groups["groups"]
            .as_array()
            .unwrap()
            .iter()
            .all(|group| group["lag"] == 0),
        "{groups}"
    );

    let row = fail_in_lane(admin, "billing", json!(4)).await;
    admin
        .expect(200, "DELETE /api/v1/consumer-groups/billing/queues/q")
        .await;
    admin
        .expect(
            409,
            &format!(r#"POST /api/v1/dlq/{row}/replay {{"onlyFailedGroup":true}}"#),
        )
        .await;
    assert_eq!(admin.expect(200, "GET /api/v1/dlq").await["total"], 1);
}

/// Makes the groups `a` and `b` fail the same two messages, which `ok` completes. Returns the rows' ids.
async fn fail_in_two_groups(http: &Http) -> Vec<String> {
    let push = json!({"items": [{"queue": "q", "payload": 1}, {"queue": "q", "payload": 2}]});
    http.expect(201, &format!("POST /api/v1/push {push}")).await;
    for group in ["a", "a", "b", "b"] {
        let pop = format!("GET /api/v1/pop/queue/q?subscriptionMode=all&batch=1&consumerGroup={group}");
        let mut ack = http.until(200, "", &pop).await["messages"][0].take();
        (ack["status"], ack["consumerGroup"]) = (json!("dlq"), json!(group));
        http.expect(200, &format!("POST /api/v1/ack {ack}")).await;
    }
    assert_eq!(consume(http, "q", "ok").await, json!([1, 2]));
    let listed = http.expect(200, "GET /api/v1/dlq?queue=q").await;
    let rows = listed["messages"].as_array().unwrap().iter().rev();
    rows.map(|row| row["id"].as_str().unwrap().to_owned()).collect()
}

/// Waits until no dead letter is left, and returns what `a`, `b` and `ok` then get.
async fn replayed_to_groups(http: &Http) -> Value {
    http.get_until("/api/v1/dlq?queue=q", |page| page["total"] == 0)
        .await;
    let mut received = Vec::new();
    for group in ["a", "b", "ok"] {
        received.push(consume(http, "q", group).await);
    }
    received.into()
}

#[tokio::test]
async fn each_group_gets_its_own_dead_letters_once_by_default() {
    let cluster = Cluster::start(1).await;
    let (admin, own) = (&cluster.admin, json!([[1, 2], [1, 2], []]));
    fail_in_two_groups(admin).await;
    dlq(admin, "retry --all --queue q --yes");
    assert_eq!(replayed_to_groups(admin).await, own);
    for row in fail_in_two_groups(admin).await {
        dlq(admin, &format!("retry --id {row}"));
    }
    assert_eq!(replayed_to_groups(admin).await, own);
    for row in fail_in_two_groups(admin).await {
        admin
            .expect(200, &format!("POST {D}/messages/{row}/replay?queue=q {{}}"))
            .await;
    }
    assert_eq!(replayed_to_groups(admin).await, own);
    for line in [
        format!("POST {D}/tasks/replay?queue=q {{}}"),
        format!(r#"POST {D}/replay?kind=lane&queue=q {{"until":"2100-01-01T00:00:00Z"}}"#),
        "POST /api/v1/resources/queues/q/dlq/replay {}".to_owned(),
    ] {
        fail_in_two_groups(admin).await;
        let (status, response) = admin.send(&line).await;
        assert!(status < 300, "{line}: {response}");
        assert_eq!(replayed_to_groups(admin).await, own, "{line}");
    }
}

#[tokio::test]
async fn every_group_gets_a_replay_that_asks_for_it_or_uses_a_route_of_queen() {
    let cluster = Cluster::start(1).await;
    let (admin, all) = (&cluster.admin, json!([[1, 2, 1, 2], [1, 2, 1, 2], [1, 2, 1, 2]]));
    fail_in_two_groups(admin).await;
    dlq(admin, "retry --all --queue q --all-groups --yes");
    assert_eq!(replayed_to_groups(admin).await, all);
    for row in fail_in_two_groups(admin).await {
        admin
            .expect(200, &format!("POST /api/v1/dlq/{row}/replay {{}}"))
            .await;
    }
    assert_eq!(replayed_to_groups(admin).await, all);

    // The dead letter of a deleted group is kept, and the error says how to replay it.
    let row = fail_in_lane(admin, "a", json!(3)).await;
    admin
        .expect(200, "DELETE /api/v1/consumer-groups/a/queues/q")
        .await;
    let replay = format!("POST {D}/messages/{row}/replay?queue=q");
    let refused = admin.expect(409, &format!("{replay} {{}}")).await;
    assert!(refused.to_string().contains("--all-groups"), "{refused}");
    admin
        .expect(200, &format!(r#"{replay} {{"onlyFailedGroup":false}}"#))
        .await;
    assert_eq!(consume(admin, "q", "b").await, json!([3, 3]));
}

#[tokio::test]
async fn a_bulk_replay_to_a_deleted_group_is_a_conflict_which_the_dry_run_predicts() {
    let cluster = Cluster::start(1).await;
    let admin = &cluster.admin;
    fail_in_two_groups(admin).await;
    let dry_run = "retry --all --queue q --dry-run";
    assert_eq!(dlq(admin, dry_run)["total"], 4);
    admin
        .expect(200, "DELETE /api/v1/consumer-groups/a/queues/q")
        .await;
    assert_eq!(dlq(admin, &format!("{dry_run} --all-groups"))["total"], 4);

    let mut command = laneway();
    command
        .args(["ctl", "--url", &admin.url, "dlq"])
        .args(dry_run.split(' '));
    let output = command.env("LANEWAY_TOKEN", &admin.token).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert_eq!(output.stdout, b"dry run: 4 dead letter(s) match\n");
    let problem = String::from_utf8_lossy(&output.stderr);
    assert!(problem.contains("2 dead letter(s) would be kept"), "{problem}");

    let replay = format!(r#"POST {D}/replay?kind=lane&queue=q {{"until":"2100-01-01T00:00:00Z"}}"#);
    let refused = admin.expect(409, &replay).await;
    assert!(refused.to_string().contains("--all-groups"), "{refused}");
}

#[tokio::test]
async fn a_retried_replay_gets_its_first_response_even_if_it_was_redirected_or_edited() {
    let cluster = Cluster::start(1).await;
    let admin = &cluster.admin;
    for (queue, body) in [
        ("other", json!({"queue": "other", "partition": "p"})),
        ("q", json!({"payload": 7})),
    ] {
        let row = fail_in_lane(admin, "g", json!(7)).await;
        let replay = async |body: &Value| {
            let request = crate::http::client().post(format!("{}/api/v1/dlq/{row}/replay", admin.url));
            let request = request
                .bearer_auth(&admin.token)
                .header("x-laneway-request-id", queue);
            let response = request.json(body).send().await.unwrap();
            (
                response.status().as_u16(),
                response.json::<Value>().await.unwrap(),
            )
        };
        let first = replay(&body).await;
        assert_eq!((first.0, &first.1["queue"]), (200, &json!(queue)));
        assert_eq!(replay(&body).await, first);
        assert_eq!(replay(&json!({"queue": "third"})).await.0, 409);
        assert_eq!(consume(admin, queue, "g").await, json!([7]));
    }
}

#[tokio::test(start_paused = true)]
async fn dry_runs_are_not_audited() {
    let cluster = Cluster::simulate(1).await;
    let admin = &cluster.admin;
    create(admin, &["jobs"]).await;
    fail_in_lane(admin, "g", json!(1)).await;
    for (status, path) in [
        (200, "/api/v1/resources/queues/q/dlq/discard"),
        (200, "/api/v1/resources/queues/q/dlq/replay"),
        (200, "/api/v1/resources/queues/q/purge"),
        (201, "/v1/queues/dead/redrives"),
    ] {
        admin
            .expect(status, &format!(r#"POST {path} {{"dryRun":true}}"#))
            .await;
    }
    assert_eq!(
        json!([events(admin, "purge").await, events(admin, "redrive").await]),
        json!([[], []])
    );
}
