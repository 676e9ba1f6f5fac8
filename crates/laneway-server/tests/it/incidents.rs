//! What an operator does when nodes hang or die: replacing them, probing the rest, and cancelling operations.

mod cancel;
mod relay;
mod schedules;

use std::fs;
use std::process::{Child, Stdio};

use laneway_rig::{Signal, free_port};
use serde_json::json;

use self::relay::Relay;
use crate::broker::{Broker, eventually, retry_write};
use crate::deployed::{assert_fails, run};
use crate::http::Http;
use crate::site::Site;

/// The files of three nodes with three partitions.
fn site(cluster_lines: &str, node_lines: &str) -> Site {
    let cluster = format!("partitions = 3\ngeneration_takeover_ms = 1000\n{cluster_lines}");
    Site::new(&[1, 2, 3], &cluster, node_lines)
}

impl Site {
    /// Starts node 3 on another data directory and peer port.
    fn start_machine(&self, name: &str, peer: &str) -> Broker {
        let data = self.path(name);
        let environment = [
            ("LANEWAY_DATA_DIR", data.to_str().unwrap()),
            ("LANEWAY_PEER_LISTEN", peer),
        ];
        Broker::serve(&self.path("3.toml"), &data, &environment)
    }

    /// Takes the address of node 3.
    fn relay(&self) -> Relay {
        let cluster = fs::read_to_string(self.path("cluster.toml")).unwrap();
        Relay::listen(cluster.rsplit('"').nth(1).unwrap())
    }
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port().unwrap())
}

fn ctl(broker: &Broker, line: &str) -> Result<String, String> {
    run(&mut http(broker).ctl(line))
}

fn spawn(broker: &Broker, line: &str) -> Child {
    http(broker)
        .ctl(line)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn http(broker: &Broker) -> Http {
    Http::new(&broker.url, "")
}

fn signal(broker: &Broker, signal: Signal) {
    rustix::process::kill_process(broker.pid(), signal).unwrap();
}

async fn ready(brokers: &[&Broker]) {
    for broker in brokers {
        http(broker).until(200, "", "GET /readyz").await;
    }
}

/// Pushes to twelve lanes, so that nodes forward some of it.
async fn push(broker: &Broker, text: &str) {
    for lane in 0..12 {
        let body = json!({"items": [{"queue": "q", "partition": lane.to_string(), "transactionId": text, "payload": text}]});
        http(broker)
            .until(201, "\"offset\"", &format!("POST /api/v1/push {body}"))
            .await;
    }
}

/// Waits until the process of `broker` votes in all four groups, as `witness` sees it.
async fn votes_everywhere(broker: &Broker, witness: &Broker) {
    let generation = http(broker).expect(200, "GET /admin/v1/cluster").await["nodes"][2]["generation"].take();
    let row = format!("{}  ", generation.as_str().unwrap());
    eventually(|| {
        let status = ctl(witness, "cluster status").ok()?;
        status
            .lines()
            .any(|line| line.contains(&row) && line.ends_with("4 of 4"))
            .then_some(())
    });
}

#[tokio::test]
async fn hung_node_is_replaced_and_stays_out_when_it_wakes() {
    let site = site("", "");
    let [one, two, old] = [1, 2, 3].map(|node| site.start(node));
    ready(&[&one, &two, &old]).await;
    push(&old, "before").await;

    signal(&old, Signal::STOP);
    let address = free_address();
    let new = site.start_machine("new", &address);
    let replace = format!("cluster replace-node 3 --peer {address} --no-wait");
    retry_write(&[], || ctl(&one, &replace));
    ready(&[&new]).await;
    votes_everywhere(&new, &one).await;
    push(&new, "replaced").await;

    signal(&old, Signal::CONT);
    http(&old)
        .until(503, "another process serves as node 3", "GET /readyz/node")
        .await;

    // The old process gets in while the new one is down. Node 1 also restarts, with the old address in its
    // file.
    new.kill();
    one.kill();
    let one = site.start(1);
    eventually(|| {
        let status = http(&old).ctl("cluster status --json").output().unwrap().stdout;
        let seen: serde_json::Value = serde_json::from_slice(&status).ok()?;
        (seen["nodes"][1]["connected"] == true).then_some(())
    });
    let new = site.start_machine("new", &address);
    ready(&[&one, &two, &new]).await;
    push(&new, "woken").await;
    two.kill();
    push(&new, "needed").await;
    let messages = eventually(|| ctl(&new, "tail q --no-follow").ok());
    assert_eq!(messages.lines().count(), 4 * 12, "{messages}");
}

#[tokio::test]
async fn address_of_a_hung_node_may_lead_to_its_replacement() {
    let site = site("", "");
    let (relay, first, second) = (site.relay(), free_address(), free_address());
    relay.lead_to(&first);
    let (one, two, old) = (site.start(1), site.start(2), site.start_machine("old", &first));
    ready(&[&one, &two, &old]).await;

    signal(&old, Signal::STOP);
    relay.lead_to(&second);
    let new = site.start_machine("new", &second);
    ready(&[&new]).await;
    votes_everywhere(&new, &one).await;
    push(&new, "replaced").await;
}

#[tokio::test]
async fn node_that_its_peers_cannot_reach_neither_leads_nor_passes_its_probe_after_a_restart() {
    let site = site("", "");
    let (relay, address) = (site.relay(), free_address());
    relay.lead_to(&address);
    let (one, two, three) = (site.start(1), site.start(2), site.start_machine("3", &address));
    ready(&[&one, &two, &three]).await;
    retry_write(&["node 3 is not connected"], || {
        ctl(&one, "cluster transfer-leader --to 3")
    });

    relay.cut();
    push(&one, "cut off").await;

    three.kill();
    let three = site.start_machine("3", &address);
    // It hears of no leader, and its voters are running, so no wait excuses it.
    while http(&three).expect(200, "GET /admin/v1/status").await["uptime_seconds"].as_f64() < Some(12.0) {
        http(&three).expect(503, "GET /readyz/node").await;
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    assert_fails(ctl(&three, "ready --node"), "is waiting for its leader");
    relay.lead_to(&address);
    http(&three).until(200, "", "GET /readyz/node").await;
}

#[tokio::test]
async fn survivors_pass_their_own_probe_while_other_partitions_are_down() {
    let site = site("replicas = 1", "");
    let [one, two, three] = [1, 2, 3].map(|node| site.start(node));
    spread(&one).await;

    three.kill();
    http(&one).until(503, "partition", "GET /readyz").await;
    http(&one).until(200, "", "GET /readyz/node").await;
    // Now the catalog has no quorum either, and the last node restarts.
    two.kill();
    one.kill();
    let one = site.start(1);
    http(&one).until(200, "", "GET /readyz/node").await;
    assert_eq!(ctl(&one, "ready --node").unwrap(), "ready\n");
    assert_fails(ctl(&one, "ready"), "has no leader");
}

/// Waits until each of the three nodes holds one partition.
async fn spread(broker: &Broker) {
    eventually(|| {
        let placement: serde_json::Value =
            serde_json::from_str(&ctl(broker, "cluster placement --json").ok()?).ok()?;
        let mut nodes = placement["nodes"].as_array()?.iter();
        (placement["settled"] == true && nodes.len() == 3 && nodes.all(|node| node["replicas"] == 1))
            .then_some(())
    });
    ready(&[broker]).await;
}
