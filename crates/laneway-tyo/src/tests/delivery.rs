//! Attempts, crashes and shutdown.

use std::collections::BTreeSet;

use super::*;

fn dead_letters(server: &Server) -> Vec<Value> {
    let listing = server.manage(&json!({"command": "dlq_list"}));
    listing["entries"].as_array().unwrap().clone()
}

/// Connects once the previous socket's session has ended.
fn consumer(server: &Server, subscriptions: &[Value]) -> Socket {
    eventually(|| server.broker.all_clients().is_empty());
    let mut socket = server.connect();
    for subscription in subscriptions {
        socket.confirm("SUBSCRIBE", subscription);
    }
    socket
}

#[test]
fn message_that_crashes_its_consumer_is_dead_lettered_without_its_neighbours() {
    let server = Server::start(&json!({}));
    let subscriptions = [subscription("a", 3), subscription("b", 3)];
    let mut socket = consumer(&server, &subscriptions);
    for number in 0..10 {
        socket.confirm("PRODUCE", &message(if number < 7 { "a" } else { "b" }, number));
    }
    // Twice the consumer dies with all ten unacknowledged.
    for attempt in 1..=2 {
        for _ in 0..10 {
            assert_eq!(socket.take("CONSUME")["delivery_attempt"], attempt);
        }
        drop(socket);
        socket = consumer(&server, &subscriptions);
    }
    let (mut done, mut crashes) = (BTreeSet::new(), 0);
    while done.len() < 9 || crashes == 0 {
        let delivery = socket.take("CONSUME");
        assert_eq!(delivery["delivery_attempt"], 3);
        if delivery["message"] == 4 {
            // Anything sent along with it would come back with a fourth attempt.
            assert!(socket.stays_open(Duration::from_millis(500)));
            drop(socket);
            crashes += 1;
            socket = consumer(&server, &subscriptions);
        } else {
            socket.confirm("ACK", &delivery);
            done.insert(delivery["message"].as_u64());
        }
    }
    let dead = dead_letters(&server);
    assert_eq!((dead.len(), crashes), (1, 1));
    assert_eq!(dead[0]["message"]["message"], 4);
    assert_eq!(dead[0]["reason"], "consumer disconnected after 3 attempt(s)");
    // New messages are outstanding together again.
    for event in ["a", "a", "b"] {
        socket.confirm("PRODUCE", &message(event, "new"));
    }
    for _ in 0..3 {
        assert_eq!(socket.take("CONSUME")["message"], "new");
    }
}

#[test]
fn last_attempts_after_timeouts_are_sent_together() {
    let server = Server::start(&json!({}));
    let mut impatient = subscription("a", 2);
    impatient["ack_timeout"] = json!("50ms");
    impatient["retry"]["delay"] = json!(3);
    let mut socket = consumer(&server, &[impatient]);
    for number in 0..2 {
        socket.emit("PRODUCE", &message("a", number));
    }
    for _ in 0..2 {
        assert_eq!(socket.take("CONSUME")["delivery_attempt"], 1);
    }
    socket.confirm("SUBSCRIBE", &subscription("a", 2));
    for _ in 0..2 {
        assert_eq!(socket.take("CONSUME")["delivery_attempt"], 2);
    }
}

#[test]
fn shutdown_counts_no_attempt() {
    let mut server = Server::start(&json!({}));
    consumer(&server, &[subscription("a", 1)]).confirm("HELLO", &json!({}));
    server.connect().confirm("PRODUCE", &message("a", 0));
    for _ in 0..3 {
        let mut socket = consumer(&server, &[subscription("a", 1)]);
        assert_eq!(socket.take("CONSUME")["delivery_attempt"], 1);
        server.restart();
        socket.expect_close();
    }
    assert_eq!(dead_letters(&server), [] as [Value; 0]);
}
