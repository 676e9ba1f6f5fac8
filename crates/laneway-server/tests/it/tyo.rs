//! The tyo-mq port through signals, node removal and a lost quorum.

#[allow(dead_code, reason = "the adapter's own tests use the rest")]
#[path = "../../../laneway-tyo/src/tests/socket.rs"]
pub(crate) mod socket;

use std::time::Duration;

use serde_json::{Value, json};

use crate::broker::{Broker, eventually, temp_dir};
use crate::deployed::Deployed;
use socket::{Socket, http};

const SETTINGS: &str = concat!(
    "tyo.listen = '127.0.0.1:0'\ntyo.connections_max = 100\ntyo.settings_file = '",
    env!("CARGO_MANIFEST_DIR"),
    "/../../chaos-tests/clients/tyo/settings.json'\n"
);

pub(crate) fn address(node: &Broker) -> String {
    let opened = node.wait_for_log("tyo-mq port opened");
    opened["address"].as_str().unwrap().to_owned()
}

fn health(address: &str) -> String {
    http(address, "GET /health", "")[9..12].to_owned()
}

pub(crate) fn connect(node: &Broker) -> Socket {
    let address = address(node);
    eventually(|| (health(&address) == "200").then(|| Socket::try_connect(&address).ok())?)
}

pub(crate) fn subscription() -> Value {
    json!({"consumer": "c", "producer": "p", "event": "e", "ack": true, "ack_timeout": 600})
}

pub(crate) fn message(number: u64) -> Value {
    json!({"from": "p", "event": "e", "message": number})
}

#[test]
fn sigterm_closes_sockets_and_stores_what_they_sent() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let table = format!(
        "[tyo]\n{}",
        SETTINGS.replace("\ntyo.", "\n").trim_start_matches("tyo.")
    );
    let node = Broker::start_on(&data, &[], &table);
    let (mut consumer, mut producer) = (connect(&node), connect(&node));
    consumer.confirm("SUBSCRIBE", &subscription());
    producer.confirm("PRODUCE", &message(0));
    consumer.take("CONSUME");
    let producing = std::thread::spawn(move || {
        // Counts the messages that were sent into a connection that still looked open afterwards.
        (1..)
            .take_while(|number| {
                producer.emit("PRODUCE", &message(*number));
                producer.stays_open(Duration::from_millis(1))
            })
            .count() as u64
    });
    consumer.take("CONSUME");
    node.stop();
    consumer.expect_close();
    let sent = producing.join().unwrap();

    let node = Broker::start_on(&data, &[], &table);
    let mut consumer = connect(&node);
    consumer.confirm("SUBSCRIBE", &subscription());
    for number in 0..=sent {
        let delivery = consumer.take("CONSUME");
        assert_eq!([&delivery["message"], &delivery["delivery_attempt"]], [number, 1]);
    }
}

#[test]
fn revocation_removal_and_lost_quorum_close_sockets() {
    let mut cluster = Deployed::init(3);
    for node in 1..=3 {
        cluster.start(node, SETTINGS, "tyo = 'off'");
    }
    cluster.wait_ready("https");

    let mut sockets: Vec<_> = cluster.nodes.values().map(connect).collect();
    for socket in &mut sockets {
        socket.confirm("AUTHENTICATION", &json!({"token": "acme-producer"}));
    }
    let revoke = json!({"command": "revoke_token", "token": "acme-producer"});
    connect(&cluster.nodes[&1]).confirm(
        "AUTH_MANAGEMENT_COMMAND",
        &laneway_tyo::sign_command("test-admin", &revoke),
    );
    for socket in &mut sockets {
        assert_eq!(socket.take("AUTH_FAIL")["code"], 401);
        socket.expect_close();
    }

    let expect_outage = |node: &Broker, socket: &mut Socket| {
        socket.expect_close();
        assert_eq!(health(&address(node)), "503");
        let refusal = Socket::try_connect(&address(node)).err().unwrap();
        assert!(refusal.contains("503"), "{refusal}");
        node.wait_for_log("the tyo-mq port closes its sockets and rejects new ones");
    };
    let mut socket = connect(&cluster.nodes[&3]);
    cluster.ctl(1, "cluster remove-node 3").unwrap();
    expect_outage(&cluster.nodes[&3], &mut socket);

    connect(&cluster.nodes[&1]).confirm("SUBSCRIBE", &subscription());
    let mut producer = connect(&cluster.nodes[&1]);
    producer.confirm("PRODUCE", &message(0));
    cluster.nodes.remove(&2);
    producer.emit("PRODUCE", &message(1));
    expect_outage(&cluster.nodes[&1], &mut producer);

    cluster.start(2, SETTINGS, "tyo = 'off'");
    let mut consumer = connect(&cluster.nodes[&1]);
    consumer.confirm("SUBSCRIBE", &subscription());
    for number in 0..2 {
        assert_eq!(consumer.take("CONSUME")["message"], number);
    }
}
