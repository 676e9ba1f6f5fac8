//! Recovering from a lost quorum on real processes, under load.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant, UNIX_EPOCH};

use laneway_core::time::WallTime;
use laneway_node::access::{MasterKey, bootstrap_token};
use laneway_rig::cases;
use serde_json::{Value, json};
use tokio::task::{JoinHandle, block_in_place};

use crate::broker::WAIT_MAX;
use crate::http::{Http, items};
use crate::site::Site;
use crate::stuck_lanes::ack;

const LANES: usize = 24;

/// Pushes 0, 1, 2, ... to one lane, and repeats each until it is acknowledged.
#[derive(Default)]
struct Writer {
    acknowledged: AtomicU64,
    errors: AtomicU64,
    stop: AtomicBool,
}

impl Writer {
    async fn run(self: Arc<Self>, http: Http, lane: usize) {
        while !self.stop.load(SeqCst) {
            let number = self.acknowledged.load(SeqCst);
            let item = json!({
                "queue": "q", "partition": lane.to_string(), "transactionId": number.to_string(), "payload": [lane, number],
            });
            let (status, body) = http
                .send(&format!("POST /api/v1/push {}", json!({"items": [item]})))
                .await;
            assert!(matches!(status, 201 | 503), "{status} {body}");
            let is_stored = status == 201 && body.to_string().contains("\"offset\"");
            let counter = if is_stored {
                &self.acknowledged
            } else {
                &self.errors
            };
            counter.fetch_add(1, SeqCst);
            tokio::time::sleep(Duration::from_millis(cases(500, 100))).await;
        }
    }
}

struct Load(Vec<(Arc<Writer>, JoinHandle<()>)>);

impl Load {
    fn start(http: &Http) -> Self {
        let start = |lane| {
            let writer = Arc::new(Writer::default());
            (Arc::clone(&writer), tokio::spawn(writer.run(http.clone(), lane)))
        };
        Self((0..LANES).map(start).collect())
    }

    fn read(&self, counter: fn(&Writer) -> &AtomicU64) -> Vec<u64> {
        self.0
            .iter()
            .map(|(writer, _)| counter(writer).load(SeqCst))
            .collect()
    }

    fn acknowledged(&self) -> Vec<u64> {
        self.read(|writer| &writer.acknowledged)
    }

