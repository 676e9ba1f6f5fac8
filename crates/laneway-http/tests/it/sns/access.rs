//! Signatures, roles, projects, queue patterns, the audit trail, and the confirmation that needs no
//! signature.

use laneway_node::Node;
use laneway_node::access::{AuditFilter, Principal};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::client::{Sns, decode};
use crate::broker::Broker;
use crate::sqs::access::key;

const TOPIC: &str = "arn:aws:sns:us-east-1:000000000000:t";

async fn signed<'a>(
    broker: &'a Broker,
    node: &Node,
    project: &str,
    role: &str,
    pattern: Option<&str>,
) -> Sns<'a> {
    let key = Some(key(node, project, role, pattern).await);
    Sns { broker, key }
}

#[tokio::test(start_paused = true)]
async fn keys_are_verified_confined_and_audited() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let owner = signed(broker, node, "a", "operator", None).await;
    owner.run("CreateTopic (t|other) {}").await;
    let unsigned = Sns { broker, key: None };
    for action in ["Publish", "ConfirmSubscription"] {
        let response = unsigned.send("sns", action, &json!({"TopicArn": TOPIC})).await;
        assert_eq!(response.status, 403, "{response:?}");
    }
    assert_eq!(
        owner.call("sqs", "ListTopics", &json!({})).await,
        "SignatureDoesNotMatch 403"
    );

    let consumer = signed(broker, node, "a", "consumer", None).await;
    let id = &consumer.key.as_ref().unwrap().id;
    let table = format!(
        "GetCallerIdentity - {{}} => {{\"UserId\":\"{id}\"}}\nPublish t {{}} => AuthorizationError 403"
    );
    consumer.run(&table).await;
    let producer = r#"
(Publish|GetTopicAttributes) t {"Message":"a"}
(CreateTopic|DeleteTopic|ListTopics|SetTopicAttributes|TagResource|Subscribe|ListSubscriptions) t {} => AuthorizationError 403"#;
    signed(broker, node, "a", "producer", None)
        .await
        .run(producer)
        .await;
    let stranger = "Publish t {} => NotFound 404\nDeleteTopic t {}\nListTopics - {} => {\"Topics\":[]}";
    signed(broker, node, "b", "operator", None)
        .await
        .run(stranger)
        .await;

    let subscribe = json!({"TopicArn": TOPIC.replace(":t", ":other"), "Protocol": "sqs", "Endpoint": "arn:aws:sqs:r:1:t"});
    let foreign = owner.call("sns", "Subscribe", &subscribe).await["SubscriptionArn"].take();
    let foreign = foreign.as_str().unwrap();
    let confined = r#"
DeleteTopic t {} => AuthorizationError 403
(CreateTopic|Publish|GetTopicAttributes|ListTagsForResource|ListSubscriptionsByTopic) other {} => AuthorizationError 403
Subscribe t {"Protocol":"sqs","Endpoint":"arn:aws:sqs:r:1:other"} => AuthorizationError 403
Subscribe t {"Protocol":"http","Endpoint":"http://127.0.0.1:1/"} => AuthorizationError 403
Subscribe t {"Protocol":"sqs","Endpoint":"arn:aws:sqs:r:1:t"} => {"SubscriptionArn":"$s"}
SetSubscriptionAttributes - {"SubscriptionArn":"$s","AttributeName":"RedrivePolicy",
  "AttributeValue":"{\"deadLetterTargetArn\":\"arn:aws:sqs:r:1:other\"}"} => AuthorizationError 403
ListTopics - {} => {"Topics":[{}]}
ListSubscriptions - {} => {"Subscriptions":[{"SubscriptionArn":"$s"}]}
(Unsubscribe|GetSubscriptionAttributes) - {"SubscriptionArn":"FOREIGN"} => AuthorizationError 403
GetSubscriptionAttributes - {"SubscriptionArn":"RENAMED"} => NotFound 404
Unsubscribe - {"SubscriptionArn":"($s|RENAMED)"}"#
        .replace("FOREIGN", foreign)
        .replace("RENAMED", &foreign.replace(":other:", ":t:"));
    signed(broker, node, "a", "read-write", Some("t*"))
        .await
        .run(&confined)
        .await;
    owner
        .run("ListSubscriptionsByTopic other {} => {\"Subscriptions\":[{}]}\nDeleteTopic other {}")
        .await;

    let anyone = Principal::anonymous();
    let events = node
        .access()
        .audit_events(&anyone, AuditFilter::default(), 100)
        .await
        .unwrap();
    let records = events
        .iter()
        .map(|event| &event.record)
        .filter(|record| record.target == "other");
    assert_eq!(
        Vec::from_iter(records.map(|record| &*record.detail)),
        ["200 SNS DeleteTopic", "200 SNS Subscribe"]
    );
}

#[tokio::test(start_paused = true)]
async fn subscribe_url_confirms_without_a_signature() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let owner = signed(broker, node, "a", "operator", None).await;
    let (url, mut posts) = endpoint().await;
    let table = r#"
CreateTopic t {}
Subscribe t {"Protocol":"http","Endpoint":"URL"} => {"SubscriptionArn":"pending confirmation"}
Subscribe t {"Protocol":"http","Endpoint":"URL","ReturnSubscriptionArn":"true"} => {"SubscriptionArn":"$s"}
GetSubscriptionAttributes - {"SubscriptionArn":"$s"} => {"Attributes":{"PendingConfirmation":"true","Protocol":"http","Endpoint":"URL"}}
ListSubscriptions - {} => {"Subscriptions":[{"SubscriptionArn":"PendingConfirmation"}]}"#;
    owner.run(&table.replace("URL", &url)).await;
    let reader = signed(broker, node, "a", "read-only", None).await;
    let listed = reader
        .call("sns", "ListSubscriptions", &json!({}))
        .await
        .to_string();
    assert!(
        listed.contains("127.0.0.1") && !listed.contains("secret"),
        "{listed}"
    );

    let request = posts.recv().await.unwrap();
    let target = request["SubscribeURL"]
        .as_str()
        .unwrap()
        .strip_prefix("http://test")
        .unwrap();
    let confirm = async |target: &str| decode("ConfirmSubscription", &broker.get(target).await);
    assert_eq!(confirm(&target[..target.len() - 1]).await, "InvalidParameter");
    // A second action does not ride on the token.
    broker
        .get(&format!("{target}&Action=DeleteTopic"))
        .await
        .expect(403);
    owner
        .run(r#"GetTopicAttributes t {} => {"Attributes":{"SubscriptionsPending":"1"}}"#)
        .await;
    let arn = confirm(target).await["SubscriptionArn"].take();
    assert_eq!(confirm(target).await["SubscriptionArn"], arn);
    owner
        .run(&format!(
            r#"ListSubscriptions - {{}} => {{"Subscriptions":[{{"SubscriptionArn":{arn}}}]}}"#
        ))
        .await;
    let unsubscribe = format!("/?Action=Unsubscribe&SubscriptionArn={}", arn.as_str().unwrap());
    broker.get(&unsubscribe).await.expect(403);
}

/// The URL of a server that accepts every POST, and the bodies that it gets.
async fn endpoint() -> (String, mpsc::UnboundedReceiver<Value>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/secret", listener.local_addr().unwrap());
    let (sender, posts) = mpsc::unbounded_channel();
    let accept = async move |body: String| drop(sender.send(serde_json::from_str(&body).unwrap()));
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(accept)).into_future());
    (url, posts)
}
