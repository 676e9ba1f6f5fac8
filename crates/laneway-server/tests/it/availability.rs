//! Listings, metrics and the cluster view with two of four nodes down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use laneway_client::{Client, ClientError, MissingPartitions};
use laneway_core::ids::LaneId;
use laneway_core::slots::SlotTable;
use reqwest::RequestBuilder;
use serde_json::{Value, json};

use crate::broker::{Broker, WAIT_MAX, output};
use crate::http::{Http, ctl, items};
use crate::site::Site;

const LANES: usize = 40;

/// A request that waited for a partition without a quorum would take this long, and fail by the client's
/// timeout.
const SETTINGS: &str = "limits.leader_wait_ms = '10m'\nlimits.disk_free_bytes_min = 0\n";

fn request(url: &str, path: &str) -> RequestBuilder {
    crate::http::client().get(format!("{url}{path}"))
}

/// The body, once the header names exactly these partitions. On a loaded machine others can be missing for a
/// moment.
async fn list(http: &Http, path: &str, missing: &[&str]) -> String {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let response = request(&http.url, path).send().await.unwrap();
        let (status, header) = (
            response.status(),
            response.headers().get("laneway-missing-partitions").cloned(),
        );
        let body = response.text().await.unwrap();
        if status == 200 && header.as_ref().map_or("", |value| value.to_str().unwrap()) == missing.join(",") {
            return body;
        }
        assert!(Instant::now() < deadline, "{path}: {status} {header:?} {body}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn list_json(http: &Http, path: &str, missing: &[&str]) -> Value {
    serde_json::from_str(&list(http, path, missing).await).unwrap()
}

struct Cluster {
    nodes: BTreeMap<u16, Broker>,
    /// The voters of each group, by its name.
    voters: BTreeMap<String, BTreeSet<u16>>,
    site: Site,
}

impl Cluster {
    /// Four nodes, and four partitions of three replicas.
    async fn start() -> Self {
        let site = Site::new(&[1, 2, 3, 4], "partitions = 4\nreplicas = 3", SETTINGS);
        let mut cluster = Self {
            nodes: (1..=4).map(|node| (node, site.start(node))).collect(),
            voters: BTreeMap::new(),
            site,
        };
        let is_placed =
            |group: &Value| items(&group["voters"]).len() == 3 && group["leader"] == group["targetLeader"];
        let placement = cluster
            .http(1)
            .get_until("/api/v1/cluster/placement", |now| {
                now["settled"] == true && items(&now["partitions"]).iter().all(is_placed)
            })
            .await;
        for group in items(&placement["partitions"]) {
            let voters = serde_json::from_value(group["voters"].clone()).unwrap();
            cluster
                .voters
                .insert(group["partition"].as_str().unwrap().to_owned(), voters);
        }
        for node in 1..=4 {
            cluster.http(node).until(200, "", "GET /readyz").await;
        }
        cluster
    }

    fn http(&self, node: u16) -> Http {
        Http::new(&self.nodes[&node].url, "")
    }

    fn survivor(&self) -> Http {
        self.http(*self.nodes.keys().next().unwrap())
    }

    /// One message in each group of `jobs`, and in each lane of `orders` one dead letter and one message.
    async fn fill(&self) {
        let http = self.http(1);
        http.expect(201, r#"POST /v1/queues {"name":"jobs","type":"fifo"}"#)
            .await;
        let message = |n: usize| json!({"body": "b", "groupId": format!("g{n}"), "dedupId": n.to_string()});
        let send = json!({"messages": Vec::from_iter((0..LANES).map(message))});
        http.expect(201, &format!("POST /v1/queues/jobs/messages {send}"))
            .await;
        let item =
            |n: usize| json!({"queue": "orders", "partition": format!("l{}", n % LANES), "payload": n});
        let push = json!({"items": Vec::from_iter((0..2 * LANES).map(item))});
        http.expect(201, &format!("POST /api/v1/push {push}")).await;
        for lane in 0..LANES {
            let popped = http
                .expect(
                    200,
                    &format!("GET /api/v1/pop/queue/orders/partition/l{lane}?batch=1"),
                )
                .await;
            let mut ack = popped["messages"][0].clone();
            ack["status"] = json!("dlq");
            http.expect(200, &format!("POST /api/v1/ack {ack}")).await;
        }
    }

    /// The groups that these nodes take the quorum from: the partitions in order, then the catalog.
    fn lost_with(&self, dead: [u16; 2]) -> Vec<&str> {
        let lost = self
            .voters
            .iter()
            .filter(|(_, voters)| dead.iter().all(|node| voters.contains(node)));
        lost.map(|(name, _)| name.as_str()).collect()
    }
}

/// The names of the lanes that the slot table puts outside these partitions.
fn lanes_outside(lanes: &Value, missing: &[&str]) -> BTreeSet<String> {
    let table = SlotTable::new(4, 4);
    let is_left = |lane: &&Value| {
        let id: LaneId = lane["id"].as_str().unwrap().parse().unwrap();
        !missing.contains(&&*table.owner(id.slot()).to_string())
    };
    let left = items(lanes).iter().filter(is_left);
    left.map(|lane| lane["name"].as_str().unwrap().to_owned())
        .collect()
}

async fn check_listings(http: &Http, missing: &[&str], lanes: usize) {
    for (path, pointer) in [
        ("/api/v1/resources/queues", "/queues/0/messages/pending"),
        ("/api/v1/resources/queues/orders", "/totals/pending"),
        ("/api/v1/resources/queues/orders/lanes", "/total"),
        ("/api/v1/resources/overview", "/messages/deadLetter"),
        ("/api/v1/status", "/messages/pending"),
        ("/api/v1/dlq?queue=orders", "/total"),
        ("/v1/overview", "/deadLetters"),
        ("/v1/overview/queues?kind=lane", "/queues/0/backlog"),
        ("/v1/overview/groups?queue=orders", "/groups/0/lag"),
        ("/v1/dead-letters", "/groups/0/count"),
    ] {
        let body = list_json(http, path, missing).await;
        assert_eq!(body["missingPartitions"], json!(missing), "{path}");
        assert_eq!(body.pointer(pointer), Some(&json!(lanes)), "{path}: {body}");
    }
    for path in [
        "/api/v1/consumer-groups",
        "/api/v1/consumer-groups/__QUEUE_MODE__",
        "/api/v1/messages?queue=orders",
        "/api/v1/resources/partitions",
        "/v1/dead-letters/messages?kind=lane&queue=orders",
        "/v1/queues/jobs/messages",
    ] {
        // Reads of payloads on `/v1` are audited, and the audit trail is in the catalog.
        if !(path.starts_with("/v1/") && missing.contains(&"catalog")) {
            let has_field = list(http, path, missing).await.contains("missingPartitions");
            assert_eq!(has_field, !path.contains("consumer-groups"), "{path}");
        }
    }
    let queues = list_json(http, "/v1/queues", missing).await;
    let visible = queues["queues"][0]["approximate"]["visible"].as_u64().unwrap();
    assert!((1..LANES as u64).contains(&visible), "{queues}");
    let queue = list_json(http, "/v1/queues/jobs", missing).await;
    assert_eq!(
        (&queue["name"], &queue["approximate"]),
        (&json!("jobs"), &Value::Null)
    );

    let page = list(http, "/metrics/detailed", missing).await;
    let ready = format!("\nlaneway_queue_ready_messages{{queue=\"orders\",partial=\"true\"}} {lanes}\n");
    assert!(page.contains(&ready), "{page}");
    let named = page.lines().filter_map(|line| {
        line.strip_prefix("laneway_partition_missing{partition=\"")?
            .strip_suffix("\"} 1")
    });
    assert_eq!(named.collect::<Vec<_>>(), missing);
}

/// Both views name the replica that each lost group still has, whether or not the asked node holds it.
async fn check_cluster_view(http: &Http, cluster: &Cluster, dead: [u16; 2]) {
    let lost = cluster.lost_with(dead);
    let find = |list: &Value, field: &str, value: Value| {
        items(list).iter().find(|item| item[field] == value).cloned()
    };
    let has_members = |view: &Value, name: &str| {
        let group = find(&view["groups"], "partition", json!(name)).unwrap();
        cluster.voters[name].iter().all(|node| {
            find(&group["members"], "node", json!(node))
                .is_some_and(|member| member["matched"].is_u64() != dead.contains(node))
        })
    };
    let has_voters = |view: &Value, name: &str| {
        let group = find(&view["partitions"], "partition", json!(name)).unwrap();
        group["voters"] == json!(cluster.voters[name])
    };
    // A view leaves out a peer that takes half a second to respond.
    http.get_until("/api/v1/raft/status", |view| {
        lost.iter().all(|name| has_members(view, name))
    })
    .await;
    http.get_until("/api/v1/cluster/placement", |view| {
        lost.iter().all(|name| has_voters(view, name))
    })
    .await;
}

/// Kills two nodes, and checks what each survivor shows. Returns how many lanes of `orders` are left.
async fn kill_and_check(cluster: &mut Cluster, dead: [u16; 2]) -> usize {
    let orders = "/api/v1/resources/queues/orders";
    let whole = list_json(&cluster.http(1), orders, &[]).await;
    assert_eq!(
        (items(&whole["partitions"]).len(), whole.get("missingPartitions")),
        (LANES, None)
    );
    cluster.nodes.retain(|node, _| !dead.contains(node));
    let missing = cluster.lost_with(dead);
    assert!((1..=3).contains(&missing.len()), "{:?}", cluster.voters);

    let http = cluster.survivor();
    let listed = list_json(&http, orders, &missing).await;
    let names = items(&listed["partitions"])
        .iter()
        .map(|lane| lane["name"].as_str().unwrap().to_owned());
    let lanes: BTreeSet<_> = names.collect();
    assert!((1..LANES).contains(&lanes.len()));
    assert_eq!(lanes, lanes_outside(&whole["partitions"], &missing));
    for node in cluster.nodes.keys() {
        check_listings(&cluster.http(*node), &missing, lanes.len()).await;
        check_cluster_view(&cluster.http(*node), cluster, dead).await;
    }

    let ctl = output(&["ctl", "--timeout", "60", "--url", &http.url, "queue", "list"]);
    let (printed, error) = (
        String::from_utf8_lossy(&ctl.stdout),
        String::from_utf8_lossy(&ctl.stderr),
    );
    assert!(printed.contains("orders") && printed.contains("jobs"), "{ctl:?}");
    assert!(
        error.contains("are down") && missing.iter().all(|name| error.contains(name)),
        "{error}"
    );
    assert_eq!(ctl.status.code(), Some(1));
    lanes.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_name_the_lost_partitions_and_autoscalers_get_no_partial_figure() {
    let mut cluster = Cluster::start().await;
    cluster.fill().await;
    let catalog = cluster.voters["catalog"].clone();
    let dead = [
        (1..=4).find(|node| !catalog.contains(node)).unwrap(),
        *catalog.first().unwrap(),
    ];
    kill_and_check(&mut cluster, dead).await;

    // Restarted without the long wait, so that the routes that need every partition can be seen to fail.
    let (node, _) = cluster.nodes.pop_first().unwrap();
    let file = cluster.site.path(&format!("{node}.toml"));
    std::fs::write(
        &file,
        std::fs::read_to_string(&file).unwrap().replace("'10m'", "'3s'"),
    )
    .unwrap();
    cluster.nodes.insert(node, cluster.site.start(node));
    let missing = cluster.lost_with(dead);
    list(&cluster.survivor(), "/v1/overview", &missing).await;
    check_whole_or_nothing(&cluster.survivor(), &missing).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_and_history_outlive_the_catalog_and_the_sampling_node() {
    let mut cluster = Cluster::start().await;
    cluster.fill().await;
    let history = "/v1/overview/history?queue=orders";
    // The last point is not a sample.
    let has_sample = |now: &Value, backlog: usize, partial: bool| {
        let mut samples = items(&now["points"]).iter().rev().skip(1);
        samples.any(|point| point["backlog"] == backlog && point["partial"] == partial)
    };
    for node in 1..=4 {
        cluster
            .http(node)
            .get_until(history, |now| has_sample(now, LANES, false))
            .await;
    }
    // The two lowest voters of the catalog. Node 1 samples, and is normally one of them.
    let catalog = Vec::from_iter(cluster.voters["catalog"].iter().copied());
    // If the leader survives, the catalog's learner does not notice that it steps down.
    let leader = catalog[laneway_rig::cases(0, 2)];
    let pin = format!("cluster transfer-leader --partition catalog --to {leader} --pin");
    ctl(&cluster.http(1), &pin, 0, "");
    let lanes = kill_and_check(&mut cluster, [catalog[0], catalog[1]]).await;

    let http = cluster.survivor();
    let points = http.get_until(history, |now| has_sample(now, lanes, true)).await;
    assert!(has_sample(&points, LANES, false), "{points}");
    let overview = http.expect(200, "GET /v1/overview").await;
    let last_whole = items(&overview["timeline"]).last().unwrap();
    assert_eq!(last_whole["backlog"], 2 * LANES, "{overview}");
}

async fn check_whole_or_nothing(http: &Http, lost: &[&str]) {
    let with_header = |value| request(&http.url, "/v1/overview").header("laneway-require-complete", value);
    assert_eq!(with_header("maybe").send().await.unwrap().status(), 400);

    let client = Client::new(&http.url).unwrap();
    let sqs = crate::http::client();
    let attributes = sqs
        .post(&http.url)
        .header("x-amz-target", "AmazonSQS.GetQueueAttributes")
        .header("content-type", "application/x-amz-json-1.0")
        .body(
            json!({"QueueUrl": format!("{}/000000000000/jobs", http.url), "AttributeNames": ["All"]})
                .to_string(),
        );
    // Each of these waits for the leaders before it fails.
    let (_, overview, attributes, queues) = tokio::join!(
        http.expect(503, "GET /api/v1/resources/queues/orders/depth"),
        with_header("1").send(),
        attributes.send(),
        client.queues(),
    );
    assert_eq!(overview.unwrap().status(), 503);
    assert_eq!(attributes.unwrap().status(), 503);
    assert!(matches!(queues, Err(ClientError::Refused(refusal)) if refusal.status == 503));
    let missing = MissingPartitions::default();
    let queues = client.with_partial_listings(&missing).queues().await.unwrap();
    assert_eq!(queues.queues.len(), 1);
    let named = missing.take();
    assert!(
        lost.iter().all(|name| named.iter().any(|named| named == name)),
        "{named:?}"
    );
}
