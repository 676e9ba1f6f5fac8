//! A receive with `onePerGroup`.

use std::collections::BTreeMap;

use super::*;

#[tokio::test(start_paused = true)]
async fn receive_takes_the_first_message_of_each_group() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "type": "fifo"})).await;
    let message = |n: u32| json!({"body": (n / 20).to_string(), "groupId": (n % 20).to_string(), "dedupId": n.to_string()});
    send(broker, "q", (0..60).map(message).collect()).await;

    let (mut bodies, mut acks, mut sizes) = (BTreeMap::<String, String>::new(), Vec::new(), Vec::new());
    while sizes.iter().sum::<usize>() < 60 {
        let body = json!({"maxMessages": 18, "onePerGroup": true, "ack": acks});
        let received = call(broker, "POST /q/receive", body).await.expect(200).json();
        let messages = received["messages"].as_array().unwrap();
        let text = |message: &Value, field: &str| message[field].as_str().unwrap().to_owned();
        let by_group = BTreeMap::from_iter(messages.iter().map(|it| (text(it, "groupId"), text(it, "body"))));
        assert_eq!(by_group.len(), messages.len(), "{received}");
        for (group, body) in by_group {
            bodies.entry(group).or_default().push_str(&body);
        }
        acks = messages.iter().map(|it| text(it, "receipt")).collect();
        sizes.push(messages.len());
    }
    assert_eq!(sizes[0], 18);
    assert_eq!(Vec::from_iter(bodies.into_values()), ["012"; 20]);
}

#[tokio::test(start_paused = true)]
async fn standard_queue_has_no_groups_to_spread_over() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    let refused = call(broker, "POST /q/receive", json!({"onePerGroup": true})).await;
    assert!(refused.expect(400).body.contains("FIFO"));
}
