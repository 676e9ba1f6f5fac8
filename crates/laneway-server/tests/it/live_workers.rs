//! `laneway ctl queue workers`, with the workers of `laneway-client`.

use laneway_client::{Client, Cluster};
use serde_json::json;

use crate::broker::eventually;
use crate::ctl_lanes::Ctl;

#[test]
fn ctl_reports_a_backlog_without_a_worker_and_then_lists_the_worker() {
    let ctl = Ctl::start();
    ctl.ok("push orders 1");
    ctl.ok("queue create jobs");
    ctl.ok("queue send jobs 1");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = Cluster::new([Client::new(&ctl.broker.url).unwrap()]).unwrap();
    for (name, queue) in [
        ("orders", cluster.lane_queue("orders")),
        ("jobs", cluster.message_queue("jobs")),
    ] {
        let (list, warning) = (
            format!("queue workers {name}"),
            "a backlog of 1 message(s) has no worker",
        );
        assert!(ctl.ok(&list).contains(warning));
        let shown = ctl.command(&format!("queue get {name}")).output().unwrap();
        assert!(String::from_utf8(shown.stderr).unwrap().contains(warning));

        let worker = queue.worker().concurrency(3);
        runtime.spawn(worker.run(|_| std::future::pending(), std::future::pending()));
        let found = eventually(|| Some(ctl.json(&list)).filter(|found| found["total"] == 1));
        let worker = &found["workers"][0];
        assert_eq!(worker["pid"], std::process::id());
        assert_eq!(
            (&worker["concurrency"], &found["unattended"]),
            (&json!(3), &json!([]))
        );
        let table = ctl.ok(&list);
        assert!(
            table.contains(worker["host"].as_str().unwrap()) && !table.contains(warning),
            "{table}"
        );
    }
}
