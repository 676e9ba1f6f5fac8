use futures_util::future::{join, join_all};
use serde_json::json;

use super::{column, put, with};
use crate::broker::Broker;

#[tokio::test(start_paused = true)]
async fn renewal_invalidates_the_old_token_but_for_its_owner() {
    let broker = Broker::start().await;
    let call = async |changes| {
        broker
            .call(
                "locks",
                json!([with(&json!({"name": "l", "ttlSeconds": 600}), &changes)]),
            )
            .await[0]
            .take()
    };
    let first = call(json!({"op": "acquire", "owner": "a"})).await;
    let (old, guard) = (&first["token"], &first["guard"]);
    assert_eq!(
        call(json!({"op": "acquire", "owner": "b"})).await["holders"],
        json!([{"slot": 0, "owner": "a"}])
    );
    assert_eq!(
        call(json!({"op": "acquire", "owner": "b", "limit": 2})).await["slot"],
        1
    );
    assert_eq!(call(json!({"op": "renew", "token": old})).await["renewed"], true);
    assert_eq!(call(json!({"op": "renew", "token": old})).await["reason"], "lost");
    assert_eq!(
        column(
            &call(json!({"op": "release", "token": old})).await["holders"],
            "owner"
        ),
        json!(["a", "b"])
    );
    let lost = broker.transact(json!({"kv": [guard]})).await;
    assert_eq!(
        (&lost["kvReason"], &lost["value"]["owner"]),
        (&json!("version"), &json!("a"))
    );
    let new = call(json!({"op": "renew", "token": old, "owner": "a"})).await["token"].take();
    assert_eq!(
        broker.get("/api/v1/kv/queen-locks/l%230").await.json()["version"],
        new
    );
    assert_eq!(
        call(json!({"op": "release", "token": new})).await["released"],
        true
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_that_overlap_on_a_permit_do_not_starve_its_renewal() {
    let broker = Broker::start().await;
    let mut permit = broker
        .call(
            "locks",
            json!([{"op": "acquire", "name": "l", "owner": "a", "ttlSeconds": 600}]),
        )
        .await[0]
        .take();
    let (done, commits) = (std::cell::Cell::new(false), std::cell::Cell::new(0));
    // A read holds the permit like a guard does, and goes on after a renewal.
    let read = json!({"op": "get", "ns": "queen-locks", "key": "l#0"});
    let worker = async |number: u32| {
        let writes = (0..4).map(|key| put(&format!("{number}-{key}"), json!(1)));
        let body = json!({"kv": writes.chain([read.clone()]).collect::<Vec<_>>()});
        while !done.get() {
            commits.set(
                commits.get() + u32::from(broker.post("/api/v1/transaction", &body).await.status == 200),
            );
        }
    };
    let renewals = async {
        while commits.get() < laneway_rig::cases(20, 200) {
            let renew = json!([{"op": "renew", "name": "l", "token": permit["token"], "ttlSeconds": 600}]);
            permit = broker.call("locks", renew).await[0].take();
            assert_eq!(permit["renewed"], true);
        }
        done.set(true);
    };
    join(renewals, join_all((0..16).map(worker))).await;
}

#[tokio::test(start_paused = true)]
async fn bad_operation_refuses_the_whole_call() {
    let (broker, good) = (
        Broker::start().await,
        json!({"op": "acquire", "name": "a", "ttlSeconds": 5}),
    );
    for (changes, reason) in [
        (json!({"op": "steal"}), "locks_unknown_op"),
        (json!({"name": "b#1"}), "locks_bad_name"),
        (json!({"owner": "\n"}), "locks_bad_owner"),
        (json!({"forever": true}), "locks_bad_ttl"),
        (json!({"limit": 1_025}), "locks_bad_limit"),
        (json!({"op": "release"}), "locks_bad_token"),
        (json!({"op": "renew", "token": 1, "slot": -1}), "locks_bad_slot"),
        (json!({"name": "a"}), "locks_duplicate_name_in_call"),
    ] {
        broker
            .refuses(
                "locks",
                &good,
                with(&with(&good, &json!({"name": "b"})), &changes),
                400,
                reason,
            )
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn holders_under_a_higher_limit_fill_a_lower_one() {
    let broker = Broker::start().await;
    let call = async |changes| {
        let operation = with(&json!({"name": "l", "ttlSeconds": 600}), &changes);
        broker.call("locks", json!([operation])).await[0].take()
    };
    let mut permits = Vec::new();
    for _ in 0..4 {
        permits.push(call(json!({"op": "acquire", "limit": 4})).await);
    }
    for permit in &permits[..2] {
        call(json!({"op": "release", "slot": permit["slot"], "token": permit["token"]})).await;
    }
    let refused = call(json!({"op": "acquire", "limit": 2})).await;
    assert_eq!(
        (&refused["acquired"], column(&refused["holders"], "slot")),
        (&json!(false), json!([2, 3]))
    );
}
