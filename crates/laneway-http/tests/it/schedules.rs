//! The `/v1/schedules` routes. The node's own tests cover the times of runs and failures.

mod quota;

use laneway_node::EncryptionKey;
use laneway_node::access::{KeySpec, Principal};
use laneway_node::test_util::eventually;
use serde_json::{Value, json};

use crate::broker::Broker;
use crate::client::Answer;
use crate::metrics::page_with;

/// Sends `line`, such as `PUT /v1/schedules/a`.
async fn call_with(broker: &Broker, headers: &str, line: &str, body: &Value) -> Answer {
    let (method, path) = line.split_once(' ').unwrap();
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let mut client = broker.client().await;
    client.send_with(method, path, headers, &body).await;
    client.answer(method).await
}

async fn call(broker: &Broker, status: u16, line: &str, body: Value) -> Value {
    call_with(broker, "", line, &body).await.expect(status).json()
}

/// A yearly schedule for `q`, with the fields of `changes`.
fn spec(changes: Value) -> Value {
    let mut spec = json!({"cron": "0 0 29 2 *", "queue": "q", "message": {"body": "hello"}});
    let Value::Object(changes) = changes else { panic!() };
    spec.as_object_mut().unwrap().extend(changes);
    spec
}

/// With the standard queue `q` and the lane queue `lanes`.
async fn with_queues(broker: Broker) -> Broker {
    call(&broker, 201, "POST /v1/queues", json!({"name": "q"})).await;
    call(
        &broker,
        200,
        "POST /api/v1/configure",
        json!({"queue": "lanes", "options": {}}),
    )
    .await;
    broker
}

async fn receive(broker: &Broker) -> Value {
    let request = json!({"maxMessages": 10, "waitTime": 60});
    call(broker, 200, "POST /v1/queues/q/receive", request).await["messages"].take()
}

#[tokio::test(start_paused = true)]
async fn schedules_are_created_run_and_listed() {
    let broker = with_queues(Broker::start().await).await;
    let message =
        json!({"body": "tick", "attributes": {"k": "v"}, "priority": 3, "ttl": "1h", "uniqueKey": "u"});
    let ticks = spec(json!({"cron": null, "every": "1s", "missed": "ALL", "message": message}));
    let created = call(&broker, 201, "PUT /v1/schedules/b", ticks.clone()).await;
    assert_eq!([&created["every"], &created["message"]["ttl"]], [1, 3600]);
    assert_eq!([&created["missed"], &created["timeZone"]], ["all", "UTC"]);
    assert_eq!(created["nextRuns"].as_array().unwrap().len(), 5);
    let again = call(&broker, 200, "PUT /v1/schedules/b", ticks).await;
    assert_eq!(again["updatedAt"], created["updatedAt"]);

    // Later runs find the unique key taken.
    eventually(async || {
        let schedule = broker.get("/v1/schedules/b").await.json();
        (schedule["lastRunAt"].as_str() >= created["nextRuns"][1].as_str()).then_some(())
    })
    .await;
    let received = receive(&broker).await;
    assert_eq!(
        (received.as_array().unwrap().len(), &received[0]["body"]),
        (1, &json!("tick"))
    );
    let attributes = &received[0]["attributes"];
    assert_eq!([&attributes["k"], &attributes["laneway.schedule"]], ["v", "b"]);
    assert!(
        attributes["laneway.scheduledAt"]
            .as_str()
            .unwrap()
            .ends_with(".000Z")
    );
    let manual = call(&broker, 200, "POST /v1/schedules/b/run", Value::Null).await;
    assert_eq!(
        manual,
        json!({"messageId": received[0]["messageId"], "duplicate": true})
    );

    call(
        &broker,
        201,
        "PUT /v1/schedules/a",
        spec(json!({"queue": "lanes", "lane": "x"})),
    )
    .await;
    for (query, name, cursor) in [
        ("limit=1", "a", json!("a")),
        ("cursor=a", "b", json!(null)),
        ("queue=q", "b", json!(null)),
    ] {
        let page = broker
            .get(&format!("/v1/schedules?{query}"))
            .await
            .expect(200)
            .json();
        assert_eq!(
            (&page["schedules"][0]["name"], &page["nextCursor"]),
            (&json!(name), &cursor)
        );
    }
    let namespaces = broker
        .get("/api/v1/resources/kv/namespaces")
        .await
        .expect(200)
        .body;
    assert!(!namespaces.contains("schedules"), "{namespaces}");
}

