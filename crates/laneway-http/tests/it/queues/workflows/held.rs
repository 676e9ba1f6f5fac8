//! What holds back a ready job.

use super::*;

#[tokio::test(start_paused = true)]
async fn ready_job_says_what_holds_it_back() {
    let (broker, _others) = &Broker::start_spread::<4>().await;
    let one = json!({"maxInFlight": 1});
    let hourly = json!({"rate": {"count": 1, "per": 3600, "burst": 0}});
    // In each queue one message runs, another waits, and then comes the job.
    for (queue, settings, priority, held_by) in [
        ("free", json!({}), 0, None),
        ("paused", json!({}), 0, Some("paused")),
        ("tenant", json!({}), 0, Some("groupPaused")),
        ("full", json!({"limits": one}), 0, Some("maxInFlight")),
        ("slow", json!({"limits": hourly}), 0, Some("rate")),
        (
            "keyed",
            json!({"limits": {"perKey": one}}),
            0,
            Some("keyMaxInFlight"),
        ),
        ("behind", json!({}), 5, Some("priority")),
        ("ahead", json!({}), 2, None),
    ] {
        let mut settings = settings;
        (settings["name"], settings["fairGroups"]) = (json!(queue), json!(true));
        create(broker, settings).await;
        send(broker, queue, json!([{"body": "runs", "groupId": "g"}])).await;
        next(broker, queue).await;
        send(
            broker,
            queue,
            json!([{"body": "waits", "groupId": "other", "priority": priority}]),
        )
        .await;
        let job = json!({"queue": queue, "body": "job", "priority": priority.min(3)});
        let workflow = begin(
            broker,
            &json!({"groupId": "g", "steps": [{"name": "s", "jobs": [job]}]}),
        )
        .await;
        match queue {
            "paused" => drop(
                call(broker, "PATCH /paused", json!({"paused": true}))
                    .await
                    .expect(200),
            ),
            "tenant" => drop(
                call(broker, "POST /tenant/groups/pause", json!({"groupId": "g"}))
                    .await
                    .expect(200),
            ),
            _ => {}
        }

        let listed = read(broker, &format!("/v1/jobs?queue={queue}")).await["jobs"][0].take();
        let of_step = read(broker, &format!("{workflow}/steps/s/jobs")).await["jobs"][0].take();
        let alone = read(broker, &path("jobs", &listed["id"])).await;
        for job in [&listed, &of_step, &alone] {
            let shown = json!([job["state"], job["waitingFor"], job["heldBy"]]);
            assert_eq!(shown, json!(["ready", null, held_by]), "{queue}");
        }
        let step = read(broker, &format!("{workflow}?workers=true")).await["steps"][0].take();
        assert_eq!(step["heldBy"][queue], json!(held_by), "{queue}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn console_says_that_a_job_waits_for_a_worker_only_if_nothing_holds_it() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    let sent = send(broker, "q", json!([{"body": "job", "keep": "1h"}])).await;
    let view = format!("/console/views/job?id={}", sent[0]["jobId"].as_str().unwrap());
    for is_paused in [false, true] {
        call(broker, "PATCH /q", json!({"paused": is_paused}))
            .await
            .expect(200);
        let html = broker.get(&view).await.expect(200).body;
        assert_eq!(html.contains("It waits for a worker"), !is_paused, "{html}");
    }
}
