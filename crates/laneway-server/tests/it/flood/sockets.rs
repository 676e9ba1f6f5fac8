//! Floods of sockets on both ports, and of tyo-mq's events.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::Range;

use serde_json::{Value, json};

use super::node::{MIB, Node, Response, TOTAL_BYTES, connect, status};
use super::table::{Declaration, Table};
use crate::broker::eventually;
use crate::tyo::socket::{Socket, http};

/// More than fit, if each has a request or a large head.
const SOCKETS: usize = 500;

/// With the sockets that wait for probes.
const CONNECTIONS_BYTES_MAX: u64 = TOTAL_BYTES / 2;

fn start(table: &Table) -> Node {
    // Several tests open hundreds of sockets at once. macOS reports no maximum, but rejects more than this.
    let mut files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    files.current = files.maximum.or(Some(10_240));
    rustix::process::setrlimit(rustix::process::Resource::Nofile, files).unwrap();
    Node::with_fixtures(table, "setup")
}

fn events<'a>(table: &'a Table, kind: &'a str) -> impl Iterator<Item = &'a Declaration> {
    table.charging(kind).filter(|event| !event.is_http())
}

fn call(node: &Node, socket: &mut Socket, event: &Declaration) -> Value {
    let payload = serde_json::from_str(&node.expand(&event.body)).unwrap();
    socket.call(event.name.trim_start_matches("tyo "), &payload)
}

fn is_refusal(response: &Value) -> bool {
    response["code"] == 429 && response.to_string().contains("memory_bytes_max")
}

#[test]
fn unfinished_heads_are_bounded_on_both_ports() {
    let node = start(&Table::read());
    let tyo = crate::tyo::address(&node.broker());
    for (address, bytes) in [
        (node.address(), 400_000),
        (node.address(), 30_000),
        (&*tyo, 60_000),
    ] {
        let (head, leased) = (
            format!("GET / HTTP/1.1\r\nx: {}", "x".repeat(bytes)),
            node.prepare_essentials(),
        );
        let open = |_| {
            let mut socket = connect(address);
            // The node closes those for which it has no memory.
            drop(socket.write_all(head.as_bytes()));
            socket
        };
        let sockets: Vec<TcpStream> = (0..SOCKETS).map(open).collect();
        node.wait_for_use(address, "connections", |bytes| {
            (TOTAL_BYTES / 8..CONNECTIONS_BYTES_MAX).contains(&bytes)
        });
        node.check_essentials(&leased);
        eventually(|| http(&tyo, "GET /health", "").contains(" 200 ").then_some(()));
        drop(sockets);
        node.wait_for_use(address, "connections", |bytes| bytes < MIB as u64);
    }
    node.check_peak();
}

/// In proportion, these are 5,000 connections to a process of 512 MiB, whose account has three fifths of
/// that.
#[test]
fn idle_connections_are_charged_less_than_busy_ones() {
    let node = start(&Table::read());
    let head = format!("GET /v1/me HTTP/1.1\r\nhost: {}\r\n\r\n", node.address());
    let serve = |mut socket: TcpStream| {
        socket.write_all(head.as_bytes()).unwrap();
        assert_eq!(status(&socket), 200);
        let mut response = Vec::new();
        while !response.ends_with(b"}") {
            let mut buffer = [0; 4096];
            let bytes = socket.read(&mut buffer).unwrap();
            assert!(bytes > 0, "the node closed the connection");
            response.extend_from_slice(&buffer[..bytes]);
        }
        socket
    };
    let count = 5_000 * TOTAL_BYTES / ((512 << 20) / 5 * 3);
    let idle: Vec<_> = (0..count).map(|_| serve(node.connect())).collect();
    let used_again: Vec<_> = idle.into_iter().map(serve).collect();
    assert!(node.used("connections") >= count * (19 << 10));
    drop(used_again);
}

#[test]
fn parked_long_polls_are_refused() {
    let table = Table::read();
    let node = start(&table);
    for route in table.charging("connections").filter(|route| route.is_http()) {
        let (leased, mut parked) = (node.prepare_essentials(), Vec::new());
        let refusal = loop {
            parked.extend((0..16).map(|_| node.send(&node.sample(route))));
            assert!(parked.len() < 2 * SOCKETS, "{route} is never refused");
            let probe = node.send(&node.text("GET /v1/queues/acks", "", ""));
            if status(&probe) != 200 {
                break Response::read(probe);
            }
        };
        assert!(refusal.is_refusal_of(route), "{route}: {refusal}");
        node.wait_for_use(route, "connections", |bytes| bytes > TOTAL_BYTES / 4);
        node.check_essentials(&leased);
        drop(parked);
        node.wait_for_use(route, "connections", |bytes| bytes < MIB as u64);
    }
    node.check_peak();
}

