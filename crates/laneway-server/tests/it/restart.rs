//! Stopping, killing, starting again.

use std::time::Duration;

use laneway_client::wire::{
    AckStatus, ConfigureRequest, Given, Int, PopResponse, PushStatus, QueueOptionsPatch, Text,
};
use laneway_client::{Ack, Client, DeadLetterQuery, DeadLetterScope, Pop, Push, Start};
use xxhash_rust::xxh3::xxh3_64;

use crate::broker::{Broker, output};
use crate::http::Http;

/// Less than the minute that the waiting pop would take by itself.
const STOP_MAX: Duration = Duration::from_secs(50);

fn push(queue: &str, n: u32) -> Push {
    Push::new(queue, &n)
        .unwrap()
        .transaction_id(&format!("t{n}"))
        .lane(&format!("lane-{}", n % 3))
}

fn pop(queue: &str, group: &str) -> Pop {
    Pop {
        group: Some(group.to_owned()),
        start: Some(Start::All),
        lanes_max: Some(64),
        ..Pop::new(queue)
    }
}

/// What was answered before the kill.
struct Before {
    offsets: Vec<Option<u64>>,
    leased: PopResponse,
}

fn nine() -> Vec<Push> {
    (0..9).map(|n| push("q", n)).collect()
}

/// Nine messages in three lanes: one lane is leased and left so, the head of another goes to the dead-letter
/// store, the third is worked off.
async fn work(client: &Client) -> Before {
    let options = QueueOptionsPatch {
        retry_limit: Given::Value(Int(0)),
        ..Default::default()
    };
    let request = ConfigureRequest {
        queue: Text::from("q"),
        options,
        ..Default::default()
    };
    client.configure(&request).await.unwrap();
    let pushed = client.push(&nine()).await.unwrap();
    assert!(pushed.iter().all(|one| one.status == PushStatus::Queued));
    let lane = |name: &str| Pop {
        lane: Some(name.to_owned()),
        ..pop("q", "g")
    };
    let leased = client.pop(&lane("lane-0")).await.unwrap().unwrap();
    let failing = client.pop(&lane("lane-1")).await.unwrap().unwrap();
    let failure = Ack::of(&failing.messages[0], AckStatus::Failed).because("no");
    let failed = client.ack(&[failure]).await.unwrap();
    assert!(failed[0].success && failed[0].dlq);
    let done = client.pop(&lane("lane-2")).await.unwrap().unwrap();
    let acks: Vec<Ack> = done
        .messages
        .iter()
        .map(|message| Ack::of(message, AckStatus::Completed))
        .collect();
    assert!(client.ack(&acks).await.unwrap().iter().all(|one| one.success));
    Before {
        offsets: pushed.iter().map(|one| one.offset).collect(),
        leased,
    }
}

#[tokio::test]
async fn messages_leases_and_dead_letters_survive_kill() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let broker = Broker::start(&data);
    let before = work(&Client::new(&broker.url).unwrap()).await;
    broker.kill();

    let broker = Broker::start(&data);
    let client = Client::new(&broker.url).unwrap();
    let rest = client.pop(&pop("q", "g")).await.unwrap().unwrap();
    let numbers: Vec<&str> = rest.messages.iter().map(|message| message.data.get()).collect();
    assert_eq!(
        numbers,
        ["4", "7"],
        "the leased lane stays leased, what was settled stays so"
    );
    let last = Ack::of(&before.leased.messages[2], AckStatus::Completed);
    let acked = client.ack(&[last]).await.unwrap();
    assert!(acked[0].success && acked[0].lease_released, "{acked:?}");
    let repeated = client.push(&nine()).await.unwrap();
    assert!(
        repeated.iter().all(|one| one.status == PushStatus::Duplicate),
        "{repeated:?}"
    );
    assert_eq!(
        repeated.iter().map(|one| one.offset).collect::<Vec<_>>(),
        before.offsets
    );
    let dead = client
        .dead_letters_in(&DeadLetterQuery::default(), &DeadLetterScope::default())
        .await
        .unwrap()
        .messages;
    assert_eq!(dead.len(), 1);
    assert_eq!((dead[0].data.get(), &*dead[0].error_message), ("1", "no"));
    broker.stop();
}

