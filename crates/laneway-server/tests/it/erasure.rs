//! Erasing a tenant, and deleting finished jobs and workflows by a filter.

use std::path::Path;
use std::time::Duration;

use laneway_node::FeatureLevel;
use laneway_node::test_util::residue;
use laneway_rig::cases;
use serde_json::{Value, json};

use crate::broker::{Broker, eventually, until};
use crate::cluster::Cluster;
use crate::http::{Http, ctl, items, pick};

/// Each is in everything that its tenant stores, followed by the kind of data.
const ERASED: &str = "zq7erased";
const KEPT: &str = "zq7kept";

const KINDS: &str =
    "body result progress log error memo output wake unique flow child plain fifo lane nack kv key";
const QUEUES: [&str; 5] = ["busy", "idle", "dead", "plain", "fifo"];
const ERASE: &str = "tenant erase acme --lane acme --kv-namespace users --kv-prefix acme/";
const COUNTS: &str = "3 workflow(s), 122 job(s), 52 message(s), its limits in 1 queue(s), \
                      3 message(s) of the lane \"acme\", 2 key(s) that start with \"acme/\"";

async fn post(http: &Http, status: u16, path: &str, body: Value) -> Value {
    http.expect(status, &format!("POST {path} {body}")).await
}

async fn create_queues(http: &Http) {
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 5});
    for queue in [
        json!({"name": "dead"}),
        json!({"name": "busy", "fairGroups": true, "redrive": redrive}),
        json!({"name": "idle", "fairGroups": true}),
        json!({"name": "plain", "fairGroups": true}),
        json!({"name": "fifo", "type": "fifo", "contentBasedDeduplication": true}),
    ] {
        http.until(201, "", &format!("POST /v1/queues {queue}")).await;
    }
}

async fn send(http: &Http, queue: &str, messages: Vec<Value>) -> Value {
    let path = format!("/v1/queues/{queue}/messages");
    let mut sent = post(http, 201, &path, json!({"messages": messages})).await;
    let has_failed = |it: &Value| it["error"].is_object();
    assert!(!items(&sent["messages"]).iter().any(has_failed), "{sent}");
    sent["messages"].take()
}

/// Receives `count` messages of the queue `busy`.
async fn receive(http: &Http, count: usize) -> Vec<Value> {
    let mut all = Vec::new();
    while all.len() < count {
        let body = json!({"waitTime": 20, "visibilityTimeout": "6h", "maxMessages": count - all.len()});
        let received = post(http, 200, "/v1/queues/busy/receive", body).await;
        assert_ne!(received["messages"], json!([]));
        all.extend_from_slice(items(&received["messages"]));
    }
    all
}

async fn settle(http: &Http, verb: &str, messages: &[Value], fields: Value) {
    let mut receipts = vec![fields; messages.len()];
    for (receipt, message) in receipts.iter_mut().zip(messages) {
        receipt["receipt"] = message["receipt"].clone();
    }
    let path = format!("/v1/queues/busy/{verb}");
    let settled = post(http, 200, &path, json!({"receipts": receipts})).await;
    assert!(
        items(&settled["results"]).iter().all(|it| it["ok"] == true),
        "{verb}: {settled}"
    );
}

struct Tenant<'a> {
    http: &'a Http,
    name: &'a str,
    marker: &'a str,
}

