//! Locks with a `namespace`.

use laneway_node::FeatureLevel;
use serde_json::{Value, json};

use super::{column, put, with};
use crate::broker::Broker;

fn acquire(namespace: Value) -> Value {
    json!({"op": "acquire", "name": "job", "ttlSeconds": 60, "namespace": namespace})
}

#[tokio::test(start_paused = true)]
async fn equal_names_in_two_namespaces_are_two_locks() {
    let broker = Broker::start().await;
    let lock = async |operation: Value| broker.call("locks", json!([operation])).await[0].take();
    let (plain, first) = (lock(acquire(json!(null))).await, lock(acquire(json!("a"))).await);
    assert_eq!(plain["guard"]["ns"], "queen-locks");
    assert_eq!(
        (&first["guard"]["ns"], &first["guard"]["key"]),
        (&json!("queen-locks.a"), &json!("job#0"))
    );
    assert_eq!(lock(acquire(json!("b"))).await["acquired"], true);
    for namespace in ["", "a"] {
        assert_eq!(lock(acquire(json!(namespace))).await["reason"], "held");
    }
    let second = lock(with(&acquire(json!("a")), &json!({"limit": 2}))).await;
    assert_eq!(second["slot"], 1);

    let listed = broker
        .call(
            "kv",
            json!([{"op": "getPrefix", "ns": "queen-locks.a", "prefix": "job"}]),
        )
        .await;
    assert_eq!(column(&listed[0]["rows"], "key"), json!(["job#0", "job#1"]));
    let namespaces = broker.get("/api/v1/resources/kv/namespaces").await.json();
    assert_eq!(
        column(&namespaces["rows"], "name"),
        json!(["queen-locks", "queen-locks.a", "queen-locks.b"])
    );

    let guarded = json!({"kv": [first["guard"]]});
    assert_eq!(broker.transact(guarded.clone()).await["success"], true);
    let release = json!({"op": "release", "name": "job", "token": first["token"]});
    assert_eq!(lock(release.clone()).await["released"], false);
    assert_eq!(
        lock(with(&release, &json!({"namespace": "a"}))).await["released"],
        true
    );
    assert_eq!(broker.transact(guarded).await["reason"], "kv_precondition");
    assert_eq!(lock(json!({"op": "get", "name": "job"})).await["held"], true);
}

#[tokio::test(start_paused = true)]
async fn bad_and_mixed_namespaces_are_refused() {
    let broker = Broker::start().await;
    let good = with(&acquire(json!("n".repeat(52))), &json!({"name": "other"}));
    for bad in [
        json!("A"),
        json!("-a"),
        json!("a/b"),
        json!("queen-a"),
        json!("n".repeat(53)),
        json!(7),
    ] {
        broker
            .refuses("locks", &good, acquire(bad), 400, "locks_bad_namespace")
            .await;
    }
    for other in [json!("a"), json!(null)] {
        broker
            .refuses("locks", &good, acquire(other), 400, "locks_mixed_namespaces")
            .await;
    }
    assert_eq!(broker.call("locks", json!([good])).await[0]["acquired"], true);
}

#[tokio::test(start_paused = true)]
async fn a_namespace_needs_the_new_level() {
    let broker = Broker::start_at(FeatureLevel::FLOOR).await;
    let refused = broker
        .post("/api/v1/locks", &json!([acquire(json!("a"))]))
        .await
        .expect(409);
    assert!(refused.body.contains("finalize"), "{refused:?}");
    let plain = with(&put("job", json!(1)), &json!({"ns": "queen-locks.a"}));
    broker.call("kv", json!([plain])).await;
    assert_eq!(
        broker.get("/api/v1/kv/queen-locks.a/job").await.json()["value"],
        1
    );
    assert_eq!(
        broker.call("locks", json!([acquire(json!(""))])).await[0]["acquired"],
        true
    );
}

#[tokio::test(start_paused = true)]
async fn plain_keys_stay_reachable_beside_the_permits_of_their_namespace() {
    let broker = Broker::start().await;
    let kv = async |operation: Value| {
        let operation = with(&operation, &json!({"ns": "queen-locks.a"}));
        broker.call("kv", json!([operation])).await[0].take()
    };
    for key in ["job", "job#x", "jobs"] {
        kv(json!({"op": "put", "key": key, "value": key, "forever": true})).await;
    }
    let permit = broker.call("locks", json!([acquire(json!("a"))])).await[0].take();
    assert_eq!(permit["acquired"], true);

    let mut after = Value::Null;
    for keys in [["job", "job#0"], ["job#x", "jobs"]] {
        let mut page = kv(json!({"op": "getPrefix", "prefix": "j", "limit": 2, "after": after})).await;
        assert_eq!(column(&page["rows"], "key"), json!(keys));
        after = page["nextAfter"].take();
    }
    for key in ["job", "job#x", "jobs"] {
        assert_eq!(kv(json!({"op": "get", "key": key})).await["value"], key);
        assert_eq!(kv(json!({"op": "delete", "key": key})).await["applied"], true);
    }
    let left = broker.get("/api/v1/resources/kv/list?ns=queen-locks.a").await;
    assert_eq!(column(&left.json()["rows"], "key"), json!(["job#0"]));
    assert_eq!(kv(permit["guard"].clone()).await["applied"], true);
}

