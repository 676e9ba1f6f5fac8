//! Finding jobs and acting on them with `laneway ctl`: times, empty pages, and counts after a lost response.

use serde_json::json;

use crate::broker::eventually;
use crate::ctl_lanes::Ctl;
use crate::proxy::{Action, Proxy};

fn with_jobs(count: usize) -> Ctl {
    let ctl = Ctl::start();
    ctl.ok("queue create dead");
    ctl.ok("queue create q --dlq dead --max-receives 2");
    ctl.ok(&format!("queue send q --keep 1h{}", " x".repeat(count)));
    ctl
}

#[test]
fn actions_refuse_an_ambiguous_time_and_listings_guess() {
    let ctl = with_jobs(1);
    for command in [
        "job cancel --yes --since",
        "job replay --yes --until",
        "job run-now --yes --since",
        "dlq retry --all --yes --queue dead --since",
        "dlq discard --yes --queue dead --until",
        "group seek g --queue lanes --to",
        "pop lanes --group g --from",
        "queue send q x --at",
        "job send q name --at",
    ] {
        for (time, advice) in [
            ("20270108", "2027-01-08T00:00:00Z"),
            ("1799000000", "2027-01-03T18:13:20Z"),
            ("2027-01-08T10:00", "no time zone: write 2027-01-08T10:00:00Z"),
        ] {
            let error = ctl.run(2, &format!("{command} {time}"), "");
            assert!(error.contains("ambiguous") && error.contains(advice), "{error}");
        }
    }
    let error = ctl.run(2, "job delete --yes --older-than 20270108", "");
    assert!(error.contains("looks like a date"), "{error}");
    for (since, count) in [
        ("31536000", 1),
        ("20200101", 1),
        ("20990101", 0),
        ("2020-01-01", 1),
    ] {
        assert_eq!(
            ctl.json(&format!("job count --since {since}"))["matched"],
            count,
            "{since}"
        );
    }
}

