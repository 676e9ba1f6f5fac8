use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::broker::{Broker, messages, payloads, sorted_numbers};

#[tokio::test(start_paused = true)]
async fn answer_has_every_key_of_the_contract() {
    let broker = Broker::start().await;
    broker.push_numbers("orders", "eu", 0..1).await;
    let popped = broker
        .pop("orders", "consumerGroup=billing&subscriptionMode=all")
        .await;
    let keys: BTreeSet<&str> = popped.as_object().unwrap().keys().map(String::as_str).collect();
    let expected = [
        "consumerGroup",
        "leaseId",
        "messages",
        "partition",
        "partitionId",
        "partitionsClaimed",
        "queue",
        "success",
    ];
    assert_eq!(keys, BTreeSet::from(expected));
    let message = &popped["messages"][0];
    let keys: BTreeSet<&str> = message.as_object().unwrap().keys().map(String::as_str).collect();
    let expected = [
        "consumerGroup",
        "createdAt",
        "data",
        "deliveryAttempt",
        "id",
        "leaseId",
        "offset",
        "partition",
        "partitionId",
        "producerSub",
        "queue",
        "traceId",
        "transactionId",
    ];
    assert_eq!(keys, BTreeSet::from(expected));
    assert_eq!(
        (&popped["queue"], &popped["partition"], &popped["consumerGroup"]),
        (&json!("orders"), &json!("eu"), &json!("billing"))
    );
    for key in ["leaseId", "partitionId", "consumerGroup", "partition"] {
        assert_eq!(message[key], popped[key], "{key}");
    }
    assert_eq!(
        message["createdAt"].as_str().unwrap().len(),
        "2026-07-30T12:34:56.789Z".len()
    );
    assert_eq!(
        (&message["deliveryAttempt"], &message["offset"]),
        (&json!(1), &json!(0))
    );
}

