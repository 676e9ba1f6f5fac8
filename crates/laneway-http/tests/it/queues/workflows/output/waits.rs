//! Named waits, and what a follower sees of them.

use super::*;

async fn wait(broker: &Broker, message: &Value, waits: Value) -> Value {
    let item = json!([{"receipt": message["receipt"], "waits": waits}]);
    settle(broker, "q/sleep", item).await[0].take()
}

async fn wait_for(broker: &Broker, message: &Value, key: &str) {
    assert_eq!(wait(broker, message, json!([{"key": key}])).await["ok"], true);
}

async fn wake(broker: &Broker, message: &Value, name: &str, signal: Value) -> Answer {
    let body = json!({"name": name, "signal": signal});
    broker.post(&job_path(message, "/wake"), &body).await
}

/// Ends the run on a wait, and returns the next run.
async fn wait_and_wake(broker: &Broker, message: &Value, key: &str) -> Value {
    wait_for(broker, message, key).await;
    wake(broker, message, key, true.into()).await.expect(204);
    next(broker, "q").await
}

async fn outcomes(broker: &Broker, message: &Value) -> Value {
    let (mut all, mut cursor) = (Vec::new(), Value::Null);
    loop {
        let body = json!({"receipt": message["receipt"], "waits": true, "cursor": cursor});
        let mut page = call(broker, "POST /q/memos", body).await.expect(200).json();
        all.extend(page["outcomes"].as_array().cloned().unwrap_or_default());
        cursor = page["nextCursor"].take();
        if cursor.is_null() {
            return all.into();
        }
    }
}

async fn record(broker: &Broker, message: &Value) -> Value {
    read(broker, &job_path(message, "")).await
}

/// The words of a finished job's events, after checking that the stream goes on alike after each of them.
async fn told(broker: &Broker, message: &Value) -> String {
    let all = events(broker, message).await;
    for (at, event) in all.iter().enumerate() {
        let header = format!("last-event-id: {}\r\n", event["id"].as_str().unwrap());
        let rest = open(broker, message, &header).await.answer("GET").await;
        assert_eq!(parse(&rest.body), all[at + 1..]);
    }
    words(&all)
}

#[tokio::test(start_paused = true)]
async fn first_value_wins_and_ends_only_its_own_wait() {
    let (broker, first) = running().await;
    wake(&broker, &first, "early", json!(1)).await.expect(204);
    let waits = json!([{"key": "a"}, {"key": "b", "timeout": "3d"}, {"key": "nap", "kind": "sleep", "timeout": "1d"}]);
    wait(&broker, &first, waits).await;
    let broker = &broker.restart().await;
    wake(broker, &first, "nap", json!(2)).await.expect(204);
    let job = record(broker, &first).await;
    assert_eq!(json!([job["state"], job["attempts"]]), json!(["waiting", 0]));
    assert_eq!(column(&job["waits"], "/key"), json!(["a", "b", "nap"]));
    assert_eq!(
        json!([job["waits"][0]["timeoutAt"], job["waits"][2]["timeoutAt"]]),
        json!([null, job["dueAt"]])
    );

    wake(broker, &first, "a", json!("yes")).await.expect(204);
    assert_error(
        &wake(broker, &first, "a", json!("no")).await,
        409,
        "already_woken",
    );
    let second = next(broker, "q").await;
    let woken = |key, value| json!({"key": key, "kind": "wake", "value": value});
    assert_eq!(
        outcomes(broker, &second).await,
        json!([
            woken("early", json!(1)),
            woken("a", json!("yes")),
            woken("nap", json!(2))
        ])
    );
    assert_eq!(
        json!([second["receiveCount"], second["job"]["woken"]]),
        json!([1, null])
    );

    // This value arrives after the run has read its outcomes, and before it sleeps.
    wake(broker, &first, "b", Value::Null).await.expect(204);
    wait_for(broker, &second, "b").await;
    let third = next(broker, "q").await;
    assert_eq!(outcomes(broker, &third).await[2], woken("b", Value::Null));
    ack(broker, "q", &third, Value::Null).await;
    let job = record(broker, &first).await;
    assert_eq!(column(&job["timeline"], "/slept"), json!([true, true, null]));
    assert_eq!(column(&job["timeline"], "/attempt"), json!([1, 1, 1]));
    assert_error(&wake(broker, &first, "c", json!(3)).await, 409, "job_ended");
}

