//! `laneway dev --demo`

use laneway_rig::Process;

use crate::broker::{laneway, temp_dir};
use crate::http::{Http, items};

#[tokio::test]
async fn demo_workers_fail_messages_in_both_kinds_of_queue() {
    let dir = temp_dir();
    let mut command = laneway();
    command
        .args(["dev", "--demo", "--listen", "127.0.0.1:0", "--data"])
        .arg(dir.path().join("data"));
    let mut dev = Process::spawn(&mut command, &dir.path().join("log")).unwrap();
    let link = dev.wait_until("the link", |dev| dev.output.next_line()).unwrap();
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
    http.until(200, r#""throttledBy":["rate"]"#, "GET /v1/queues/demo-labels")
        .await;
    http.until(200, r#""lastRunAt":"2"#, "GET /v1/schedules/demo-digest")
        .await;
    http.until(
        200,
        r#""waitingFor":"keyRate""#,
        "GET /v1/queues/demo-exports/groups?groupId=alder",
    )
    .await;
    let retried = http
        .until(
            200,
            r#""attempts":2"#,
            "GET /v1/jobs?groupId=birch&state=succeeded",
        )
        .await;
    let job = items(&retried["jobs"])
        .iter()
        .find(|job| job["attempts"] == 2)
        .unwrap();
    let path = format!("GET /v1/jobs/{}", job["id"].as_str().unwrap());
    let job = http.until(200, "report-", &path).await;
    let attempts: Vec<_> = items(&job["log"]["lines"])
        .iter()
        .map(|line| &line["attempt"])
        .collect();
    assert_eq!(attempts, [1, 1, 2, 2]);

    let answered = "GET /v1/jobs?queue=demo-agents&name=answer&state=succeeded";
    let agents = http.until(200, r#""children":3"#, answered).await;
    let memos = format!("GET /v1/jobs/{}/memos", agents["jobs"][0]["id"].as_str().unwrap());
    http.until(200, "find the order", &memos).await;
}