#[test]
fn prompt_shows_the_times_as_they_were_understood() {
    let ctl = with_jobs(1);
    for (time, shown) in [
        ("2020-08-01T10:00+09:00", "since 2020-08-01T01:00:00Z."),
        ("20200801T0100Z", "since 2020-08-01T01:00:00Z."),
        ("7200s", "Z (2h ago)."),
    ] {
        let prompt = ctl.run(2, &format!("job cancel --since {time}"), "");
        assert!(
            prompt.contains("cancel 1 job(s)") && prompt.contains(shown),
            "{prompt}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_by_arguments_searches_all_of_a_job_or_fails() {
    let ctl = with_jobs(1);
    ctl.ok(&format!(
        r#"job send q name {{"text":"{}","order":17}}"#,
        "x".repeat(5_000)
    ));
    let cancel = r#"job cancel --yes --arguments {"order":17}"#;
    // A node of 0.9 has no `unsearched`.
    for (unsearched, problem) in [
        (json!(2), "2 more job(s) may match"),
        (json!(null), "older than 0.10"),
    ] {
        let batch = json!({"matched": 0, "done": 0, "unsearched": unsearched}).to_string();
        let fault = move |text: &str| {
            text.contains("/job-actions/")
                .then(|| Action::Respond(200, batch.clone()))
        };
        let url = Proxy::faulty(&ctl.broker.url, fault).await;
        let error = ctl.run(1, &format!("--url {url} {cancel}"), "");
        assert!(error.contains(problem), "{error}");
    }
    assert_eq!(ctl.ok(cancel), "cancelled 1 job(s)\n");
    let counted = ctl.json(r#"job count --arguments {"order":17}"#);
    assert_eq!(counted, json!({"matched": 0, "unsearched": 1}));
}

#[test]
fn a_ready_job_says_that_it_has_no_worker() {
    let ctl = with_jobs(2);
    eventually(|| ctl.ok("job list").contains("ready (no worker)").then_some(()));
    let id = ctl.json("job list")["jobs"][0]["id"].take();
    let get = format!("job get {}", id.as_str().unwrap());
    assert!(ctl.ok(&get).contains("held by      no worker"));
    ctl.ok("queue receive q --max 1");
    assert!(!ctl.ok("job list").contains("no worker"));
    assert_eq!(ctl.json("queue purge q --only-ready")["purged"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_skips_empty_pages() {
    let ctl = with_jobs(1);
    let empty = json!({"jobs": [], "nextCursor": format!("{}.{}", u64::MAX, ctl.json("job list")["jobs"][0]["id"].as_str().unwrap())});
    let is_first = |text: &str| text.starts_with("GET /v1/jobs?") && !text.contains("cursor=");
    let fault = move |text: &str| is_first(text).then(|| Action::Respond(200, empty.to_string()));
    let url = Proxy::faulty(&ctl.broker.url, fault).await;
    let page = ctl.json(&format!("--url {url} job list"));
    assert_eq!(page["jobs"].as_array().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_are_counted_although_the_response_to_their_batch_is_lost() {
    let ctl = with_jobs(5);
    // An earlier cancellation must not count.
    ctl.ok(&format!(
        "job cancel {}",
        ctl.json("job list")["jobs"][0]["id"].as_str().unwrap()
    ));
    let fail_all = || {
        for _ in 0..4 {
            let receipt = ctl.json("queue receive q --max 1 --wait 20s")["messages"][0]["receipt"].take();
            ctl.ok(&format!("queue nack q {} --delay 1h", receipt.as_str().unwrap()));
        }
    };
    let act = async |verb: &str| {
        let mut is_lost = false;
        let fault = move |text: &str| {
            let acts = text.starts_with("POST /v1/job-actions") && !text.contains("dryRun");
            (acts && !std::mem::replace(&mut is_lost, true)).then_some(Action::LoseResponse)
        };
        let url = Proxy::faulty(&ctl.broker.url, fault).await;
        ctl.ok(&format!("--url {url} job {verb} --queue q --yes"))
    };
    fail_all();
    assert_eq!(act("run-now").await, "ended 4 job backoff(s)\n");
    fail_all();
    eventually(|| (ctl.ok("job count --state failed") == "4\n").then_some(()));
    assert_eq!(act("replay").await, "replayed 4 dead job(s)\n");
    assert_eq!(act("cancel").await, "cancelled 4 job(s)\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_succeeds_before_its_batch_is_not_counted_as_cancelled() {
    let ctl = with_jobs(4);
    ctl.ok(&format!(
        "job cancel {}",
        ctl.json("job list")["jobs"][0]["id"].as_str().unwrap()
    ));
    let receipt = ctl.json("queue receive q --max 1")["messages"][0]["receipt"].take();
    let mut ack = Some(ctl.command(&format!("queue ack q {}", receipt.as_str().unwrap())));
    let fault = move |text: &str| {
        let acts = text.starts_with("POST /v1/job-actions") && !text.contains("dryRun");
        assert!(ack.take_if(|_| acts)?.output().unwrap().status.success());
        Some(Action::LoseResponse)
    };
    let url = Proxy::faulty(&ctl.broker.url, fault).await;
    let report = ctl.json(&format!("--url {url} job cancel --queue q --yes"));
    assert_eq!([&report["matched"], &report["done"]], [3, 2]);
}

#[test]
fn parked_lanes_are_grouped_and_resumed_by_the_pattern_of_their_error() {
    let ctl = Ctl::start();
    ctl.ok("queue create q --retry-limit 0 --on-exhausted park");
    for (lane, error) in [("a", "lost/17\nhere"), ("b", "lost/2b\nhere"), ("c", "refused")] {
        ctl.ok(&format!("push q 1 --lane {lane}"));
        ctl.run(0, &format!("ack --error {error}"), &ctl.ok("pop q --json"));
    }
    let page = eventually(|| Some(ctl.json("lane parked")).filter(|page| page["parkedLanes"] == 3));
    assert_eq!([&page["total"], &page["groups"][0]["count"]], [3, 1]);
    let page = ctl.json("lane parked --by-pattern");
    assert_eq!([&page["total"], &page["groups"][0]["count"]], [2, 2]);
    assert!(ctl.ok("lane parked --by-pattern").contains("lost/*\\nhere"));
    let group = format!("--error-group {}", page["groups"][0]["id"].as_str().unwrap());
    assert_eq!(ctl.json(&format!("lane list {group}"))["total"], 2);
    assert_eq!(ctl.json(&format!("lane resume --all {group}"))["resumed"], 2);
}

#[test]
fn arguments_select_jobs_to_count_and_cancel() {
    let ctl = with_jobs(1);
    ctl.ok(r#"queue send q --keep 1h {"order":17,"a":1} {"order":18}"#);
    assert_eq!(ctl.ok(r#"job count --arguments {"order":17}"#), "1\n");
    assert_eq!(
        ctl.json(r#"job cancel --yes --arguments {"order":17}"#)["done"],
        1
    );
    let counts = ctl.json("job count --by-state");
    assert_eq!(json!([counts["ready"], counts["cancelled"]]), json!([2, 1]));
    ctl.run(2, "job cancel --yes --arguments=", "");
    ctl.run(2, r#"job cancel some-id --arguments {"order":18}"#, "");
}
