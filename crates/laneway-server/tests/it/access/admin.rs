//! Admins at a distance: the `/admin` routes, other projects, and restoring a cluster that had
//! authentication.

use std::path::Path;

use serde_json::{Value, json};

use super::{Cluster, column};
use crate::broker::{Broker, laneway, retry_write, temp_dir};
use crate::deployed::{assert_fails, run};
use crate::http::Http;

fn ctl(caller: &Http, line: &str) -> Result<String, String> {
    run(&mut caller.ctl(line))
}

/// The status of a request that a proxy has forwarded from another machine.
async fn forwarded(caller: &Http, path: &str) -> u16 {
    let request = crate::http::client().get(format!("{}{path}", caller.url));
    let request = request
        .bearer_auth(&caller.token)
        .header("x-forwarded-for", "192.0.2.1");
    request.send().await.unwrap().status().as_u16()
}

#[tokio::test]
async fn only_an_unlimited_admin_reaches_admin_routes_from_elsewhere() {
    let cluster = Cluster::start(1).await;
    let dir = temp_dir();
    let open = Broker::in_process(&dir.path().join("data"));
    for (caller, status) in [
        (cluster.key("admin", json!({})).await, 200),
        (cluster.jwt("admin"), 200),
        (cluster.key("admin", json!({"project": "shop"})).await, 403),
        (cluster.key("admin", json!({"queues": ["*"]})).await, 403),
        (cluster.key("operator", json!({})).await, 403),
        (cluster.admin.with_token(""), 401),
        (Http::new(&open.url, ""), 403),
    ] {
        for path in ["/admin/v1/status", "/admin/v1/cluster", "/admin/v1/backup"] {
            assert_eq!(forwarded(&caller, path).await, status, "{path} {}", caller.token);
        }
    }
}

#[tokio::test]
async fn cluster_changes_are_audited_and_their_dry_runs_are_not() {
    let cluster = Cluster::start(1).await;
    ctl(&cluster.admin, "cluster grow --partitions 4 --dry-run").unwrap();
    ctl(&cluster.jwt("admin"), "cluster grow --partitions 3").unwrap();
    let events = &cluster
        .admin
        .expect(200, "GET /v1/audit?action=cluster.change")
        .await["events"];
    assert_eq!(column(events, "actor"), ["jwt:ops"]);
    assert_eq!(
        column(events, "detail"),
        [r#"200 POST /admin/v1/cluster/growth {"partitions":3}"#]
    );
}

#[tokio::test]
async fn without_a_quorum_a_key_reads_the_status_and_nothing_else() {
    // A request without a quorum fails only after this wait.
    let start = |dir: &Path, node: u16| {
        let (data, wait) = (
            dir.join(node.to_string()),
            ("LANEWAY_LIMITS_LEADER_WAIT_MS", "8s"),
        );
        Broker::serve(&data.with_extension("toml"), &data, &[wait])
    };
    let mut cluster = Cluster::start_as(start, 2, "", "").await;
    let (admin, revoked) = (
        cluster.key("admin", json!({})).await,
        cluster.key("read-only", json!({})).await,
    );
    ctl(&admin, "keys revoke read-only").unwrap();
    // The node's own replica must have the revocation.
    admin.until(201, "", r#"POST /v1/queues {"name":"q"}"#).await;
    cluster.brokers.pop().unwrap().kill();
    admin.with_token("").until(503, "catalog", "GET /readyz").await;
    let (backup, stranger) = tokio::join!(
        admin.until(503, "--master-key-file", "GET /admin/v1/backup"),
        revoked.send("GET /api/v1/cluster/placement"),
    );
    assert_eq!((&backup["code"], stranger.0), (&json!("no_leader"), 503));
    assert_eq!(admin.expect(200, "GET /admin/v1/status").await["ready"], false);
    assert_fails(ctl(&admin, "cluster status"), "is unavailable");
    assert_eq!(
        ctl(&admin, "cluster operations").unwrap(),
        "no operation is running\n"
    );
}

#[tokio::test]
async fn admin_of_the_default_project_works_in_every_project() {
    let cluster = Cluster::start(1).await;
    let admin = &cluster.admin;
    let token = ctl(admin, "keys create shop --role admin --project shop").unwrap();
    let tenant = admin.with_token(token.trim());
    ctl(&tenant, "queue create jobs").unwrap();
    ctl(&tenant, "queue send jobs theirs").unwrap();
    ctl(admin, "queue create jobs").unwrap();
    ctl(admin, "push orders 1").unwrap();

    let all = |caller| {
        serde_json::from_str::<Value>(&ctl(caller, "queue list --all-projects --json").unwrap()).unwrap()
    };
    let visible = |project: &str| all(admin)[project]["messageQueues"][0]["approximate"]["visible"].clone();
    assert_eq!((visible("default"), visible("shop")), (json!(0), json!(1)));
    assert_eq!(column(&all(admin)["default"]["queues"], "name"), ["orders"]);
    assert_eq!(
        Vec::from_iter(all(&tenant).as_object().unwrap().keys().cloned()),
        ["shop"]
    );
    assert!(
        ctl(admin, "--project shop queue peek jobs")
            .unwrap()
            .contains("theirs")
    );
    let trail = tenant.expect(200, "GET /v1/audit?action=peek").await;
    assert_eq!(column(&trail["events"], "actor"), ["master-key"]);

    assert_fails(ctl(admin, "--project shop pop orders"), "403");
    assert_fails(ctl(admin, "--project a/b queue list"), "project must be");
    assert_fails(ctl(&tenant, "push jobs 1"), "queue send");
    assert_fails(ctl(&tenant, "--project default queue list"), "403");
    for limited in [
        cluster.key("operator", json!({})).await,
        cluster.key("admin", json!({"queues": ["*"]})).await,
    ] {
        assert_fails(ctl(&limited, "--project shop queue peek jobs"), "403");
    }
}

#[tokio::test]
async fn restore_drops_authentication_only_when_told_to() {
    let cluster = Cluster::start_with(1, "", "").await;
    let file = cluster.dir().join("backup");
    retry_write(&[], || {
        ctl(&cluster.admin, &format!("backup create {}", file.display()))
    });
    let restore = |flags: &str| {
        let line = format!("restore backup --partitions 2 --data-dir {flags}");
        run(laneway().current_dir(cluster.dir()).args(line.split(' ')))
    };
    assert_fails(restore("open"), "--without-authentication");
    restore("open --without-authentication").unwrap();
    restore("keys --http-api-keys --master-key-file master.key").unwrap();
}
