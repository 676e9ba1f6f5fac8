//! An unoptimized broker says so once, in its log.

use laneway_rig::{DevCluster, Process, Signal, WAIT_MAX};

use crate::broker::{laneway, temp_dir};

/// Stops the broker, and checks how often and where it called itself unoptimized.
#[track_caller]
fn check_notices(broker: &mut Process) {
    broker.stop(WAIT_MAX).expect("the broker stops");
    let mut notices = broker.log.events();
    notices.retain(|event| event["fields"]["message"].to_string().contains("unoptimized"));
    assert_eq!(notices.len(), usize::from(cfg!(debug_assertions)), "{notices:?}");
    assert!(notices.iter().all(|notice| notice["level"] == "INFO"));
    assert!(!broker.output.text().contains("unoptimized"));
}

#[test]
fn one_node_says_it_once() {
    for (verb, data_flag) in [("dev", "--data"), ("serve", "--data-dir")] {
        let dir = temp_dir();
        let mut command = laneway();
        command.args([verb, "--log-format", "json", "--listen", "127.0.0.1:0", data_flag]);
        let mut broker =
            Process::spawn(command.arg(dir.path().join("data")), &dir.path().join("log")).unwrap();
        broker.wait_for_url().unwrap();
        check_notices(&mut broker);
    }
}

#[test]
fn cluster_says_it_once_despite_a_restart() {
    let dir = temp_dir();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    let mut cluster =
        DevCluster::start(laneway().args(["dev", "--log-format", "json"]), 2, &data, &log).unwrap();
    cluster.wait_until_ready().unwrap();
    let has_said_it = |parent: &Process| !cfg!(debug_assertions) || parent.log.text().contains("unoptimized");
    let notice = |parent: &Process| has_said_it(parent).then_some(());
    cluster.parent.wait_until("the notice", notice).unwrap();
    cluster.signal(1, Signal::KILL).unwrap();
    cluster.wait_for_start(1).unwrap();
    cluster.wait_until_ready().unwrap();
    check_notices(&mut cluster.parent);
}
