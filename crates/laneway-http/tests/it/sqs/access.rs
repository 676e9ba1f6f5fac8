//! Signatures, roles, projects, queue patterns and the audit trail.

use std::time::{Duration, SystemTime};

use aws_sigv4::http_request::{SignatureLocation, SigningSettings};
use laneway_node::access::{ApiKeyId, AuditFilter, KeySpec, MasterKey, Principal};

use super::client::Key;
use super::*;

const READS: &str = "GetQueueAttributes|ListQueueTags|ListDeadLetterSourceQueues";
const SENDS: &str = "SendMessage|SendMessageBatch";
const CONSUMES: &str =
    "ReceiveMessage|DeleteMessage|DeleteMessageBatch|ChangeMessageVisibility|ChangeMessageVisibilityBatch";
const CHANGES: &str =
    "DeleteQueue|PurgeQueue|SetQueueAttributes|TagQueue|UntagQueue|AddPermission|RemovePermission";
const TASKS: &str = "StartMessageMoveTask|ListMessageMoveTasks|CancelMessageMoveTask";
const ON_QUEUE: &str =
    r#"q {"SourceArn":"arn:aws:sqs:r:1:q","TaskHandle":"q:019fb305-4c95-7000-8400-000000000007"}"#;

async fn key(node: &Node, project: &str, role: &str, pattern: Option<&str>) -> Key {
    let spec = KeySpec {
        name: role.into(),
        project: project.into(),
        roles: vec![role.into()],
        queues: pattern.map(|pattern| vec![pattern.into()]),
    };
    let (key, secret) = node
        .access()
        .create_key(&Principal::anonymous(), spec, None)
        .await
        .unwrap();
    Key {
        id: key.id.to_string(),
        secret,
        time: SystemTime::now(),
    }
}