#[tokio::test(start_paused = true)]
async fn batch_is_a_budget_for_the_whole_answer() {
    let broker = Broker::start().await;
    for lane in ["a", "b", "c"] {
        broker.push_numbers("q", lane, 0..4).await;
    }
    let popped = broker.pop("q", "batch=6&partitions=64").await;
    let count = messages(&popped).len();
    assert!((1..=6).contains(&count), "{popped}");
    let lanes: Vec<&Value> = messages(&popped)
        .iter()
        .map(|message| &message["partition"])
        .collect();
    let runs = lanes.windows(2).filter(|pair| pair[0] != pair[1]).count() + 1;
    assert_eq!(
        json!(runs),
        popped["partitionsClaimed"],
        "messages of one lane are contiguous"
    );
    assert_eq!(count, 6.min(4 * runs));
    assert!(
        messages(&popped)
            .iter()
            .all(|message| message["leaseId"] == popped["leaseId"])
    );
    let pinned = broker
        .get("/api/v1/pop/queue/q/partition/c?partitions=9&consumerGroup=g&subscriptionMode=all")
        .await
        .json();
    assert_eq!(
        (&pinned["partition"], &pinned["partitionsClaimed"]),
        (&json!("c"), &json!(1))
    );
    assert_eq!(payloads(&pinned), [0, 1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_204_without_a_body() {
    let broker = Broker::start().await;
    let answer = broker.get("/api/v1/pop/queue/unknown").await;
    assert_eq!((answer.status, answer.body.as_str()), (204, ""));
    assert_eq!(
        broker
            .get("/api/v1/pop/queue/unknown/partition/x?consumerGroup=g")
            .await
            .status,
        204
    );
    assert_eq!(broker.get("/api/v1/pop?namespace=none").await.status, 204);
    let listed = broker.get("/api/v1/resources/queues").await.json();
    assert_eq!(listed["queues"], json!([]), "a pop creates no queue");
}

#[tokio::test(start_paused = true)]
async fn leased_lane_gives_nothing_and_groups_are_independent() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..3).await;
    let first = broker.pop("q", "batch=2").await;
    assert_eq!(payloads(&first), [0, 1]);
    for _ in 0..6 {
        assert_eq!(broker.pop("q", "").await, Value::Null);
    }
    for group in ["g", "h"] {
        let popped = broker
            .pop(
                "q",
                &format!("consumerGroup={group}&subscriptionMode=all&autoAck=true"),
            )
            .await;
        assert_eq!(
            (payloads(&popped), &popped["leaseId"]),
            (vec![json!(0), json!(1), json!(2)], &json!(""))
        );
        assert_eq!(
            broker.pop("q", &format!("consumerGroup={group}")).await,
            Value::Null
        );
    }
    broker.ack(&first, &messages(&first), "completed").await;
    assert_eq!(payloads(&broker.pop("q", "").await), [2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_consumers_of_a_group_share_nothing() {
    let broker = Broker::start().await;
    for lane in 0..8 {
        broker
            .push_numbers("q", &format!("p{lane}"), lane * 10..lane * 10 + 10)
            .await;
    }
    let mut pops = Vec::new();
    for _ in 0..8 {
        let mut client = broker.client().await;
        pops.push(tokio::spawn(async move {
            client
                .request("GET", "/api/v1/pop/queue/q?batch=10", "")
                .await
                .json()
        }));
    }
    let mut seen = BTreeSet::new();
    for pop in pops {
        for payload in payloads(&pop.await.unwrap()) {
            assert!(
                seen.insert(payload.as_u64().unwrap()),
                "{payload} was delivered twice"
            );
        }
    }
    assert_eq!(seen.len(), 80);
}

#[tokio::test(start_paused = true)]
async fn group_starts_where_its_first_pop_says_even_an_empty_one() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "old", 0..2).await;
    assert_eq!(broker.pop("q", "consumerGroup=new").await, Value::Null);
    assert_eq!(
        broker
            .pop("q", "consumerGroup=now&subscriptionMode=all&subscriptionFrom=now")
            .await,
        Value::Null
    );
    broker.push_numbers("q", "old", 2..3).await;
    broker.push_numbers("q", "born-later", 3..4).await;
    for group in ["new", "now"] {
        let popped = broker
            .pop_all("q", &format!("consumerGroup={group}&subscriptionMode=all"))
            .await;
        assert_eq!(sorted_numbers(&popped), [2, 3], "{group}");
    }
    let all = broker
        .pop_all("q", "consumerGroup=all&subscriptionMode=all")
        .await;
    assert_eq!(sorted_numbers(&all), [0, 1, 2, 3]);
    let since = "consumerGroup=since&subscriptionMode=new&subscriptionFrom=1970-01-01T00:00:00Z";
    assert_eq!(sorted_numbers(&broker.pop_all("q", since).await), [0, 1, 2, 3]);
    let later = "consumerGroup=later&subscriptionFrom=2099-01-01T00:00:00Z";
    assert_eq!(broker.pop("q", later).await, Value::Null);
    let queue_mode = broker
        .pop_all("q", "subscriptionMode=new&subscriptionFrom=now")
        .await;
    assert_eq!(
        sorted_numbers(&queue_mode),
        [0, 1, 2, 3],
        "queue mode starts at the beginning, whatever is asked for"
    );
}

#[tokio::test(start_paused = true)]
async fn first_pop_of_an_empty_queue_registers_its_group() {
    let broker = Broker::start().await;
    assert_eq!(
        broker.pop("q", "consumerGroup=g&subscriptionMode=new").await,
        Value::Null
    );
    broker.push_numbers("q", "p", 0..1).await;
    assert_eq!(
        payloads(&broker.pop("q", "consumerGroup=g&subscriptionMode=all").await),
        [0]
    );
}

#[tokio::test(start_paused = true)]
async fn discovery_pops_by_namespace_and_task() {
    let broker = Broker::start().await;
    broker.push_numbers("shop.mail.x", "p", 0..1).await;
    broker.push_numbers("shop.print", "p", 1..2).await;
    let pop = async |query: &str| broker.get(&format!("/api/v1/pop?{query}")).await.json();
    let popped = pop("namespace=shop&task=print&autoAck=true").await;
    assert_eq!(
        (payloads(&popped), &popped["queue"]),
        (vec![json!(1)], &json!(""))
    );
    assert_eq!(popped["messages"][0]["queue"], "shop.print");
    assert_eq!(payloads(&pop("task=mail&autoAck=true").await), [0]);
    assert_eq!(pop("namespace=shop&autoAck=true").await, Value::Null);
    let refused = broker.get("/api/v1/pop?wait=true").await.expect(400);
    let body = json!({"success": false, "error": "namespace or task is required", "code": "bad_request", "messages": []});
    assert_eq!(refused.json(), body);
}

#[tokio::test(start_paused = true)]
async fn group_of_a_namespace_gets_all_of_the_queues_made_since() {
    let broker = Broker::start().await;
    let pop = async |group: &str| {
        let path = format!("/api/v1/pop?namespace=shop&batch=1&autoAck=true&consumerGroup={group}");
        payloads(&broker.get(&path).await.json())
    };
    broker.push_numbers("shop.old", "p", 0..1).await;
    assert_eq!(pop("g").await, [] as [Value; 0]);
    broker.push_numbers("shop.made-since", "p", 1..2).await;
    broker.push_numbers("shop.old", "p", 2..3).await;
    let mut popped = [pop("g").await, pop("g").await].concat();
    popped.sort_by_key(Value::as_u64);
    assert_eq!(popped, [1, 2]);
    assert_eq!(pop("other").await, [] as [Value; 0]);
    let groups = broker.get("/api/v1/consumer-groups").await.json();
    let queues = groups.as_array().unwrap().iter().map(|group| &group["queueName"]);
    assert!(
        queues
            .clone()
            .all(|queue| queue.as_str().unwrap().starts_with("shop.")),
        "{groups}"
    );
    // Deleted on one queue it begins anew there, and misses nothing of others that it has not met.
    broker.push_numbers("shop.not-met", "p", 3..4).await;
    let delete = async |path: &str| {
        let path = format!("/api/v1/consumer-groups/{path}");
        broker.request("DELETE", &path, "").await.expect(200);
    };
    delete("g/queues/shop.made-since").await;
    assert_eq!(pop("g").await, [3]);
    assert_eq!(pop("g").await, [] as [Value; 0]);
    delete("g").await;
    assert_eq!(pop("g").await, [] as [Value; 0]);
}

/// Whatever its first pop by the namespace asked for, and whichever way it comes to the queue.
#[tokio::test(start_paused = true)]
async fn queue_made_since_a_group_discovers_such_is_all_new_to_it() {
    let broker = Broker::start().await;
    let pop = async |path: &str| {
        let path = format!("/api/v1/pop{path}autoAck=true&consumerGroup=g");
        payloads(&broker.get(&path).await.json())
    };
    let ways = [
        ("&subscriptionMode=all", "?namespace=a&"),
        ("&subscriptionFrom=2026-01-01T00:00:00Z", "?namespace=b&"),
        ("", "?namespace=c&task=t&"),
        ("", "/queue/d.t?"),
    ];
    for ((first, then), namespace) in ways.into_iter().zip(["a", "b", "c", "d"]) {
        let discover = format!("?namespace={namespace}{first}&");
        assert_eq!(pop(&discover).await, [] as [Value; 0]);
        broker.push_numbers(&format!("{namespace}.t"), "p", 0..1).await;
        assert_eq!(pop(then).await, [0], "{first} {then}");
    }
}

#[tokio::test(start_paused = true)]
async fn head_request_claims_nothing() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..1).await;
    let answer = broker
        .request("HEAD", "/api/v1/pop/queue/q?autoAck=true", "")
        .await;
    assert_eq!(answer.status, 405);
    assert_eq!(payloads(&broker.pop("q", "").await), [0]);
}

