//! Backup, restore and quorum recovery through the command line.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use crate::broker::{Broker, eventually, occurrences};
use crate::http::{Http, items};
use crate::site::Site;

fn site(nodes: &[u16], replicas: u16) -> Site {
    let cluster_lines = format!("partitions = 2\nreplicas = {replicas}\n");
    Site::new(nodes, &cluster_lines, "limits.leader_wait_ms = '30s'\n")
}

async fn ready(broker: &Broker) -> Http {
    Http::ready(&broker.url, "").await
}

async fn push(http: &Http, text: &str) {
    let body = json!({"items": [{"queue": "q", "transactionId": text, "payload": text}]});
    http.until(201, "\"offset\"", &format!("POST /api/v1/push {body}"))
        .await;
}

async fn payloads(http: &Http) -> Vec<Value> {
    let popped = http
        .until(200, "\"data\"", "GET /api/v1/pop/queue/q?batch=10&leaseSeconds=5")
        .await;
    popped["messages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|message| message["data"].clone())
        .collect()
}

#[tokio::test]
async fn only_an_intact_backup_is_restored_and_only_into_an_empty_directory() {
    let site = site(&[1], 0);
    let path = |name: &str| site.path(name);
    let broker = site.start(1);
    let http = ready(&broker).await;
    let create = |file: &str| format!("ctl --url {} backup create {file}", broker.url);
    // The next backup reuses this one's snapshots, so the message and the split are in its log part.
    site.run(&create("empty"), 0, "2 partitions");
    push(&http, "before").await;
    site.run(
        &format!(
            "ctl --url {} --yes --timeout 60 cluster grow --partitions 3",
            broker.url
        ),
        0,
        "",
    );
    site.run(&create("good"), 0, "3 partitions");
    push(&http, "after").await;
    site.run(&create("good"), 1, "good exists");
    site.run(&create("daily/"), 1, "create it first");
    fs::create_dir(path("daily")).unwrap();
    for _ in 0..2 {
        site.run(&create("daily"), 0, "daily/laneway-2");
    }
    assert_eq!(fs::read_dir(path("daily")).unwrap().count(), 2);
    assert_eq!(
        path("good").metadata().unwrap().permissions().mode() & 0o777,
        0o600
    );
    site.run("restore good --config 1.toml", 1, "not empty");
    assert_eq!(payloads(&http).await, ["before", "after"]);
    broker.kill();
    fs::remove_dir_all(path("1")).unwrap();

    let mut bytes = fs::read(path("good")).unwrap();
    let last = bytes.len() - 1;
    fs::write(path("short"), &bytes[..last]).unwrap();
    bytes[last - 8] ^= 1;
    fs::write(path("flipped"), bytes).unwrap();
    for (file, reason) in [
        ("short", "truncated"),
        ("flipped", "corrupt"),
        ("1.toml", "not a Laneway backup"),
    ] {
        site.run(&format!("ctl backup verify {file}"), 1, reason);
        site.run(&format!("restore {file} --config 1.toml"), 1, reason);
    }
    site.run("restore good --config 1.toml --partitions 3", 1, "partitions = 2");
    site.run("ctl backup verify good", 0, "ok");
    let report: Value = serde_json::from_str(&site.run("ctl --json backup verify good", 0, "")).unwrap();
    assert_eq!(report["featureLevel"], laneway_node::FeatureLevel::LATEST.0);
    site.run("restore good --config 1.toml", 0, "Restored");

    let broker = site.start(1);
    let http = ready(&broker).await;
    // The deduplication window is restored too.
    push(&http, "before").await;
    push(&http, "new").await;
    broker.kill();
    let broker = site.start(1);
    assert_eq!(payloads(&ready(&broker).await).await, ["before", "new"]);
}

#[tokio::test]
async fn packed_jobs_are_restored() {
    const ID: &str = "00000000-0000-4000-8000-000000000007";
    let site = site(&[1], 0);
    let broker = site.start(1);
    let http = ready(&broker).await;
    http.until(201, "", r#"POST /v1/queues {"name":"q","fairGroups":true}"#)
        .await;
    // The jobs of one tenant share a slot, so they are enough for a pack.
    let job = json!({"body": "{}", "attributes": {"job": "task"}, "groupId": "acme", "keep": "1d"});
    let mut jobs = vec![job; 70];
    jobs[0]["jobId"] = ID.into();
    let send = |jobs: &[Value]| format!("POST /v1/queues/q/messages {}", json!({"messages": jobs}));
    http.expect(201, &send(&jobs)).await;
    let receive = r#"POST /v1/queues/q/receive {"maxMessages":100}"#;
    let received = http.until(200, "receipt", receive).await;
    let ack = |message: &Value| json!({"receipt": message["receipt"], "result": "done"});
    let acks = json!({"receipts": Value::from_iter(items(&received["messages"]).iter().map(ack))});
    http.expect(200, &format!("POST /v1/queues/q/ack {acks}")).await;
    let list = "GET /v1/jobs?groupId=acme&name=task&state=succeeded&limit=100";
    let before = http.expect(200, list).await;
    assert_eq!(items(&before["jobs"]).len(), 70);
    // No route shows a pack, but its frame starts with a mark.
    eventually(|| (occurrences(&site.path("1/wal"), "recs") > 0).then_some(()));
    site.run(&format!("ctl --url {} backup create backup", broker.url), 0, "");
    broker.kill();
    fs::remove_dir_all(site.path("1")).unwrap();

    site.run("restore backup --config 1.toml", 0, "Restored");
    let broker = site.start(1);
    let http = ready(&broker).await;
    assert_eq!(http.until(200, "", list).await, before);
    assert_eq!(
        http.expect(200, &format!("GET /v1/jobs/{ID}")).await["result"],
        "done"
    );
    assert_eq!(
        http.expect(201, &send(&jobs[..1])).await["messages"][0]["duplicate"],
        true
    );
}

#[tokio::test]
async fn survivor_of_a_lost_quorum_becomes_a_new_cluster() {
    // Of two voters, each holds every acknowledged write.
    let site = site(&[1, 2], 0);
    let (first, second) = (site.start(1), site.start(2));
    ready(&first).await;
    push(&ready(&second).await, "old").await;
    site.run("recover --config 2.toml", 1, "stop the node first");
    second.kill();
    let report = site.run("recover --config 2.toml", 1, "What may be lost");
    let id = report.split_whitespace().last().unwrap();
    let recover = format!("recover --config 2.toml --accept-data-loss {id}");
    site.run(&recover, 1, "node 1 is still running");
    first.kill();
    site.run(
        "recover --config 2.toml --accept-data-loss yes",
        1,
        "nothing was changed",
    );
    site.run(&recover, 0, "Recovered");
    site.run(&recover, 1, "nothing was changed");

    let (stale, survivor) = (site.start(1), site.start(2));
    let http = ready(&survivor).await;
    push(&http, "new").await;
    Http::new(&stale.url, "")
        .until(503, "cluster", "GET /readyz")
        .await;
    assert_eq!(members(&http).await, [[2]; 3]);

    stale.kill();
    fs::remove_dir_all(site.path("1")).unwrap();
    let replacement = site.start(1);
    eventually(|| (!survivor.data.join("pending-nodes").exists()).then_some(()));
    assert_eq!(members(&http).await, [[1, 2]; 3]);
    assert_eq!(payloads(&ready(&replacement).await).await, ["old", "new"]);
}

#[tokio::test]
async fn spread_partitions_are_restored_without_the_old_members() {
    let (old, new) = (site(&[1, 2], 1), site(&[3, 4], 2));
    let brokers = [old.start(1), old.start(2)];
    push(&ready(&brokers[0]).await, "kept").await;
    for broker in &brokers {
        eventually(|| (0..2).find(|id| broker.data.join(format!("partitions/000{id}.dropped")).exists()));
    }
    let pin = r#"POST /admin/v1/cluster/leaders {"action":"pin","node":1}"#;
    ready(&brokers[0]).await.until(200, r#""node":1"#, pin).await;
    old.run(
        &format!("ctl --url {} backup create copy", brokers[0].url),
        0,
        "2 partitions",
    );
    drop(brokers);
    old.run("recover --config 1.toml", 1, "no replica of partition");

    fs::copy(old.path("copy"), new.path("copy")).unwrap();
    new.run("restore copy --config 4.toml", 0, "Start node 3");
    let restored = new.start(4);
    let load = ready(&restored)
        .await
        .expect(200, "GET /api/v1/cluster/load")
        .await;
    assert_eq!(load["leaders"]["pins"], json!([]));
    let empty = new.start(3);
    eventually(|| (!restored.data.join("pending-nodes").exists()).then_some(()));
    assert_eq!(payloads(&ready(&empty).await).await, ["kept"]);
    let cluster = ready(&restored).await.expect(200, "GET /admin/v1/cluster").await;
    let nodes: Vec<_> = cluster["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node["node"].clone())
        .collect();
    assert_eq!(nodes, [3, 4]);
    for broker in [empty, restored] {
        let dialed = ["waiting for peer to start", "cannot connect to peer"]
            .map(|it| broker.logged(it))
            .concat();
        assert!(
            dialed.iter().all(|event| nodes.contains(&event["node"])),
            "{dialed:?}"
        );
    }
}

/// The nodes of each group.
async fn members(http: &Http) -> Vec<Vec<Value>> {
    let cluster = http.expect(200, "GET /admin/v1/cluster").await;
    let nodes = |group: &Value| {
        group["members"]
            .as_array()
            .unwrap()
            .iter()
            .map(|member| member["node"].clone())
            .collect()
    };
    cluster["groups"].as_array().unwrap().iter().map(nodes).collect()
}
