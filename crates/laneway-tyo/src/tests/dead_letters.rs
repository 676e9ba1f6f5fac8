//! Editing, replaying and discarding a realm's dead letters.

use laneway_node::access::{AuditFilter, Principal};
use laneway_node::controls::{Action, Filter, NewTask};
use laneway_node::dead_letters::TaskOptions;
use laneway_node::inspect::Scope;

use super::*;

/// Lets each message time out, and returns the consumer that would receive its replay.
fn with_dead_letters(server: &Server, messages: &[Value]) -> Socket {
    crate::register_realms(&server.broker.node);
    let mut hasty = subscription("a", 1);
    hasty["ack_timeout"] = json!(1);
    let mut socket = server.connect();
    socket.confirm("SUBSCRIBE", &hasty);
    for message in messages {
        socket.confirm("PRODUCE", message);
    }
    for _ in messages {
        socket.take("CONSUME");
    }
    eventually(|| ids(server).len() == messages.len());
    socket.confirm("SUBSCRIBE", &subscription("a", 1));
    socket
}

fn ids(server: &Server) -> Vec<Value> {
    let listing = server.manage(&json!({"command": "dlq_list"}));
    let entries = listing["entries"].as_array().unwrap();
    entries.iter().map(|entry| entry["id"].clone()).collect()
}

#[test]
fn replay_and_discard_are_audited() {
    let server = Server::start(&json!({}));
    let _consumer = with_dead_letters(&server, &[message("a", 1), message("a", 2)]);
    let ids = ids(&server);
    server.manage(&json!({"command": "dlq_replay", "id": ids[0]}));
    server.manage(&json!({"command": "dlq_discard", "id": ids[1]}));
    let (access, caller) = (server.broker.node.access(), Principal::anonymous());
    let events = server
        .runtime
        .block_on(access.audit_events(&caller, AuditFilter::default(), 2));
    let records = events.unwrap().into_iter().map(|event| event.record);
    let found: Vec<_> = records
        .map(|record| {
            format!(
                "{} {} {} {}",
                record.actor,
                record.action.as_str(),
                record.target,
                record.detail
            )
        })
        .collect();
    let id = |at: usize| ids[at].as_str().unwrap();
    assert_eq!(
        found,
        [
            format!("tyo-mq purge default dlq_discard {}", id(1)),
            format!("tyo-mq redrive default dlq_replay {}", id(0)),
        ]
    );
}

#[test]
fn one_letter_is_edited_and_a_task_replays_the_rest() {
    let server = Server::start(&json!({}));
    let mut encrypted = message("a", "ciphertext");
    encrypted["enc"] = json!({"alg": "x"});
    let mut consumer = with_dead_letters(&server, &[message("a", "wrong"), encrypted]);
    let (node, caller) = (&server.broker.node, Principal::anonymous());
    let scope = Scope {
        caller: &caller,
        kind: None,
        name: Some("default"),
    };
    let (inspector, service) = (node.inspector(), node.dead_letter_service());
    let source = server
        .runtime
        .block_on(inspector.dead_letter_source(scope))
        .unwrap();
    let page = server
        .runtime
        .block_on(inspector.letters(scope, Default::default(), None, 10));
    let letters = page.unwrap().letters;
    let edit = |preview: &str| {
        let letter = letters.iter().find(|letter| letter.preview == preview).unwrap();
        server
            .runtime
            .block_on(service.replay_message(&source, letter.id, Some(r#"{"n":1}"#.into())))
    };
    assert!(edit(r#""ciphertext""#).unwrap_err().message.contains("encrypted"));
    assert_eq!(edit(r#""wrong""#), Ok(true));
    let delivery = consumer.take("CONSUME");
    assert_eq!(
        json!([delivery["from"], delivery["message"]]),
        json!(["p", {"n": 1}])
    );
    consumer.confirm("ACK", &delivery);

    let new = NewTask {
        action: Action::Replay,
        filter: Filter::default(),
        rate: 100.try_into().unwrap(),
        dry_run: false,
        expect_count: Some(1),
    };
    server
        .runtime
        .block_on(service.start_task(source, new, TaskOptions::default()))
        .unwrap();
    assert_eq!(consumer.take("CONSUME")["message"], "ciphertext");
}
