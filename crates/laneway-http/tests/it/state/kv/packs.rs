//! Celery's results leave memory, and behave like any other key on disk.

use laneway_core::memory::RowKind;
use laneway_core::state::{Key, Kind};
use laneway_node::FeatureLevel;
use laneway_node::test_util::{advance, grow, until};
use serde_json::{Value, json};

use crate::broker::Broker;
use crate::state::{column, with};

const DAY: u64 = 86_400;

/// In key order. They share eight slots, as the results of a busy minute would.
fn result_keys(count: usize) -> Vec<String> {
    let names = (0..).map(|at: u32| format!("shop/celery-task-meta-d9078da5-9915-40a0-bfa1-{at:012}"));
    let in_few_slots = |name: &String| Key::new(Kind::Kv, "celery", name).slot().0 < 8;
    names.filter(in_few_slots).take(count).collect()
}

fn op(op: &str, key: &str, more: &Value) -> Value {
    with(&json!({"op": op, "ns": "celery", "key": key}), more)
}

fn result_of(key: &str) -> Value {
    json!({"state": "SUCCESS", "task": "shop.add", "text": json!({"result": key}).to_string()})
}

impl Broker {
    /// Returns their versions.
    async fn store_results(&self, keys: &[String]) -> Vec<Value> {
        let put = |key: &String| op("put", key, &json!({"value": result_of(key), "ttlSeconds": DAY}));
        let mut versions = Vec::new();
        for keys in keys.chunks(250) {
            let results = self.call("kv", keys.iter().map(put).collect()).await;
            versions.extend(results.as_array().unwrap().iter().map(|it| it["version"].clone()));
        }
        versions
    }

    fn state_bytes(&self) -> u64 {
        self.node.memory().stored_bytes_of(RowKind::State)
    }

    /// Waits until the state takes less memory than eight packs and a few keys would.
    async fn await_packs(&self) {
        until(async || self.state_bytes() < 16_000).await;
    }

    async fn one(&self, name: &str, key: &str, more: Value) -> Value {
        self.call("kv", json!([op(name, key, &more)])).await[0].take()
    }

    async fn listed(&self, prefix: &str, limit: usize) -> Vec<Value> {
        let (mut rows, mut after) = (Vec::new(), Value::Null);
        loop {
            let body = json!({"ns": "celery", "prefix": prefix, "limit": limit, "after": after});
            let page = self.post("/api/v1/resources/kv/list", &body).await;
            let mut page = page.expect(200).json();
            rows.append(page["rows"].as_array_mut().unwrap());
            after = page["nextAfter"].take();
            if after.is_null() {
                return rows;
            }
        }
    }