impl Tenant<'_> {
    fn text(&self, kind: &str) -> String {
        format!("{}-{kind}", self.marker)
    }

    fn job(&self) -> Value {
        let body = json!([self.text("body")]).to_string();
        json!({"body": body, "groupId": self.name, "keep": "1d", "attributes": {"job": "report"}})
    }

    /// Sends and receives a job, which stores progress, a log, output and a memo. Returns its id and message.
    async fn start(&self) -> (String, Vec<Value>) {
        let sent = send(self.http, "busy", vec![self.job()]).await;
        let running = receive(self.http, 1).await;
        let log = json!({"lines": [{"atMs": 1, "text": self.text("log")}]});
        let progress = json!({"visibilityTimeout": "6h", "progress": self.text("progress"), "log": log});
        let output = json!({"at": 0, "output": [{"value": self.text("output")}]});
        let memo = json!({"at": 0, "memos": [{"key": "call", "value": self.text("memo")}]});
        for (verb, fields) in [("visibility", progress), ("append", output), ("append", memo)] {
            settle(self.http, verb, &running, fields).await;
        }
        (sent[0]["jobId"].as_str().unwrap().to_owned(), running)
    }

    async fn workflow(&self, key: &str, queue: &str) -> String {
        let jobs = json!([{"queue": queue, "body": self.text("flow")}]);
        let steps = json!([{"name": "a", "jobs": jobs}, {"name": "b", "after": ["a"], "jobs": jobs}]);
        let key = format!("{}-{key}", self.text("flow"));
        let body = json!({"key": key, "groupId": self.name, "steps": steps});
        let created = post(self.http, 201, "/v1/workflows", body).await;
        created["id"].as_str().unwrap().to_owned()
    }

    async fn add_jobs(&self) {
        let http = self.http;
        let (result, error) = (json!({"result": self.text("result")}), self.text("error"));
        self.start().await;
        settle(http, "ack", &self.start().await.1, result.clone()).await;
        settle(
            http,
            "nack",
            &self.start().await.1,
            json!({"error": error, "delay": "1h"}),
        )
        .await;
        settle(
            http,
            "dead-letter",
            &self.start().await.1,
            json!({"error": error}),
        )
        .await;
        let (id, sleeper) = self.start().await;
        settle(http, "sleep", &sleeper, json!({"waits": [{"key": "approval"}]})).await;
        let wake = json!({"name": "other", "signal": self.text("wake")});
        post(http, 204, &format!("/v1/jobs/{id}/wake"), wake).await;

        let (_, parent) = self.start().await;
        let jobs = ["busy", "idle"].map(|queue| json!({"queue": queue, "body": self.text("child")}));
        let children =
            json!({"receipt": parent[0]["receipt"], "key": "k", "count": 2, "at": 0, "jobs": jobs});
        post(http, 200, "/v1/queues/busy/children", children).await;
        settle(http, "ack", &receive(http, 1).await, result.clone()).await;
        settle(
            http,
            "sleep",
            &parent,
            json!({"waits": [{"key": "k", "kind": "children"}]}),
        )
        .await;

        // So many finished jobs move to a pack within seconds.
        send(http, "busy", vec![self.job(); 70]).await;
        settle(http, "ack", &receive(http, 70).await, result).await;
        let mut unread = vec![self.job(); 38];
        unread[..12].iter_mut().for_each(|job| job["delay"] = json!("1d"));
        unread[12]["uniqueKey"] = json!(self.text("unique"));
        unread[13]["priority"] = json!(5);
        send(http, "idle", unread).await;
    }

    async fn add_workflows(&self) {
        self.workflow("open", "idle").await;
        self.workflow("done", "busy").await;
        for _ in 0..2 {
            let result = json!({"result": self.text("result")});
            settle(self.http, "ack", &receive(self.http, 1).await, result).await;
        }
        self.workflow("dead", "busy").await;
        let error = json!({"error": self.text("error")});
        settle(self.http, "dead-letter", &receive(self.http, 1).await, error).await;
    }

    async fn add_settings_lane_and_keys(&self) {
        let (http, name) = (self.http, self.name);
        post(
            http,
            200,
            "/v1/queues/idle/groups/pause",
            json!({"groupId": name}),
        )
        .await;
        let limit = json!({"groupId": name, "maxInFlight": 3});
        post(http, 200, "/v1/queues/idle/groups/limit", limit).await;
        let item = json!({"queue": "events", "partition": name, "payload": self.text("lane")});
        post(http, 201, "/api/v1/push", json!({"items": [item, item]})).await;
        for status in ["dlq", "failed"] {
            let pop = format!("GET /api/v1/pop/queue/events/partition/{name}?wait=true");
            let popped = http.expect(200, &pop).await;
            let mut ack = json!({"status": status, "error": self.text("nack")});
            for field in ["transactionId", "partitionId", "leaseId"] {
                ack[field] = popped["messages"][0][field].clone();
            }
            post(http, 200, "/api/v1/ack", ack).await;
        }
        let value = json!({"value": self.text("kv"), "forever": true});
        for key in ["name".to_owned(), self.text("key")] {
            http.expect(200, &format!("PUT /api/v1/kv/users/{name}%2F{key} {value}"))
                .await;
        }
    }
}

