//! Whole runs of single seeds. They need the flag of the simulation; `cargo xtask sim` runs more seeds.
#![cfg(tokio_unstable)]

use std::process::Command;

/// Runs a seed in a process of its own; gives what it reports.
fn run(seed: u64, mode: &[&str]) -> serde_json::Value {
    let seed = seed.to_string();
    let output = Command::new(env!("CARGO_BIN_EXE_laneway-sim"))
        .args(["--nodes", "3", "--seconds", "12", "--seed", &seed])
        .args(mode)
        .output()
        .expect("the simulation starts");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.stdout.is_empty(), "{error}");
    serde_json::from_slice(&output.stdout).expect("the report is JSON")
}

#[test]
fn same_seed_gives_the_same_trace_and_another_one_another() {
    let (first, again, other) = (run(1, &[]), run(1, &[]), run(2, &[]));
    assert_eq!(first, again);
    assert!(first["trace_lines"].as_u64() > Some(1_000), "{first}");
    assert_ne!(first["trace_hash"], other["trace_hash"]);
    // This seed runs workflows.
    let held = &first["faults"]["workflow held by its tenant's pause"];
    assert!(held.as_u64() > Some(0), "{first}");
}

#[test]
fn topics_reach_the_matching_queues_under_faults() {
    let report = run(4, &["--topics", "true"]);
    assert_eq!(report["failures"], serde_json::json!([]), "{report}");
    let count = |what: &str| report["faults"][what].as_u64().unwrap_or(0);
    // Each message is for two of its topic's three subscriptions.
    assert!(
        count("topic publish") > 0 && count("topic copy") >= 2 * count("topic publish"),
        "{report}"
    );
}

#[test]
fn archive_restores_whole_moments_and_a_promotion_fences() {
    let report = run(2, &["--archive", "true"]);
    assert_eq!(report["failures"], serde_json::json!([]), "{report}");
    for what in ["ledger write", "hand-over", "promotion", "restore to a time"] {
        assert!(report["faults"][what].as_u64() > Some(0), "{what}: {report}");
    }
}

#[test]
fn full_cluster_is_drained_and_then_fenced() {
    // The second hands over before the promotion.
    for seed in [3, 4] {
        let report = run(seed, &["--archive", "true"]);
        assert_eq!(report["failures"], serde_json::json!([]), "{report}");
        for what in ["memory full", "jobs forwarded", "memory drained", "promotion"] {
            assert!(report["faults"][what].as_u64() > Some(0), "{what}: {report}");
        }
    }
}

#[test]
fn upgrade_is_finalized_under_load() {
    let report = run(0, &["--upgrade", "true"]);
    assert_eq!(report["failures"], serde_json::json!([]), "{report}");
    assert_eq!(report["faults"]["upgrade finalized"], 1, "{report}");
}
