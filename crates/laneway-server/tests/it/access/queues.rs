//! Roles, projects, queue patterns and auditing on `/v1/queues`.

use serde_json::json;

use super::{Cluster, allowed, column, every_route};
use crate::http::Http;

const MESSAGE: &str = r#"{"messages":[{"body":"a"}]}"#;

/// Creates a queue and returns its id.
async fn create(caller: &Http, name: &str) -> String {
    let queue = caller
        .expect(201, &format!("POST /v1/queues {}", json!({"name": name})))
        .await;
    queue["id"].as_str().unwrap().to_owned()
}

fn set_dead_letter_queue(queue: &str, target: &str) -> String {
    format!(
        "PATCH /v1/queues/{queue} {}",
        json!({"redrive": {"deadLetterQueue": target, "maxReceiveCount": 1}})
    )
}

/// A well-formed request for every route of one queue.
fn requests_for(queue: &str, webhook: &str) -> Vec<String> {
    let lines = every_route().filter(|line| line.contains(" /v1/queues/x"));
    let with_body = lines.map(|line| {
        let body = match line.rsplit('/').next().unwrap() {
            _ if line.starts_with("PATCH") && line.contains("/messages/") => r#"{"delay":1}"#,
            _ if line.starts_with("PATCH") => r#"{"paused":true}"#,
            _ if !line.starts_with("POST") => "",
            _ if line.contains("/groups/") => r#"{"groupId":"g"}"#,
            "messages" => MESSAGE,
            "jobs" => r#"{"name":"n"}"#,
            "start" | "ack" | "release" | "watch" => r#"{"receipts":["r"]}"#,
            "nack" | "dead-letter" => r#"{"receipts":[{"receipt":"r"}]}"#,
            "append" => r#"{"receipts":[{"receipt":"r","at":0}]}"#,
            "memos" | "child-results" => r#"{"receipt":"r"}"#,
            "children" => r#"{"receipt":"r","key":"k","count":1,"jobs":[{"queue":"mine","body":"a"}]}"#,
            "sleep" => r#"{"receipts":[{"receipt":"r","delay":1}]}"#,
            "visibility" => r#"{"receipts":[{"receipt":"r","visibilityTimeout":1}]}"#,
            "subscriptions" => &json!({"url": webhook}).to_string(),
            _ => "{}",
        };
        let line = line.replacen("/x", &format!("/{queue}"), 1);
        format!(
            "{} {body}",
            line.replace("/x", "/01900000-0000-7000-8000-000000000000")
        )
    });
    with_body.collect()
}