async fn run_as(broker: &Broker, key: &Key, table: &str) {
    for mut sqs in Sqs::both(broker) {
        sqs.key = Some(key.clone());
        sqs.run(table).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_verified_confined_and_audited() {
    let (mut secrets, mut settings) = (NodeSettings::default(), HttpSettings::default());
    secrets.master_key = Some(MasterKey::new([7; 32]));
    settings.api_keys = true;
    let (broker, node) = &start(secrets, HttpOptions::default(), settings).await;
    let owner = &key(node, "a", "operator", None).await;
    run_as(broker, owner, "CreateQueue q {}").await;
    bad_signatures(broker, owner).await;
    presigned_urls(broker, owner).await;
    roles(broker, node).await;
    projects_and_patterns(broker, node).await;
    audit_trail(broker, node, owner).await;
    node.access()
        .revoke_key(&Principal::anonymous(), ApiKeyId::parse(&owner.id).unwrap())
        .await
        .unwrap();
    run_as(broker, owner, "ListQueues - {} => InvalidClientTokenId 403").await;
}

async fn bad_signatures(broker: &Broker, owner: &Key) {
    for unsigned in Sqs::both(broker) {
        unsigned.run("DeleteQueue q {} => InvalidClientTokenId 403").await;
    }
    let hour = Duration::from_secs(3600);
    for (id, secret, time, code) in [
        ("test", &*owner.secret, owner.time, "InvalidClientTokenId"),
        (
            "0000000000000001",
            &owner.secret,
            owner.time,
            "InvalidClientTokenId",
        ),
        (&owner.id, "wrong", owner.time, "SignatureDoesNotMatch"),
        (
            &owner.id,
            &owner.secret,
            owner.time - hour,
            "SignatureDoesNotMatch",
        ),
        (
            &owner.id,
            &owner.secret,
            owner.time + hour,
            "SignatureDoesNotMatch",
        ),
    ] {
        let key = Key {
            id: id.into(),
            secret: secret.into(),
            time,
        };
        run_as(broker, &key, &format!("DeleteQueue q {{}} => {code} 403")).await;
    }
}

async fn presigned_urls(broker: &Broker, owner: &Key) {
    let mut key = owner.clone();
    key.time -= Duration::from_secs(3600);
    for (seconds, appended, headers, status) in [
        (7200, "", "", 200),
        (60, "", "", 403),
        (7200, "&Action=DeleteQueue", "", 403),
        (7200, "", "x-amz-target: AmazonSQS.DeleteQueue\r\n", 403),
    ] {
        let mut settings = SigningSettings::default();
        settings.signature_location = SignatureLocation::QueryParams;
        settings.expires_in = Some(Duration::from_secs(seconds));
        let mut target = "/1/q?Action=ListQueueTags".to_owned();
        let signed = key.sign(&target, "", settings);
        target.extend(
            signed
                .params()
                .iter()
                .map(|(name, value)| format!("&{name}={value}")),
        );
        let mut client = broker.client().await;
        client.send_with("POST", &(target + appended), headers, "").await;
        client.answer("POST").await.expect(status);
    }
}

async fn roles(broker: &Broker, node: &Node) {
    for (role, allowed, denied) in [
        (
            "producer",
            "SendMessage",
            format!("{READS}|ListQueues|{CONSUMES}"),
        ),
        (
            "consumer",
            "ReceiveMessage",
            format!("{READS}|ListQueues|{SENDS}"),
        ),
        ("queues-read-only", READS, format!("{SENDS}|{CONSUMES}")),
    ] {
        let key = &key(node, "a", role, None).await;
        run_as(
            broker,
            key,
            &format!(r#"(GetQueueUrl|{allowed}) q {{"MessageBody":"a"}}"#),
        )
        .await;
        run_as(
            broker,
            key,
            &format!("(CreateQueue|{denied}|{CHANGES}|{TASKS}) {ON_QUEUE} => AccessDenied 403"),
        )
        .await;
    }
}

async fn projects_and_patterns(broker: &Broker, node: &Node) {
    let denied = "AccessDenied 403";
    for (project, pattern, [queue, task, policy]) in [
        ("a", Some("own*"), [denied; 3]),
        (
            "b",
            None,
            [
                "+NonExistentQueue",
                "ResourceNotFoundException 404",
                "InvalidParameterValue",
            ],
        ),
    ] {
        let table = format!(
            r#"
(GetQueueUrl|{READS}|{SENDS}|{CONSUMES}|{CHANGES}) {ON_QUEUE} => {queue}
({TASKS}) {ON_QUEUE} => {task}
CreateQueue own {{}}
(CreateQueue own2|SetQueueAttributes own) {{"Attributes":{{"RedrivePolicy":"{{\"deadLetterTargetArn\":\"arn:aws:sqs:r:1:q\"}}"}}}} => {policy}
ListQueues - {{}} => {{"QueueUrls":["http://test/000000000000/own"]}}"#
        );
        let key = &key(node, project, "operator", pattern).await;
        run_as(broker, key, &table).await;
        if pattern.is_some() {
            let outside = r#"q {"SourceArn":"arn:aws:sqs:r:1:own","DestinationArn":"arn:aws:sqs:r:1:q"}"#;
            run_as(
                broker,
                key,
                &format!("(CreateQueue|StartMessageMoveTask) {outside} => {denied}"),
            )
            .await;
        }
    }
}

async fn audit_trail(broker: &Broker, node: &Node, owner: &Key) {
    let table = r#"
SetQueueAttributes own {"Attributes":{"RedrivePolicy":"{\"deadLetterTargetArn\":\"arn:aws:sqs:r:1:q\"}"}}
StartMessageMoveTask - {"SourceArn":"arn:aws:sqs:r:1:q"} => {"TaskHandle":"$task"}
CancelMessageMoveTask - {"TaskHandle":"$task"}
(PurgeQueue|DeleteQueue|CreateQueue) q {}"#;
    run_as(broker, owner, table).await;
    let events = node
        .access()
        .audit_events(&Principal::anonymous(), AuditFilter::default(), 100)
        .await
        .unwrap();
    let records = events
        .iter()
        .map(|event| &event.record)
        .filter(|record| record.target == "q");
    assert!(records.clone().all(|record| record.actor.contains(&owner.id)));
    let actions: Vec<_> = records.map(|record| format!("{:?}", record.action)).collect();
    assert_eq!(actions, ["Delete", "Purge", "CancelRedrive", "Redrive"].repeat(2));
}
