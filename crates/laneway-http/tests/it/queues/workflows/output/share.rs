//! The share of followers and other waiting readers.

use laneway_node::memory::MemoryAccount;

use super::*;
use crate::client::Answer;

const READER_BYTES: u64 = 32 << 10;

async fn small_broker() -> (Broker, Value) {
    let broker = Broker::custom(|it| it.settings.memory_bytes_max = 8 << 20).await;
    create(&broker, json!({"name": "q"})).await;
    let message = start_job(&broker).await;
    (broker, message)
}

fn readers(memory: &MemoryAccount) -> u64 {
    memory.used_bytes(MemoryKind::Readers) / READER_BYTES
}

/// Opens followers until one is refused.
async fn fill(broker: &Broker, message: &Value) -> (Vec<Client>, Answer) {
    let mut followers = Vec::new();
    loop {
        let mut follower = open(broker, message, "").await;
        follower.wait_for("\r\n\r\n").await;
        if readers(broker.node.memory()) == followers.len() as u64 {
            return (followers, follower.answer("GET").await);
        }
        follower.wait_for(r#""start""#).await;
        followers.push(follower);
    }
}

#[track_caller]
fn check_refusal(refusal: &Answer) {
    let names_cause = refusal.body.contains("followers") && refusal.body.contains("memory_bytes_max");
    assert!(refusal.status == 429 && names_cause, "{refusal:?}");
    assert_eq!(refusal.header("connection"), Some("close"));
}

#[tokio::test(start_paused = true)]
async fn followers_are_refused_first_and_all_get_the_end() {
    let (broker, message) = &small_broker().await;
    let (followers, refusal) = fill(broker, message).await;
    check_refusal(&refusal);
    assert!(followers.len() > 100, "{}", followers.len());

    let other = &start_job(broker).await;
    ack(broker, "q", other, Value::Null).await;
    assert_eq!(emit(broker, message, 0, &["a"]).await, "ok");
    // Together, the copies of this result exceed what is left of the share.
    ack(broker, "q", message, "x".repeat(10_000).into()).await;
    let endings = followers.into_iter().map(async |mut follower| {
        let stream = follower.answer("GET").await;
        assert_eq!(stream.header("connection"), Some("close"));
        assert_eq!(words(&parse(&stream.body)), "start1 a succeeded");
    });
    futures_util::future::join_all(endings).await;
    until(async || readers(broker.node.memory()) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn waits_use_the_same_share_and_are_refused_only_if_they_must_wait() {
    let (broker, message) = &small_broker().await;
    let job_wait = &job_path(message, "?waitTime=20");
    let key_wait = &json!({"ns": "n", "keys": [{"key": "k"}], "waitMs": 20_000});
    let mut waiters = [broker.client().await, broker.client().await];
    waiters[0].send_with("GET", job_wait, "", "").await;
    waiters[1]
        .send_with("POST", "/api/v1/kv/wait", "", &key_wait.to_string())
        .await;
    until(async || readers(broker.node.memory()) == 2).await;
    drop(waiters);
    until(async || readers(broker.node.memory()) == 0).await;

    let memory = broker.node.memory();
    let _others = Vec::from_iter(std::iter::from_fn(|| {
        memory.admit_reader("default", 1_024, u64::MAX).ok()
    }));
    check_refusal(&broker.get(job_wait).await);
    check_refusal(&broker.post("/api/v1/kv/wait", key_wait).await);
    let send = json!({"name": "n", "waitTime": 20});
    broker.post("/v1/queues/q/jobs", &send).await.expect(201);

    ack(broker, "q", message, Value::Null).await;
    assert_eq!(read(broker, job_wait).await["state"], "succeeded");
    let value = r#"{"value":1,"forever":true}"#;
    broker.request("PUT", "/api/v1/kv/n/k", value).await.expect(200);
    let changed = broker.post("/api/v1/kv/wait", key_wait).await.expect(200);
    assert_eq!(changed.json()["rows"][0]["value"], 1);
}

#[tokio::test(start_paused = true)]
async fn followers_leave_when_stored_state_needs_their_room() {
    let (broker, message) = &small_broker().await;
    let (followers, _) = fill(broker, message).await;
    let memory = broker.node.memory();
    let _stored = memory.charge(MemoryKind::Partitions, memory.stored_bytes_max() / 2);
    let fitting = memory.readers_bytes_max() / READER_BYTES;
    assert!((1..followers.len() as u64).contains(&fitting));
    until(async || readers(memory) <= fitting).await;
    assert!(readers(memory) > fitting / 2);
    start_job(broker).await;
}
