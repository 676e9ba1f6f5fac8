//! Data written by version 0.1 opens whole. `fixtures/write-v0.1.sh` wrote it.

// These fixtures name addresses in 127.0.2.0/24, and only Linux answers on all of 127.0.0.0/8.
#[cfg(target_os = "linux")]
mod fixture;
#[cfg(target_os = "linux")]
mod level_2;
#[cfg(target_os = "linux")]
mod level_8;
#[cfg(target_os = "linux")]
mod v0_2;
#[cfg(target_os = "linux")]
mod v0_3;
#[cfg(target_os = "linux")]
mod v0_4;
#[cfg(target_os = "linux")]
mod v0_5;
#[cfg(target_os = "linux")]
mod v0_6;
#[cfg(target_os = "linux")]
mod v0_7;
#[cfg(target_os = "linux")]
mod v0_8;
#[cfg(target_os = "linux")]
mod v0_9;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use laneway_client::wire::{AckStatus, PopResponse, PushStatus};
use laneway_client::{Ack, Client, DeadLetterQuery, DeadLetterScope, Pop, Push, download};
use laneway_node::FeatureLevel;
use laneway_rig::Process;
use tempfile::TempDir;

use crate::broker::{Broker, WAIT_MAX, laneway, temp_dir};
use crate::http::Http;

/// The fixture has each queue twice: in a checkpoint, and in the unreplayed WAL alone.
const PREFIXES: [&str; 2] = ["checkpoint", "wal"];

/// The failpoints of replacing the identity or the level file, up to the one that makes the new file visible.
const FILE_STEPS: [&str; 3] = ["identity-written", "identity-synced", "identity-renamed"];

/// Runs `command` until it aborts at each step in turn. Only a build with failpoints can do that.
fn kill_at(steps: &[&str], command: impl Fn() -> Command) {
    for step in steps.iter().filter(|_| cfg!(feature = "failpoints")) {
        let logs = temp_dir();
        let mut command = command();
        command.env("LANEWAY_FAILPOINT", format!("{step}:1"));
        let mut process = Process::spawn(&mut command, &logs.path().join("log")).unwrap();
        let status = process.wait_for_exit(WAIT_MAX).unwrap().expect(step);
        assert_eq!(status.code(), None, "{step}: {status}");
    }
}

fn unpack(release: &str) -> TempDir {
    let dir = temp_dir();
    let path = |part| {
        format!(
            "{}/tests/fixtures/{release}{part}.tar.gz",
            env!("CARGO_MANIFEST_DIR")
        )
    };
    // A large fixture has its archive in a second file.
    let archive = Some(path("-archive")).filter(|file| Path::new(file).exists());
    for file in [path("")].into_iter().chain(archive) {
        let mut tar = Command::new("tar");
        tar.args(["-xpzf", &file, "-C"]).arg(dir.path());
        assert!(tar.status().unwrap().success());
    }
    dir
}

fn start(dir: &Path) -> Broker {
    let key = "07".repeat(32);
    Broker::start_with(&dir.join("data"), &[("LANEWAY_ENCRYPTION_KEYS", &key)])
}

fn texts(response: &PopResponse) -> Vec<String> {
    let payloads = response.messages.iter().map(|message| message.data.get());
    payloads.map(|json| serde_json::from_str(json).unwrap()).collect()
}

async fn pop_texts(client: &Client, queue: &str) -> Vec<String> {
    let response = client.pop(&Pop::new(queue)).await.unwrap();
    response.as_ref().map(texts).unwrap_or_default()
}

async fn check_lease(client: &Client, prefix: &str, dir: &Path) {
    let queue = format!("{prefix}-leased");
    assert!(pop_texts(client, &queue).await.is_empty(), "{queue} is leased");
    let saved = std::fs::read(dir.join(format!("{prefix}-lease.json"))).unwrap();
    let leased: PopResponse = serde_json::from_slice(&saved).unwrap();
    let ack = Ack::of(&leased.messages[1], AckStatus::Completed);
    let acked = client.ack(&[ack]).await.unwrap();
    assert!(acked[0].success && acked[0].lease_released, "{acked:?}");
    assert_eq!(pop_texts(client, &queue).await, ["c"]);
}

/// Two of three retries are used.
async fn check_retry_count(client: &Client, prefix: &str) {
    let pop = Pop::new(&format!("{prefix}-retried"));
    for dead_lettered in [false, true] {
        let popped = client.pop(&pop).await.unwrap().unwrap();
        let ack = Ack::of(&popped.messages[0], AckStatus::Failed);
        assert_eq!(client.ack(&[ack]).await.unwrap()[0].dlq, dead_lettered);
    }
}

async fn check_dead_letter(client: &Client, queue: &str, dead: &str, pending: &str) {
    let query = DeadLetterQuery {
        queue: Some(queue.to_owned()),
        ..DeadLetterQuery::default()
    };
    let letters = client
        .dead_letters_in(&query, &DeadLetterScope::default())
        .await
        .unwrap()
        .messages;
    assert_eq!(letters.len(), 1, "{queue}");
    assert_eq!(letters[0].data.get(), format!("{dead:?}"));
    assert_eq!(&*letters[0].error_message, "boom");
    assert_eq!(pop_texts(client, queue).await, [pending]);
}

