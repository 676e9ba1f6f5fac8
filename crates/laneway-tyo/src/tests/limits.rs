//! Memory and work.

use std::future::poll_fn;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use laneway_node::memory::{MemoryAccount, MemoryKind};
use laneway_node::messages::{ErrorCode, ReceiveRequest};

use laneway_node::test_util::{advance, until};

use super::socket::http;
use super::*;
use crate::broker::lock;
use crate::budget::{Budget, Shares};
use crate::store::queue_of;

const TEXT: u8 = 0x81;

fn start_with_token() -> Server {
    Server::start(&json!({"enabled": true, "tokens": [{"token": "t", "realm": "r", "role": "both"}]}))
}

/// A masked frame that declares `length` bytes, of which `sent` follow.
fn frame(first_byte: u8, length: u64, sent: usize) -> Vec<u8> {
    [
        &[first_byte, 0xff][..],
        &length.to_be_bytes(),
        &[0; 4],
        &vec![b'x'; sent],
    ]
    .concat()
}

fn refusals(server: &Server) -> u64 {
    server.broker.metrics.oversized_frames.load(Relaxed)
}

#[test]
fn stranger_is_closed_at_the_header_of_a_large_frame() {
    let server = start_with_token();
    // Small fragments of one message, with a ping after each.
    let fragment = |first_byte| [frame(first_byte, 30_000, 30_000), vec![0x89, 0x80, 0, 0, 0, 0]].concat();
    let fragments = [fragment(0x01), fragment(0), fragment(0), fragment(0)].concat();
    for (mut socket, bytes) in [
        (server.connect(), frame(TEXT, 40 << 20, 0)),
        (
            server.login(&json!({"realm": "made-up", "role": "consumer"})),
            frame(TEXT, 40 << 20, 0),
        ),
        (server.connect(), fragments),
    ] {
        let before = refusals(&server);
        socket.write_raw(bytes);
        eventually(|| refusals(&server) > before);
        socket.expect_close();
    }

    // A frame that comes in one write with the upgrade request.
    let (before, mut stream) = (refusals(&server), TcpStream::connect(&server.address).unwrap());
    let head = "GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nupgrade: websocket\r\nconnection: upgrade\r\nsec-websocket-key: a\r\n\r\n";
    stream
        .write_all(&[head.as_bytes(), &frame(TEXT, 40 << 20, 100)].concat())
        .unwrap();
    drop(stream.read_to_end(&mut Vec::new()));
    assert!(refusals(&server) > before);
    assert_eq!(server.broker.budget.used(), 0);
}

