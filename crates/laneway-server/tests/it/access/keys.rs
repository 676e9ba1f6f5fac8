//! Managing keys, over HTTP and with `laneway ctl`.

use serde_json::json;

use super::{Cluster, column, key_id};
use crate::broker::{Broker, occurrences, output, temp_dir};
use crate::http::Http;

const LIST: &str = "GET /api/v1/resources/queues";

#[tokio::test]
async fn keys_revocations_and_the_trail_hold_on_every_node_and_after_a_crash() {
    let mut cluster = Cluster::spawn(3).await;
    let (kept, revoked) = (
        cluster.key("admin", json!({})).await,
        cluster.key("operator", json!({})).await,
    );
    for broker in &cluster.brokers {
        Http::new(&broker.url, &revoked.token).expect(200, LIST).await;
    }
    kept.expect(204, &format!("DELETE /v1/keys/{}", key_id(&revoked)))
        .await;
    for broker in &cluster.brokers {
        Http::new(&broker.url, &revoked.token).expect(401, LIST).await;
    }
    cluster.brokers.drain(..).for_each(Broker::kill);
    let data = cluster.dir().join("1");
    assert!(occurrences(&data, "operator") > 0);
    for secret in [
        kept.token.rsplit('_').next().unwrap(),
        &"07".repeat(32),
        &"\x07".repeat(32),
    ] {
        assert_eq!(occurrences(&data, secret), 0);
    }
    for broker in &[2, 3].map(|node| Broker::node(cluster.dir(), node)) {
        let trail = Http::new(&broker.url, &kept.token)
            .until(200, "", "GET /v1/audit?limit=2")
            .await;
        assert_eq!(column(&trail["events"], "action"), ["key.revoke", "key.create"]);
        assert_eq!(
            column(&trail["events"], "actor"),
            [&format!("key:{} (admin)", key_id(&kept)), "master-key"]
        );
        Http::new(&broker.url, &revoked.token).expect(401, LIST).await;
    }
}

#[tokio::test(start_paused = true)]
async fn project_admin_manages_only_its_project() {
    let cluster = Cluster::simulate(1).await;
    let reader = cluster.key("read-only", json!({})).await;
    let shop = cluster.key("admin", json!({"project": "shop"})).await;
    shop.expect(201, r#"POST /v1/keys {"name":"a","roles":["Producer"]}"#)
        .await;
    shop.expect(
        403,
        r#"POST /v1/keys {"name":"a","roles":["admin"],"project":"default"}"#,
    )
    .await;
    let missing = shop
        .expect(404, &format!("DELETE /v1/keys/{}", key_id(&reader)))
        .await;
    assert_eq!(missing["error"]["code"], "key_not_found");
    assert_eq!(
        column(&reader.expect(200, "GET /v1/audit").await["events"], "project"),
        ["default"]
    );
    for (line, rows) in [("GET /v1/keys", "keys"), ("GET /v1/audit", "events")] {
        assert_eq!(
            column(&shop.expect(200, line).await[rows], "project"),
            ["shop"; 2]
        );
        let all = cluster.admin.expect(200, line).await;
        let first = cluster.admin.expect(200, &format!("{line}?limit=2")).await;
        let cursor = first["nextCursor"].as_str().unwrap();
        let last = cluster
            .admin
            .expect(200, &format!("{line}?limit=1&cursor={cursor}"))
            .await;
        assert_eq!(last, json!({rows: [all[rows][2]], "nextCursor": null}));
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_and_retried_requests_create_no_extra_key() {
    let mut cluster = Cluster::simulate(1).await;
    let admin = &mut cluster.admin;
    for (field, value) in [
        ("name", json!("")),
        ("name", json!("a\u{1b}")),
        ("name", json!("x".repeat(81))),
        ("roles", json!([])),
        ("roles", json!(["root"])),
        ("project", json!("a/b")),
        ("queues", json!([])),
        ("queues", json!(vec!["q"; 33])),
        ("queue", json!(["q"])),
    ] {
        let mut body = json!({"name": "a", "roles": ["admin"]});
        body[field] = value;
        let error = admin.expect(400, &format!("POST /v1/keys {body}")).await;
        assert!(
            error["error"]["message"].as_str().unwrap().contains(field),
            "{error}"
        );
    }
    for query in ["limit=0", "cursor=x", "action=x", "since=01/02/2026", "queue=q"] {
        admin.expect(400, &format!("GET /v1/audit?{query}")).await;
    }
    admin.idempotency_key = Some("once");
    let create = r#"POST /v1/keys {"name":"a","roles":["admin"]}"#;
    assert_eq!(admin.expect(201, create).await, admin.expect(201, create).await);
    assert_eq!(
        admin.expect(409, &create.replace("admin", "producer")).await["error"]["code"],
        "idempotency_mismatch"
    );
    assert_eq!(
        column(&admin.expect(200, "GET /v1/keys").await["keys"], "name"),
        ["a"]
    );
}

#[tokio::test]
async fn without_authentication_no_key_is_issued_but_deletions_are_audited() {
    let dir = temp_dir();
    let broker = Broker::in_process(&dir.path().join("data"));
    let node = Http::new(&broker.url, "");
    node.until(
        409,
        "api_keys_disabled",
        r#"POST /v1/keys {"name":"a","roles":["admin"]}"#,
    )
    .await;
    node.until(200, "", "DELETE /api/v1/resources/queues/q").await;
    assert_eq!(
        column(
            &node.expect(200, "GET /v1/audit?target=q").await["events"],
            "actor"
        ),
        ["anonymous"]
    );
}

#[tokio::test]
async fn ctl_bootstraps_lists_and_revokes_keys() {
    let cluster = Cluster::start(1).await;
    let ctl = |credentials: [&str; 2], command: &str| {
        let mut args = vec!["ctl", "--url", &cluster.admin.url];
        args.extend(credentials.into_iter().chain(command.split(' ')));
        let output = output(&args);
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() {
            Ok(text(output.stdout))
        } else {
            Err(text(output.stderr))
        }
    };
    let master = cluster.dir().join("master.key");
    let token = ctl(
        ["--master-key-file", master.to_str().unwrap()],
        "keys create ops --role admin",
    )
    .unwrap();
    let ctl = |command| ctl(["--token", &token], command);
    for _ in 0..2 {
        ctl("keys create worker --role producer,consumer --project shop --queue a.* --queue b").unwrap();
    }
    let list = ctl("keys list").unwrap();
    assert!(
        list.contains("worker  shop     consumer,producer") && list.contains("a.*,b\n"),
        "{list}"
    );
    assert!(
        ctl("keys revoke worker")
            .unwrap_err()
            .contains("2 keys are named")
    );
    assert_eq!(
        ctl("audit --since 2020-01-01")
            .unwrap()
            .matches("key.create")
            .count(),
        3
    );
    assert_eq!(
        ctl("audit --since 2999-01-01T00:00:00+0200")
            .unwrap()
            .lines()
            .count(),
        1
    );
    assert!(ctl("audit --limit 1").unwrap().ends_with("--cursor 3\n"));
    ctl("keys revoke ops").unwrap();
    assert!(
        ctl("keys list")
            .unwrap_err()
            .contains("invalid or revoked (401 unauthorized)")
    );
}
