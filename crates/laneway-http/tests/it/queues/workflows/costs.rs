//! Costs, charges, the pause of a retry, and the longest wait of a debounce.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_node::FeatureLevel;
use laneway_node::test_util::{TestCluster, advance};
use tokio::time::Instant;

use super::*;

fn job(cost: u32) -> Value {
    json!({"body": cost.to_string(), "keep": "1d", "cost": cost, "groupId": "acme"})
}

fn cost_of(message: &Value) -> u32 {
    message["body"].as_str().unwrap().parse().unwrap()
}

/// A rate of `count` a minute for the whole queue, and the same for each tenant instead.
fn both_limits(count: u32, burst: u32) -> [Value; 2] {
    let limit = json!({"rate": {"count": count, "per": 60, "burst": burst}});
    [limit.clone(), json!({"perKey": limit})]
}

async fn limited(limits: &Value) -> Broker {
    let broker = Broker::start().await;
    create(
        &broker,
        json!({"name": "q", "fairGroups": true, "limits": limits}),
    )
    .await;
    broker
}

/// Waits for one message, and returns it with the whole seconds that this took.
async fn timed(broker: &Broker) -> (Value, u64) {
    let began = Instant::now();
    loop {
        let body = json!({"waitTime": 20, "visibilityTimeout": "1h"});
        let message = call(broker, "POST /q/receive", body).await.expect(200).json()["messages"][0].clone();
        if message.is_object() {
            return (message, began.elapsed().as_secs());
        }
        assert!(began.elapsed().as_secs() < 600, "nothing came");
    }
}

async fn finish(broker: &Broker, route: &str, message: &Value, mut entry: Value) {
    entry["receipt"] = message["receipt"].clone();
    let results = settle(broker, &format!("q/{route}"), json!([entry])).await;
    assert_eq!(results[0]["ok"], true, "{results}");
}

