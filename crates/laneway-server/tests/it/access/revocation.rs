//! Requests that are under way when their key is revoked.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use serde_json::json;

use super::{Cluster, key_id};
use crate::http::Http;

const PUSH: &str = r#"POST /api/v1/push {"items":[{"queue":"lanes","payload":1}]}"#;
const SEND: &str = r#"POST /v1/queues/name:q/messages {"messages":[{"body":"a"}]}"#;

#[tokio::test(start_paused = true)]
async fn long_polls_end_with_their_key_on_another_node_and_cost_no_attempt() {
    let cluster = Cluster::simulate(3).await;
    let admin = &cluster.admin;
    admin.until(201, "", r#"POST /v1/queues {"name":"q"}"#).await;
    admin
        .until(
            200,
            "",
            r#"POST /api/v1/configure {"queue":"lanes","options":{}}"#,
        )
        .await;
    admin.until(201, "", r#"POST /v1/queues {"name":"other"}"#).await;
    let elsewhere = |key: &Http| cluster.admins[1].with_token(&key.token);
    let revoked = elsewhere(&cluster.key("operator", json!({})).await);
    let kept = elsewhere(&cluster.key("consumer", json!({})).await);
    let poll = |key: &Http, line: &'static str| {
        let key = key.clone();
        // Like a consumer, it polls until it gets a message or an error.
        tokio::spawn(async move {
            loop {
                let (status, body) = key.send(line).await;
                if status >= 400
                    || body["messages"][0].is_object()
                    || body["entries"][0]["records"][0].is_object()
                {
                    return (status, body);
                }
            }
        })
    };
    let polls = [
        r#"POST /v1/queues/name:q/receive {"waitTime":50}"#,
        "GET /api/v1/pop/queue/lanes?wait=true&timeout=50000",
        "GET /api/v1/pop/queue/lanes?wait=true&timeout=50000&autoAck=true",
        r#"POST /api/v1/fetch {"entries":[{"queue":"lanes","offset":0}],"maxWaitMs":30000}"#,
    ]
    .map(|line| poll(&revoked, line));
    let survivor = poll(&kept, r#"POST /v1/queues/name:other/receive {"waitTime":50}"#);
    // A waiting fetch is not counted here.
    elsewhere(admin)
        .until(200, r#""parked_pops":4"#, "GET /admin/v1/status")
        .await;

    admin
        .expect(204, &format!("DELETE /v1/keys/{}", key_id(&revoked)))
        .await;
    for line in [PUSH, SEND, &SEND.replace("name:q", "name:other")] {
        admin.expect(201, line).await;
    }
    for poll in polls {
        let (status, body) = poll.await.unwrap();
        assert_eq!(status, 401, "{body}");
    }
    assert_eq!(survivor.await.unwrap().1["messages"][0]["body"], "a");
    // A message that an ended poll had leased may not be released yet.
    let received = kept
        .until(200, "receipt", "POST /v1/queues/name:q/receive {}")
        .await;
    assert_eq!(received["messages"][0]["receiveCount"], 1);
    let popped = kept.until(200, "", "GET /api/v1/pop/queue/lanes").await;
    assert_eq!(popped["messages"][0]["deliveryAttempt"], 1, "{popped}");
}

#[tokio::test]
async fn body_that_arrives_after_the_revocation_is_rejected() {
    let cluster = Cluster::start(1).await;
    let admin = &cluster.admin;
    admin.expect(201, r#"POST /v1/queues {"name":"q"}"#).await;
    admin.expect(201, SEND).await;
    let key = cluster.key("consumer", json!({})).await;
    let mut stream = TcpStream::connect(admin.url.trim_start_matches("http://")).unwrap();
    let mut lines = BufReader::new(stream.try_clone().unwrap())
        .lines()
        .map(Result::unwrap);
    write!(
        stream,
        "POST /v1/queues/name:q/receive HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\
         expect: 100-continue\r\ncontent-length: 2\r\n\r\n",
        key.token
    )
    .unwrap();
    assert_eq!(lines.next().unwrap(), "HTTP/1.1 100 Continue");
    admin
        .expect(204, &format!("DELETE /v1/keys/{}", key_id(&key)))
        .await;
    stream.write_all(b"{}").unwrap();
    assert_eq!(lines.nth(1).unwrap(), "HTTP/1.1 401 Unauthorized");
}