#[tokio::test(start_paused = true)]
async fn conflating_group_gets_the_newest_message_of_each_lane() {
    let broker = Broker::start().await;
    broker.push_numbers("prices", "eu", 0..5).await;
    broker.push_numbers("prices", "us", 10..13).await;
    let query = "consumerGroup=screen&subscriptionMode=all&conflation=true";
    let popped = broker.pop("prices", query).await;
    assert_eq!(sorted_numbers(popped["messages"].as_array().unwrap()), [4, 12]);
    assert_eq!(
        (&popped["conflation"], &popped["partitionsClaimed"]),
        (&json!(true), &json!(2))
    );
    assert_eq!(popped.get("conflationConflict"), None);

    broker.push_numbers("prices", "eu", 5..7).await;
    let eu = messages(&popped)
        .into_iter()
        .find(|message| message["partition"] == "eu");
    let results = broker.ack(&popped, &[eu.unwrap()], "completed").await;
    assert_eq!(
        (&results[0]["leaseReleased"], &results[0]["conflated"]),
        (&json!(true), &json!(4)),
        "{results:?}"
    );
    let us = messages(&popped)
        .into_iter()
        .find(|message| message["partition"] == "us");
    let results = broker.ack(&popped, &[us.unwrap()], "retry").await;
    assert_eq!(results[0].get("conflated"), None, "nothing was settled");
    broker.push_numbers("prices", "us", 13..14).await;
    let again = broker.pop("prices", query).await;
    assert_eq!(sorted_numbers(again["messages"].as_array().unwrap()), [6, 13]);
    broker.ack(&again, &messages(&again), "completed").await;

    let nothing = broker.get(&format!("/api/v1/pop/queue/prices?{query}")).await;
    assert_eq!(
        (
            nothing.status,
            nothing.json()["messages"].clone(),
            nothing.json()["conflation"].clone()
        ),
        (200, json!([]), json!(true)),
        "whoever asked must see that it is understood"
    );
}

