//! A seed fixes a whole run. Needs the flag of the simulation: `cargo xtask sim --twice` does the same with more seeds.
#![cfg(tokio_unstable)]

use std::process::Command;

/// Runs a seed in a process of its own; gives what it reports.
fn run(seed: u64) -> serde_json::Value {
    let seed = seed.to_string();
    let output = Command::new(env!("CARGO_BIN_EXE_laneway-sim"))
        .args(["--nodes", "3", "--seconds", "12", "--seed", &seed])
        .output()
        .expect("the simulation starts");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.stdout.is_empty(), "{error}");
    serde_json::from_slice(&output.stdout).expect("the report is JSON")
}

#[test]
fn same_seed_gives_the_same_trace_and_another_one_another() {
    let (first, again, other) = (run(1), run(1), run(2));
    assert_eq!(first, again);
    assert!(first["trace_lines"].as_u64() > Some(1_000), "{first}");
    assert_ne!(first["trace_hash"], other["trace_hash"]);
}
