//! KV, locks and timers of `laneway-client`, against a real node.

use std::time::Duration;

use laneway_client::Expiry::{Forever, Ttl};
use laneway_client::{Client, Cluster, ConflictReason, Failure, Message, NewMessage, NewTimer, Push};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::broker::WAIT_MAX;
use crate::http::Http;
use crate::library_named_jobs::start;
use crate::proxy::{Action, Proxy};

const HOUR: Duration = Duration::from_secs(3600);

fn connect(url: &str) -> Cluster {
    Cluster::new([Client::new(url).unwrap()])
        .unwrap()
        .with_request_timeout(WAIT_MAX)
}

/// Works until the handler has returned `count` times, and returns its results.
async fn work<T: Send + 'static, F>(
    cluster: &Cluster,
    queue: &str,
    count: usize,
    handler: fn(Cluster, Message) -> F,
) -> Vec<T>
where
    F: Future<Output = T> + Send + 'static,
{
    let ((sender, mut receiver), mut all, shared) = (mpsc::unbounded_channel(), Vec::new(), cluster.clone());
    let record = move |message| {
        let (sender, handled) = (sender.clone(), handler(shared.clone(), message));
        async move {
            sender
                .send(handled.await)
                .map_err(|_| Failure::from("the test is over"))
        }
    };
    let enough = async {
        while all.len() < count {
            all.extend(receiver.recv().await);
        }
    };
    let worker = Box::pin(cluster.lane_queue(queue).worker().run(record, enough));
    timeout(WAIT_MAX, worker).await.unwrap().unwrap();
    all
}

#[tokio::test]
async fn kv_reports_conflicts_and_bad_input() {
    let (_dir, _broker, _, cluster) = start().await;
    let kv = cluster.kv("shop");
    let version = kv.put_if_absent("a/1", "x", Ttl(HOUR)).await.unwrap().unwrap();
    let lost = kv.put_if_absent("a/1", "y", Forever).await.unwrap().unwrap_err();
    assert_eq!(
        (lost.reason, lost.version, lost.value),
        (ConflictReason::Exists, version, "x".into())
    );
    kv.put("a/1", &(), Forever, Some(version)).await.unwrap().unwrap();
    let stale = kv.delete("a/1", Some(version)).await.unwrap().unwrap_err();
    assert_eq!(stale.reason, ConflictReason::Version);
    assert_eq!(kv.get::<()>("a/1").await.unwrap().unwrap().expires_at, None);
    assert_eq!(kv.get::<u8>("a/1").await.unwrap_err().code(), "wrong_type");

    let known = [("b", 0), ("c", 0)];
    let (changed, written) = tokio::join!(kv.wait::<u8>(&known), kv.put("b", &7, Forever, None));
    assert_eq!(changed.unwrap()["b"].as_ref().unwrap().value, 7);
    kv.delete("b", None).await.unwrap().unwrap();
    assert_eq!(
        kv.wait::<u8>(&[("b", written.unwrap().unwrap())]).await.unwrap()["b"],
        None
    );

    assert_eq!(kv.incr("a/2", 2, Forever, ..3).await.unwrap(), Ok(2));
    let full = kv.incr("a/2", 1, Forever, ..3).await.unwrap().unwrap_err();
    assert_eq!(full.reason, ConflictReason::Limit);
    let first = kv.list::<Value>("a/", None, 1).await.unwrap();
    let second = kv.list::<u8>("a/", first.next_after.as_deref(), 9).await.unwrap();
    assert_eq!((second.rows[0].value, second.next_after), (2, None));
    assert_eq!(kv.delete("a/2", None).await.unwrap(), Ok(true));
    assert_eq!(kv.delete("a/2", None).await.unwrap(), Ok(false));

    // These values exceed one response.
    let keys = Vec::from_iter((0..80).map(|n| n.to_string()));
    for key in &keys[1..] {
        kv.put(key, &"v".repeat(60_000), Forever, None)
            .await
            .unwrap()
            .unwrap();
    }
    assert_eq!(kv.get_many::<String>(&keys).await.unwrap().len(), 79);

    let error = kv.put("k", &1, Ttl(Duration::ZERO), None).await.unwrap_err();
    assert_eq!((error.code(), error.status()), ("kv_bad_request", Some(400)));
    assert!(error.to_string().contains("ttlSeconds must be"), "{error}");
}

