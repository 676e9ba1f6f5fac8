//! Numeric attributes of a `/v1` publish.

use laneway_client::Client;
use laneway_client::wire::topics::{AttributeNumber, PublishMessage};
use serde_json::{Value, json};

use super::{Cluster, column};

#[tokio::test]
async fn numbers_match_a_numeric_filter_and_keep_every_digit() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic("t", &["all", "dear"]).await;
    cluster.subscribe("t", json!({"queue": "all"})).await;
    let filter = json!({"price": [{"numeric": [">", 100]}]});
    cluster
        .subscribe("t", json!({"queue": "dear", "raw": true, "filter": filter}))
        .await;

    let long = "1234567890123456789012345678.9012345678";
    let priced =
        |body: &str, price: AttributeNumber| PublishMessage::new(body).number_attribute("price", price);
    let mut text = PublishMessage::new("text");
    text.attributes.insert("price".to_owned(), "200".to_owned());
    let messages = vec![
        text,
        priced("cheap", 100.into()),
        priced("100.5", 100.5.try_into().unwrap()),
        priced("18446744073709551615", u64::MAX.into()),
        priced(long, long.parse().unwrap()),
    ];
    let admin = &cluster.admin;
    let client = Client::new(&admin.url).unwrap().with_token(&admin.token);
    client.topic("t").publish(messages).await.unwrap();

    let envelopes = cluster.receive("all", 5).await;
    let expected = json!({"price": {"Type": "Number", "Value": long}});
    let attributes = |body: &str| serde_json::from_str::<Value>(body).unwrap()["MessageAttributes"].take();
    assert!(
        column(&envelopes, "body")
            .iter()
            .any(|body| attributes(body) == expected)
    );
    for copy in cluster.receive("dear", 3).await {
        assert_eq!(copy["attributes"]["price"], copy["body"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bad_number_attribute_fails_only_its_message() {
    let cluster = Cluster::simulate(1).await;
    cluster.create_topic("t", &[]).await;
    let admin = &cluster.admin;
    let publish = |messages: &str| format!(r#"POST /v1/topics/t/messages {{"messages":[{messages}]}}"#);
    let good = r#"{"body":"b","numberAttributes":{"n":-1e-128}}"#;
    for (fields, problem) in [
        (r#"{"n":1},"attributes":{"n":"1"}"#, "in both"),
        (r#"{"n":1e400}"#, "1e126"),
        (
            r#"{"n":1.00000000000000000000000000000000000001}"#,
            "38 significant",
        ),
        (r#"{"a b":1}"#, "needs a name"),
        (r#"{"laneway.n":1}"#, "reserved"),
    ] {
        let bad = format!(r#"{{"body":"b","numberAttributes":{fields}}}"#);
        let alone = admin.expect(201, &publish(&bad)).await["messages"].take();
        let mixed = admin.expect(201, &publish(&format!("{good},{bad},{good}"))).await["messages"].take();
        assert!(
            alone[0]["error"]["message"].as_str().unwrap().contains(problem),
            "{alone}"
        );
        assert_eq!(mixed[1], alone[0]);
        assert!(
            mixed[0]["messageId"].is_string() && mixed[2]["messageId"].is_string(),
            "{mixed}"
        );
    }
    let text = admin
        .expect(400, &publish(r#"{"body":"b","numberAttributes":{"n":"1"}}"#))
        .await;
    assert!(
        text.to_string()
            .contains("numberAttributes.n: expected a finite number"),
        "{text}"
    );
    admin.expect(400, &publish("")).await;
}