    /// A read, a listing and the counts all show exactly these results.
    async fn assert_results(&self, keys: &[String]) {
        let values: Value = keys.iter().map(|key| result_of(key)).collect();
        let unknown = Vec::from_iter(keys.iter().map(|key| json!({"key": key})));
        let read = json!({"ns": "celery", "keys": unknown, "waitMs": 0});
        let mut read = self.post("/api/v1/kv/wait", &read).await.expect(200).json();
        let rows = read["rows"].as_array_mut().unwrap();
        rows.sort_by_key(|row| row["key"].to_string());
        assert_eq!(column(&read["rows"], "value"), values);
        assert_eq!(column(&self.listed("shop/", 70).await.into(), "value"), values);
        let namespaces = self.get("/api/v1/resources/kv/namespaces").await.json();
        assert_eq!(
            namespaces["rows"],
            json!([{"name": "celery", "count": keys.len()}])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn results_leave_memory_and_last_until_they_expire() {
    let (broker, keys) = (
        Broker::start_at(FeatureLevel::RELEASE_0_10).await,
        result_keys(300),
    );
    // The second half merges with the packs of the first.
    for half in keys.chunks(150) {
        broker.store_results(half).await;
        broker.await_packs().await;
    }
    broker.assert_results(&keys).await;
    assert_eq!(broker.listed(&keys[7], 5).await.len(), 1);
    let page = broker
        .get(&format!("/console/views/find?id={}", &keys[7][22..]))
        .await;
    assert!(page.body.contains("Celery task shop.add"), "{page:?}");
    assert!(broker.state_bytes() < 16_000, "a read unpacks nothing");

    let partitions = broker.node.state().partition_summaries().await.unwrap().len();
    grow(&broker.node, u16::try_from(2 * partitions).unwrap()).await;
    let broker = broker.restart().await;
    broker.assert_results(&keys).await;

    broker.skip_days(2);
    assert_eq!(broker.one("get", &keys[0], json!({})).await["found"], false);
    assert_eq!(broker.listed("", 70).await, Vec::<Value>::new());
    let totals = async || broker.get("/api/v1/resources/state").await.json();
    until(async || totals().await["memoryBytes"] == 0).await;
}

#[tokio::test(start_paused = true)]
async fn packed_results_are_awaited_replaced_and_forgotten() {
    let (leader, others) = Broker::start_spread::<2>().await;
    leader.node.finalize_upgrade().await.unwrap();
    let (broker, keys) = (&others[0], result_keys(120));
    let versions = broker.store_results(&keys).await;
    leader.await_packs().await;

    let known = json!([{"key": keys[0], "version": versions[0]}, {"key": keys[1]}]);
    let wait = json!({"ns": "celery", "keys": known, "waitMs": 1_000});
    let changes = broker.post("/api/v1/kv/wait", &wait).await.expect(200).json();
    assert_eq!(column(&changes["rows"], "value"), json!([result_of(&keys[1])]));
    assert_eq!(changes["missing"], json!([]));

    // This is how a task that runs twice learns of its first success.
    let put = |expect: &Value| json!({"value": "new", "ttlSeconds": DAY, "expect": expect});
    let refused = broker.one("put", &keys[2], put(&json!(0))).await;
    assert_eq!(
        (&refused["applied"], &refused["value"]),
        (&json!(false), &result_of(&keys[2]))
    );
    assert_eq!(
        broker.one("put", &keys[3], put(&versions[3])).await["applied"],
        true
    );
    assert_eq!(broker.one("get", &keys[3], json!({})).await["value"], "new");

    // These span both partitions. No older value may show through afterwards.
    let forgotten = keys[3..20].iter().map(|key| op("delete", key, &json!({})));
    let results = broker.call("kv", forgotten.collect()).await;
    assert_eq!(column(&results, "applied"), json!(vec![true; 17]));
    assert_eq!(broker.one("get", &keys[3], json!({})).await["found"], false);
    let many = json!([{"op": "getMany", "ns": "celery", "keys": keys[19..30]}]);
    let found = broker.call("kv", many).await[0].take();
    assert_eq!(column(&found["rows"], "key"), json!(keys[20..30]));
    broker.assert_results(&[&keys[..3], &keys[20..]].concat()).await;

    // Nor after a merge, which copies only the entries that remain.
    broker.store_results(&keys[60..]).await;
    leader.await_packs().await;
    broker.assert_results(&[&keys[..3], &keys[20..]].concat()).await;
}

#[tokio::test(start_paused = true)]
async fn results_are_packed_only_from_level_10_and_count_towards_the_quota() {
    let (broker, keys) = (Broker::start_at(FeatureLevel::FLOOR).await, result_keys(120));
    broker.store_results(&keys).await;
    let before = broker.state_bytes();
    advance(20_000).await;
    assert_eq!(broker.state_bytes(), before);

    let broker = broker.restart().await;
    broker.node.finalize_upgrade().await.unwrap();
    broker.await_packs().await;
    broker.assert_results(&keys).await;

    // The packs' rows alone are below it.
    let quota = json!({"storedBytes": 20_000}).to_string();
    broker
        .request("PATCH", "/v1/quotas/default", &quota)
        .await
        .expect(200);
    let put = json!([op("put", "other", &json!({"value": 1, "forever": true}))]);
    until(async || broker.post("/api/v1/kv", &put).await.status == 429).await;
}