#[tokio::test(start_paused = true)]
async fn keys_of_the_previous_level_with_the_name_of_a_permit_stay_reachable() {
    const KEYS: [&str; 5] = ["a", "a#+1", "a#01", "b", "job#0"];
    let in_namespace = |operation: Value| with(&operation, &json!({"ns": "queen-locks.a"}));
    let broker = Broker::start_at(FeatureLevel::FLOOR).await;
    let puts = KEYS.map(|key| in_namespace(put(key, json!(key))));
    let stored = broker.call("kv", json!(puts)).await;
    let broker = broker.restart().await;
    assert_eq!(broker.node.finalize_upgrade().await, Ok(FeatureLevel::LATEST));
    let kv = async |operation| broker.call("kv", json!([in_namespace(operation)])).await[0].take();

    let many = kv(json!({"op": "getMany", "keys": KEYS})).await;
    assert_eq!(column(&many["rows"], "value"), json!(KEYS));
    assert_eq!(many["missing"], json!([]));
    let wait = in_namespace(json!({"keys": [{"key": "job#0"}]}));
    let changed = broker.post("/api/v1/kv/wait", &wait).await.json();
    assert_eq!(column(&changed["rows"], "value"), json!(["job#0"]));
    let overwrite = with(&puts[4], &json!({"value": 2, "expect": stored[4]["version"]}));
    assert_eq!(broker.transact(json!({"kv": [overwrite]})).await["success"], true);
    let read = broker.get("/api/v1/kv/queen-locks.a/job%230").await;
    assert_eq!(read.json()["value"], 2);

    // The lock leaves the entry alone, and its guard fails until the entry is deleted.
    let permit = broker.call("locks", json!([acquire(json!("a"))])).await[0].take();
    let guarded = json!({"kv": [permit["guard"]]});
    assert_eq!(
        broker.transact(guarded.clone()).await["reason"],
        "kv_precondition"
    );
    for key in KEYS {
        assert_eq!(kv(json!({"op": "delete", "key": key})).await["applied"], true);
    }
    assert_eq!(broker.transact(guarded).await["success"], true);
    let left = broker.get("/api/v1/resources/kv/list?ns=queen-locks.a").await;
    assert_eq!(column(&left.json()["rows"], "version"), json!([permit["token"]]));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_races_with_the_deletion_of_such_a_key_does_not_bring_it_back() {
    let broker = Broker::start_at(FeatureLevel::FLOOR).await;
    let on = |lock: usize, operation: Value| {
        let key = json!({"ns": "queen-locks.a", "key": format!("{lock}#0")});
        json!([with(&operation, &key)])
    };
    let write = |op: &str| json!({"op": op, "value": 1, "delta": 1, "forever": true});
    // The write begins this many turns of the scheduler after the deletion.
    let races = ["put", "putIfAbsent", "incr"].map(|op| (0..8).map(move |turns| (op, turns)));
    let races = Vec::from_iter(races.into_iter().flatten().enumerate());
    for (lock, _) in &races {
        broker.call("kv", on(*lock, write("put"))).await;
    }
    let broker = broker.restart().await;
    assert_eq!(broker.node.finalize_upgrade().await, Ok(FeatureLevel::LATEST));

    for (lock, (op, turns)) in races {
        let racing = async {
            for _ in 0..turns {
                tokio::task::yield_now().await;
            }
            broker.post("/api/v1/kv", &on(lock, write(op))).await
        };
        let (deleted, written) = tokio::join!(broker.call("kv", on(lock, json!({"op": "delete"}))), racing);
        assert_eq!(deleted[0]["applied"], true);
        assert!(matches!(written.status, 200 | 429), "{}", written.json());
        // In either order, whatever has this name now is the lock's permit.
        let is_stored = broker.call("kv", on(lock, json!({"op": "get"}))).await[0]["found"] == true;
        let acquire = with(&acquire(json!("a")), &json!({"name": lock.to_string()}));
        let permit = broker.call("locks", json!([acquire])).await[0].take();
        assert_eq!(permit["acquired"], !is_stored, "{op} after {turns} turns");
    }
}