/// Gives `acme` and `globex` data of every kind, and `others` further tenants a finished and a waiting job.
async fn populate(http: &Http, others: usize) {
    create_queues(http).await;
    for numbers in Vec::from_iter(0..others).chunks(100) {
        let job = |number| json!({"body": KEPT, "groupId": format!("tenant-{number}"), "keep": "1d"});
        for queue in ["busy", "idle"] {
            send(http, queue, numbers.iter().map(job).collect()).await;
        }
        settle(
            http,
            "ack",
            &receive(http, numbers.len()).await,
            json!({"result": KEPT}),
        )
        .await;
    }
    let tenants = [("globex", KEPT), ("acme", ERASED)].map(|(name, marker)| Tenant { http, name, marker });
    for tenant in &tenants {
        tenant.add_jobs().await;
        tenant.add_workflows().await;
        tenant.add_settings_lane_and_keys().await;
    }
    // The tenants of a slot share its lane of scheduled messages, so these keep the start of each lane.
    for hundred in 0..3 {
        let later = |at| json!({"body": KEPT, "groupId": format!("early-{hundred}-{at}"), "delay": "1d"});
        send(http, "plain", (0..100).map(later).collect()).await;
    }
    let tenants = [&tenants[0], &tenants[1], &tenants[0]];
    let message = |it: &Tenant<'_>, kind| json!({"body": it.text(kind), "groupId": it.name});
    for (queue, delay) in [
        ("plain", 0),
        ("plain", 0),
        ("plain", 86_400),
        ("plain", 86_400),
        ("fifo", 0),
    ] {
        let mut messages = tenants.map(|tenant| message(tenant, queue));
        messages
            .iter_mut()
            .filter(|_| delay > 0)
            .for_each(|it| it["delay"] = json!(delay));
        send(http, queue, messages.into()).await;
    }
}

async fn list(http: &Http, path: &str, field: &str) -> Vec<Value> {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = http.until(200, "", &format!("GET {path}limit=100{cursor}")).await;
        all.extend_from_slice(items(&page[field]));
        let Some(next) = page["nextCursor"].as_str() else {
            return all;
        };
        cursor = format!("&cursor={next}");
    }
}