async fn check_dedup(client: &Client, prefix: &str) {
    let queue = format!("{prefix}-dedup");
    let pushes = ["a", "b", "c"].map(|id| Push::new(&queue, &id).unwrap().transaction_id(id));
    let results = client.push(&pushes).await.unwrap();
    let found: Vec<_> = results
        .iter()
        .map(|one| (one.status == PushStatus::Duplicate, one.offset))
        .collect();
    assert_eq!(found, [(true, Some(0)), (true, Some(1)), (false, Some(2))]);
    assert_eq!(pop_texts(client, &queue).await, ["c"]);
}

/// The group keeps its cursor, and its subscription covers queues created before and after the upgrade.
async fn check_namespace_group(client: &Client, prefix: &str) {
    let push = Push::new(&format!("{prefix}.third"), &"third").unwrap();
    client.push(&[push]).await.unwrap();
    let url = format!(
        "{}/api/v1/pop?namespace={prefix}&consumerGroup=audit&wait=true",
        client.base()
    );
    let mut received = Vec::new();
    while received.len() < 3 {
        let body = download(&url, 1 << 20, WAIT_MAX).await.unwrap();
        let batch = texts(&serde_json::from_slice(&body).unwrap());
        assert!(!batch.is_empty(), "{prefix}: only {received:?}");
        received.extend(batch);
    }
    received.sort();
    assert_eq!(received, ["first", "second", "third"]);
}

async fn check_all(broker: &Broker, dir: &Path) {
    let client = &Client::new(&broker.url).unwrap();
    for prefix in PREFIXES {
        check_lease(client, prefix, dir).await;
        check_retry_count(client, prefix).await;
        check_dead_letter(client, &format!("{prefix}-dead"), "a", "b").await;
        // Version 0.1 settled `a` when `b` failed, and its log must replay to the same state.
        check_dead_letter(client, &format!("{prefix}-mid-batch"), "b", "c").await;
        check_dedup(client, prefix).await;
        assert_eq!(
            pop_texts(client, &format!("{prefix}-encrypted")).await,
            ["top secret"]
        );
        check_namespace_group(client, prefix).await;
    }
    assert!(pop_texts(client, "large").await == vec!["x".repeat(400_000); 8]);
}

#[tokio::test]
async fn released_data_opens_whole() {
    let dir = unpack("v0.1");
    let broker = start(dir.path());
    check_all(&broker, dir.path()).await;
    assert_eq!(level_of(&broker.url).await, FeatureLevel::FLOOR.0);
    broker.wait_for_log("data of an older release was migrated");
    broker.wait_for_log(
        "all nodes are upgraded, but new features stay off until you run laneway ctl cluster finalize, which ends rollback",
    );
}

async fn level_of(url: &str) -> serde_json::Value {
    Http::new(url, "")
        .expect(200, "GET /api/v1/cluster/features")
        .await["level"]
        .take()
}

/// `laneway dev` on the fixture.
fn dev(dir: &Path) -> Command {
    let mut command = laneway();
    command.args(["dev", "--log-format", "json", "--listen", "127.0.0.1:0", "--data"]);
    command.arg(dir.join("data"));
    command
}

#[tokio::test]
async fn dev_finalizes_old_data_before_it_serves() {
    let dir = unpack("v0.1");
    let mut process = Process::spawn(&mut dev(dir.path()), &dir.path().join("log")).unwrap();
    assert_eq!(
        level_of(&process.wait_for_url().unwrap()).await,
        FeatureLevel::LATEST.0
    );
}

#[tokio::test]
async fn released_data_survives_a_kill_at_each_step_of_the_upgrade() {
    let dir = unpack("v0.1");
    std::fs::write(dir.path().join("data/voters"), "1\n").unwrap();
    // First the identity is replaced, and then the level file is written.
    let steps = [
        &["fence-renamed", "fence-synced"][..],
        &FILE_STEPS,
        &FILE_STEPS,
        &["migrate-committed"],
    ];
    kill_at(&steps.concat(), || dev(dir.path()));
    let broker = start(dir.path());
    Client::new(&broker.url).unwrap().queues().await.unwrap();
    broker.kill();
    check_all(&start(dir.path()), dir.path()).await;
}

fn assert_private(path: &Path) {
    let mode = path.metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0, "{} has mode {mode:o}", path.display());
    for entry in std::fs::read_dir(path).into_iter().flatten() {
        assert_private(&entry.unwrap().path());
    }
}

#[test]
fn new_and_upgraded_directories_are_private_and_fenced() {
    for dir in [temp_dir(), unpack("v0.1")] {
        start(dir.path()).kill();
        assert_private(&dir.path().join("data"));
        let identity = std::fs::read_to_string(dir.path().join("data/identity")).unwrap();
        assert!(identity.starts_with("laneway-identity 3\n"), "{identity}");
    }
}
