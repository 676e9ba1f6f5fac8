//! The faults of `laneway dev` on several nodes, and for tyo-mq. The Python package's tests cover the rest.

use laneway_rig::DevCluster;
use serde_json::json;

use crate::broker::{eventually, laneway, temp_dir};
use crate::http::{Http, ctl};
use crate::tyo::socket::Socket;
use crate::tyo::{message, subscription};

#[tokio::test]
async fn killed_node_returns_with_the_faults_and_the_moved_clock() {
    let dir = temp_dir();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    let mut cluster = DevCluster::start(laneway().args(["dev", "--seed", "7"]), 3, &data, &log).unwrap();
    cluster.wait_until_ready().unwrap();
    let first = Http::new(&cluster.nodes[&1].url, "");
    for name in ["unused", "used"] {
        let queue = json!({"name": name, "expiresAfter": "1h"});
        first.until(201, "", &format!("POST /v1/queues {queue}")).await;
    }
    ctl(&first, "dev advance 40m", 0, "ahead");
    let second = Http::new(&cluster.nodes[&2].url, "");
    second.until(200, "", "POST /v1/queues/used/receive {}").await;
    ctl(&first, "dev advance 40m", 0, "ahead");
    first.expect(404, "GET /v1/queues/unused").await;
    first.until(200, "", "GET /v1/queues/used").await;
    ctl(&first, "dev advance 43120m", 0, "the clock is 30d ahead");
    first.expect(404, "GET /v1/queues/used").await;
    ctl(&first, "dev faults kill=1", 0, "--faults kill=1 --seed 7");
    // The node may be killed before it responds.
    first.ctl("kv get space key").output().unwrap();
    let killed = eventually(|| cluster.parent.output.skip_to("fault kill: node "));
    let node: u64 = killed.split(' ').nth(3).unwrap().parse().unwrap();
    cluster.wait_for_start(node).unwrap();
    cluster.wait_until_ready().unwrap();
    let restarted = Http::new(&cluster.nodes[&node].url, "");
    ctl(&restarted, "dev faults", 0, &format!("node {node} was killed"));
    let page = restarted.page("/console/views/cluster").await;
    assert!(
        page.contains("clock is 30d ahead") && page.contains("kill=1"),
        "{page}"
    );
}

#[test]
fn tyo_clients_get_faults() {
    let dir = temp_dir();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    let mut dev = laneway();
    dev.args([
        "dev",
        "--log-format",
        "json",
        "--tyo-listen",
        "127.0.0.1:0",
        "--faults",
        "repeat=1",
    ]);
    let mut cluster = DevCluster::start(&mut dev, 1, &data, &log).unwrap();
    cluster.wait_until_ready().unwrap();
    let http = Http::new(&cluster.nodes[&1].url, "");
    let opened = eventually(|| cluster.parent.log.logged("tyo-mq port opened").pop());
    let connect = || eventually(|| Socket::try_connect(opened["address"].as_str().unwrap()).ok());
    let (mut consumer, mut producer) = (connect(), connect());
    consumer.confirm("SUBSCRIBE", &subscription());
    producer.confirm("PRODUCE", &message(1));
    for is_accepted in [false, true] {
        let delivery = consumer.take("CONSUME");
        assert_eq!(
            (&delivery["message"], &delivery["delivery_attempt"]),
            (&json!(1), &json!(1))
        );
        assert_eq!(consumer.call("ACK", &delivery)["ok"], is_accepted);
    }
    ctl(&http, "dev faults overload=1", 0, "overload=1");
    assert_eq!(producer.call("PRODUCE", &message(2))["ok"], false);
    ctl(&http, "dev faults lost-response=1", 0, "lost-response=1");
    producer.emit("PRODUCE", &message(3));
    assert_eq!(producer.next("callback"), None);
    assert_eq!(consumer.take("CONSUME")["message"], 3);
}
