//! A real process that dies at a named step of the storage loses nothing that it acknowledged.

use std::time::{Duration, Instant};

use laneway_client::{Client, Pop, Push, Start};

use crate::broker::{Broker, laneway, output};

/// Steps of a drain, of a move to another log segment, and of a checkpoint's purge, with the count at which
/// to die.
const POINTS: [&str; 9] = [
    "drain-before-write:150",
    "drain-written:150",
    "drain-synced:150",
    "segment-dir-synced:2",
    "newest-written:3",
    "newest-synced:3",
    "checkpoint-renamed:6",
    "manifest-synced:6",
    "manifest-dir-synced:6",
];

/// Steps of a first start.
const FIRST_POINTS: [&str; 2] = ["vote-saved:2", "purge-done:1"];

/// Longest wait for a step. Checkpoints come with time and with segments of 1 MiB that fill.
const REACHED_MAX: Duration = Duration::from_secs(120);

#[tokio::test]
async fn process_that_dies_at_a_failpoint_keeps_what_it_acknowledged() {
    for point in POINTS {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let broker = Broker::start_with(&data, &[("LANEWAY_FAILPOINT", point)]);
        let client = Client::new(&broker.url).unwrap();
        let filler = "x".repeat(16 * 1024);
        let (mut acked, started) = (0, Instant::now());
        loop {
            let push = Push::new("q", &(acked, &filler))
                .unwrap()
                .transaction_id(&format!("t{acked}"));
            if client.push(&[push.lane("a")]).await.is_err() {
                break;
            }
            acked += 1;
            assert!(started.elapsed() < REACHED_MAX, "{point} was never reached");
        }
        broker.aborted();

        let broker = Broker::start(&data);
        let client = Client::new(&broker.url).unwrap();
        let mut found = 0;
        while found < acked {
            let pop = Pop {
                start: Some(Start::All),
                batch: Some(100),
                auto_ack: true,
                ..Pop::new("q")
            };
            let popped = client.pop(&pop).await.unwrap();
            let messages = popped.map_or(0, |popped| popped.messages.len());
            assert!(messages > 0, "{point}: {found} of {acked} acknowledged pushes");
            found += u32::try_from(messages).unwrap();
        }
        broker.stop();
    }
}

#[tokio::test]
async fn process_that_dies_in_its_first_start_starts_again() {
    for point in FIRST_POINTS {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let mut first = laneway();
        first
            .args(["dev", "--listen", "127.0.0.1:0", "--data"])
            .arg(&data);
        let died = first.env("LANEWAY_FAILPOINT", point).output().unwrap();
        assert_eq!(died.status.code(), None, "{point}: {died:?}");
        let broker = Broker::start(&data);
        let client = Client::new(&broker.url).unwrap();
        let push = Push::new("q", &1).unwrap();
        client.push(&[push.lane("a")]).await.unwrap();
        broker.stop();
    }
}

#[test]
fn malformed_failpoint_is_refused() {
    assert_eq!(output(&["--version"]).status.code(), Some(0));
    let told = |point| {
        let mut command = laneway();
        let refused = command
            .args(["check-config", "x"])
            .env("LANEWAY_FAILPOINT", point);
        String::from_utf8(refused.output().unwrap().stderr).unwrap()
    };
    let text = told("drain-synced");
    assert!(
        text.contains("LANEWAY_FAILPOINT") && text.contains("name:count"),
        "{text}"
    );
    assert!(told("drain-sinked:1").contains("no failpoint \"drain-sinked\""));
}