#[tokio::test(start_paused = true)]
async fn timeout_counts_from_the_first_run_and_outlasts_a_replay() {
    let (broker, first) = &running().await;
    let waits = json!([{"key": "a", "timeout": 20}, {"key": "b"}]);
    wait(broker, first, waits.clone()).await;
    let deadline = record(broker, first).await["waits"][0]["timeoutAt"].take();
    tokio::time::sleep(Duration::from_secs(10)).await;
    wake(broker, first, "b", json!(1)).await.expect(204);
    wait(broker, &next(broker, "q").await, json!([waits[0]])).await;
    assert_eq!(record(broker, first).await["dueAt"], deadline);

    let mut run = next(broker, "q").await;
    let timed_out = json!({"key": "a", "kind": "wake", "timedOut": true});
    for forgets in [false, true] {
        assert_eq!(outcomes(broker, &run).await[0], timed_out);
        assert_error(&wake(broker, first, "a", json!(2)).await, 409, "wait_timed_out");
        settle(broker, "q/dead-letter", json!([run["receipt"]])).await;
        broker
            .until(&job_path(first, ""), |job| job["hasDeadLetter"] == true)
            .await;
        let dead = record(broker, first).await;
        let replay = format!("/v1/job-actions/replay?queue=q&forgetMemos={forgets}");
        broker.request("POST", &replay, "").await.expect(200);
        run = next(broker, "q").await;
        let job = record(broker, first).await;
        assert!(job["replayedAt"].as_str() >= dead["endedAt"].as_str(), "{job}");
    }
    assert_eq!(outcomes(broker, &run).await, json!([]));
    wake(broker, first, "a", json!(2)).await.expect(204);
}