#[test]
fn waiting_readers_are_refused_before_other_requests() {
    let table = Table::read();
    let node = start(&table);
    for route in table.charging("readers") {
        let parked = node.send(&node.sample(route));
        node.wait_for_use(route, "readers", |bytes| bytes >= 32 << 10);
        drop(parked);
        node.wait_for_use(route, "readers", |bytes| bytes == 0);
    }
    let route = table
        .charging("readers")
        .find(|route| route.name.ends_with("/events"));
    let (route, mut followers) = (route.unwrap(), Vec::new());
    let refusal = loop {
        let follower = node.send(&node.sample(route));
        if status(&follower) != 200 {
            break Response::read(follower);
        }
        followers.push(follower);
        assert!(followers.len() < 2 * SOCKETS, "{route} is never refused");
    };
    assert!(
        refusal.is_refusal_of(route) && refusal.body.contains("followers"),
        "{refusal}"
    );
    node.check_essentials(&node.prepare_essentials());
    node.check_peak();
}

#[test]
fn names_and_subscriptions_of_tyo_sockets_are_refused() {
    let table = Table::read();
    let node = start(&table);
    for event in events(&table, "connections") {
        let (leased, mut socket) = (node.prepare_essentials(), node.connect_tyo());
        // These leave room for a few hundred, which is below the limit of one socket.
        let idle: Vec<_> = (0..384).map(|_| node.connect()).collect();
        node.wait_for_use(event, "connections", |bytes| bytes > 384 * (20 << 10));
        let is_refused = (0..900).any(|_| is_refusal(&call(&node, &mut socket, event)));
        assert!(is_refused, "{event} is never refused");
        node.wait_for_use(event, "connections", |bytes| bytes > TOTAL_BYTES / 4 - (64 << 10));
        node.check_essentials(&leased);
        drop((idle, socket));
        node.wait_for_use(event, "connections", |bytes| bytes < MIB as u64);
    }
    node.check_peak();
}

#[test]
fn unfinished_tyo_frames_wait_for_memory() {
    check_unfinished_frames(MIB, TOTAL_BYTES / 2..TOTAL_BYTES);
}

#[test]
fn large_tyo_frames_leave_half_of_the_memory_free() {
    check_unfinished_frames(2 * MIB, TOTAL_BYTES / 4..TOTAL_BYTES / 2);
}

/// The node charges a frame before it knows the event.
fn check_unfinished_frames(bytes: usize, expected: Range<u64>) {
    let node = start(&Table::read());
    let leased = node.prepare_essentials();
    let sockets: Vec<_> = (0..64).map(|_| node.connect_tyo()).collect();
    let header = [&[0x81, 0xff][..], &(bytes as u64).to_be_bytes(), &[0; 4]].concat();
    for socket in &sockets {
        socket.write_raw([&header[..], &vec![b'x'; bytes - 1]].concat());
    }
    node.wait_for_use("frames", "requests", |used| expected.contains(&used));
    node.check_essentials(&leased);
    node.check_peak();
}

#[test]
fn messages_that_tyo_consumers_do_not_acknowledge_are_bounded() {
    let table = Table::read();
    for event in events(&table, "deliveries") {
        let node = start(&table);
        let leased = node.prepare_essentials();
        let (mut consumer, mut producer) = (node.connect_tyo(), node.connect_tyo());
        for _ in 0..8 {
            assert_eq!(call(&node, &mut consumer, event)["ok"], true);
        }
        // Eight copies of these are more than the total.
        let message = json!({"from": "p", "event": "e", "message": "x".repeat(60_000)});
        for _ in 0..100 {
            producer.confirm("PRODUCE", &message);
        }
        node.wait_for_use(event, "deliveries", |bytes| bytes > TOTAL_BYTES / 4 * 3);
        let used = node.used("deliveries");
        assert!(used < TOTAL_BYTES / 4 * 5, "{used}");
        let refusal = node.call("POST /api/v1/push", &" ".repeat(4 * MIB));
        assert!(refusal.is_refusal_of(event), "{refusal}");
        let delivered = consumer.take("CONSUME");
        consumer.confirm("ACK", &json!({"msgId": delivered["msgId"]}));
        node.check_essentials(&leased);
        node.check_peak();
    }
}

/// The stored half of the node's memory must be full.
pub(super) fn check_stored_events_are_refused(node: &Node, table: &Table, socket: &mut Socket) {
    for event in super::STORED_KINDS.iter().flat_map(|kind| events(table, kind)) {
        let mut response = Value::Null;
        let refused = laneway_rig::wait_for(crate::broker::WAIT_MAX, || {
            response = call(node, socket, event);
            is_refusal(&response).then_some(())
        });
        assert!(refused.is_some(), "{event}: {response}");
    }
}
