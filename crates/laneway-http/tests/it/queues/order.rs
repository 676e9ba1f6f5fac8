//! The order in which a peek lists one send's messages.

use super::*;

async fn peek_all(broker: &Broker, queue: &str, limit: usize) -> String {
    let (mut bodies, mut cursor) = (String::new(), String::new());
    loop {
        // A queue allows ten peeks a second.
        tokio::time::sleep(std::time::Duration::from_millis(110)).await;
        let page = get(broker, &format!("/{queue}/messages?limit={limit}{cursor}")).await;
        let messages = page["messages"].as_array().unwrap();
        bodies.extend(messages.iter().map(|message| message["body"].as_str().unwrap()));
        let Some(next) = page["nextCursor"].as_str() else {
            return bodies;
        };
        cursor = format!("&cursor={next}");
    }
}

#[tokio::test(start_paused = true)]
async fn send_over_several_lanes_peeks_in_the_order_sent() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "dead", "type": "fifo"})).await;
    let policy = json!({"deadLetterQueue": "dead", "maxReceiveCount": 1});
    create(broker, json!({"name": "fifo", "type": "fifo", "redrive": policy})).await;
    create(broker, json!({"name": "standard"})).await;
    for (queue, field) in [("fifo", "groupId"), ("standard", "dedupId")] {
        for bodies in ["ABCDEFGH", "I", "JKLMNOPQRSTUVWXYZ"] {
            let messages = bodies.bytes().map(|body| {
                let id = if queue == "fifo" { body % 8 } else { body };
                json!({"body": char::from(body), field: id.to_string()})
            });
            send(broker, queue, messages.collect()).await;
        }
        for limit in [100, 3] {
            assert_eq!(
                peek_all(broker, queue, limit).await,
                "ABCDEFGHIJKLMNOPQRSTUVWXYZ",
                "{queue} {limit}"
            );
        }
    }
    while get(broker, "/fifo").await["approximate"]["deadLettered"] != 26 {
        let body = json!({"maxMessages": 100, "visibilityTimeout": 0});
        call(broker, "POST /fifo/receive", body).await.expect(200);
    }
    assert_eq!(peek_all(broker, "dead", 5).await, "ABCDEFGHIJKLMNOPQRSTUVWXYZ");
}
