//! Projects and queue patterns in transactions with message queues.

use serde_json::{Value, json};

use super::{Cluster, column};

fn send(queue: &str, rest: &str) -> String {
    let send = json!({"type": "sendMessage", "queue": queue, "message": {"body": "x"}});
    format!(r#"POST /api/v1/transaction {{"operations":[{send}]{rest}}}"#)
}

#[tokio::test(start_paused = true)]
async fn transaction_reaches_only_the_callers_message_queues() {
    let cluster = Cluster::simulate(1).await;
    let admin = &cluster.admin;
    let theirs: Value = admin.expect(201, r#"POST /v1/queues {"name":"theirs"}"#).await;
    let theirs_id = theirs["id"].as_str().unwrap();

    let narrow = cluster.key("admin", json!({"queues": ["mine.*"]})).await;
    let consumer = cluster.key("consumer", json!({})).await;
    for (key, queue) in [(&narrow, "theirs"), (&narrow, theirs_id), (&consumer, "theirs")] {
        key.expect(403, &send(queue, "")).await;
    }
    let ack =
        r#"POST /api/v1/transaction {"operations":[{"type":"ackMessage","queue":"theirs","receipt":"r"}]}"#;
    narrow.expect(403, ack).await;

    let shop = cluster.key("admin", json!({"project": "shop"})).await;
    shop.expect(201, r#"POST /v1/queues {"name":"orders"}"#).await;
    for queue in ["theirs", theirs_id] {
        assert_eq!(
            shop.expect(200, &send(queue, "")).await["reason"],
            "queue_not_found"
        );
    }
    shop.expect(403, &send("orders", r#","kv":[{"op":"get","ns":"n","key":"k"}]"#))
        .await;
    assert_eq!(shop.expect(200, &send("orders", "")).await["success"], true);
    let orders = shop.expect(200, "GET /v1/queues/orders/messages").await;
    assert_eq!(column(&orders["messages"], "body"), ["x"]);
    assert_eq!(
        admin.expect(200, "GET /v1/queues/theirs/messages").await["messages"],
        json!([])
    );
}
