//! `laneway dev` in a terminal, which util-linux's `script` provides.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use laneway_rig::Process;
use rustix::process::{Pid, Signal, kill_process};

use crate::broker::{eventually, laneway, output, temp_dir};

/// Returns the terminal and the broker's address. The file `pid` has the broker's process id.
fn start(dir: &Path, flags: &str) -> (Process, String) {
    let line = format!("echo $$ > pid; exec \"$LANEWAY\" dev --listen 127.0.0.1:0 {flags}");
    let mut script = Command::new("script");
    script
        .current_dir(dir)
        .env("LANEWAY", laneway().get_program())
        .env("SHELL", "/bin/sh")
        .env_remove("LANEWAY_LOG");
    script.args(["-qfc", &line, "/dev/null"]);
    let mut terminal = Process::spawn(&mut script, &dir.join("log")).unwrap();
    let find_address = |terminal: &Process| {
        let text = terminal.output.text();
        let (_, rest) = text.split_once("console: http://")?;
        Some(rest.split_once('/')?.0.to_owned())
    };
    let address = terminal.wait_until("the console", find_address).unwrap();
    (terminal, address)
}

fn hang_up_and_wait_for_the_reload(dir: &Path, terminal: &mut Process) {
    let pid = std::fs::read_to_string(dir.join("pid")).unwrap();
    kill_process(Pid::from_raw(pid.trim().parse().unwrap()).unwrap(), Signal::HUP).unwrap();
    let reloaded = |terminal: &Process| terminal.output.text().contains("reloaded").then_some(());
    terminal.wait_until("the reload", reloaded).unwrap();
}

#[test]
fn terminal_gets_a_summary_and_a_pipe_the_whole_log() {
    for (flags, is_brief) in [("", true), ("--nodes 1", true), ("| cat", false)] {
        let dir = temp_dir();
        let (mut terminal, address) = start(dir.path(), flags);
        let ready = ["ctl", "ready", "--url", &address];
        eventually(|| output(&ready).status.success().then_some(()));
        if is_brief {
            // Its line follows all those of the start.
            hang_up_and_wait_for_the_reload(dir.path(), &mut terminal);
        } else {
            let listens = |terminal: &Process| terminal.output.text().contains("listening").then_some(());
            terminal.wait_until("the log", listens).unwrap();
        }
        let text = terminal.output.text();
        let data = dir.path().canonicalize().unwrap().join("laneway-data");
        let broker = format!("broker:  listening on http://{address}");
        for line in [&broker, &format!("data:    {}", data.display()), "next: "] {
            assert_eq!(text.contains(line), is_brief, "{line} in {text}");
        }
        assert_eq!(text.contains("recovered"), !is_brief, "{text}");
        terminal.kill().unwrap();
        eventually(|| TcpStream::connect(&address).err());
    }
}

#[test]
fn closing_the_terminal_stops_it_and_a_plain_sighup_does_not() {
    for (flags, count) in [("--verbose", 1), ("--verbose --nodes 2", 2)] {
        let dir = temp_dir();
        let (mut terminal, address) = start(dir.path(), flags);
        // A node that is still starting does not catch SIGHUP yet.
        let listening = |terminal: &Process| terminal.output.text().matches("listening").count();
        let all_listen = |terminal: &Process| (listening(terminal) >= count).then_some(());
        terminal.wait_until("the nodes", all_listen).unwrap();

        hang_up_and_wait_for_the_reload(dir.path(), &mut terminal);
        assert!(!terminal.output.text().contains("stopping"));

        terminal.kill().unwrap();
        eventually(|| TcpStream::connect(&address).err());
    }
}
