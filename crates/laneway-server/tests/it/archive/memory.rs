//! The archiver, a restore and a standby keep to `memory_bytes_max`, however large a point is.

use std::fs;
use std::process::Command;

use laneway_rig::{Process, free_port, wait_for};

use super::bucket::Bucket;
use super::site::Site;
use crate::broker::{WAIT_MAX, laneway};
use crate::http::Http;

const MEMORY_MIB: u64 = 64;
/// The limit is three fifths of what a process may use.
const PROCESS_MIB: u64 = MEMORY_MIB * 5 / 3;
const MESSAGES: u64 = 120;
const MESSAGE_BYTES: usize = 1_000_000;

/// The most that the process has had, without the mapped pages of the binary. `None` once it has ended.
fn peak_mib(process: &Process) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", process.id())).ok()?;
    let kib = |name: &str| -> Option<u64> {
        let field = status.lines().find_map(|line| line.strip_prefix(name))?;
        field.trim_end_matches("kB").trim().parse().ok()
    };
    Some(kib("VmHWM:")?.saturating_sub(kib("RssFile:")?) >> 10)
}

fn command(site: &Site, line: &str) -> Command {
    let mut command = laneway();
    command.current_dir(site.path("")).args(line.split(' '));
    command.args(["--config", "1.toml", "--archive-interval", "1h"]);
    command.args(["--storage-wal-segment-bytes", "8MiB"]);
    // The allocator keeps some memory for each thread.
    command.env("TOKIO_WORKER_THREADS", "2");
    command
}

fn start(site: &Site, line: &str) -> (Process, Http) {
    let address = format!("127.0.0.1:{}", free_port().unwrap());
    let mut command = command(site, &format!("{line} --listen {address}"));
    let mut process = Process::spawn(&mut command, &site.path("1.log")).unwrap();
    let listens = process.wait_until("the node to listen", |_| {
        std::net::TcpStream::connect(&address).ok()
    });
    listens.unwrap();
    (process, Http::new(&format!("http://{address}"), ""))
}

#[tokio::test]
async fn point_of_twice_the_memory_is_archived_restored_and_followed() {
    let bucket = Bucket::directory();
    let settings = format!("memory_bytes_max = '{MEMORY_MIB}MiB'");
    let [live, copy, other] = [(); 3].map(|()| Site::new(1, &bucket, &settings));
    let (node, http) = start(&live, "serve");
    http.until(200, r#""state":"ok""#, "GET /admin/v1/archive").await;
    let payload = "x".repeat(MESSAGE_BYTES);
    for number in 0..MESSAGES {
        let item = format!(
            r#"{{"queue":"q","partition":"{}","payload":"{payload}"}}"#,
            number % 8
        );
        http.until(201, "", &format!(r#"POST /api/v1/push {{"items":[{item}]}}"#))
            .await;
    }
    let serving = peak_mib(&node).unwrap();
    // It responds with 503 while the last point is still being uploaded.
    // A 409 means that slow commits have made the archive fail for a moment.
    http.retrying_after(409)
        .until(200, "", "POST /admin/v1/archive/hand-over")
        .await;
    let archiver = peak_mib(&node).unwrap().saturating_sub(serving);
    let newest = http.expect(200, "GET /admin/v1/archive").await["newestPointAt"].take();
    drop(node);

    let mut restoring =
        Process::spawn(&mut command(&copy, "restore --archive"), &copy.path("1.log")).unwrap();
    let mut restore = 0;
    // On a busy machine this much data can take over a minute.
    wait_for(10 * WAIT_MAX, || {
        peak_mib(&restoring)
            .map(|peak| restore = peak)
            .is_none()
            .then_some(())
    });
    let status = restoring.wait_for_exit(WAIT_MAX).unwrap();
    assert!(status.unwrap().success());

    let (standby, http) = start(&other, "standby");
    let applied = format!(r#""appliedPointAt":{newest}"#);
    http.until(200, &applied, "GET /admin/v1/standby").await;
    let standby = peak_mib(&standby).unwrap();
    let peaks = format!(
        "in MiB, the archiver added {archiver}, the restore took {restore}, and the standby {standby}"
    );
    assert!(
        archiver < MEMORY_MIB / 2 && restore.max(standby) < PROCESS_MIB,
        "{peaks}"
    );
}