#[tokio::test(start_paused = true)]
async fn deleted_queue_shows_as_a_failure_until_the_schedule_is_deleted() {
    let broker = with_queues(Broker::start().await).await;
    for status in [201, 200] {
        call(
            &broker,
            status,
            "PUT /v1/schedules/b",
            spec(json!({"cron": "* * * * * *"})),
        )
        .await;
    }
    call(&broker, 200, "POST /v1/schedules/b/run", Value::Null).await;
    call(&broker, 204, "DELETE /v1/queues/q", Value::Null).await;
    let schedule = broker.get("/v1/schedules/b").await.json();
    assert_eq!(schedule["lastError"], "queue \"q\" does not exist");
    page_with(&broker, &["laneway_schedules_failing 1"]).await;
    call(&broker, 204, "DELETE /v1/schedules/b", Value::Null).await;
    page_with(&broker, &["laneway_schedules_failing 0"]).await;
    for line in [
        "GET /v1/schedules/b",
        "DELETE /v1/schedules/b",
        "POST /v1/schedules/b/run",
    ] {
        assert_eq!(
            call(&broker, 404, line, Value::Null).await["error"]["code"],
            "schedule_not_found"
        );
    }
    let events = broker.get("/v1/audit?action=schedule&target=q").await.json();
    assert_eq!(events["events"].as_array().unwrap().len(), 2, "{events}");
}

#[tokio::test(start_paused = true)]
async fn manual_run_is_idempotent_for_both_kinds_of_queue() {
    let broker = with_queues(Broker::start().await).await;
    let lane = |body| spec(json!({"queue": "lanes", "lane": "x", "message": {"body": body}, "paused": true}));
    for (name, spec) in [
        ("a", spec(json!({}))),
        ("text", lane("hello")),
        ("json", lane(" {\"n\":1}\n")),
    ] {
        call(&broker, 201, &format!("PUT /v1/schedules/{name}"), spec).await;
        let mut ids = Vec::new();
        for key in ["idempotency-key: 1\r\n", "idempotency-key: 1\r\n", ""] {
            let response = call_with(
                &broker,
                key,
                &format!("POST /v1/schedules/{name}/run"),
                &Value::Null,
            )
            .await;
            ids.push(response.expect(200).json()["messageId"].take());
        }
        assert!(ids[0] == ids[1] && ids[1] != ids[2], "{ids:?}");
        let schedule = broker.get(&format!("/v1/schedules/{name}")).await.json();
        assert_eq!(schedule["lastRunAt"], Value::Null);
        assert!(schedule["lastManualRunAt"].as_str() >= schedule["createdAt"].as_str());
    }
    assert_eq!(
        broker.get("/v1/queues/q").await.json()["approximate"]["visible"],
        2
    );
    let popped = broker.pop("lanes", "batch=10&subscriptionMode=all").await["messages"].take();
    let payloads: Value = popped
        .as_array()
        .unwrap()
        .iter()
        .map(|message| message["data"].clone())
        .collect();
    assert_eq!(payloads, json!(["hello", "hello", {"n": 1}, {"n": 1}]));
    assert_eq!(popped[0]["headers"]["laneway.schedule"], "text");
}

