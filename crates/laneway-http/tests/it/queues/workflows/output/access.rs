//! What one sender can see of another's jobs, and for how long a JWT lets it.

use jsonwebtoken::{EncodingKey, Header, encode, get_current_timestamp};
use laneway_http::{Auth, TokenRules};
use laneway_node::access::MasterKey;

use super::*;

const SECRET: &str = "laneway, and a few more characters";

/// A broker with API keys, JWTs and the queue `q`, and the header of an operator.
async fn start() -> (Broker, String) {
    let broker = Broker::custom(|it| {
        it.settings.master_key = Some(MasterKey::new([7; 32]));
        it.http.api_keys = true;
        let rules = TokenRules {
            clock_skew: Duration::from_secs(30),
            ..TokenRules::default()
        };
        it.http.auth = Auth::new(SECRET, &rules);
    })
    .await;
    let operator = key(&broker.node, "default", "operator", None).await;
    let queue = json!({"name": "q"});
    call_with(&broker, &operator, "POST", queue).await.expect(201);
    (broker, operator)
}

fn jwt(subject: &str, roles: &str, lifetime_seconds: i64) -> String {
    let exp = get_current_timestamp().saturating_add_signed(lifetime_seconds);
    let claims = json!({"sub": subject, "roles": Vec::from_iter(roles.split(',')), "exp": exp});
    let key = EncodingKey::from_secret(SECRET.as_bytes());
    let token = encode(&Header::default(), &claims, &key).unwrap();
    format!("authorization: Bearer {token}\r\n")
}

async fn two_senders(broker: &Broker) -> [String; 2] {
    let sender = || key(&broker.node, "default", "write-only", None);
    [sender().await, sender().await]
}

async fn request(broker: &Broker, headers: &str, line: &str, body: &Value) -> Answer {
    let (method, target) = line.split_once(' ').unwrap();
    let mut client = broker.client().await;
    client.send_with(method, target, headers, &body.to_string()).await;
    client.answer(method).await
}

async fn get_as(broker: &Broker, headers: &str, target: &str) -> Answer {
    request(broker, headers, &format!("GET {target}"), &json!({})).await
}

/// Runs the next job, whose output and result are "secret".
async fn finish(broker: &Broker, operator: &str) {
    let received = call_with(broker, operator, "POST /q/receive", json!({"waitTime": 30})).await;
    let receipt = &received.json()["messages"][0]["receipt"];
    let output = json!({"receipt": receipt, "at": 0, "output": [{"value": "secret"}]});
    let result = json!({"receipt": receipt, "result": "secret"});
    for (line, item) in [("POST /q/append", output), ("POST /q/ack", result)] {
        let response = call_with(broker, operator, line, json!({"receipts": [item]})).await;
        assert_eq!(response.json()["results"][0]["ok"], true);
    }
}

/// Sends a job with one more field through one of the three routes, and returns its path.
async fn send_by(broker: &Broker, headers: &str, route: &str, (field, value): (&str, &str)) -> String {
    let message = json!({"body": "{}", "keep": 600, field: value});
    let (line, body, pointer) = match route {
        "jobs" => (
            "POST /v1/queues/q/jobs",
            json!({"name": "n", field: value}),
            "/id",
        ),
        "messages" => (
            "POST /v1/queues/q/messages",
            json!({"messages": [message]}),
            "/messages/0/jobId",
        ),
        _ => {
            let operation = json!({"type": "sendMessage", "queue": "q", "message": message});
            (
                "POST /api/v1/transaction",
                json!({"operations": [operation]}),
                "/results/0/jobId",
            )
        }
    };
    let response = request(broker, headers, line, &body).await.json();
    path("jobs", response.pointer(pointer).expect("the send succeeds"))
}