#[track_caller]
fn assert_refused(response: &Answer, text: &str) {
    assert_error(response, 400, "invalid_request");
    assert!(
        response.json()["error"]["message"]
            .as_str()
            .unwrap()
            .contains(text),
        "{response:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn job_waits_until_the_rate_has_its_cost() {
    for (limits, held_by) in both_limits(600, 600).iter().zip(["rate", "keyRate"]) {
        let broker = &limited(limits).await;
        let sent = send(broker, "q", json!([job(250), job(250), job(400)])).await;
        while receive(broker, "q").await.as_array().unwrap().len() == 2 {}
        let last = read(broker, &path("jobs", &sent[2]["jobId"])).await;
        assert_eq!((&last["cost"], &last["heldBy"]), (&json!(400), &json!(held_by)));
        let (message, seconds) = timed(broker).await;
        assert_eq!((cost_of(&message), seconds), (400, 30), "{limits}");
    }
}

#[tokio::test(start_paused = true)]
async fn cheap_jobs_do_not_starve_a_costly_one() {
    for limits in both_limits(600, 600) {
        let broker = &limited(&limits).await;
        send(broker, "q", json!([job(600)])).await;
        timed(broker).await;
        send(broker, "q", json!([job(600)])).await;
        // Under the queue's rate, the cheap jobs are in other partitions.
        for number in 0..16 {
            let mut cheap = job(1);
            if limits["rate"].is_object() {
                cheap["groupId"] = format!("tenant-{number}").into();
            }
            send(broker, "q", vec![cheap; 100].into()).await;
        }
        let began = Instant::now();
        while cost_of(&timed(broker).await.0) == 1 {
            assert!(began.elapsed().as_secs() < 90, "{limits}");
        }
        assert!(began.elapsed().as_secs() >= 55);
    }
}

#[tokio::test(start_paused = true)]
async fn cost_above_the_rate_is_refused_by_every_sender() {
    for limits in both_limits(600, 0) {
        let broker = &limited(&limits).await;
        let senders = |cost: u32| {
            let member = json!({"queue": "q", "body": "1", "cost": cost});
            [
                ("POST", "/v1/queues/q/messages", json!({"messages": [job(cost)]})),
                (
                    "POST",
                    "/v1/queues/q/jobs",
                    json!({"name": "a", "cost": cost, "groupId": "acme"}),
                ),
                (
                    "POST",
                    "/v1/workflows",
                    json!({"groupId": "acme", "steps": [{"name": "s", "jobs": [member]}]}),
                ),
                (
                    "PUT",
                    "/v1/schedules/s",
                    json!({"every": "1d", "queue": "q", "message": job(cost)}),
                ),
                (
                    "POST",
                    "/api/v1/transaction",
                    json!({"operations": [{"type": "sendMessage", "queue": "q", "message": job(cost)}]}),
                ),
            ]
        };
        for (method, target, body) in senders(601) {
            let response = broker.request(method, target, &body.to_string()).await;
            assert!(
                response
                    .json()
                    .to_string()
                    .contains("cost 601 is more than the whole rate"),
                "{response:?}"
            );
        }
        for (method, target, body) in senders(600) {
            let response = broker.request(method, target, &body.to_string()).await;
            assert!(response.status < 300, "{response:?}");
        }
        assert_eq!(read(broker, "/v1/schedules/s").await["message"]["cost"], 600);
        assert!(broker.request("POST", "/v1/schedules/s/run", "").await.status < 300);
        let jobs = read(broker, "/v1/jobs").await["jobs"].take();
        assert_eq!(column(&jobs, "/cost"), json!([600, 600, 600, 600, 600]));
    }
}

#[tokio::test(start_paused = true)]
async fn bad_input_is_refused_and_settles_nothing() {
    let broker = &limited(&Value::Null).await;
    let replacing = json!({"body": "b", "uniqueKey": "k", "onDuplicate": "replace", "maxWait": 5, "deliverAt": "2020-01-01T00:00:00Z"});
    for (message, text) in [
        (job(0), "cost"),
        (job(1_000_001), "cost"),
        (json!({"body": "b", "cost": 2}), "cost needs keep"),
        (
            json!({"body": "b", "uniqueKey": "k", "maxWait": 5}),
            "maxWait needs",
        ),
        (replacing, "maxWait and deliverAt"),
    ] {
        assert_refused(
            &call(broker, "POST /q/messages", json!({"messages": [message]})).await,
            text,
        );
    }
    send(broker, "q", json!([job(2)])).await;
    let message = next(broker, "q").await;
    for (field, value) in [("pause", json!(true)), ("charge", json!(1_000_000_001))] {
        let body = json!({"receipts": [{"receipt": message["receipt"], field: value}]});
        assert_refused(&call(broker, "POST /q/nack", body).await, field);
    }
    finish(broker, "ack", &message, json!({"charge": 1_000_000_000})).await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_accepted_below_its_feature_level() {
    let broker = &Broker::start_at(FeatureLevel::FLOOR).await;
    create(broker, json!({"name": "q", "fairGroups": true})).await;
    let debounced = json!({"body": "b", "uniqueKey": "k", "onDuplicate": "replace", "maxWait": 5});
    for message in [job(2), debounced] {
        assert_refused(
            &call(broker, "POST /q/messages", json!({"messages": [message]})).await,
            "feature level 10",
        );
    }
    send(broker, "q", json!([{"body": "b", "keep": "1h"}])).await;
    let hints = "x-laneway-want-hints: 1\r\n";
    let received = call_with(broker, hints, "POST /q/receive", json!({"waitTime": 20}))
        .await
        .json();
    assert_eq!(received["hints"]["takesCosts"], Value::Null);
    let body = json!({"receipts": [{"receipt": received["messages"][0]["receipt"], "charge": 5}]});
    assert_refused(&call(broker, "POST /q/ack", body).await, "feature level 10");
}

#[tokio::test(start_paused = true)]
async fn changed_rate_applies_to_costly_jobs_that_wait() {
    for ((first, lower), higher) in both_limits(600, 0)
        .iter()
        .zip(both_limits(60, 0))
        .zip(both_limits(60_000, 0))
    {
        let broker = &limited(first).await;
        send(broker, "q", json!([job(600), job(600), job(600)])).await;
        call(broker, "PATCH /q", json!({"limits": lower}))
            .await
            .expect(200);
        // A job above the rate takes one whole period.
        assert_eq!([timed(broker).await.1, timed(broker).await.1], [0, 60], "{lower}");
        call(broker, "PATCH /q", json!({"limits": higher}))
            .await
            .expect(200);
        assert_eq!(timed(broker).await.1, 0, "{higher}");
    }
}

#[tokio::test(start_paused = true)]
async fn charge_corrects_the_rate_with_every_outcome() {
    for limits in both_limits(600, 0) {
        for route in ["ack", "nack", "release", "dead-letter", "sleep"] {
            for (cost, charge) in [(1, 900), (500, 100)] {
                let broker = &limited(&limits).await;
                let mut first = job(cost);
                first["backoff"] = json!({"delay": 3600, "maxDelay": 3600});
                send(broker, "q", json!([first, job(2)])).await;
                let (message, _) = timed(broker).await;
                let mut entry = json!({"charge": charge});
                if matches!(route, "release" | "sleep") {
                    entry["delay"] = 3600.into();
                }
                finish(broker, route, &message, entry.clone()).await;
                if route == "ack" {
                    finish(broker, route, &message, entry).await;
                }
                assert_eq!(
                    read(broker, &path("jobs", &message["job"]["id"])).await["charged"],
                    charge
                );
                let (second, seconds) = timed(broker).await;
                assert_eq!(cost_of(&second), 2);
                // The rate gives ten tokens a second, and saves up for half a second.
                assert!(
                    (charge / 10 - 1..=charge / 10).contains(&seconds),
                    "{seconds} s after {route} under {limits}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn charge_counts_for_the_receive_that_carries_it_and_outlasts_a_restart() {
    for limits in both_limits(600, 600) {
        let broker = limited(&limits).await;
        send(&broker, "q", json!([job(1), job(1)])).await;
        let results = json!([{"receipt": timed(&broker).await.0["receipt"], "charge": 1_800}]);
        let both = call(&broker, "POST /q/receive", json!({"results": results}))
            .await
            .expect(200)
            .json();
        assert_eq!(
            (&both["acks"][0]["ok"], &both["messages"]),
            (&json!(true), &json!([]))
        );
        let charged = Instant::now();
        let broker = broker.restart().await;
        timed(&broker).await;
        assert!(
            (120..130).contains(&charged.elapsed().as_secs()),
            "{:?}",
            charged.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn consumer_pauses_a_tenant_or_its_queue_with_a_retry() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let (operator, consumer) = (
        key(node, "a", "operator", None).await,
        key(node, "a", "consumer", None).await,
    );
    let operate = async |line: &str, body| call_with(broker, &operator, line, body).await;
    let consume = async |line: &str, body| call_with(broker, &consumer, line, body).await.expect(200).json();
    let settings = json!({"name": "q", "fairGroups": true});
    operate("POST", settings.clone()).await.expect(201);
    for group in [json!("acme"), Value::Null] {
        let message = json!({"body": "b", "groupId": group});
        operate("POST /q/messages", json!({"messages": [message, message]}))
            .await
            .expect(201);
        let first = consume("POST /q/receive", json!({"waitTime": 20})).await["messages"][0].take();
        let nack = json!({"receipts": [{"receipt": first["receipt"], "delay": 30, "pause": true}]});
        let began = Instant::now();
        assert_eq!(
            consume("POST /q/nack", nack.clone()).await["results"][0]["ok"],
            true
        );
        let queue = operate("GET /q", json!({})).await.json();
        assert_eq!(queue["paused"], group.is_null());
        let shown = match group {
            Value::Null => queue,
            _ => operate("GET /q/groups", json!({})).await.json()["groups"][0].take(),
        };
        assert_eq!(
            (&shown["paused"], &shown["pauseReason"]),
            (&json!(true), &json!("retry"))
        );
        assert!(shown["pausedUntil"].is_string());
        // A deploy neither fails nor resumes.
        operate("POST", settings.clone()).await.expect(200);
        for _ in 0..2 {
            let received = consume("POST /q/receive", json!({"waitTime": 60})).await["messages"][0].take();
            assert!(
                (30..34).contains(&began.elapsed().as_secs()),
                "{:?}",
                began.elapsed()
            );
            consume("POST /q/ack", json!({"receipts": [received["receipt"]]})).await;
        }
        // A receipt that has ended pauses nothing.
        assert_eq!(consume("POST /q/nack", nack).await["results"][0]["ok"], false);
        assert_eq!(operate("GET /q", json!({})).await.json()["paused"], false);
        assert_eq!(
            operate("GET /q/groups", json!({})).await.json()["groups"],
            json!([])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn retry_never_shortens_a_pause_and_a_resume_ends_its_own() {
    for group in [json!("acme"), Value::Null] {
        let broker = &limited(&Value::Null).await;
        let set_paused = async |is_paused: bool| {
            let (line, body) = match (&group, is_paused) {
                (Value::Null, _) => ("PATCH /q", json!({"paused": is_paused})),
                (_, true) => ("POST /q/groups/pause", json!({"groupId": group})),
                (_, false) => ("POST /q/groups/resume", json!({"groupId": group})),
            };
            call(broker, line, body).await.expect(200);
        };
        let is_held_for = async |seconds: u64| {
            advance(seconds * 1000).await;
            receive(broker, "q").await == json!([])
        };
        send(
            broker,
            "q",
            vec![json!({"body": "b", "groupId": group}); 3].into(),
        )
        .await;
        let held = [
            next(broker, "q").await,
            next(broker, "q").await,
            next(broker, "q").await,
        ];
        finish(broker, "nack", &held[0], json!({"delay": 600, "pause": true})).await;
        finish(broker, "release", &held[1], json!({"delay": 1, "pause": true})).await;
        assert!(is_held_for(10).await);
        set_paused(false).await;
        next(broker, "q").await;
        set_paused(true).await;
        finish(broker, "nack", &held[2], json!({"delay": 1, "pause": true})).await;
        assert!(is_held_for(10).await);
    }
}

#[tokio::test(start_paused = true)]
async fn steady_sends_postpone_a_debounced_job_only_for_its_longest_wait() {
    let broker = &limited(&Value::Null).await;
    let mut runs = Vec::new();
    for second in (0..=72).step_by(4) {
        for message in receive(broker, "q").await.as_array().unwrap() {
            runs.push((second, cost_of(message)));
            finish(broker, "ack", message, json!({})).await;
        }
        let change = json!({"body": second.to_string(), "keep": "1h", "uniqueKey": "k", "onDuplicate": "replace", "delay": 10, "maxWait": 30});
        send(broker, "q", json!([change])).await;
        advance(4_000).await;
    }
    assert_eq!(runs, [(32, 28), (64, 60)]);

    // Once it is overdue it stays ready, and the next change waits behind it.
    advance(30_000).await;
    let change = json!({"body": "99", "keep": "1h", "uniqueKey": "k", "onDuplicate": "replace", "delay": 10, "maxWait": 30});
    send(broker, "q", json!([change])).await;
    for expected in [(72, 0), (99, 10)] {
        let (message, seconds) = timed(broker).await;
        assert!(
            cost_of(&message) == expected.0 && seconds.abs_diff(expected.1) <= 1,
            "{message} after {seconds} s"
        );
        finish(broker, "ack", &message, json!({})).await;
    }
}

/// When the receive began and ended, and the tokens of its job.
type Start = (Instant, Instant, u32);

/// Takes the jobs through one node, and charges twice the cost for those of 500.
async fn work(broker: &Broker, starts: &RefCell<Vec<Start>>) {
    loop {
        let began = Instant::now();
        let response = call(
            broker,
            "POST /q/receive",
            json!({"waitTime": 1, "visibilityTimeout": "1h"}),
        )
        .await;
        assert!(matches!(response.status, 200 | 503), "{response:?}");
        let message = response.json()["messages"][0].clone();
        if !message.is_object() {
            advance(100).await;
            continue;
        }
        let tokens = if cost_of(&message) == 500 {
            1_000
        } else {
            cost_of(&message)
        };
        starts.borrow_mut().push((began, Instant::now(), tokens));
        let ack = json!({"receipts": [{"receipt": message["receipt"], "charge": tokens}]});
        while call(broker, "POST /q/ack", ack.clone()).await.json()["results"][0]["ok"] != true {
            advance(100).await;
        }
    }
}

/// Each node crashes once, so the dispatcher does too, and so does the leader of every partition.
#[tokio::test(start_paused = true)]
async fn ten_thousand_tokens_a_minute_hold_across_three_nodes_and_failovers() {
    for limits in both_limits(10_000, 0) {
        let mut cluster = TestCluster::start_of(3, |options| options.partitions = 3).await;
        let first = Broker::serve(cluster.node(0)).await;
        create(&first, json!({"name": "q", "fairGroups": true, "limits": limits})).await;
        for number in 0..12 {
            let mut jobs = [50, 500, 3_000, 200, 1_000].map(job);
            jobs.rotate_left(number % 5);
            if limits["rate"].is_object() {
                jobs.iter_mut()
                    .for_each(|job| job["groupId"] = format!("tenant-{number}").into());
            }
            send(&first, "q", json!(jobs)).await;
        }
        drop(first);
        let (starts, began) = (RefCell::new(Vec::<Start>::new()), Instant::now());
        for crashed in [None, Some(0), Some(1), Some(2)] {
            if let Some(at) = crashed {
                cluster.crash(at).await;
            }
            let up = (0..3).filter(|at| Some(*at) != crashed);
            let brokers = join_all(up.map(|at| Broker::serve(cluster.node(at)))).await;
            // It ends while the rate is overdrawn, which the next leaders must not forget.
            let phase = async {
                advance(30_000).await;
                let count = starts.borrow().len();
                while starts.borrow().last().is_none_or(|it| it.2 < 1_000) || starts.borrow().len() == count {
                    advance(100).await;
                    assert!(began.elapsed().as_secs() < 600, "{:?}", starts.borrow());
                }
                advance(1_000).await;
            };
            tokio::select! {
                _ = join_all(brokers.iter().map(|broker| work(broker, &starts))) => {}
                () = phase => {}
            }
            if let Some(at) = crashed {
                cluster.start_node(at).await;
                cluster.ready().await;
            }
        }
        let starts = starts.into_inner();
        let allowed = |span: Duration| span.as_secs_f64() * 10_000.0 / 60.0;
        for (at, (from, ..)) in starts.iter().enumerate() {
            let mut before = 0;
            for (_, to, tokens) in &starts[at..] {
                // A job starts only once all before it are paid for. A rate without a burst saves up half a
                // second.
                assert!(
                    f64::from(before) <= allowed(*to - *from + Duration::from_millis(500)),
                    "{before} tokens in {:?} under {limits}",
                    *to - *from
                );
                before += tokens;
            }
        }
        let total: u32 = starts.iter().map(|it| it.2).sum();
        assert!(
            f64::from(total) >= 0.9 * allowed(began.elapsed()),
            "only {total} tokens in {:?}",
            began.elapsed()
        );
        cluster.stop().await;
    }
}