/// What the API shows of the data of `acme`, and of that of all others.
async fn visible(http: &Http) -> (Vec<Value>, Vec<Value>) {
    let mut all = Vec::new();
    for job in list(http, "/v1/jobs?withArguments=true&", "jobs").await {
        all.push(pick(
            &job,
            "/groupId /id /state /attempts /error /arguments /progress",
        ));
    }
    for job in list(http, "/v1/jobs?groupId=globex&", "jobs").await {
        let path = format!("GET /v1/jobs/{}", job["id"].as_str().unwrap());
        all.push(pick(&http.expect(200, &path).await, "/groupId /result /log"));
        all.push(json!([
            "globex",
            http.expect(200, &format!("{path}/memos")).await
        ]));
    }
    for workflow in list(http, "/v1/workflows?", "workflows").await {
        all.push(pick(&workflow, "/groupId /id /state /key"));
    }
    for queue in QUEUES {
        for message in list(http, &format!("/v1/queues/{queue}/messages?"), "messages").await {
            all.push(pick(&message, "/groupId /messageId /body"));
        }
    }
    for name in ["acme", "globex"] {
        let groups = http
            .expect(200, &format!("GET /v1/queues/idle/groups?groupId={name}"))
            .await;
        let settings = pick(&groups["groups"][0], "/groupId /paused /limit");
        all.extend((settings != json!([name, false, null])).then_some(settings));
        let key = http
            .expect(200, &format!("GET /api/v1/kv/users/{name}%2Fname"))
            .await;
        all.extend((key["found"] == true).then(|| json!([name, key["value"]])));
    }
    for path in [
        "GET /api/v1/messages?queue=events",
        "GET /api/v1/dlq?queue=events",
    ] {
        for message in items(&http.expect(200, path).await["messages"]) {
            all.push(pick(message, "/partition /transactionId"));
        }
    }
    all.into_iter().partition(|row| row[0] == "acme")
}

/// The kinds of data whose marker is in a data directory or a backup.
fn found_in(path: &Path, marker: &str) -> String {
    let files = residue::find(path, marker);
    let holds = |file: &Path, kind: &str| !residue::find(file, &format!("{marker}-{kind}")).is_empty();
    let is_there = |kind: &&str| files.iter().any(|file| holds(file, kind));
    Vec::from_iter(KINDS.split(' ').filter(is_there)).join(" ")
}

fn step(dry_run: bool, cursor: &Value) -> String {
    let mut body = json!({"groupId": "acme", "lane": "acme", "kvNamespace": "users", "kvPrefix": "acme/"});
    (body["dryRun"], body["cursor"]) = (json!(dry_run), cursor.clone());
    format!("POST /v1/tenants/erase {body}")
}

