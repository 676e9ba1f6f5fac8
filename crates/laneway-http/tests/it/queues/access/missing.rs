//! A refusal names every permission that the request lacks.

use super::*;

/// Each request with the permissions that it needs, in the order of a refusal.
const REQUESTS: &str = r#"
POST /api/v1/kv | [{"op":"incr","ns":"n","key":"k","delta":1,"forever":true}] | state.write
POST /api/v1/kv | [{"op":"get","ns":"n","key":"k"}] | state.read
POST /api/v1/locks | [{"op":"acquire","name":"l","ttlSeconds":5}] | state.write
POST /api/v1/transaction | {"operations":[{"type":"push","items":[{"queue":"l","payload":1}]}],"kv":[{"op":"delete","ns":"n","key":"k"}]} | queues.messages.send queues.messages.settle state.write
POST /api/v1/pop/queue/l | {} | queues.messages.receive queues.messages.settle
POST /api/v1/pop/queue/l/partition/p | {} | queues.messages.receive queues.messages.settle
POST /v1/queues/q/receive | {"ack":["r"]} | queues.messages.receive queues.messages.settle
POST /streams/v1/claim | {} | queues.messages.receive state.write
POST /v1/lanes/resume-corrected | {} | queues.messages.send queues.redrives.start
PUT /v1/schedules/s | {} | queues.messages.send queues.schedules.manage
POST /v1/schedules/s/run | {} | queues.messages.send queues.schedules.manage
POST /v1/job-actions/cancel | {} | queues.messages.send queues.messages.peek
POST /v1/job-actions/run-now | {} | queues.messages.peek queues.redrives.start
POST /v1/job-actions/replay | {} | queues.messages.peek queues.redrives.start
POST /v1/dead-letters/messages/x/replay?queue=q | {"payload":"1"} | queues.messages.send queues.redrives.start
POST /api/v1/dlq/x/replay | {"payload":1} | queues.messages.send queues.redrives.start
DELETE /v1/topics/t/subscriptions/x | {} | queues.update queues.messages.send queues.messages.receive
POST /v1/topics/t/subscriptions | {"url":"http://127.0.0.1:1/"} | queues.update queues.messages.send queues.messages.receive queues.subscriptions.manage
"#;

/// The permissions that a key with these is told to get.
async fn named((broker, node): &(Broker, Node), held: &[&str], line: &str, body: &str) -> Vec<String> {
    let spec = KeySpec {
        name: "test".into(),
        project: "default".into(),
        roles: held
            .iter()
            .chain(&["audit.read"])
            .map(|it| (*it).into())
            .collect(),
        queues: None,
    };
    let admin = Principal::anonymous();
    let (_, token) = node.access().create_key(&admin, spec, None).await.unwrap();
    let (method, path) = line.split_once(' ').unwrap();
    let mut client = broker.client().await;
    let header = format!("authorization: Bearer {token}\r\n");
    client.send_with(method, path, &header, body).await;
    let response = client.answer(method).await;
    let words = response.body.split([' ', ',']).filter(|_| response.status == 403);
    let names = words.filter(|word| word.starts_with("queues.") || word.starts_with("state."));
    names.map(str::to_owned).collect()
}

#[tokio::test(start_paused = true)]
async fn a_refusal_names_exactly_the_missing_permissions() {
    let started = &Broker::start_with_api_keys().await;
    let operator = key(&started.1, "default", "operator", None).await;
    call_with(&started.0, &operator, "POST", json!({"name": "q"}))
        .await
        .expect(201);
    for row in REQUESTS.trim().lines() {
        let [line, body, needed] = row.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{row}");
        };
        let needed = Vec::from_iter(needed.split(' '));
        assert_eq!(named(started, &[], line, body).await, needed, "{row}");
        for held in &needed {
            let rest = Vec::from_iter(needed.iter().copied().filter(|it| it != held));
            assert_eq!(
                named(started, &[held], line, body).await,
                rest,
                "{row} with {held}"
            );
        }
        assert!(named(started, &needed, line, body).await.is_empty(), "{row}");
    }
}
