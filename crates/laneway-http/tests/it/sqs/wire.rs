//! What the tables cannot express: raw requests, settings, other APIs and concurrent calls.

use serde_json::json;

use super::*;
use crate::broker::Setup;

#[tokio::test(start_paused = true)]
async fn raw_requests_long_polls_tenants_and_v1() {
    let broker = &Broker::start().await;
    raw_requests(broker).await;
    for sqs in Sqs::both(broker) {
        sqs.delete_queues().await;
        sqs.run(r#"CreateQueue q {"Attributes":{"VisibilityTimeout":"600"}}"#)
            .await;
        browsers_and_proxies(sqs.clone()).await;
        shares_queues_with_v1(&sqs).await;
        long_poll_wakes(&sqs).await;
        quiet_tenant_overtakes_a_backlog(&sqs).await;
    }
}

async fn raw_requests(broker: &Broker) {
    let [json, query] = &Sqs::both(broker);
    broker.get("/?Action=CreateQueue&QueueName=q").await.expect(200);
    broker
        .get("/000000000000/q?Action=SendMessage&MessageBody=a+b%0D")
        .await
        .expect(200);
    broker
        .request("HEAD", "/1/q?Action=DeleteQueue", "")
        .await
        .expect(404);
    let received = broker.get("/1/q/?Version=2012-11-05&Action=ReceiveMessage").await;
    assert!(received.body.contains("<Body>a b&#xD;</Body>"), "{received:?}");
    assert_eq!(
        json.raw("ListDeadLetterSourceQueues", r#"{"QueueUrl":"q"}"#)
            .await,
        json!({"queueUrls": []})
    );
    for (sqs, body) in [
        (json, r#"{"QueueUrl":"q","MessageBody":"\ud800"}"#),
        (json, r#"{"QueueUrl":"q","MessageBody":"\udc00"}"#),
        (query, "Action=SendMessage&QueueUrl=q&MessageBody=%ED%A0%80"),
    ] {
        assert_eq!(sqs.raw("SendMessage", body).await, "InvalidMessageContents");
    }
    for (sqs, body) in [
        (json, "{"),
        (json, "[]"),
        (json, r#"{"QueueNamePrefix":1}"#),
        (json, &"[".repeat(5_000)),
        (json, &json!({"Unknown": vec![0; 10_001]}).to_string()),
        (query, &"Action=ListQueues&".repeat(10_001)),
        (query, "Action=ListQueues&Tag.1.Key=a&Tag.2.Key=a"),
        (query, &"x".repeat((16 << 20) + 1)),
    ] {
        assert_eq!(sqs.raw("ListQueues", body).await, "InvalidParameterValue");
    }
}

async fn browsers_and_proxies(mut sqs: Sqs<'_>) {
    sqs.headers = "origin: https://other.example\r\n";
    sqs.run("DeleteQueue q {} => AccessDenied 403").await;
    let mut image = sqs.broker.client().await;
    image
        .write(
            b"GET /1/q?Action=DeleteQueue HTTP/1.1\r\nhost: localhost\r\nsec-fetch-site: cross-site\r\n\r\n",
        )
        .await;
    image.answer("GET").await.expect(403);
    sqs.headers = "x-forwarded-proto: https\r\nauthorization: anything\r\n";
    sqs.run(r#"GetQueueUrl q {} => {"QueueUrl":"https://test/000000000000/q"}"#)
        .await;
    sqs.headers = "x-forwarded-host: queues.example:8443, inner\r\nx-forwarded-proto: https, http\r\n";
    sqs.run(r#"GetQueueUrl q {} => {"QueueUrl":"https://queues.example:8443/000000000000/q"}"#)
        .await;
    for unusable in [
        "x-forwarded-host: a/b\r\n",
        "x-forwarded-host: a@b\r\n",
        "x-forwarded-host: \r\n",
    ] {
        sqs.headers = unusable;
        sqs.run(r#"GetQueueUrl q {} => {"QueueUrl":"http://test/000000000000/q"}"#)
            .await;
    }
}

async fn shares_queues_with_v1(sqs: &Sqs<'_>) {
    let sent = sqs
        .call("SendMessage", &json!({"QueueUrl": "q", "MessageBody": "a"}))
        .await;
    let received = sqs.broker.post("/v1/queues/q/receive", &json!({})).await.json();
    assert_eq!(
        received["messages"][0]["messageId"],
        sent["MessageId"].as_str().unwrap()
    );
    let batch = json!({"messages": [{"body": "\0", "attributes": {"k": "v"}}]});
    sqs.broker.post("/v1/queues/q/messages", &batch).await.expect(201);
    sqs.broker
        .request("PATCH", "/v1/queues/q", r#"{"paused":true}"#)
        .await
        .expect(200);
    sqs.run(r#"ReceiveMessage q {} => {"Messages":null}"#).await;
    sqs.broker
        .request("PATCH", "/v1/queues/q", r#"{"paused":false}"#)
        .await
        .expect(200);
    let received = sqs
        .call(
            "ReceiveMessage",
            &json!({"QueueUrl": "q", "MessageAttributeNames": ["All"]}),
        )
        .await;
    let message = &received["Messages"][0];
    assert_eq!(message["Body"], if sqs.is_json { "\0" } else { "\u{fffd}" });
    assert_eq!(
        message["MD5OfMessageAttributes"],
        "0a77b0642718c3d9dd47090567d11e0d"
    );
}

async fn long_poll_wakes(sqs: &Sqs<'_>) {
    tokio::join!(
        sqs.run(r#"until ReceiveMessage q {"WaitTimeSeconds":20} => {"Messages":[{"Body":"late"}]}"#),
        sqs.run(r#"SendMessage q {"MessageBody":"late"}"#),
    );
}

/// Receives start at a random one of three partitions, so a miss has a probability below 1e-9.
async fn quiet_tenant_overtakes_a_backlog(sqs: &Sqs<'_>) {
    for _ in 0..20 {
        sqs.run(r##"SendMessageBatch q {"Entries":[«{"Id":"#","MessageBody":"a","MessageGroupId":"noisy"},*10»]}"##).await;
    }
    sqs.run(r#"SendMessage q {"MessageBody":"quiet","MessageGroupId":"quiet"}"#)
        .await;
    for _ in 0..90 {
        if sqs.call("ReceiveMessage", &json!({"QueueUrl": "q"})).await["Messages"][0]["Body"] == "quiet" {
            return;
        }
    }
    panic!("the quiet tenant waited behind the backlog");
}

#[tokio::test(start_paused = true)]
async fn settings_limits_and_a_stopped_node() {
    let set = |it: &mut Setup| {
        it.settings.messages_in_flight_max = 1;
        it.http.sqs.region = "eu-1".into();
        it.http.sqs.account_id = "42".into();
        it.http.sqs.public_url = Some("https://queues.example/".into());
        it.http.bodies_bytes_max = 8192;
    };
    let (broker, node) = Broker::custom(set).await.with_node();
    for sqs in Sqs::both(&broker) {
        sqs.run(
            r##"
CreateQueue q {} => {"QueueUrl":"https://queues.example/42/q"}
GetQueueAttributes q {"AttributeNames":["QueueArn"]} => {"Attributes":{"QueueArn":"arn:aws:sqs:eu-1:42:q"}}
SendMessage q {"MessageBody":"«x*9000»"} => RequestThrottled 403
SendMessageBatch q {"Entries":[«{"Id":"#","MessageBody":"a"},*2»]}
ReceiveMessage q {"VisibilityTimeout":600} => {"Messages":[{}]}
ReceiveMessage q {} => OverLimit 403
PurgeQueue q {}"##,
        )
        .await;
    }
    node.shutdown().await;
    let [json, query] = Sqs::both(&broker);
    let line = r#"SendMessage q {"MessageBody":"a"} => ServiceUnavailable 503"#;
    tokio::join!(json.run(line), query.run(line));
}

#[tokio::test(start_paused = true)]
async fn trace_id_header_is_the_default_trace_header() {
    let broker = &Broker::start().await;
    let too_long = format!("x-amzn-trace-id: {}\r\n", "x".repeat(1_025));
    for mut sqs in Sqs::both(broker) {
        sqs.headers = "X-Amzn-Trace-Id: Root=1-5759e988-bd862e3fe1be46a994272793;Sampled=1\r\n";
        sqs.run(
            r#"
CreateQueue q {"Attributes":{"VisibilityTimeout":"600"}}
SendMessage q {"MessageBody":"a"} => {"MD5OfMessageSystemAttributes":null}
SendMessageBatch q {"Entries":[{"Id":"1","MessageBody":"a"}]}
ReceiveMessage q {"AttributeNames":["(All|AWSTraceHeader)"]} => {"Messages":[{"Attributes":{"AWSTraceHeader":"Root=1-5759e988-bd862e3fe1be46a994272793;Sampled=1"}}]}
SendMessage q {"MessageBody":"a","MessageSystemAttributes":{"AWSTraceHeader":{"DataType":"String","StringValue":"own"}}}
ReceiveMessage q {"AttributeNames":["All"]} => {"Messages":[{"Attributes":{"AWSTraceHeader":"own"}}]}"#,
        )
        .await;
        for unusable in ["x-amzn-trace-id:\r\n", &too_long] {
            sqs.headers = unusable;
            sqs.run(
                r#"
SendMessage q {"MessageBody":"a"}
ReceiveMessage q {"AttributeNames":["All"]} => {"Messages":[{"Attributes":{"AWSTraceHeader":null}}]}"#,
            )
            .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn content_type_chooses_the_protocol() {
    let broker = &Broker::start().await;
    let [json, mut query] = Sqs::both(broker);
    query.headers = "x-amz-target: AmazonSQS.ListQueues\r\n";
    query
        .run(r#"CreateQueue q {} => {"QueueUrl":"http://test/000000000000/q"}"#)
        .await;
    // curl labels any body as a form unless told otherwise.
    for body in [" {}", ""] {
        let response = query.send("ListQueues", body).await.answer("POST").await;
        assert_eq!(
            json.decode("ListQueues", &response),
            json!({"QueueUrls": ["http://test/000000000000/q"]})
        );
    }
}