#[tokio::test(start_paused = true)]
async fn dormant_jobs_keep_their_waits_values_and_timeline() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q"})).await;
    let jobs = json!(vec![json!({"body": "{}", "keep": "1h"}); 64]);
    send_to_slot(&broker, "q", 7, jobs).await;
    let mut before = Vec::new();
    for number in 0..64 {
        let run = next(&broker, "q").await;
        wake(&broker, &run, "early", number.into()).await.expect(204);
        wait(&broker, &run, json!([{"key": "a", "timeout": 3_600 + number}])).await;
        before.push((record(&broker, &run).await, run));
    }
    page_with(&broker, &["laneway_dormant_jobs 64"]).await;
    let broker = &broker.restart().await;
    for (number, (job, run)) in before.iter().enumerate() {
        assert_eq!(record(broker, run).await, *job);
        wake(broker, run, "a", "yes".into()).await.expect(204);
        let run = next(broker, "q").await;
        assert_eq!(
            column(&outcomes(broker, &run).await, "/value"),
            json!([number, "yes"])
        );
        ack(broker, "q", &run, Value::Null).await;
        assert_eq!(
            column(&record(broker, &run).await["timeline"], "/slept"),
            json!([true, null])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn waits_of_a_workflow_survive_a_split_and_the_loss_of_nodes() {
    let mut cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    let broker = &Broker::serve(cluster.node(0)).await;
    create(broker, json!({"name": "q"})).await;
    let mut all = Vec::new();
    for number in 0..6 {
        let workflow = begin(broker, &json!({"steps": [step("only", &[], "succeeded", "q")]})).await;
        let run = next(broker, "q").await;
        wake(broker, &run, "early", number.into()).await.expect(204);
        wait_for(broker, &run, "a").await;
        all.push((workflow, run));
    }
    grow(cluster.node(0), 4).await;
    for node in [1, 2] {
        cluster.crash(node).await;
        cluster.start_node(node).await;
        cluster.ready().await;
    }
    for (number, (workflow, run)) in all.iter().enumerate() {
        wake(broker, run, "a", "yes".into()).await.expect(204);
        let run = next(broker, "q").await;
        assert_eq!(
            column(&outcomes(broker, &run).await, "/value"),
            json!([number, "yes"])
        );
        ack(broker, "q", &run, Value::Null).await;
        assert_eq!(read(broker, workflow).await["state"], "succeeded");
    }
}

#[tokio::test(start_paused = true)]
async fn memos_and_waits_share_their_limit_and_large_values_come_in_pages() {
    let (broker, run) = &running().await;
    let large = json!("x".repeat((64 << 10) - 2));
    for name in ["a", "b", "c", "d", "e"] {
        wake(broker, run, name, large.clone()).await.expect(204);
    }
    assert!(column(&outcomes(broker, run).await, "/value") == json!(vec![large; 5]));
    wake(broker, run, "f", "x".repeat(64 << 10).into())
        .await
        .expect(413);
    for at in (0..9_995).step_by(1_000) {
        let memos = Value::from_iter((at..9_995.min(at + 1_000)).map(|at| json!({"key": at.to_string()})));
        assert_eq!(append(broker, run, json!({"at": at, "memos": memos})).await, "ok");
    }
    assert_eq!(memo(broker, run, 9_995, 1.into()).await, "payload_too_large");
    wake(broker, run, "f", 1.into()).await.expect(413);
    let refused = wait(broker, run, json!([{"key": "f"}])).await;
    assert_eq!(refused["error"]["code"], "payload_too_large");
    wait_for(broker, run, "a").await;
}

#[tokio::test(start_paused = true)]
async fn refused_wait_leaves_the_job_running() {
    let (broker, run) = &running().await;
    for bad in [
        json!({"key": ""}),
        json!({"key": "x".repeat(257)}),
        json!({"key": "k", "kind": "sleep"}),
        json!({"key": "k", "kind": "children", "timeout": 1}),
        json!({"key": "k", "timeout": "367d"}),
    ] {
        let refused = wait(broker, run, json!([bad])).await;
        assert_eq!(refused["error"]["code"], "invalid_request", "{bad}");
    }
    for waits in [json!([]), json!(vec![json!({"key": "k"}); 1_001])] {
        let body = json!({"receipts": [{"receipt": run["receipt"], "waits": waits}]});
        call(broker, "POST /q/sleep", body).await.expect(400);
    }
    wake(broker, run, "", 1.into()).await.expect(400);
    assert_eq!(ack(broker, "q", run, Value::Null).await["ok"], true);

    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "type": "fifo"})).await;
    send(broker, "q", json!([{"body": "{}", "keep": 60, "groupId": "g"}])).await;
    let run = &next(broker, "q").await;
    let read = call(
        broker,
        "POST /q/memos",
        json!({"receipt": run["receipt"], "waits": true}),
    )
    .await;
    for refusal in [
        read.expect(400).json(),
        wake(broker, run, "a", 1.into()).await.expect(400).json(),
        wait(broker, run, json!([{"key": "a"}])).await,
    ] {
        assert!(
            refusal["error"]["message"]
                .as_str()
                .unwrap()
                .ends_with("use a standard queue"),
            "{refusal}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn waits_need_their_feature_level_and_plain_sleeps_do_not() {
    let cluster = TestCluster::start_of(3, |options| {
        options.partitions = 1;
        options.settings.feature_level_max = FeatureLevel::FLOOR;
    })
    .await;
    for node in 0..3 {
        let broker = &Broker::serve(cluster.node(node)).await;
        if node == 0 {
            create(broker, json!({"name": "q"})).await;
        }
        let run = &start_job(broker).await;
        let item = json!({"receipt": run["receipt"], "waits": [{"key": "a"}]});
        for refusal in [
            wake(broker, run, "a", 1.into()).await,
            call(broker, "POST /q/sleep", json!({"receipts": [item]})).await,
            call(
                broker,
                "POST /q/memos",
                json!({"receipt": run["receipt"], "waits": true}),
            )
            .await,
        ] {
            assert!(refusal.expect(409).body.contains("needs feature level 10"));
        }
        sleep::sleep(broker, run).await;
        assert_eq!(record(broker, run).await["timeline"], json!([]));
    }
}

#[tokio::test(start_paused = true)]
async fn follower_gets_each_value_once_across_waits() {
    let (broker, mut run) = running().await;
    let (broker, mut follower) = (&broker, open(&broker, &run, "").await);
    let (mut at, mut spans, mut expected) = (0, Vec::new(), "start1 plan".to_owned());
    for step in 0..10 {
        // Calls that ran at once are repeated in any order.
        let repeats = spans.iter().rev().map(|span| json!({"repeat": [span]}));
        let mut output = Vec::from_iter([json!({"value": "plan"})].into_iter().chain(repeats));
        output.push(json!({"value": format!("v{step}")}));
        assert_eq!(
            append(broker, &run, json!({"at": at, "output": output})).await,
            "ok"
        );
        at += output.len();
        spans.push([at - 1, at]);
        let key = format!("k{step}");
        wait_for(broker, &run, &key).await;
        follower.wait_for(&format!(r#""key":"{key}""#)).await;
        wake(broker, &run, &key, true.into()).await.expect(204);
        run = next(broker, "q").await;
        expected += &format!(" v{step} wait-{key} resume");
    }
    let output = json!([{"value": "plan"}, {"repeat": spans}, {"value": "last"}]);
    append(broker, &run, json!({"at": at, "output": output})).await;
    ack(broker, "q", &run, Value::Null).await;
    expected += " last succeeded";
    assert_eq!(words(&parse(&follower.answer("GET").await.body)), expected);
    let later = Vec::from_iter(expected.split(' ').filter(|word| !word.starts_with("wait")));
    assert_eq!(told(broker, &run).await, later.join(" "));
}

#[tokio::test(start_paused = true)]
async fn follower_starts_again_if_a_later_run_emits_other_values() {
    let cases: [(&[&[&str]], _); 5] = [
        (&[&["a", "b"], &["a", "c", "d"]], "a b resume start1 a c d"),
        (&[&["a", "b"], &["a"]], "a b resume start1 a"),
        (&[&["a"], &[]], "a resume start1"),
        (&[&["a"], &[], &["a", "b"]], "a resume resume b"),
        (
            &[&["a", "b"], &["c"], &["c", "d"]],
            "a b resume start1 c resume d",
        ),
    ];
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    for (runs, expected) in cases {
        let (mut run, mut at) = (start_job(broker).await, 0);
        for (number, values) in runs.iter().enumerate() {
            if number > 0 {
                run = wait_and_wake(broker, &run, &number.to_string()).await;
            }
            if !values.is_empty() {
                emit(broker, &run, at, values).await;
            }
            at += values.len();
        }
        ack(broker, "q", &run, Value::Null).await;
        assert_eq!(told(broker, &run).await, format!("start1 {expected} succeeded"));
    }
}

#[tokio::test(start_paused = true)]
async fn reset_takes_back_the_output_of_a_failed_call() {
    let (broker, run) = &running().await;
    emit(broker, run, 0, &["Answer:", "The", "sky"]).await;
    let output = json!([{"reset": true}, {"repeat": [[0, 1]]}, {"value": "Blue"}]);
    assert_eq!(
        append(broker, run, json!({"at": 3, "output": output})).await,
        "ok"
    );
    let run = &wait_and_wake(broker, run, "a").await;
    let output = json!([{"value": "Answer:"}, {"repeat": [[5, 6]]}, {"value": "."}]);
    append(broker, run, json!({"at": 6, "output": output})).await;
    let both = json!({"receipt": run["receipt"], "at": 9, "output": [{"reset": true, "value": 1}]});
    call(broker, "POST /q/append", json!({"receipts": [both]}))
        .await
        .expect(400);
    ack(broker, "q", run, Value::Null).await;
    assert_eq!(
        told(broker, run).await,
        "start1 Answer: The sky start1 (Answer:) Blue resume . succeeded"
    );
}