#[tokio::test]
async fn semaphore_has_its_limit_and_a_lost_permit_shows() {
    let (_dir, broker, _, cluster) = start().await;
    let lock = cluster.lock("export").limit(2);
    let first = lock.acquire(HOUR).await.unwrap().unwrap();
    let mut second = lock.acquire(HOUR).await.unwrap().unwrap();
    assert!(lock.acquire(HOUR).await.unwrap().is_none());
    let token = second.token();
    second.renew().await.unwrap();
    assert!(second.token() > token && second.is_held());
    assert!(first.release().await.unwrap());

    let admin = Http::new(&broker.url, "");
    admin
        .expect(200, "DELETE /api/v1/kv/queen-locks/export%231")
        .await;
    assert_eq!(second.renew().await.unwrap_err().code(), "lock_lost");
    assert!(!second.is_held() && !second.release().await.unwrap());
    let error = cluster.lock("a#b").acquire(HOUR).await.unwrap_err();
    assert_eq!(error.code(), "locks_bad_request");
}

#[tokio::test]
async fn timers_are_read_and_cancelled() {
    let (_dir, _broker, _, cluster) = start().await;
    let timers = cluster.timers("next");
    for key in ["a/b", "old"] {
        timers
            .schedule(NewTimer::new(key, HOUR, &7).unwrap())
            .await
            .unwrap();
    }
    assert_eq!(
        timers.peek("a/b").await.unwrap().unwrap().data::<u8>().unwrap(),
        7
    );
    assert!(timers.cancel("a/b").await.unwrap() && !timers.cancel("a/b").await.unwrap());
    assert_eq!(timers.list(None, 9).await.unwrap().rows[0].key, "old");
    assert!(timers.peek("").await.unwrap().is_none());
    let never = NewTimer::new("k", Duration::MAX, &1).unwrap();
    assert!(
        timers
            .schedule(never)
            .await
            .unwrap_err()
            .to_string()
            .contains("90 days")
    );
}

#[tokio::test]
async fn transaction_carries_keys_timers_and_a_guard() {
    let (_dir, _broker, _, cluster) = start().await;
    let (timers, old) = (cluster.timers("next"), NewTimer::new("old", HOUR, &7).unwrap());
    timers.schedule(old).await.unwrap();
    let producer = cluster.lane_queue("q").producer();
    for n in [1, 1, 2, 3] {
        producer.send(NewMessage::json(&n).unwrap()).await.unwrap();
    }
    let outcomes = work(&cluster, "q", 4, |cluster, message| async move {
        let lock = cluster.lock("ledger").owner("me");
        let permit = lock.acquire(HOUR).await.unwrap().unwrap();
        if message.body() == "2" {
            lock.acquire(HOUR)
                .await
                .unwrap()
                .unwrap()
                .release()
                .await
                .unwrap();
        }
        let transaction = message
            .transaction()
            .push(Push::new("next", &0).unwrap())
            .kv_incr("n", "count", 1, Forever, ..)
            .kv_delete("n", "missing", None)
            .guard(&permit)
            .kv_put_if_absent("seen", message.body(), &true, Ttl(HOUR))
            .cancel_timer("next", "old")
            .schedule(
                "next",
                NewTimer::new(message.body(), Duration::ZERO, &10).unwrap(),
            );
        transaction
            .try_commit()
            .await
            .unwrap()
            .err()
            .map(|conflict| conflict.reason)
    });
    let expected = [
        None,
        Some(ConflictReason::Exists),
        Some(ConflictReason::LockLost),
        None,
    ];
    assert_eq!(outcomes.await, expected);
    assert_eq!(
        cluster.kv("n").get::<u8>("count").await.unwrap().unwrap().value,
        2
    );
    assert!(timers.peek("old").await.unwrap().is_none());
    let sent = work(&cluster, "next", 4, |_, message| async move {
        message.data::<u8>().unwrap()
    });
    assert_eq!(sent.await.iter().sum::<u8>(), 20);
}

#[tokio::test]
async fn increment_is_not_repeated_after_a_lost_response() {
    let (_dir, broker, _, cluster) = start().await;
    // A repeated request gets its response.
    let mut seen = std::collections::BTreeSet::new();
    let lose = move |request: &str| {
        let (_, body) = request.split_once("\r\n\r\n")?;
        (body.contains("\"incr\"") && seen.insert(body.to_owned())).then_some(Action::LoseResponse)
    };
    let lossy = connect(&Proxy::faulty(&broker.url, lose).await);
    assert!(
        lossy
            .kv("n")
            .incr("count", 1, Forever, ..)
            .await
            .unwrap_err()
            .outcome_unknown()
    );
    let producer = cluster.lane_queue("q").producer();
    for n in 0..20 {
        producer.send(NewMessage::json(&n).unwrap()).await.unwrap();
    }
    // The first message is alone in its batch, and the later ones share a lease.
    let unknown = work(&lossy, "q", 20, |_, message| async move {
        let transaction = message.transaction().kv_incr("n", "count", 1, Forever, ..);
        transaction.commit().await.unwrap_err().outcome_unknown()
    });
    assert_eq!(unknown.await, [true; 20]);
    assert_eq!(
        cluster.kv("n").get::<u8>("count").await.unwrap().unwrap().value,
        21
    );
}