async fn erase(http: &Http) {
    let mut cursor = Value::Null;
    loop {
        cursor = http.expect(200, &step(false, &cursor)).await["nextCursor"].take();
        if cursor.is_null() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_file_and_no_later_backup_holds_an_erased_tenant_despite_a_kill_and_a_node_that_was_down() {
    // The erasure waits until the kept replies have expired.
    let limit = format!("limits.kept_answer_ms = '{}s'\n", cases(2, 10));
    let mut cluster = Cluster::start_as(Broker::node, 3, &limit, "").await;
    populate(&cluster.admin, cases(100, 2_000)).await;
    until(async || cluster.admin.metric("prometheus", "laneway_dormant_jobs").await >= Some(60)).await;
    let (own, others) = visible(&cluster.admin).await;
    ctl(&cluster.admin, ERASE, 2, COUNTS);
    ctl(&cluster.admin, &format!("{ERASE} --dry-run"), 0, COUNTS);
    assert_eq!(visible(&cluster.admin).await.0, own);
    let directories = Vec::from_iter(cluster.brokers.iter().map(|broker| broker.data.clone()));
    eventually(|| (found_in(&directories[0], ERASED) == KINDS).then_some(()));

    let first = cluster.admin.until(200, "", &step(false, &Value::Null)).await;
    assert!(first["nextCursor"].is_string(), "{first}");
    cluster.crash_and_restart().await;
    cluster.brokers.pop().unwrap().kill();
    let http = cluster.admin.clone();
    http.until(200, "", "GET /v1/job-count").await;
    ctl(&http, &format!("{ERASE} --yes"), 0, "node 3 is down");
    for directory in &directories[..2] {
        assert_eq!(
            found_in(directory, ERASED),
            "",
            "{:?}",
            residue::find(directory, ERASED)
        );
    }
    assert_eq!(visible(&http).await, (Vec::new(), others.clone()));
    assert!(!residue::find(&directories[2], ERASED).is_empty());

    let returned = Broker::node(cluster.dir(), 3);
    eventually(|| residue::find(&returned.data, ERASED).is_empty().then_some(()));
    let http = Http::ready(&returned.url, &http.token).await;
    assert_eq!(visible(&http).await, (Vec::new(), others));
    let backup = cluster.dir().join("backup");
    ctl(&http, &format!("backup create {}", backup.display()), 0, "");
    assert_eq!(found_in(&backup, ERASED), "");
    assert!(found_in(&backup, KEPT).starts_with("body result"));
    let audit = http.expect(200, "GET /v1/audit?action=purge").await.to_string();
    assert!(
        audit.contains("erase began") && audit.contains("ended without the nodes [3]"),
        "{audit}"
    );
}

#[tokio::test(start_paused = true)]
async fn erasure_reaches_packed_records_and_the_samples_of_errors_but_no_other_project() {
    let cluster = Cluster::simulate(cases(1, 3)).await;
    let (http, shop) = (
        &cluster.admin,
        cluster.key("operator", json!({"project": "shop"})).await,
    );
    populate(http, 10).await;
    create_queues(&shop).await;
    Tenant {
        http: &shop,
        name: "acme",
        marker: KEPT,
    }
    .add_jobs()
    .await;
    // By then every finished record is in a pack.
    tokio::time::sleep(Duration::from_secs(90)).await;
    let names = async |http: &Http| {
        http.expect(200, "GET /v1/queues/busy/job-names")
            .await
            .to_string()
    };
    assert!(names(http).await.contains("-error"));
    let (before, of_shop) = (visible(http).await, list(&shop, "/v1/jobs?", "jobs").await);

    erase(http).await;
    http.run_ctl(
        &format!("{ERASE} --dry-run"),
        0,
        "0 workflow(s), 0 job(s), 0 message(s)",
    )
    .await;
    assert_eq!(visible(http).await, (Vec::new(), before.1));
    assert_eq!(list(&shop, "/v1/jobs?", "jobs").await, of_shop);
    for node in &cluster.admins {
        let names = names(node).await;
        assert!(names.contains("report") && !names.contains("-error"), "{names}");
    }
    assert!(names(&shop).await.contains("-error"));
    // Its unique key and its workflows' keys are free again.
    let tenant = Tenant {
        http,
        name: "acme",
        marker: ERASED,
    };
    tenant.add_workflows().await;
    let mut unique = tenant.job();
    unique["uniqueKey"] = json!(tenant.text("unique"));
    assert_ne!(send(http, "idle", vec![unique]).await[0]["duplicate"], true);
}

#[tokio::test(start_paused = true)]
async fn erasure_fails_while_the_tenant_goes_on_sending() {
    let cluster = Cluster::simulate(1).await;
    let (http, mut cursor) = (&cluster.admin, Value::Null);
    create_queues(http).await;
    let refusal = loop {
        send(http, "plain", vec![json!({"body": "m", "groupId": "acme"})]).await;
        let (status, mut body) = http.send(&step(false, &cursor)).await;
        if status != 200 {
            break (status, body.to_string());
        }
        cursor = body["nextCursor"].take();
        assert!(cursor.is_string(), "it reported its end");
    };
    assert!(
        refusal.0 == 409 && refusal.1.contains("stop its producers"),
        "{refusal:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn erasure_checks_its_caller_its_input_and_the_feature_level() {
    let cluster = Cluster::simulate(1).await;
    let shop = cluster.key("operator", json!({"project": "shop"})).await;
    let limited = cluster.key("operator", json!({"queues": ["busy"]})).await;
    let (purger, producer) = (cluster.jwt("queues.messages.purge"), cluster.jwt("producer"));
    let (admin, keys) = (&cluster.admin, json!({"kvNamespace": "users", "kvPrefix": "a"}));
    for (caller, status, mut body) in [
        (&purger, 200, json!({"lane": "a"})),
        (&purger, 403, keys.clone()),
        (&producer, 403, json!({})),
        (&limited, 403, json!({})),
        (&shop, 200, json!({})),
        (&shop, 403, json!({"lane": "a"})),
        (&shop, 403, keys),
        (admin, 400, json!({"lane": ""})),
        (admin, 400, json!({"kvPrefix": "a"})),
        (admin, 400, json!({"kvNamespace": "users", "kvPrefix": ""})),
        (admin, 400, json!({"kvNamespace": ".schedules", "kvPrefix": "a"})),
        (admin, 400, json!({"cursor": "7b7d"})),
        (admin, 400, json!({"queue": "busy"})),
    ] {
        body["groupId"] = json!("acme");
        post(caller, status, "/v1/tenants/erase", body).await;
    }
    for body in [json!({}), json!({"groupId": ""})] {
        post(admin, 400, "/v1/tenants/erase", body).await;
    }
    admin
        .expect(400, r#"POST /v1/tenants/erase?dryRun=true {"groupId":"acme"}"#)
        .await;

    let old = Cluster::simulate_at(1, FeatureLevel::FLOOR).await;
    for line in [step(true, &Value::Null).as_str(), "DELETE /v1/jobs?groupId=acme"] {
        let refusal = old.admin.expect(409, line).await.to_string();
        assert!(refusal.contains("feature level 10"), "{refusal}");
    }
}

#[tokio::test(start_paused = true)]
async fn finished_records_are_deleted_by_the_whole_filter_or_by_id_in_memory_and_in_packs() {
    for age in [0, 90] {
        let cluster = Cluster::simulate(1).await;
        let http = &cluster.admin;
        populate(http, 3).await;
        let acme = Tenant {
            http,
            name: "acme",
            marker: ERASED,
        };
        let id = acme.workflow("one", "idle").await;
        http.expect(409, &format!("DELETE /v1/workflows/{id}")).await;
        http.expect(200, &format!("POST /v1/workflows/{id}/cancel")).await;
        tokio::time::sleep(Duration::from_secs(age)).await;
        let others = visible(http).await.1;

        http.run_ctl(&format!("workflow delete {id} --yes"), 0, "deleted the workflow")
            .await;
        http.expect(404, &format!("GET /v1/workflows/{id}")).await;
        http.run_ctl(&format!("workflow delete {id} --group acme"), 2, "cannot be used")
            .await;
        http.expect(400, "DELETE /v1/jobs?state=ready").await;
        http.expect(400, "DELETE /v1/jobs?damaged=true&groupId=acme")
            .await;
        for (query, count) in [
            ("workflows?groupId=acme&state=cancelled", 0),
            ("workflows?groupId=acme&name=report", 0),
            ("workflows?groupId=acme&queue=idle", 0),
            ("workflows?groupId=acme&olderThan=1h", 0),
            ("workflows?groupId=acme&state=succeeded&dryRun=true", 1),
            ("workflows?groupId=acme&state=succeeded&since=1h", 1),
            ("workflows?groupId=acme&state=succeeded", 0),
            ("jobs?groupId=acme&name=other", 0),
            ("jobs?groupId=acme&until=1h", 0),
            ("jobs?groupId=acme&olderThan=1h", 0),
            // The dead job has a dead letter, and the finished child a parent.
            ("jobs?groupId=acme&error=error", 0),
            ("jobs?groupId=acme&dryRun=true", 71),
            (
                "jobs?arguments=%5B%22zq7erased-body%22%5D&name=report&state=succeeded",
                71,
            ),
            ("jobs?groupId=acme", 0),
        ] {
            let batch = http.expect(200, &format!("DELETE /v1/{query}")).await;
            assert_eq!(
                pick(&batch, "/deleted /nextCursor"),
                json!([count, null]),
                "{query}"
            );
        }
        assert_eq!(visible(http).await.1, others);
        http.run_ctl(
            "job delete --group tenant-1 --yes",
            0,
            "deleted 1 finished job(s)",
        )
        .await;
    }
}
