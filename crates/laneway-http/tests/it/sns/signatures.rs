//! Envelopes verify with the certificate that they name.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, DecodingKey, crypto};
use laneway_node::access::MasterKey;
use laneway_node::registry::tables;
use serde_json::{Value, json};

use super::client::Sns;
use super::limits::start;
use super::urls::endpoint;
use crate::broker::Broker;

/// The start of a DER-encoded RSA public key of 2,048 bits, and its length.
const KEY_START: &[u8] = b"\x30\x82\x01\x0a\x02\x82\x01\x01\x00";
const KEY_BYTES: usize = 270;

/// Verifies as Amazon's guide says. Returns the public key.
///
/// The library here has no SHA-1, so version 1 only must not pass for version 2. A unit test of topics
/// verifies it.
async fn verify(broker: &Broker, envelope: &str, version: &str) -> Vec<u8> {
    let envelope: Value = serde_json::from_str(envelope).unwrap();
    let field = |name: &str| envelope[name].as_str().unwrap();
    assert_eq!(field("SignatureVersion"), version);
    let url = url::Url::parse(field("SigningCertURL")).unwrap();
    let pem = broker.get(url.path()).await.expect(200).body;
    assert!(pem.starts_with("-----BEGIN CERTIFICATE-----") && !pem.contains("KEY-----"));
    let der = STANDARD
        .decode(String::from_iter(
            pem.lines().filter(|line| !line.starts_with('-')),
        ))
        .unwrap();
    let key = der
        .windows(KEY_BYTES)
        .find(|bytes| bytes.starts_with(KEY_START))
        .unwrap();

    let names = match field("Type") {
        "Notification" => "Message MessageId Subject Timestamp TopicArn Type",
        _ => "Message MessageId SubscribeURL Timestamp Token TopicArn Type",
    };
    let present = names.split(' ').filter(|name| !envelope[*name].is_null());
    let text = String::from_iter(present.flat_map(|name| [name, "\n", field(name), "\n"]));
    let is_valid = |name: &str, text: &str| {
        let signature = URL_SAFE_NO_PAD.encode(STANDARD.decode(field(name)).unwrap());
        let key = DecodingKey::from_rsa_der(key);
        crypto::verify(&signature, text.as_bytes(), &key, Algorithm::RS256).unwrap()
    };
    assert_eq!(is_valid("Signature", &text), version == "2");
    if let Some(named) = envelope["Project"].as_str() {
        for project in [named, "other"] {
            let text = format!("Project\n{project}\n{text}");
            assert_eq!(is_valid("ProjectSignature", &text), project == named);
        }
    }
    key.to_vec()
}

async fn subscribe_queue(broker: &Broker) {
    broker.post("/v1/topics", &json!({"name": "t"})).await.expect(201);
    broker.post("/v1/queues", &json!({"name": "q"})).await.expect(201);
    broker
        .post("/v1/topics/t/subscriptions", &json!({"queue": "q"}))
        .await
        .expect(201);
}

/// Publishes, and returns the queue's envelope.
async fn publish(broker: &Broker) -> String {
    let sns = Sns { broker, key: None };
    sns.run(r#"Publish t {"Message":"a \"é\"\nb","Subject":"s"}"#)
        .await;
    let received = broker
        .post("/v1/queues/q/receive", &json!({"waitTime": 60}))
        .await
        .json();
    let message = &received["messages"][0];
    broker
        .post("/v1/queues/q/ack", &json!({"receipts": [message["receipt"]]}))
        .await
        .expect(200);
    message["body"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_and_urls_get_signatures_and_the_key_is_stored_encrypted() {
    let (broker, node) = &start(|_, settings| settings.master_key = Some(MasterKey::new([7; 32]))).await;
    subscribe_queue(broker).await;
    let (sns, (url, mut posts)) = (Sns { broker, key: None }, endpoint(None).await);
    sns.run(&format!(
        r#"Subscribe t {{"Protocol":"http","Endpoint":"{url}"}}"#
    ))
    .await;
    let confirmation = posts.recv().await.unwrap().1;
    let key = verify(broker, &confirmation, "1").await;
    let confirmation: Value = serde_json::from_str(&confirmation).unwrap();
    assert_eq!(confirmation["Project"], "default");
    let confirmation = json!({"TopicArn": confirmation["TopicArn"], "Token": confirmation["Token"]});
    sns.send("sns", "ConfirmSubscription", &confirmation)
        .await
        .expect(200);
    for version in ["1", "2"] {
        verify(broker, &publish(broker).await, version).await;
        verify(broker, &posts.recv().await.unwrap().1, version).await;
        sns.run(r#"SetTopicAttributes t {"AttributeName":"SignatureVersion","AttributeValue":"2"}"#)
            .await;
    }
    sns.run(&format!(
        r#"Subscribe t {{"Protocol":"http","Endpoint":"{url}/2"}}"#
    ))
    .await;
    verify(broker, &posts.recv().await.unwrap().1, "2").await;
    // A private key in plain text includes its modulus.
    let (_, stored) = node.registry().entries(tables::TOPIC_SIGNING_KEYS).pop().unwrap();
    assert!(!stored.value.windows(32).any(|bytes| bytes == &key[32..64]));
    broker.get("/v1/signing-certificates/other.pem").await.expect(404);
}

#[tokio::test(start_paused = true)]
async fn every_node_serves_the_same_certificate() {
    let (first, others) = Broker::start_three().await;
    subscribe_queue(&first).await;
    let key = verify(&first, &publish(&first).await, "1").await;
    for other in &others {
        assert_eq!(verify(other, &publish(other).await, "1").await, key);
    }
}

#[tokio::test(start_paused = true)]
async fn key_survives_a_restart() {
    let broker = Broker::start().await;
    subscribe_queue(&broker).await;
    let before = publish(&broker).await;
    let broker = broker.restart().await;
    let after = publish(&broker).await;
    assert_eq!(
        verify(&broker, &before, "1").await,
        verify(&broker, &after, "1").await
    );
}