#[tokio::test(start_paused = true)]
async fn message_of_a_job_with_a_unique_key_is_changed_only_by_those_who_may_cancel_the_job() {
    let (broker, operator) = &start().await;
    let [sender, other] = &two_senders(broker).await;
    let (later, nothing) = (json!({"delay": "2h"}), json!({}));
    let job = json!({"messages": [{"body": "{}", "keep": 600, "uniqueKey": "k", "delay": "1h"}]});
    for (field, allowed) in [("jobId", sender), ("messageId", sender), ("messageId", operator)] {
        let sent = call_with(broker, sender, "POST /q/messages", job.clone())
            .await
            .json();
        let id = sent["messages"][0][field].as_str().unwrap();
        for (method, body, status) in [("PATCH", &later, 200), ("DELETE", &nothing, 204)] {
            let line = format!("{method} /v1/queues/q/messages/{id}");
            request(broker, other, &line, body).await.expect(403);
            request(broker, allowed, &line, body).await.expect(status);
        }
    }
    for message in [json!({"body": "{}", "keep": 600}), json!({"body": "plain"})] {
        let sent = call_with(broker, sender, "POST /q/messages", json!({"messages": [message]}))
            .await
            .json();
        let id = sent["messages"][0]["messageId"].as_str().unwrap();
        let line = format!("DELETE /v1/queues/q/messages/{id}");
        request(broker, other, &line, &nothing).await.expect(204);
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_key_reveals_only_the_callers_own_job() {
    let (broker, operator) = &start().await;
    let [first_key, second_key] = two_senders(broker).await;
    let callers = [
        [first_key.clone(), first_key, second_key],
        // A renewed token has the same subject.
        [("ada", 3_600), ("ada", 7_200), ("bob", 3_600)]
            .map(|(sub, left)| jwt(sub, "producer,consumer", left)),
    ];
    // A transaction also needs the permission to settle.
    let routes: [&[&str]; 2] = [&["jobs", "messages"], &["jobs", "messages", "transaction"]];
    for (at, [sender, same, other]) in callers.iter().enumerate() {
        for route in routes[at] {
            for field in ["uniqueKey", "dedupId"] {
                let value = &format!("{at}-{route}-{field}");
                let job = &send_by(broker, sender, route, (field, value)).await;
                for caller in [same, other] {
                    assert_eq!(&send_by(broker, caller, "jobs", (field, value)).await, job);
                }
                for action in ["cancel", "wake"] {
                    let line = format!("POST {job}/{action}");
                    request(broker, other, &line, &json!({})).await.expect(403);
                }
                finish(broker, operator).await;
                for rest in ["", "?waitTime=5", "/events", "/memos"] {
                    let refused = get_as(broker, other, &format!("{job}{rest}")).await.expect(403);
                    assert!(refused.body.contains("queues.messages.peek"));
                    for reader in [same, operator] {
                        let read = get_as(broker, reader, &format!("{job}{rest}")).await.expect(200);
                        assert_eq!(read.body.contains("secret"), rest != "/memos");
                    }
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn duplicate_that_waits_gets_only_its_own_result() {
    let (broker, operator) = &start().await;
    let [sender, other] = &two_senders(broker).await;
    send_by(broker, sender, "jobs", ("uniqueKey", "user-7")).await;
    let by_key = "/v1/queues/q/unique-job?uniqueKey=user-7";
    get_as(broker, sender, by_key).await.expect(200);
    get_as(broker, other, by_key).await.expect(403);

    let repeat = json!({"name": "n", "uniqueKey": "user-7", "waitTime": 60});
    let started = Instant::now();
    let foreign = call_with(broker, other, "POST /q/jobs", repeat)
        .await
        .expect(200)
        .json();
    assert_eq!(json!([foreign["duplicate"], foreign["job"]]), json!([true, null]));
    assert!(started.elapsed() < Duration::from_secs(60));
    finish(broker, operator).await;

    send_by(broker, sender, "jobs", ("dedupId", "d")).await;
    finish(broker, operator).await;
    let repeat = json!({"name": "n", "dedupId": "d", "waitTime": 60});
    for (caller, result) in [(sender, json!("secret")), (other, Value::Null)] {
        let response = call_with(broker, caller, "POST /q/jobs", repeat.clone()).await;
        assert_eq!(response.expect(200).json()["job"]["result"], result);
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_belongs_to_its_own_sender() {
    let (broker, operator) = &start().await;
    let [sender, other] = &two_senders(broker).await;
    let job = &send_by(broker, sender, "jobs", ("uniqueKey", "user-7")).await;
    let mut follower = broker.client().await;
    follower
        .send_with("GET", &format!("{job}/events"), sender, "")
        .await;
    follower.wait_for(":\n\n").await;
    let replace = json!({"name": "n", "uniqueKey": "user-7", "onDuplicate": "replace"});
    call_with(broker, other, "POST /q/jobs", replace)
        .await
        .expect(200);
    finish(broker, operator).await;
    assert!(!follower.answer("GET").await.body.contains("secret"));
    get_as(broker, sender, job).await.expect(403);
    assert_eq!(get_as(broker, other, job).await.json()["result"], "secret");
}

#[tokio::test(start_paused = true)]
async fn idempotency_key_of_a_job_or_workflow_belongs_to_its_sender() {
    let (broker, _) = &start().await;
    let [sender, other] = &two_senders(broker)
        .await
        .map(|key| key + "idempotency-key: report-7\r\n");
    for (line, body) in [
        ("POST /v1/queues/q/jobs", json!({"name": "n"})),
        (
            "POST /v1/workflows",
            json!({"steps": [step("a", &[], "ended", "q")]}),
        ),
    ] {
        let first = request(broker, sender, line, &body).await.expect(201).json();
        assert_error(
            &request(broker, other, line, &body).await,
            409,
            "idempotency_mismatch",
        );
        assert_eq!(
            request(broker, sender, line, &body).await.json()["id"],
            first["id"]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn retry_with_an_idempotency_key_spans_the_end_of_an_upgrade() {
    let set = |it: &mut crate::broker::Setup| it.http.auth = Auth::new(SECRET, &TokenRules::default());
    let old = Broker::custom(|it| {
        set(it);
        it.settings.feature_level_max = FeatureLevel::FLOOR;
    })
    .await;
    let headers = &(jwt("ada", "operator", 3_600) + "idempotency-key: k\r\n");
    let send = async |broker: &Broker| {
        let response = call_with(broker, headers, "POST /q/jobs", json!({"name": "n"})).await;
        response.expect(201).json()["id"].take()
    };
    let first = send(&old).await;
    let new = old.restart_with(set).await;
    assert_eq!(new.node.finalize_upgrade().await, Ok(FeatureLevel::LATEST));
    assert_eq!(send(&new).await, first);
}

#[tokio::test(start_paused = true)]
async fn repeated_key_reveals_only_the_callers_own_workflow() {
    let (broker, operator) = &start().await;
    let [sender, other] = &two_senders(broker).await;
    let plan = &json!({"key": "user-7", "steps": [step("a", &[], "ended", "q")]});
    let created = request(broker, sender, "POST /v1/workflows", plan).await;
    let flow = &path("workflows", &created.expect(201).json()["id"]);
    let cancel = &format!("POST {flow}/cancel");
    request(broker, other, cancel, &json!({})).await.expect(403);
    finish(broker, operator).await;
    for (caller, steps, status) in [(sender, json!(["a"]), 200), (other, json!([]), 403)] {
        let repeat = request(broker, caller, "POST /v1/workflows", plan).await;
        assert_eq!(column(&repeat.expect(200).json()["steps"], "/name"), steps);
        get_as(broker, caller, flow).await.expect(status);
        let jobs = get_as(broker, caller, &format!("{flow}/steps/a/jobs")).await;
        assert_eq!(jobs.expect(status).body.contains("secret"), status == 200);
    }
}

/// A relay sends the jobs of an outbox with its own key, and the application reads them with another.
#[tokio::test(start_paused = true)]
async fn id_that_no_key_reveals_can_be_passed_to_another_sender() {
    let (broker, operator) = &start().await;
    let [sender, other] = &two_senders(broker).await;
    let headers = &format!("{sender}idempotency-key: k\r\n");
    let plan = json!({"steps": [step("a", &[], "ended", "q")]});
    let flow = request(broker, headers, "POST /v1/workflows", &plan).await.json();
    let targets = [
        path("workflows", &flow["id"]) + "/steps/a/jobs",
        send_by(broker, headers, "jobs", ("ttl", "1h")).await,
        send_by(
            broker,
            sender,
            "jobs",
            ("jobId", "0b0e7f0c-52a1-4a3e-9a57-3f1b6c2d8e47"),
        )
        .await,
    ];
    for _ in &targets {
        finish(broker, operator).await;
    }
    for target in targets {
        assert!(get_as(broker, other, &target).await.body.contains("secret"));
    }
}

#[tokio::test(start_paused = true)]
async fn streams_and_long_polls_end_when_their_jwt_expires() {
    let (broker, operator) = &start().await;
    let job = &send_by(broker, operator, "jobs", ("delay", "1h")).await;
    // The second token has expired, and is accepted for about as long because of the clock skew.
    for lifetime_seconds in [10, -20] {
        for (line, body) in [
            (format!("GET {job}/events"), json!({})),
            (format!("GET {job}?waitTime=20"), json!({})),
            ("POST /v1/queues/q/receive".to_owned(), json!({"waitTime": 20})),
        ] {
            let (token, started) = (jwt("ada", "operator", lifetime_seconds), Instant::now());
            request(broker, &token, &line, &body).await.expect(200);
            let seconds = started.elapsed().as_secs();
            assert!((1..=11).contains(&seconds), "{line} took {seconds} s");
        }
    }
}
