//! `laneway ctl job send`, and the defaults for jobs in `queue create` and `apply`.

use serde_json::{Value, json};

use crate::ctl_lanes::Ctl;

/// The settings of a queue and of its dead-letter queue, without what differs between any two queues.
fn settings(ctl: &Ctl, name: &str) -> [Value; 2] {
    let mut queues =
        [name.to_owned(), format!("{name}-dead")].map(|name| ctl.json(&format!("queue get {name}")));
    assert_eq!(queues[0]["redrive"]["deadLetterQueue"].take(), queues[1]["id"]);
    for queue in &mut queues {
        for field in ["id", "name", "createdAt", "updatedAt", "approximate", "jobs"] {
            queue[field].take();
        }
    }
    queues
}

#[test]
fn flag_file_and_first_send_make_the_same_queue() {
    let ctl = Ctl::start();
    let file = "queues: [{name: applied, forJobs: true}]";
    assert!(ctl.run(0, "apply -f - --dry-run", file).contains("applied-dead"));
    assert!(
        ctl.run(0, "apply -f -", file)
            .ends_with("made 2 of 2 change(s)\n")
    );
    assert_eq!(ctl.run(0, "apply -f - --prune", file), "no changes\n");
    ctl.ok("queue create flagged --for-jobs");
    ctl.ok("job send sent resize");
    ctl.ok("queue create converted");
    ctl.run(0, "apply -f -", "queues: [{name: converted, for_jobs: true}]");
    for name in ["applied", "sent", "converted"] {
        assert_eq!(settings(&ctl, name), settings(&ctl, "flagged"), "{name}");
    }
    assert!(
        ctl.run(2, "queue create x --kind lane --for-jobs", "")
            .contains("message queues")
    );

    let own =
        "queues: [{name: own, forJobs: true, retention: 1h, retry: false}, {name: own-dead, retention: 2h}]";
    ctl.run(0, "apply -f -", own);
    let [queue, dead] = settings(&ctl, "own");
    assert_eq!(
        json!([queue["retention"], queue["retry"], dead["retention"]]),
        json!([3600, null, 7200])
    );
}

#[test]
fn job_is_sent_with_its_options_and_awaited() {
    let ctl = Ctl::start();
    let line = r#"job send q resize {"url":"a.png"} --unique-key k --max-attempts 2"#;
    let id = ctl.ok(line).trim().to_owned();
    assert_eq!(ctl.ok(line), format!("{id} duplicate\n"));
    let job = ctl.json(&format!("job get {id}"));
    assert_eq!(
        json!([job["name"], job["arguments"], job["maxAttempts"]]),
        json!(["resize", r#"{"url":"a.png"}"#, 2])
    );
    assert!(ctl.run(2, "job send q resize a.png", "").contains("not JSON"));
    assert!(
        ctl.run(5, &format!("{line} --wait --max-wait 0s"), "")
            .contains(&id)
    );

    let line = "job send other resize --job-id 0b0e7f0c-52a1-4a3e-9a57-3f1b6c2d8e47";
    ctl.ok(line);
    ctl.ok("queue receive other --wait 20s --ack");
    assert_eq!(ctl.json(&format!("{line} --wait"))["state"], "succeeded");
}

#[test]
fn prune_keeps_the_queue_that_the_broker_made_for_failed_jobs() {
    let ctl = Ctl::start();
    let file = "queues: [{name: plain}]";
    ctl.run(0, "apply -f -", file);
    let fail_a_job = |number: u8| {
        let id = format!("0b0e7f0c-52a1-4a3e-9a57-3f1b6c2d8e4{number}");
        let line = format!("job send plain once --max-attempts 1 --job-id {id}");
        ctl.ok(&line);
        ctl.ok("queue receive plain --wait 20s --visibility-timeout 0s");
        ctl.run(4, &format!("{line} --wait"), "");
        assert_eq!(ctl.json("queue get plain")["failedJobsQueue"], "plain-dead");
        assert_eq!(ctl.json("queue get plain-dead")["approximate"]["visible"], 1);
    };
    fail_a_job(1);
    assert_eq!(ctl.run(0, "apply -f - --prune", file), "no changes\n");

    // The `ctl` of 0.8 prunes it, which must not fail.
    ctl.ok("queue delete plain-dead --yes");
    fail_a_job(2);
    // An empty one goes with its queue, before its own turn.
    ctl.ok("queue purge plain-dead --yes");
    let output = ctl.run(0, "apply -f - --prune --yes", "queues: [{name: other}]");
    assert!(output.ends_with("made 3 of 3 change(s)\n"), "{output}");
}
