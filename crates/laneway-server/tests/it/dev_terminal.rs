//! `laneway dev` in a terminal, which util-linux's `script` provides.

use std::net::TcpStream;
use std::process::Command;

use laneway_rig::Process;
use rustix::process::{Pid, Signal, kill_process};

use crate::broker::{eventually, laneway, temp_dir};

#[test]
fn closing_the_terminal_stops_it_and_a_plain_sighup_does_not() {
    for (nodes, count) in [("", 1), ("--nodes 2", 2)] {
        let dir = temp_dir();
        let program = laneway().get_program().to_owned();
        let line = "echo $$ > pid; exec \"$LANEWAY\" dev";
        let mut script = Command::new("script");
        script
            .current_dir(&dir)
            .env("LANEWAY", program)
            .env("SHELL", "/bin/sh");
        script.args([
            "-qfc",
            &format!("{line} {nodes} --listen 127.0.0.1:0"),
            "/dev/null",
        ]);
        let mut terminal = Process::spawn(&mut script, &dir.path().join("log")).unwrap();
        let find_address = |terminal: &Process| {
            let text = terminal.output.text();
            Some(
                text.split_once("console: http://")?
                    .1
                    .split_once('/')?
                    .0
                    .to_owned(),
            )
        };
        let address = terminal.wait_until("the console", find_address).unwrap();
        // A node that is still starting does not catch SIGHUP yet.
        let listening = |terminal: &Process| terminal.output.text().matches("listening").count();
        let all_listen = |terminal: &Process| (listening(terminal) >= count).then_some(());
        terminal.wait_until("the nodes", all_listen).unwrap();

        let pid = std::fs::read_to_string(dir.path().join("pid")).unwrap();
        kill_process(Pid::from_raw(pid.trim().parse().unwrap()).unwrap(), Signal::HUP).unwrap();
        let reloaded = |terminal: &Process| terminal.output.text().contains("reloaded").then_some(());
        terminal.wait_until("the reload", reloaded).unwrap();
        assert!(!terminal.output.text().contains("stopping"));

        terminal.kill().unwrap();
        eventually(|| TcpStream::connect(&address).err());
    }
}
