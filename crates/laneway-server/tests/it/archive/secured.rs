//! A standby with the settings of `laneway init`: TLS, API keys and encryption keys.

use std::fs;
use std::net::TcpStream;
use std::path::Path;

use laneway_rig::{Process, free_port, wait_for};

use crate::broker::{WAIT_MAX, laneway, outcome, temp_dir};

const NODE: &str = "--config site/node-1/node.toml";

/// The exit code and all output.
fn run(dir: &Path, line: &str) -> (Option<i32>, String) {
    outcome(laneway().current_dir(dir).args(line.split(' ')))
}

/// Repeats a command until it exits with `code` and prints `expected`.
#[track_caller]
fn until(dir: &Path, line: &str, code: i32, expected: &str) {
    let mut last = Default::default();
    let found = wait_for(WAIT_MAX, || {
        last = run(dir, line);
        (last.0 == Some(code) && last.1.contains(expected)).then_some(())
    });
    assert!(found.is_some(), "{line}: {last:?}");
}

/// Returns the process, and the start of a `ctl` command for it.
fn start(dir: &Path, line: &str, name: &str) -> (Process, String) {
    let [address, peers] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port().unwrap()));
    let mut command = laneway();
    command.current_dir(dir).args(line.split(' '));
    command.args(["--data-dir", name, "--listen", &address, "--peer-listen", &peers]);
    let mut process = Process::spawn(&mut command, &dir.join(format!("{name}.log"))).unwrap();
    let listens = process.wait_until("the node to listen", |_| TcpStream::connect(&address).ok());
    listens.unwrap();
    (
        process,
        format!("ctl --url https://{address} --ca-file site/ca.crt"),
    )
}

#[test]
fn secured_standby_takes_only_the_master_key_and_keeps_its_directory() {
    let dir = temp_dir();
    let dir = dir.path();
    until(dir, "init site --partitions 1", 0, "");
    let archive = format!(
        "--archive-url file://{}/archive --archive-interval 1s",
        dir.display()
    );
    let token = fs::read_to_string(dir.join("site/admin.token")).unwrap();
    let (key, master) = (
        format!("--token {}", token.trim()),
        "--master-key-file site/node-1/master.key",
    );

    let (_old, ctl) = start(dir, &format!("serve {NODE} {archive}"), "old");
    until(dir, &format!("{ctl} {key} keys list"), 0, "initial-admin");
    let standby = format!("standby {NODE} {archive}");
    let (mut process, ctl) = start(dir, &standby, "new");
    until(dir, &format!("{ctl} {master} standby status"), 0, "following");
    until(dir, &format!("{ctl} standby status"), 1, "401");
    until(
        dir,
        &format!("{ctl} {key} standby promote --force --yes"),
        1,
        "only its master key",
    );
    process.stop(WAIT_MAX).unwrap();

    let address = format!("--listen 127.0.0.1:{}", free_port().unwrap());
    until(
        dir,
        &format!("serve {NODE} {address} --data-dir new"),
        1,
        "belongs to a standby",
    );
    for command in [format!("standby {address}"), "restore --archive".to_owned()] {
        let open = format!("{command} {archive} --partitions 1 --data-dir open");
        until(dir, &open, 1, "--without-authentication");
        assert!(
            fs::read_dir(dir.join("open"))
                .unwrap()
                .all(|file| file.unwrap().file_name() == "lock")
        );
    }

    let (_new, ctl) = start(dir, &standby, "new");
    let (code, text) = run(
        dir,
        &format!("{ctl} {master} --timeout 60 standby promote --force --yes"),
    );
    assert_eq!(code, Some(0), "{text}");
    until(dir, &format!("{ctl} {key} keys list"), 0, "initial-admin");
}