#[tokio::test(start_paused = true)]
async fn bad_definition_names_its_field_and_stores_nothing() {
    let broker = with_queues(Broker::start().await).await;
    call(
        &broker,
        201,
        "POST /v1/queues",
        json!({"name": "fifo", "type": "fifo"}),
    )
    .await;
    let lane = |message| json!({"queue": "lanes", "lane": "x", "message": message});
    for (changes, cause) in [
        (json!({"cron": "0 0 30 2 *"}), "never fires"),
        (json!({"cron": null}), "either cron or every"),
        (json!({"every": 5}), "either cron or every"),
        (json!({"cron": null, "every": 0}), "every"),
        (json!({"cron": null, "every": "500ms"}), "every"),
        (json!({"timeZone": "Berlin"}), "timeZone"),
        (json!({"missed": "some"}), "missed"),
        (json!({"colour": 1}), "colour"),
        (json!({"queue": "absent"}), "absent"),
        (json!({"queue": "01900000-0000-7000-8000-000000000000"}), "queue"),
        (json!({"queue": "lanes"}), "give lane"),
        (json!({"lane": "x"}), "lane queue"),
        (json!({"queue": "lanes", "lane": ""}), "lane"),
        (json!({"queue": "fifo"}), "groupId"),
        (json!({"message": {}}), "body"),
        (json!({"message": {"body": "", "priority": 10}}), "priority"),
        (json!({"message": {"body": "", "ttl": 0}}), "ttl"),
        (
            json!({"message": {"body": "", "attributes": {"laneway.schedule": "x"}}}),
            "reserved",
        ),
        (
            lane(json!({"body": "", "attributes": {"Laneway.schedule": "x"}})),
            "attributes",
        ),
        (lane(json!({"body": "", "priority": 1})), "priority"),
    ] {
        let error = call(&broker, 400, "PUT /v1/schedules/a", spec(changes)).await;
        assert!(
            error["error"]["message"].as_str().unwrap().contains(cause),
            "{cause}: {error}"
        );
    }
    call(&broker, 400, "PUT /v1/schedules/a%20b", spec(json!({}))).await;
    let large = |bytes| spec(json!({"message": {"body": "x".repeat(bytes)}}));
    call(&broker, 413, "PUT /v1/schedules/a", large(65_537)).await;
    assert_eq!(broker.get("/v1/schedules").await.json()["schedules"], json!([]));

    for number in 0..255 {
        call(
            &broker,
            201,
            &format!("PUT /v1/schedules/{number}"),
            large(65_536),
        )
        .await;
    }
    let error = call(&broker, 429, "PUT /v1/schedules/a", large(65_536)).await;
    assert_eq!(error["error"]["code"], "limit_reached");
}

