//! One tenant of a standard queue, in `laneway ctl` and in the Rust library.

use std::time::Duration;

use laneway_client::wire::queues::Rate;
use serde_json::json;

use crate::ctl_lanes::Ctl;
use crate::library_named_jobs::start;

#[test]
fn group_is_listed_paused_limited_exported_and_purged() {
    let ctl = Ctl::start();
    ctl.ok("queue create q --fair-groups true");
    ctl.ok("queue send q a --group acme");
    assert!(ctl.ok("queue group pause q acme --for 1h").contains("until 2"));
    ctl.run(2, "queue group limit q acme", "");
    ctl.ok("queue group limit q acme --max-in-flight 2 --rate 10/s");
    ctl.ok("queue group limit q old --max-in-flight 1");
    assert!(ctl.ok("queue groups q").contains("its pause"));
    assert!(ctl.ok("queue peek q").contains("group paused"));
    assert!(ctl.ok("overview").contains("\"acme\""));

    let exported = ctl.ok("export");
    assert!(exported.contains("old = { maxInFlight = 1 }"), "{exported}");
    assert!(!ctl.run(0, "apply -f -", &exported).contains("~ update"));
    let file = |limits| json!({"queues": [{"name": "q", "groupLimits": limits}]}).to_string();
    let refused = ctl.run(1, "apply -f -", &file(json!({"new": {"maxInFlight": 0}})));
    assert!(refused.contains("maxInFlight must be"), "{refused}");
    ctl.run(
        0,
        "apply -f -",
        &file(json!({"new": {"maxInFlight": 3}, "old": false})),
    );
    let limits =
        json!({"acme": {"maxInFlight": 2, "rate": {"count": 10, "per": 1}}, "new": {"maxInFlight": 3}});
    assert_eq!(ctl.json("queue get q")["groupLimits"], limits);
    assert_eq!(
        ctl.json("queue groups q --group acme")["groups"][0]["paused"],
        true
    );
    ctl.run(0, "apply -f -", &exported.replace("\"q\"", "\"copy\""));
    assert_eq!(ctl.json("queue get copy")["groupLimits"]["acme"], limits["acme"]);

    assert_eq!(ctl.json("queue group purge q acme")["purged"], 1);
    assert_eq!(ctl.json("queue group resume q acme")["paused"], false);
}

#[tokio::test]
async fn library_limits_pauses_and_purges_one_group() {
    let (_dir, _broker, client, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let (job, acme) = (queue.job::<(), ()>("idle"), queue.group("acme"));
    job.send(&()).await.unwrap();
    acme.limit(Some(2), Some(Rate::new(5, 1))).await.unwrap();
    job.send_with(&(), |message| message.lane("acme")).await.unwrap();
    acme.pause(Some(Duration::from_secs(3600))).await.unwrap();
    let read = async || {
        client
            .message_queue("q")
            .describe_group("acme")
            .await
            .unwrap()
            .settings
    };
    let settings = read().await;
    assert!(settings.paused_until.is_some());
    assert_eq!(settings.limit.unwrap().max_in_flight, Some(2));
    assert_eq!(acme.purge_waiting().await.unwrap(), 1);
    acme.resume().await.unwrap();
    assert!(!read().await.paused);
}
