//! `laneway ctl queues redrive` never drops a message unasked.

use laneway_http::{HttpConfig, Listener, serve_gateway};
use laneway_node::messages::{DEFAULT_PROJECT, NewQueue, QueuePatch};
use laneway_node::test_util::one_partition;
use laneway_node::{Node, NodeConfig, NodeSettings};
use serde_json::Value;
use tokio::net::TcpListener;

use crate::broker::{eventually, outcome, temp_dir};
use crate::http::Http;

/// The exit code, and all output.
fn ctl(url: &str, line: &str) -> (i32, String) {
    let (code, text) = outcome(&mut Http::new(url, "").ctl(&format!("queues {line}")));
    (code.unwrap(), text)
}

/// Runs each line with one dead letter in `dead`, which is too old for the queue `brief`.
async fn check(lines: &[(&str, i32, &str)]) {
    let dir = temp_dir();
    let (options, mut settings) = (one_partition(dir.path()), NodeSettings::default());
    settings.attribute_prefix = "acme-".to_owned();
    // Only a node in this process can have a retention below a minute.
    let (node, _) = Node::start(NodeConfig { settings, ..options }).await.unwrap();
    let brief = NewQueue {
        project: DEFAULT_PROJECT.into(),
        name: "brief".into(),
        settings: QueuePatch {
            retention_seconds: Some(0),
            ..QueuePatch::default()
        },
        ..NewQueue::default()
    };
    node.message_queues()
        .create_internal_queue(brief, None)
        .await
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = &format!("http://{}", listener.local_addr().unwrap());
    let served = tokio::spawn(serve_gateway(
        Listener::Tcp(listener),
        node.clone(),
        HttpConfig::default(),
        std::future::pending(),
    ));
    for line in [
        "create dead",
        "create jobs --dlq dead --max-receives 1",
        "send jobs a",
    ] {
        assert_eq!(ctl(url, line).0, 0, "{line}");
    }
    let received: Value = serde_json::from_str(&ctl(url, "receive jobs --json").1).unwrap();
    let receipt = received["messages"][0]["receipt"].as_str().unwrap();
    ctl(url, &format!("nack jobs {receipt} --error boom"));
    eventually(|| ctl(url, "peek dead").1.contains("boom").then_some(()));
    for (flags, code, expected) in lines {
        let (found, text) = ctl(url, format!("redrive start dead --to brief {flags}").trim_end());
        assert!(
            found == *code && text.contains(expected),
            "{flags}: {found} {text}"
        );
    }
    served.abort();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_dead_letters_stay_unless_the_user_chooses() {
    let lines = [
        ("--dry-run", 0, "would move 0 message(s) and skip 1"),
        (
            "--on-expired drop --dry-run",
            0,
            "would move 0 message(s) and skip 0; 1 would expire",
        ),
        (
            "",
            0,
            "1 message(s) are older than their destination's retention and stay",
        ),
        ("", 0, "0 moved, 1 skipped, 0 expired"),
        ("--on-expired skip", 0, "0 moved, 1 skipped, 0 expired"),
        ("--on-expired renew --dry-run", 0, "would move 1 "),
        ("--on-expired DROP", 0, "0 moved, 0 skipped, 1 expired"),
    ];
    check(&lines).await;
}
