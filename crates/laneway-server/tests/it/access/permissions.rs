//! Single permissions and the other names of roles.

use serde_json::{Value, json};

use super::{Cluster, allowed};
use crate::broker::laneway;
use crate::deployed::{assert_fails, run};
use crate::http::Http;

/// A request for each permission that it alone allows.
const REQUESTS: [(&str, &str); 18] = [
    ("queues.create", "POST /v1/queues"),
    ("queues.update", "PATCH /v1/queues/x"),
    ("queues.delete", "DELETE /v1/queues/x"),
    ("queues.list", "GET /v1/queues"),
    ("queues.messages.send", "POST /v1/queues/x/messages"),
    ("queues.messages.receive", "POST /v1/queues/x/receive"),
    ("queues.messages.settle", "POST /v1/queues/x/ack"),
    ("queues.messages.peek", "GET /v1/queues/x/messages"),
    ("queues.messages.purge", "DELETE /api/v1/messages/x/x"),
    ("queues.redrives.start", "POST /v1/queues/x/redrives"),
    ("queues.redrives.list", "GET /v1/queues/x/redrives"),
    ("queues.redrives.cancel", "POST /v1/queues/x/redrives/x/cancel"),
    ("queues.subscriptions.list", "GET /v1/queues/x/subscriptions"),
    (
        "queues.subscriptions.manage",
        "DELETE /v1/queues/x/subscriptions/x",
    ),
    ("cluster.monitor", "GET /v1/overview/nodes"),
    ("audit.read", "GET /v1/audit"),
    ("quotas.read", "GET /v1/quotas"),
    ("keys.manage", "GET /v1/keys"),
];

async fn create(cluster: &Cluster, mut spec: Value) -> (Http, Value) {
    spec["name"] = json!("k");
    let created = cluster.admin.expect(201, &format!("POST /v1/keys {spec}")).await;
    (
        cluster.admin.with_token(created["token"].as_str().unwrap()),
        created,
    )
}

#[tokio::test(start_paused = true)]
async fn single_permission_allows_only_its_routes_and_a_403_names_the_missing_one() {
    let cluster = Cluster::simulate(1).await;
    let guest = cluster.jwt("guest");
    for (permission, line) in REQUESTS {
        let denied = guest.expect(403, line).await.to_string();
        assert!(
            denied.contains(&format!("the permission {permission},")),
            "{denied}"
        );
    }
    for (permission, _) in &REQUESTS[..17] {
        let (key, _) = create(&cluster, json!({"permissions": [permission]})).await;
        for caller in [key, cluster.jwt(permission)] {
            assert_eq!(allowed(&caller, &REQUESTS).await, *permission);
        }
    }
    let spec = json!({"roles": ["producer"], "permissions": [" Queues.Subscriptions.*"]});
    let (key, created) = create(&cluster, spec).await;
    assert_eq!(created["roles"], json!(["producer"]));
    assert_eq!(created["permissions"], json!(["queues.subscriptions.*"]));
    assert_eq!(
        allowed(&key, &REQUESTS).await,
        "queues.messages.send queues.subscriptions.list queues.subscriptions.manage"
    );
    for bad in [
        "keys.manage",
        "cluster.manage",
        "cluster.*",
        "*",
        "queues.mess*",
        "queues.x",
    ] {
        let line = format!("POST /v1/keys {}", json!({"name": "k", "permissions": [bad]}));
        let error = cluster.admin.expect(400, &line).await.to_string();
        assert!(error.contains("permissions must be among"), "{error}");
        assert_eq!(allowed(&cluster.jwt(bad), &REQUESTS).await, "");
    }
}

#[tokio::test(start_paused = true)]
async fn hosted_role_names_mean_the_read_only_roles() {
    let cluster = Cluster::simulate(1).await;
    for (name, role) in [
        ("QueuesReadOnlyAccess", "queues-read-only"),
        ("ReadOnlyAccess", "read-only"),
    ] {
        let (key, created) = create(&cluster, json!({"roles": [name]})).await;
        assert_eq!(created["roles"], json!([role]));
        let expected = allowed(&cluster.jwt(role), &REQUESTS).await;
        for caller in [key, cluster.jwt(name)] {
            assert_eq!(allowed(&caller, &REQUESTS).await, expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn read_write_deletes_no_dead_letters() {
    let cluster = Cluster::simulate(1).await;
    let requests = [
        ("one", "DELETE /api/v1/messages/x/x"),
        ("all", "DELETE /api/v1/dlq"),
        ("bulk", "POST /api/v1/resources/queues/x/dlq/discard"),
        ("chosen", "POST /v1/dead-letters/discard"),
    ];
    assert_eq!(allowed(&cluster.jwt("read-write"), &requests).await, "");
    assert_eq!(
        allowed(&cluster.jwt("operator"), &requests).await,
        "one all bulk chosen"
    );
}

#[tokio::test(start_paused = true)]
async fn role_is_no_permission() {
    let cluster = Cluster::simulate(1).await;
    cluster
        .admin
        .expect(400, r#"POST /v1/keys {"name":"k","permissions":["admin"]}"#)
        .await;
}

#[tokio::test]
async fn ctl_does_not_guess_the_kind_of_a_queue_that_it_cannot_see() {
    let cluster = Cluster::start(1).await;
    cluster
        .admin
        .expect(201, r#"POST /v1/queues {"name":"same"}"#)
        .await;
    cluster
        .admin
        .expect(
            201,
            r#"POST /api/v1/push {"items":[{"queue":"same","payload":1}]}"#,
        )
        .await;
    let (key, _) = create(&cluster, json!({"permissions": ["queues.delete"]})).await;
    let ctl = [
        "ctl", "--url", &key.url, "--token", &key.token, "queues", "delete", "same", "--yes",
    ];
    assert_fails(run(laneway().args(ctl)), "add --kind lane");
    cluster.admin.expect(200, "GET /api/v1/pop/queue/same").await;
}

#[tokio::test(start_paused = true)]
async fn carried_acks_need_both_permissions_and_routing_needs_send_or_receive() {
    let cluster = Cluster::simulate(1).await;
    let requests = [
        ("receive", r#"POST /v1/queues/x/receive {"ack":["r"]}"#),
        ("pop", r#"POST /api/v1/pop/queue/x {"acknowledgments":[]}"#),
        ("dead-letter", "POST /v1/queues/x/dead-letter"),
        ("routing", "GET /v1/routing?queue=x"),
    ];
    cluster.admin.expect(201, r#"POST /v1/queues {"name":"x"}"#).await;
    for (grant, expected) in [
        ("consumer", "receive pop dead-letter routing"),
        ("queues.messages.receive", "routing"),
        ("queues.messages.settle", "dead-letter"),
        ("producer", "routing"),
        ("read-only", ""),
    ] {
        assert_eq!(allowed(&cluster.jwt(grant), &requests).await, expected, "{grant}");
    }
}
