//! A command line that does not do what a newcomer expects names the one that does.

use crate::broker::{eventually, expect_exit, laneway, outcome};
use crate::ctl_lanes::Ctl;

#[test]
fn wrong_commands_and_flags_name_the_right_ones() {
    for (line, code, expected) in [
        ("--help", 0, "background jobs"),
        ("worker", 2, "python -m laneway work MODULE"),
        ("ctl workers", 2, "laneway-worker FILE"),
        ("start dev", 2, "`laneway dev` starts"),
        ("status", 2, "`laneway ctl status`"),
        ("jobs list", 2, "`laneway ctl jobs`"),
        ("dev --port 7000", 2, "--listen 127.0.0.1:7000"),
        ("serve --host=localhost", 2, "--listen 127.0.0.1:7000"),
        ("ctl dev faults --port 7000", 2, "--url 127.0.0.1:7000"),
        ("ctl --json jobs retry 1", 2, "`laneway ctl job replay`"),
        ("ctl queue retry q", 2, "`laneway ctl dlq retry --all"),
        ("stanby", 2, "a similar subcommand exists: 'standby'"),
    ] {
        expect_exit(laneway().args(line.split(' ')), code, expected);
    }
}

#[test]
fn process_limit_far_above_the_memory_gets_a_warning() {
    for (size, warns) in [("1000000GiB", true), ("64MiB", false)] {
        let check = ["check-config", "--process-bytes-max", size];
        let text = expect_exit(laneway().args(check), 0, "memory plan");
        assert_eq!(text.contains("process_bytes_max exceeds"), warns, "{text}");
    }
}

#[test]
fn new_rate_says_that_it_drops_the_burst() {
    let ctl = Ctl::start();
    ctl.ok("queue create q --fair-groups true");
    ctl.ok("push lanes 1");
    for command in [
        "queue update q --rate",
        "queue update q --key-rate",
        "queue group limit q acme --rate",
        "group rate billing --queue lanes",
    ] {
        for (rate, is_dropped) in [
            ("10/s,burst=0", false),
            ("20/s,burst=0", false),
            ("30/s", true),
            ("40/s", false),
        ] {
            let (code, text) = outcome(&mut ctl.command(&format!("{command} {rate}")));
            let found = (code, text.contains("1s,burst=0 keeps the old burst"));
            assert_eq!(found, (Some(0), is_dropped), "{command} {rate}: {text}");
            assert_eq!(
                text.contains("--key-rate had"),
                is_dropped && command.ends_with("key-rate")
            );
        }
    }
}

#[test]
fn update_of_a_missing_queue_names_no_kind() {
    let ctl = Ctl::start();
    expect_exit(
        &mut ctl.command("queue update q --rate 5/s"),
        1,
        "there is no queue \"q\"",
    );
}

#[test]
fn group_of_a_dead_letter_names_the_flag_that_selects_it() {
    let ctl = Ctl::start();
    ctl.ok("queue create dead");
    ctl.ok("queue create q --fair-groups true --dlq dead --max-receives 1 --visibility-timeout 0");
    ctl.ok("queue send q a --group acme");
    eventually(|| {
        outcome(&mut ctl.command("queue receive q"));
        ctl.ok("dlq list").contains("acme").then_some(())
    });
    for (line, code, expected) in [
        ("list --group acme", 0, "--state failed` with --group TENANT"),
        ("list --lane acme", 0, "job list --state failed"),
        ("list --since 1h", 0, "job list --state failed"),
        ("list --queue q --group acme", 2, "job list --state failed"),
        ("retry --group acme", 2, "--all with --queue"),
        ("retry --all --queue q --group acme", 1, "use --lane (400"),
        ("retry --all --queue dead --group acme", 0, "use --lane"),
        ("discard --queue dead --group acme", 0, "use --lane"),
        ("retry --all --queue q --lane acme --yes", 0, "replayed 1 of 1"),
    ] {
        expect_exit(&mut ctl.command(&format!("dlq {line}")), code, expected);
    }
}