#[test]
fn polling_takes_large_bodies_only_after_admission() {
    let server = start_with_token();
    let open = || {
        let path = "/socket.io/?EIO=4&transport=polling";
        let response = http(&server.address, &format!("GET {path}"), "");
        let handshake: Value = serde_json::from_str(response.split_once("\r\n\r\n0").unwrap().1).unwrap();
        format!("{path}&sid={}", handshake["sid"].as_str().unwrap())
    };
    let post = |path: &str, body: &str| http(&server.address, &format!("POST {path}"), body).ends_with("ok");
    let await_packet =
        |path: &str, text| eventually(|| http(&server.address, &format!("GET {path}"), "").contains(text));
    let large = format!("420{}", json!(["PRODUCE", message("a", "x".repeat(1 << 20))]));
    let (stranger, member) = (open(), open());
    for path in [&stranger, &member] {
        assert!(post(path, "40"));
        await_packet(path, "40{");
    }
    assert!(!post(&stranger, &large));
    assert!(refusals(&server) > 0);
    assert!(post(&member, r#"42["AUTHENTICATION",{"token":"t"}]"#));
    await_packet(&member, "AUTH_OK");
    assert!(post(&member, &large));
    await_packet(&member, r#"430[{"ok":true}]"#);
    eventually(|| server.broker.budget.used() == 0);
}

#[test]
fn large_frames_share_one_budget() {
    let server = start_with_token();
    let (budget, login) = (&server.broker.budget, || server.login(&json!({"token": "t"})));
    let (unfinished, mut waiting) = ([login(), login(), login()], login());
    for socket in &unfinished {
        socket.write_raw(frame(TEXT, 40 << 20, 100_000));
    }
    eventually(|| budget.used() == 40 << 20);
    // Small events pass, and so does a message that fits beside the first frame.
    waiting.confirm("PRODUCE", &message("a", "x".repeat(1 << 20)));
    eventually(|| budget.used() == 40 << 20);
    drop(unfinished);
    eventually(|| budget.used() == 0);

    let full = budget.charge(BUFFERS_BYTES_MIN);
    waiting.confirm("SUBSCRIBE", &subscription("a", 3));
    waiting.emit("PRODUCE", &message("a", "x".repeat(100_000)));
    let mut small = login();
    small.confirm("PRODUCE", &message("a", "small"));
    assert_eq!(waiting.take("CONSUME")["message"], "small");
    drop(full);
    assert_eq!(waiting.take("CONSUME")["message"], "x".repeat(100_000));
}

/// Has each socket start a frame of 16 MiB, and returns how many of the frames got memory.
fn stall(server: &Server, sockets: &[Socket]) -> usize {
    for socket in sockets {
        socket.write_raw(frame(TEXT, 16 << 20, 70_000));
    }
    let mut charged = 0;
    eventually(|| {
        let clients = server.broker.all_clients();
        let paused = clients
            .iter()
            .filter(|client| lock(&client.flow.paused_at).is_some());
        charged = server.broker.budget.used() / (16 << 20);
        charged + paused.count() == sockets.len()
    });
    charged
}

#[test]
fn stalled_frames_leave_room_for_other_realms() {
    let open = json!({"required": false});
    let tokens = ["a", "b"].map(|name| json!({"token": name, "realm": name, "role": "both"}));
    let auth = json!({"enabled": true, "realms": {"default": open, "x": open, "y": open}, "tokens": tokens});
    let crowds: [fn(&Server, usize) -> Socket; 3] = [
        |server, _| server.connect(),
        |server, number| {
            let realm = ["x", "y"][number % 2];
            server.login(&json!({"realm": realm, "role": "producer"}))
        },
        |server, _| server.login(&json!({"token": "a"})),
    ];
    for connect in crowds {
        let server = Server::start(&auth);
        let crowd: Vec<_> = (0..6).map(|number| connect(&server, number)).collect();
        assert_eq!(stall(&server, &crowd), 3);
        let (mut producer, data) = (server.login(&json!({"token": "b"})), "x".repeat(200_000));
        producer.confirm("PRODUCE", &message("a", data.as_str()));
        let chunk = json!({"transferId": "t", "index": 0, "total": 10, "data": data});
        producer.confirm("PRODUCE_CHUNK", &chunk);
    }
}

#[test]
fn without_authentication_one_realm_has_the_whole_budget() {
    let server = Server::start(&json!({}));
    let crowd: Vec<_> = (0..6).map(|_| server.login(&json!({}))).collect();
    assert_eq!(stall(&server, &crowd), 4);
}

#[test]
fn overfull_shares_take_only_their_part_of_the_budget() {
    let node = Budget::new(300 << 20, &MemoryAccount::new(1 << 40));
    let shares = Shares::new(&node);
    let overfill = |realm, has_token| shares.get(realm, has_token).charge(400 << 20);
    let first = overfill("x", false);
    assert_eq!(node.used(), 100 << 20);
    assert!(!shares.get("x", false).charge(0).try_resize_for_frame(1));
    assert!(shares.get("y", false).charge(0).try_resize_for_frame(50 << 20));
    let second = overfill("y", false);
    assert_eq!(node.used(), 150 << 20);
    let third = overfill("x", true);
    assert_eq!(node.used(), 250 << 20);
    drop((first, second, third));
    assert_eq!(node.used(), 0);
}

#[test]
fn frames_count_in_the_memory_account_and_wait_when_it_is_full() {
    let memory = MemoryAccount::new(3_000);
    let share = Shares::new(&Budget::new(0, &memory)).get("x", true);
    let mut frame = share.charge(0);
    assert!(frame.try_resize_for_frame(1_000));
    assert_eq!(memory.used_bytes(MemoryKind::Requests), 3_000);
    assert!(!share.charge(0).try_resize_for_frame(1));
    assert!(!share.allows_read_ahead());
    drop((share.charge(100), frame));
    assert_eq!(memory.used_bytes(MemoryKind::Requests), 0);
}

#[test]
fn large_frames_leave_half_of_the_memory_unless_one_is_alone() {
    let budget = Budget::new(0, &MemoryAccount::new(120 << 20));
    assert!(budget.admit_frame(30 << 20).is_some());
    let _first = budget.charge(15 << 20);
    assert!(budget.admit_frame(5 << 20).is_some());
    assert!(budget.admit_frame(6 << 20).is_none());
    let _second = budget.charge(15 << 20);
    assert!(budget.admit_frame(1 << 20).is_some());
}

#[test]
fn characters_survive_the_fragments_of_a_large_frame() {
    let server = Server::start(&json!({}));
    let mut socket = server.login(&json!({}));
    socket.confirm("SUBSCRIBE", &subscription("a", 3));
    let text = "€".repeat(80_000);
    socket.confirm("PRODUCE", &message("a", text.clone()));
    assert_eq!(socket.take("CONSUME")["message"], text);
}

#[test]
fn payload_with_too_many_fields_is_refused() {
    let parse = |count: usize| {
        let fields = Value::from_iter((0..count).map(|key| (key.to_string(), 0)));
        crate::fields::Fields::parse(&fields.to_string())
    };
    assert_eq!(parse(65_536).unwrap().0.len(), 65_536);
    assert_eq!(parse(70_000).unwrap_err().code, 413);
}

#[test]
fn ping_timeout_during_a_pause_is_counted() {
    let mut server = start_with_token();
    // Only a runtime with one thread can pause its clock, so the adapter moves to one.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let _node_runtime = std::mem::replace(&mut server.runtime, runtime.unwrap());
    server.restart();
    let [paused, silent] = std::thread::scope(|scope| {
        let logins = scope.spawn(|| [(); 2].map(|()| server.login(&json!({"token": "t"}))));
        server.runtime.block_on(until(async || logins.is_finished()));
        logins.join().unwrap()
    });
    // This one's pongs vanish in its own unfinished frame, which is no fault of the node.
    silent.write_raw(frame(TEXT, 60_000, 0));
    let _full = server.broker.budget.charge(BUFFERS_BYTES_MIN);
    paused.write_raw(frame(TEXT, 200_000, 70_000));
    server.runtime.block_on(async {
        let clients = || server.broker.all_clients();
        until(async || clients().iter().any(|it| lock(&it.flow.paused_at).is_some())).await;
        // Skips the ping's interval and timeout.
        tokio::time::pause();
        advance(15_000).await;
        tokio::time::resume();
        until(async || clients().is_empty()).await;
    });
    let metrics = server.runtime.block_on(server.broker.render_metrics());
    assert!(
        metrics.contains("tyo_mq_paused_disconnects_total{realm=\"r\"} 1\n"),
        "{metrics}"
    );
}

#[test]
fn chunks_are_charged_until_their_socket_ends() {
    let server = start_with_token();
    let mut socket = server.connect();
    // A large event may follow the authentication without waiting for it.
    socket.emit("AUTHENTICATION", &json!({"token": "t"}));
    let chunk = json!({"transferId": "t", "index": 0, "total": 10, "data": "x".repeat(200_000)});
    socket.confirm("PRODUCE_CHUNK", &chunk);
    eventually(|| server.broker.budget.used() == 2_000_000);
    drop(socket);
    eventually(|| server.broker.budget.used() == 0);
}

#[test]
fn durable_subscription_costs_the_same_whatever_exists() {
    let mut server = Server::start(&json!({}));
    let mut socket = server.connect();
    socket.confirm("SUBSCRIBE", &subscription("first", 3));

    // A long poll like that of each online subscription, which counts its wake-ups.
    let (polls, store) = (Arc::new(AtomicUsize::new(0)), &server.broker.store);
    let queue = queue_of(store.ids().next().unwrap());
    let (messages, counted, polled) = (store.messages.clone(), Arc::clone(&polls), queue.clone());
    let long_poll = server.runtime.spawn(async move {
        let request = ReceiveRequest {
            wait_seconds: Some(20),
            ..ReceiveRequest::default()
        };
        loop {
            let mut receive = Box::pin(messages.receive(&polled, request.clone(), None));
            let counting = poll_fn(|cx| {
                counted.fetch_add(1, Relaxed);
                receive.as_mut().poll(cx)
            });
            if let Err(error) = counting.await {
                return error.code;
            }
        }
    });
    for number in 0..200 {
        let before = store.reads.load(Relaxed);
        socket.confirm("SUBSCRIBE", &subscription(&format!("e{number}"), 3));
        assert_eq!(store.reads.load(Relaxed) - before, 1);
    }
    assert!(polls.load(Relaxed) < 50, "{polls:?}");
    server
        .runtime
        .block_on(store.messages.delete_queue(&queue, true))
        .unwrap();
    assert_eq!(
        server.runtime.block_on(long_poll).unwrap(),
        ErrorCode::QueueNotFound
    );

    socket.confirm("UNSUBSCRIBE", &json!("p-e7"));
    assert_eq!(server.broker.directory().stored_ids().count(), 200);
    // A revision that the node did not see being written must not pass for no change.
    assert_eq!(store.changes(0, store.revision() + 1), None);
    server.restart();
    assert_eq!(
        server.broker.directory().realm("default").routes_of("c").count(),
        200
    );
}