#[tokio::test]
async fn stop_signal_answers_waiting_pops_and_ends_soon() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start_on(
        &dir.path().join("data"),
        &[],
        "[http]\nshutdown_timeout_ms = '10m'",
    );
    let client = Client::new(&broker.url).unwrap();
    let waiting = Pop {
        wait: Some(Duration::from_secs(60)),
        ..Pop::new("q")
    };
    let popping = tokio::spawn({
        let client = client.clone();
        async move { client.pop(&waiting).await }
    });
    crate::broker::until(async || client.status().await.unwrap().parked_pops > 0).await;
    let stopping = tokio::task::spawn_blocking(move || broker.stop());
    assert!(stopping.await.unwrap() < STOP_MAX);
    let answer = popping.await.unwrap();
    assert!(!matches!(answer, Ok(Some(_))), "{answer:?}");
}

#[tokio::test]
async fn start_says_once_what_it_is_and_found() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    for _ in 0..2 {
        let broker = Broker::start(&data);
        let starts = broker.logged("starting");
        assert_eq!(starts.len(), 1);
        assert_eq!(starts[0]["version"], env!("CARGO_PKG_VERSION"));
        assert_eq!(
            starts[0]["data_dir"],
            data.canonicalize().unwrap().to_str().unwrap()
        );
        assert_eq!(broker.logged("listening").len(), 1);
        let recovered = broker.logged("recovered");
        assert_eq!(recovered.len(), 1, "{recovered:?}");
        assert!(recovered[0]["found"].is_string(), "{recovered:?}");
        broker.stop();
    }
}

#[tokio::test]
async fn clock_jump_is_shown_until_ctl_confirms_it() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    Broker::start(&data).kill();
    let in_2001: u64 = 1_000_000_000_000_000;
    std::fs::write(
        data.join("clock"),
        format!("{in_2001} {:016x}\n", xxh3_64(&in_2001.to_le_bytes())),
    )
    .unwrap();

    let broker = Broker::start(&data);
    let client = Client::new(&broker.url).unwrap();
    // The client truncates the body of a 503, which would hide the warning.
    Http::ready(&broker.url, "").await;
    let is_shown = async || format!("{:?}", client.ready().await).contains("confirm-clock");
    let other_node = client.confirm_clock(2).await.unwrap_err();
    assert!(other_node.to_string().contains("sent to: 1"), "{other_node}");
    assert!(is_shown().await);
    for expected in [
        "confirmed a clock jump of",
        "node 1 has no unconfirmed clock jump",
    ] {
        let confirmed = output(&["ctl", "--url", &broker.url, "cluster", "confirm-clock"]);
        assert!(confirmed.stdout.starts_with(expected.as_bytes()), "{confirmed:?}");
        assert!(!is_shown().await);
    }
}

/// Recovery reads each segment of the log whole, and a full-sized one has 64 MiB.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn restarted_node_does_not_keep_the_memory_of_its_recovery() {
    let heap_mib = |broker: &Broker| -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", broker.pid().as_raw_nonzero())).unwrap();
        let (_, rest) = status.split_once("RssAnon:").unwrap();
        rest.split_whitespace().next().unwrap().parse::<u64>().unwrap() / 1024
    };
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("data"), dir.path().join("node.toml"));
    std::fs::write(&file, format!("listen = \"127.0.0.1:0\"\ndata_dir = {data:?}\n")).unwrap();
    std::fs::write(dir.path().join("cluster.toml"), "name = \"dev\"\n").unwrap();
    let broker = Broker::serve(&file, &data, &[]);
    let (fresh, client) = (heap_mib(&broker), Client::new(&broker.url).unwrap());
    let has_full_segment = || {
        let mut files = std::fs::read_dir(data.join("wal")).unwrap().flatten();
        files.any(|file| {
            file.path().extension().is_some_and(|kind| kind == "wal")
                && file.metadata().unwrap().len() >= 64 << 20
        })
    };
    for _ in 0..64 {
        if !has_full_segment() {
            client
                .push(&[Push::new("q", &"x".repeat(500_000)).unwrap()])
                .await
                .unwrap();
        }
    }
    assert!(has_full_segment());
    broker.kill();
    let broker = Broker::serve(&file, &data, &[]);
    let restarted = heap_mib(&broker);
    assert!(
        restarted < fresh + 32,
        "{fresh} MiB when new, and {restarted} MiB after a restart"
    );
    broker.kill();
}

#[cfg(target_os = "linux")]
#[test]
fn node_uses_huge_pages_only_if_they_are_allowed() {
    let has_huge_pages = |pid: &str| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        status.contains("THP_enabled:\t1")
    };
    let allowed = [("MIMALLOC_ALLOW_THP", "1")];
    for (environment, expected) in [(&[][..], false), (&allowed[..], has_huge_pages("self"))] {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::start_with(&dir.path().join("data"), environment);
        assert_eq!(
            has_huge_pages(&broker.pid().as_raw_nonzero().to_string()),
            expected
        );
        broker.kill();
    }
}
