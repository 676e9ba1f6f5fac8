//! docs/queen-clients.md shows programs that run.

const PAGE: &str = include_str!("../../../../docs/queen-clients.md");

#[test]
fn programs_are_shown_as_they_are() {
    let shown = [
        ("rust", include_str!("../../examples/worker.rs")),
        (
            "python",
            include_str!("../../../../chaos-tests/clients/python/worker.py"),
        ),
        (
            "python",
            include_str!("../../../../chaos-tests/clients/python/handoff.py"),
        ),
        (
            "js",
            include_str!("../../../../chaos-tests/clients/javascript/worker.mjs"),
        ),
    ];
    for (language, program) in shown {
        // What our own lints want concerns nobody else.
        let lines = program.lines().filter(|line| !line.starts_with("#![allow("));
        let program: String = lines.map(|line| format!("{line}\n")).collect();
        assert!(
            PAGE.contains(&format!("```{language}\n{program}```\n")),
            "docs/queen-clients.md shows another {language} program than the one that is run"
        );
    }
}

#[cfg(feature = "queen-client")]
#[test]
fn rust_program_works_off_its_order() {
    let dir = crate::broker::temp_dir();
    let broker = crate::broker::Broker::in_process(&dir.path().join("data"));
    // Built beside the tests.
    let tests = std::env::current_exe().unwrap();
    let built = tests.ancestors().nth(2).unwrap().join("examples/worker");
    let output = std::process::Command::new(built)
        .env("LANEWAY_URL", &broker.url)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "billing 20\n1 acked\n");
    broker.stop();
}
