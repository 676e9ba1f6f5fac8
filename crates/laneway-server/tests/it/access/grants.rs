//! Grants in a node's file, discovery of the signing keys, and `ctl` with the new kinds of key.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;

use jsonwebtoken::{Algorithm, EncodingKey, Header};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::Cluster;
use crate::broker::{Broker, expect_exit, laneway, temp_dir};
use crate::http::{Http, ctl};

fn fixture(name: &str) -> Vec<u8> {
    fs::read(format!(
        "{}/../laneway-http/tests/keys/{name}",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap()
}

/// Serves a discovery document, and the RSA key under the current `kid`. Returns the issuer.
fn serve_provider(kid: Arc<Mutex<&'static str>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let issuer = format!("http://{}/realm", listener.local_addr().unwrap());
    let document = json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")});
    let mut jwk: Value = serde_json::from_slice(&fixture("rsa.jwk")).unwrap();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().map_while(Result::ok) {
            let lines = BufReader::new(&socket).lines().map_while(Result::ok);
            let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
            jwk["kid"] = json!(*kid.lock());
            let body = if head.starts_with("GET /realm/.well-known/openid-configuration ") {
                document.to_string()
            } else {
                json!({"keys": [jwk]}).to_string()
            };
            let _ = write!(
                socket,
                "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    issuer
}

fn person(broker: &Broker, kid: &str, issuer: &str, audience: &str) -> Http {
    let mut header = Header::new(Algorithm::RS256);
    header.kid = Some(kid.to_owned());
    // The role is meant for another application, and must give no rights.
    let claims = json!({
        "exp": 32_503_680_000_u64, "iss": issuer, "aud": audience, "realm_access": {"roles": ["billing"]},
        "role": "admin",
    });
    let key = EncodingKey::from_rsa_pem(&fixture("rsa.key")).unwrap();
    Http::new(
        &broker.url,
        &jsonwebtoken::encode(&header, &claims, &key).unwrap(),
    )
}

fn settings(issuer: &str) -> String {
    format!(
        "[http]\njwt_issuer = '{issuer}'\njwt_client_id = 'console'\njwt_audience = 'api'\n\
         jwt_groups_claim = 'realm_access.roles'\n\
         [[http.jwt_grants]]\ngroup = 'billing'\nrole = 'operator'\nproject = 'shop'\nqueues = ['bill.*']\n"
    )
}

#[tokio::test]
async fn issuer_alone_finds_the_keys_and_sighup_reloads_the_grants() {
    let (dir, kid) = (temp_dir(), Arc::new(Mutex::new("old")));
    let issuer = &serve_provider(Arc::clone(&kid));
    let broker = &Broker::start_on(&dir.path().join("data"), &[], &settings(issuer));
    for audience in ["console", "api"] {
        let me = person(broker, "old", issuer, audience)
            .until(200, "", "GET /v1/me")
            .await;
        assert_eq!(me["projects"], json!(["shop"]));
    }
    for (issuer, audience) in [(issuer.as_str(), "wiki"), ("http://127.0.0.1/other", "console")] {
        person(broker, "old", issuer, audience)
            .expect(401, "GET /v1/me")
            .await;
    }
    *kid.lock() = "new";
    let rotated = person(broker, "new", issuer, "console");
    rotated.expect(201, r#"POST /v1/queues {"name":"bill.eu"}"#).await;
    rotated.expect(403, r#"POST /v1/queues {"name":"ship"}"#).await;

    let file = dir.path().join("node.toml");
    fs::write(
        &file,
        fs::read_to_string(&file)
            .unwrap()
            .replace("'billing'", "'finance'"),
    )
    .unwrap();
    broker.hang_up();
    broker.wait_for_log("reloaded keys and log level");
    rotated.expect(403, "GET /v1/me").await;
}

#[tokio::test]
async fn removing_the_last_grant_ends_its_rights_and_gives_none_by_a_role_claim() {
    let issuer = &serve_provider(Arc::new(Mutex::new("k")));
    let keys_url = format!("jwt_keys_url = '{issuer}/keys'\njwt_role_claims = []");
    for source in ["jwt_client_id = 'console'", "", &keys_url] {
        let (dir, text) = (
            temp_dir(),
            settings(issuer).replace("jwt_client_id = 'console'", source),
        );
        let broker = &Broker::start_on(&dir.path().join("data"), &[], &text);
        let member = person(broker, "k", issuer, "api");
        member.until(200, "", "GET /v1/queues").await;

        let file = dir.path().join("node.toml");
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.split_once("[[http.jwt_grants]]").unwrap().0).unwrap();
        broker.hang_up();
        broker.wait_for_log("reloaded keys and log level");
        member.expect(403, "GET /v1/queues").await;
    }
}

#[tokio::test]
async fn provider_with_another_issuer_gives_no_keys() {
    let dir = temp_dir();
    let issuer = &(serve_provider(Arc::new(Mutex::new("k"))) + "/");
    let broker = &Broker::start_on(&dir.path().join("data"), &[], &settings(issuer));
    let line = broker.wait_for_log("cannot fetch the JWKS; keeping the current keys");
    assert!(line.to_string().contains("but http.jwt_issuer is"), "{line}");
    person(broker, "k", issuer, "console")
        .expect(401, "GET /v1/me")
        .await;
}

#[test]
fn faulty_grants_and_issuers_are_refused() {
    let dir = temp_dir();
    let (file, good) = (dir.path().join("node.toml"), settings("https://id.example"));
    fs::write(dir.path().join("cluster.toml"), "").unwrap();
    let check = |text: &str, variable: &str, code, expected| {
        fs::write(&file, text).unwrap();
        let mut command = laneway();
        command
            .arg("check-config")
            .arg(&file)
            .env("LANEWAY_HTTP_JWT_GRANTS", variable);
        assert!(!expect_exit(&mut command, code, expected).contains("hunter2"));
    };
    check(&good, "", 0, "JWKS of the issuer https://id.example");
    check(
        &good,
        r#"[{"group":"g","role":["producer"]}]"#,
        0,
        "JWKS of the issuer",
    );
    let (without_grants, _) = good.split_once("[[http.jwt_grants]]").unwrap();
    check(without_grants, "", 0, "no JWT has any rights");
    check(&good, "g=admin", 1, "a list of grants in JSON");
    for (from, to, expected) in [
        ("'operator'", "'boss'", "roles must be one or more of"),
        ("'shop'", "'a b'", "project must be"),
        ("['bill.*']", "[]", "queues must be"),
        ("'billing'", "''", "group must not be empty"),
        ("queues =", "queue =", "unknown field `queue`"),
        ("https://", "https://me:hunter2@", "without credentials"),
        (
            "jwt_client_id = 'console'\njwt_audience = 'api'",
            "",
            "http.jwt_audience",
        ),
        ("jwt_issuer = 'https://id.example'", "", "http.jwt_issuer"),
        (
            "jwt_client_id = 'console'",
            "jwt_keys_url = 'https://id.example/keys'",
            "set beside jwt_grants",
        ),
        ("jwt_audience = 'api'", "jwt_scopes = 'email'", "includes openid"),
    ] {
        check(&good.replace(from, to), "", 1, expected);
    }
    check(
        "",
        r#"[{"group":"g","role":"admin"}]"#,
        1,
        "tokens are not checked",
    );
}

#[tokio::test]
async fn expiring_backup_key_takes_and_verifies_a_backup() {
    let cluster = Cluster::start(1).await;
    cluster
        .admin
        .until(200, r#""level":10"#, "GET /api/v1/cluster/features")
        .await;
    let line = "keys create cron --permission cluster.backup --expires-in 90d";
    let printed = ctl(&cluster.admin, line, 0, "lw_");
    let token = printed.lines().find(|line| line.starts_with("lw_")).unwrap();
    let (cron, file) = (cluster.admin.with_token(token), cluster.dir().join("nightly"));
    for action in ["create", "verify"] {
        ctl(&cron, &format!("backup {action} {}", file.display()), 0, ": ok: ");
    }
    let keys = cluster
        .admin
        .get_until("/v1/keys", |page| page["keys"][0]["lastUsedOn"].is_string())
        .await;
    let list = ctl(&cluster.admin, "keys list", 0, "cluster.backup  valid");
    for field in ["expiresAt", "lastUsedOn"] {
        let value = keys["keys"][0][field].as_str().unwrap();
        assert!(list.contains(&format!(" {value} ")), "{list}");
    }
}
