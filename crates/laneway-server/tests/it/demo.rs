//! `laneway dev --demo`

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use crate::broker::laneway;
use crate::http::Http;

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn demo_workers_fail_messages_in_both_kinds_of_queue() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = laneway();
    command
        .args(["dev", "--demo", "--listen", "127.0.0.1:0", "--data"])
        .arg(dir.path().join("data"));
    let mut dev = KillOnDrop(
        command
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap(),
    );
    let link = BufReader::new(dev.0.stdout.take().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();
    let http = Http::new(
        link.strip_prefix("console: ")
            .unwrap()
            .strip_suffix("/console/")
            .unwrap(),
        "",
    );
    http.until(200, "Payment declined", "GET /api/v1/dlq?queue=demo-orders")
        .await;
    http.until(200, "SMTP 550", "GET /v1/queues/demo-emails-dead/messages")
        .await;
}