#[tokio::test(start_paused = true)]
async fn first_pop_of_a_group_decides_whether_it_conflates() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..3).await;
    let every = broker.pop("q", "consumerGroup=every&subscriptionMode=all").await;
    assert_eq!(payloads(&every), [0, 1, 2]);
    broker.ack(&every, &messages(&every), "retry").await;
    let asked = broker.pop("q", "consumerGroup=every&conflation=true").await;
    assert_eq!(payloads(&asked), [0, 1, 2]);
    assert_eq!(
        (asked.get("conflation"), &asked["conflationConflict"]),
        (None, &json!(true))
    );
    broker
        .pop(
            "q",
            "consumerGroup=last&subscriptionMode=all&conflation=true&leaseSeconds=1",
        )
        .await;
    let broker = broker.restart().await;
    broker
        .post(
            "/api/v1/consumer-groups/last/queues/q/seek",
            &json!({"timestamp": "2000-01-01T00:00:00Z"}),
        )
        .await
        .expect(200);
    let silent = broker.pop("q", "consumerGroup=last").await;
    assert_eq!(
        (payloads(&silent), silent.get("conflationConflict")),
        (vec![json!(2)], None)
    );
    broker.ack(&silent, &messages(&silent), "dlq").await;
    let contrary = broker.pop("q", "consumerGroup=last&conflation=false").await;
    assert_eq!(
        (
            payloads(&contrary).len(),
            &contrary["conflation"],
            &contrary["conflationConflict"]
        ),
        (0, &json!(true), &json!(true)),
        "the dead letter takes those before it along"
    );
    let letters = broker.get("/api/v1/dlq?consumerGroup=last").await.json();
    assert_eq!(
        (&letters["total"], &letters["messages"][0]["data"]),
        (&json!(1), &json!(2))
    );
    let groups = broker.get("/api/v1/consumer-groups/last").await.json();
    assert_eq!(groups["q"]["conflation"], true, "{groups}");
}

#[tokio::test(start_paused = true)]
async fn autopilot_takes_more_lanes_the_more_are_ready_and_never_all() {
    let broker = Broker::start_with_limits(|_| {}).await;
    broker.push_numbers("q", "lane 0", 0..2).await;
    let alone = broker.pop("q", "autopilot=true").await;
    assert_eq!(payloads(&alone), [0, 1]);
    for lane in 1..=80 {
        broker
            .push_numbers("q", &format!("lane {lane}"), lane..lane + 1)
            .await;
    }
    let popped = broker.pop("q", "autopilot=true").await;
    assert_eq!(popped["partitionsClaimed"], 10, "an eighth");
    let popped = broker.pop("q", "autopilot=true&partitions=3").await;
    assert_eq!(popped["partitionsClaimed"], 3, "what is given counts");
    let popped = broker.pop("q", "").await;
    assert_eq!(popped["partitionsClaimed"], 1);
}