    /// Waits until at least `lanes` lanes have had `pushes` more pushes, and returns those that had more than
    /// two.
    async fn advance(&self, lanes: usize, pushes: u64) -> Vec<usize> {
        let (before, deadline) = (self.acknowledged(), Instant::now() + WAIT_MAX);
        loop {
            let now = self.acknowledged();
            let advanced = |by| {
                (0..LANES)
                    .filter(|lane| now[*lane] >= before[*lane] + by)
                    .collect::<Vec<_>>()
            };
            if advanced(pushes).len() >= lanes {
                return advanced(3);
            }
            assert!(Instant::now() < deadline, "from {before:?} to {now:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn stop(self) -> Vec<u64> {
        self.0
            .iter()
            .for_each(|(writer, _)| writer.stop.store(true, SeqCst));
        let mut acknowledged = Vec::new();
        for (writer, task) in self.0 {
            task.await.unwrap();
            acknowledged.push(writer.acknowledged.load(SeqCst));
        }
        acknowledged
    }
}

/// Runs `ctl`, which must exit with `code` and print `expected`.
#[track_caller]
fn ctl(site: &Site, http: &Http, line: &str, code: i32, expected: &str) {
    block_in_place(|| site.run(&format!("ctl --url {} {line}", http.url), code, expected));
}

/// Waits until every group has three voters, and returns those of the catalog.
async fn fully_replicated(http: &Http) -> Vec<u16> {
    let has_three = |group: &Value| group["voters"].as_array().is_some_and(|voters| voters.len() == 3);
    let is_settled = |now: &Value| {
        let groups = items(&now["partitions"]);
        now["settled"] == true && groups.len() == 5 && groups.iter().all(has_three)
    };
    let placement = http.get_until("/api/v1/cluster/placement", is_settled).await;
    let mut groups = items(&placement["partitions"]).iter();
    let catalog = groups.find(|group| group["partition"] == "catalog").unwrap();
    serde_json::from_value(catalog["voters"].clone()).unwrap()
}

/// Pops until each lane has delivered its last acknowledged message. Leaders still move, and with `autoAck`
/// a failed pop would lose its messages.
async fn consume(http: &Http, acknowledged: &[u64]) -> Vec<Vec<u64>> {
    let (mut lanes, mut seen) = (vec![Vec::new(); LANES], BTreeSet::new());
    while lanes
        .iter()
        .zip(acknowledged)
        .any(|(lane, count)| lane.last() < Some(&(count - 1)))
    {
        let popped = http
            .until(
                200,
                "\"data\"",
                "GET /api/v1/pop/queue/q?batch=1000&leaseSeconds=10",
            )
            .await;
        let mut acks = Vec::new();
        for message in popped["messages"].as_array().unwrap() {
            let (lane, number): (usize, u64) = serde_json::from_value(message["data"].clone()).unwrap();
            // A redelivery keeps its id, unlike a message that was stored twice.
            if seen.insert((lane, number, message["id"].as_str().unwrap().to_owned())) {
                lanes[lane].push(number);
            }
            acks.push(ack(message, "completed", ""));
        }
        let body = json!({"acknowledgments": acks});
        http.until(200, "", &format!("POST /api/v1/ack/batch {body}"))
            .await;
    }
    lanes
}

/// The `healthy` lanes must see no error. Returns what was acknowledged before the recovery.
async fn recover_by_ctl(
    site: &Site,
    http: &Http,
    load: &Load,
    healthy: &[usize],
    [first, second]: [u16; 2],
) -> Vec<u64> {
    let recover = format!("--master-key-file master.key cluster recover --lost {first}");
    ctl(
        site,
        http,
        &recover,
        1,
        &format!("node {second} does not respond"),
    );
    let recover = format!("{recover},{second}");
    ctl(
        site,
        http,
        &format!("{recover} --dry-run"),
        0,
        "3 of 5 groups lost their quorum",
    );
    ctl(site, http, &recover, 2, "What may be lost");
    let (errors, at_recovery) = (load.read(|writer| &writer.errors), load.acknowledged());
    ctl(site, http, &format!("{recover} --yes"), 0, "Recovered");
    let errors_after = load.read(|writer| &writer.errors);
    assert!(
        healthy.iter().all(|lane| errors[*lane] == errors_after[*lane]),
        "{errors:?} {errors_after:?}"
    );
    load.advance(LANES, 3).await;
    ctl(site, http, &recover, 0, "nothing to recover");
    at_recovery
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_four_nodes_are_lost_for_good_while_the_other_partitions_serve() {
    let cluster = "partitions = 4\nreplicas = 3\ngeneration_takeover_ms = 1000\n";
    let node = "master_key_file = 'master.key'\nhttp.api_keys = true\ntrust_local_keys = true\n";
    let site = &Site::new(&[1, 2, 3, 4], cluster, node);
    std::fs::write(site.path("master.key"), "07".repeat(32)).unwrap();
    let mut brokers: BTreeMap<_, _> = (1..=4).map(|node| (node, site.start(node))).collect();
    let now = WallTime(0).plus_seconds(UNIX_EPOCH.elapsed().unwrap().as_secs());
    let token = bootstrap_token(&MasterKey::new([7; 32]), now);

    // The catalog loses its quorum too.
    let voters = fully_replicated(&Http::new(&brokers[&1].url, &token)).await;
    let (http, [first, second]) = (
        Http::new(&brokers[&voters[0]].url, &token),
        [voters[1], voters[2]],
    );
    let key = http
        .until(201, "", r#"POST /v1/keys {"name":"load","roles":["admin"]}"#)
        .await;
    let load = Load::start(&Http::new(&http.url, key["token"].as_str().unwrap()));
    load.advance(LANES, 3).await;
    let before_loss = load.acknowledged();
    load.advance(LANES, cases(4, 10)).await;
    for node in [first, second] {
        brokers.remove(&node).unwrap().kill();
    }
    let path = "POST /admin/v1/cluster/recover";
    let dry_run = format!(r#"{path} {{"lostNodes":[{first},{second}],"dryRun":true}}"#);
    // A member that responds late makes it a conflict.
    http.retrying_after(409)
        .until(200, r#""healthyGroups":2"#, &dry_run)
        .await;
    http.expect(400, &format!(r#"{path} {{"lostNodes":[{first},{second}]}}"#))
        .await;
    let healthy = load.advance(1, cases(8, 30)).await;
    assert!(healthy.len() < LANES);

    let at_recovery = recover_by_ctl(site, &http, &load, &healthy, [first, second]).await;

    // One lost node comes back with its old data, and the other is replaced.
    let returned = site.start(first);
    let stops = "the data of this node is corrupt: it stops, and the next start moves it aside";
    let event = block_in_place(|| returned.wait_for_log(stops));
    assert!(
        event["reason"]
            .as_str()
            .unwrap()
            .contains("declared this node's data lost")
    );
    drop(returned);
    std::fs::remove_dir_all(site.path(&second.to_string())).unwrap();
    brokers.extend([first, second].map(|node| (node, site.start(node))));
    fully_replicated(&http).await;
    load.advance(LANES, 3).await;

    let acknowledged = load.stop().await;
    let delivered = consume(&Http::new(&brokers[&first].url, &token), &acknowledged).await;
    for (lane, numbers) in delivered.iter().enumerate() {
        assert!(numbers.is_sorted_by(|a, b| a < b), "lane {lane}: {numbers:?}");
        let may_be_lost =
            |number| !healthy.contains(&lane) && (before_loss[lane]..at_recovery[lane]).contains(&number);
        for number in 0..acknowledged[lane] {
            assert!(
                numbers.contains(&number) || may_be_lost(number),
                "lane {lane} lost {number}"
            );
        }
    }
}