#[tokio::test(start_paused = true)]
async fn queues_outside_the_project_or_the_patterns_are_out_of_reach() {
    let cluster = Cluster::simulate(1).await;
    let admin = &cluster.admin;
    let theirs = create(admin, "theirs").await;
    admin
        .expect(201, &format!("POST /v1/queues/{theirs}/messages {MESSAGE}"))
        .await;
    let received = admin
        .expect(
            200,
            &format!(r#"POST /v1/queues/{theirs}/receive {{"waitTime":30,"visibilityTimeout":600}}"#),
        )
        .await;
    let receipts = json!({"receipts": [received["messages"][0]["receipt"]]});
    let limited = cluster.key("admin", json!({"queues": ["mine*"]})).await;
    let tenant = cluster.key("admin", json!({"project": "shop"})).await;
    for (caller, status, code) in [(&limited, 403, "forbidden"), (&tenant, 404, "queue_not_found")] {
        let (mine, dead) = (create(caller, "mine").await, create(caller, "mine-dead").await);
        caller.expect(200, &set_dead_letter_queue(&mine, &dead)).await;
        for queue in [&theirs, "name:theirs"] {
            let mut lines = requests_for(queue, &admin.url);
            assert!(lines.len() >= 15);
            // This would create a queue of that name in the tenant's own project.
            lines.retain(|line| status == 403 || !line.contains("name:theirs/jobs "));
            lines.push(set_dead_letter_queue(&mine, queue));
            lines.push(format!(
                "POST /v1/queues/{dead}/redrives {}",
                json!({"destinationQueueId": queue})
            ));
            for line in lines {
                let body = caller.expect(status, &line).await;
                assert!(
                    body["error"]["code"].as_str().unwrap().ends_with(code),
                    "{line}: {body}"
                );
            }
        }
        let acked = caller
            .expect(200, &format!("POST /v1/queues/{mine}/ack {receipts}"))
            .await;
        assert_eq!(acked["results"][0]["ok"], false);
        assert_eq!(
            column(&caller.expect(200, "GET /v1/queues").await["queues"], "id"),
            [mine, dead]
        );
    }
    limited.expect(403, r#"POST /v1/queues {"name":"other"}"#).await;
    assert_eq!(
        admin.expect(200, &format!("GET /v1/queues/{theirs}")).await["approximate"]["inFlight"],
        1
    );
}

#[tokio::test(start_paused = true)]
async fn each_route_needs_its_role() {
    let cluster = Cluster::simulate(1).await;
    let requests = [
        ("create", "POST /v1/queues"),
        ("list", "GET /v1/queues"),
        ("get", "GET /v1/queues/x"),
        ("update", "PATCH /v1/queues/x"),
        ("delete", "DELETE /v1/queues/x"),
        ("purge", "POST /v1/queues/x/purge"),
        ("send", "POST /v1/queues/x/messages"),
        ("peek", "GET /v1/queues/x/messages"),
        ("receive", "POST /v1/queues/x/receive"),
        ("start", "POST /v1/queues/x/start"),
        ("ack", "POST /v1/queues/x/ack"),
        ("nack", "POST /v1/queues/x/nack"),
        ("release", "POST /v1/queues/x/release"),
        ("extend", "POST /v1/queues/x/visibility"),
        ("redrive", "POST /v1/queues/x/redrives"),
        ("progress", "GET /v1/queues/x/redrives"),
        ("cancel", "POST /v1/queues/x/redrives/x/cancel"),
    ];
    let all = requests.map(|(name, _)| name).join(" ");
    for (role, expected) in [
        ("operator", all.as_str()),
        ("read-write", &all.replace("delete purge ", "")),
        ("producer", "send"),
        ("consumer", "receive start ack nack release extend"),
        ("queues-read-only", "list get peek"),
        ("read-only", "list get peek progress"),
    ] {
        assert_eq!(
            allowed(&cluster.key(role, json!({})).await, &requests).await,
            expected,
            "{role}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn peeks_redrives_purges_and_deletions_are_audited_by_queue_name() {
    let cluster = Cluster::simulate(1).await;
    let caller = cluster.key("operator", json!({"project": "shop"})).await;
    let (source, dead) = (create(&caller, "source").await, create(&caller, "dead").await);
    caller.expect(200, &set_dead_letter_queue(&source, &dead)).await;
    let redrive = caller
        .expect(201, &format!("POST /v1/queues/{dead}/redrives {{}}"))
        .await;
    for (status, line) in [
        (
            200,
            format!(
                "POST /v1/queues/{dead}/redrives/{}/cancel",
                redrive["id"].as_str().unwrap()
            ),
        ),
        (201, format!("POST /v1/queues/{source}/messages {MESSAGE}")),
        (200, "GET /v1/queues/name:source/messages".to_owned()),
        (200, format!("POST /v1/queues/{source}/purge")),
        (409, format!("DELETE /v1/queues/{dead}")),
    ] {
        caller.expect(status, &line).await;
    }
    caller
        .until(204, "", &format!("DELETE /v1/queues/{source}"))
        .await;
    let events = &caller.expect(200, "GET /v1/audit?limit=5&cursor=").await["events"];
    assert_eq!(
        column(events, "action"),
        ["delete", "purge", "peek", "redrive.cancel", "redrive"]
    );
    assert_eq!(
        column(events, "target"),
        ["source", "source", "source", "dead", "dead"]
    );
    assert!(
        column(events, "actor")
            .iter()
            .all(|actor| actor.ends_with("(operator)"))
    );
}