#[tokio::test(start_paused = true)]
async fn put_keeps_a_pause_unless_it_names_it() {
    let broker = with_queues(Broker::start().await).await;
    for (status, query, changes, is_paused) in [
        (201, "?keepPaused=true", json!({}), false),
        (200, "?keepPaused=true", json!({"paused": true}), true),
        (200, "?keepPaused=true", json!({"cron": "@daily"}), true),
        (200, "?keepPaused=true", json!({"paused": false}), false),
        (200, "", json!({"paused": true}), true),
        (200, "", json!({}), true),
        (200, "", json!({"cron": "@daily"}), true),
        (200, "?keepPaused=false", json!({}), false),
        (200, "", json!({}), false),
    ] {
        let (line, body) = (format!("PUT /v1/schedules/a{query}"), spec(changes));
        let put = call(&broker, status, &line, body.clone()).await;
        assert_eq!(
            (&put["paused"], &put["cron"]),
            (&json!(is_paused), &body["cron"]),
            "{line} {body}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_for_an_encrypted_queue_is_encrypted_and_follows_a_new_key() {
    const SECRET: &str = "the moon is made of cheese";
    let [old, new] = [1, 2].map(|byte| EncryptionKey([byte; 32]));
    let broker = Broker::start_with_keys(std::slice::from_ref(&old)).await;
    let node = &broker.node;
    call(
        &broker,
        201,
        "POST /v1/queues",
        json!({"name": "q", "encryptionEnabled": true}),
    )
    .await;
    let secret = spec(json!({"cron": "* * * * * *", "message": {"body": SECRET}}));
    call(&broker, 201, "PUT /v1/schedules/a", secret).await;
    assert_eq!(receive(&broker).await[0]["body"], SECRET);

    let revision = || {
        node.registry()
            .revision(laneway_node::registry::tables::SCHEDULES)
    };
    let before = revision();
    node.set_encryption_keys(&[new.clone(), old]);
    eventually(async || (revision() > before).then_some(())).await;
    node.set_encryption_keys(&[new]);
    assert_eq!(
        broker.get("/v1/schedules/a").await.json()["message"]["body"],
        SECRET
    );
    assert!(broker.holds(b"* * * * * *") && !broker.holds(SECRET.as_bytes()));
}

#[tokio::test(start_paused = true)]
async fn permissions_projects_and_patterns_apply() {
    let (broker, node) = Broker::start_with_api_keys().await;
    let key = async |project: &str, role: &str, pattern: Option<&str>| {
        let spec = KeySpec {
            name: "k".into(),
            project: project.into(),
            roles: vec![role.into()],
            queues: pattern.map(|pattern| vec![pattern.into()]),
        };
        let (_, token) = node
            .access()
            .create_key(&Principal::anonymous(), spec, None)
            .await
            .unwrap();
        format!("authorization: Bearer {token}\r\n")
    };
    let admin = key("default", "admin", None).await;
    let tenant = key("shop", "admin", None).await;
    let scoped = key("default", "operator", Some("mine")).await;
    let reader = key("default", "read-only", None).await;
    let manager = key("default", "queues.schedules.manage", None).await;
    let (put, get, run) = (
        "PUT /v1/schedules/a",
        "GET /v1/schedules/a",
        "POST /v1/schedules/a/run",
    );
    let (delete, none, mine) = (
        "DELETE /v1/schedules/a",
        Value::Null,
        spec(json!({"queue": "mine"})),
    );
    for (caller, status, line, body) in [
        (&admin, 201, "POST /v1/queues", &json!({"name": "q"})),
        (&admin, 201, "POST /v1/queues", &json!({"name": "mine"})),
        (&manager, 403, put, &spec(json!({}))),
        (&reader, 403, put, &spec(json!({}))),
        (&scoped, 403, put, &spec(json!({}))),
        (&scoped, 403, put, &spec(json!({"lane": "x"}))),
        (&tenant, 400, put, &spec(json!({}))),
        (&tenant, 403, put, &spec(json!({"lane": "x"}))),
        (&admin, 201, put, &spec(json!({}))),
        (&scoped, 403, put, &mine),
        (&scoped, 403, get, &none),
        (&scoped, 403, run, &none),
        (&scoped, 403, delete, &none),
        (&scoped, 201, "PUT /v1/schedules/b", &mine),
        (&manager, 403, run, &none),
        (&tenant, 404, get, &none),
        (&tenant, 404, delete, &none),
    ] {
        let response = call_with(&broker, caller, line, body).await;
        assert_eq!(response.status, status, "{line} {body}: {response:?}");
    }
    let lister = key("default", "queues.schedules.list", None).await;
    for (caller, expected) in [
        (&tenant, ""),
        (&scoped, "b=hello"),
        (&reader, "a=hello b=hello"),
        (&lister, "a= b="),
    ] {
        let page = call_with(&broker, caller, "GET /v1/schedules", &none)
            .await
            .expect(200)
            .json();
        let schedules = page["schedules"].as_array().unwrap().iter();
        let rows: Vec<_> = schedules
            .map(|row| format!("{}={}", row["name"], row["message"]["body"]))
            .collect();
        assert_eq!(rows.join(" ").replace('"', ""), expected);
    }
}
