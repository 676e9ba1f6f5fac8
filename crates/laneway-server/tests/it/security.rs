//! Key files, JWKS endpoints, browsers and SIGHUP.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;

use jsonwebtoken::{Algorithm, EncodingKey, Header};
use laneway_client::{Client, ClientError, Downloader};
use parking_lot::Mutex;
use reqwest::Method;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};

use crate::broker::{Broker, WAIT_MAX, laneway, output};

fn fixture(name: &str) -> String {
    format!("{}/../laneway-http/tests/keys/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn admin_token(kid: &str, audience: Option<&str>) -> String {
    let mut header = Header::new(Algorithm::RS256);
    header.kid = Some(kid.to_owned());
    let key = EncodingKey::from_rsa_pem(&fs::read(fixture("rsa.key")).unwrap()).unwrap();
    let mut claims = json!({"exp": 32_503_680_000u64, "realm_access": {"roles": ["admin"]}});
    if let Some(audience) = audience {
        claims["aud"] = audience.into();
    }
    jsonwebtoken::encode(&header, &claims, &key).unwrap()
}

async fn status_with(broker: &Broker, kid: &str) -> u16 {
    status_for(broker, kid, None).await
}

async fn status_for(broker: &Broker, kid: &str, audience: Option<&str>) -> u16 {
    match Client::new(&broker.url)
        .unwrap()
        .with_token(&admin_token(kid, audience))
        .status()
        .await
    {
        Ok(_) => 200,
        Err(ClientError::Refused(refusal)) => refusal.status,
        Err(error) => panic!("{error}"),
    }
}

/// Serves the RSA key under the current `kid`, with a certificate from the test CA.
fn serve_jwks(kid: Arc<Mutex<&'static str>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!(
        "https://me:hunter2@{}/keys?token=hunter2",
        listener.local_addr().unwrap()
    );
    let certificate = CertificateDer::from_pem_file(fixture("localhost.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(fixture("p256.key")).unwrap();
    let tls = Arc::new(
        rustls::ServerConfig::builder()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .unwrap(),
    );
    let mut jwk: Value = serde_json::from_slice(&fs::read(fixture("rsa.jwk")).unwrap()).unwrap();
    std::thread::spawn(move || {
        for socket in listener.incoming() {
            let connection = rustls::ServerConnection::new(Arc::clone(&tls)).unwrap();
            let mut stream = rustls::StreamOwned::new(connection, socket.unwrap());
            if BufReader::new(&mut stream)
                .lines()
                .map_while(Result::ok)
                .any(|line| line.is_empty())
            {
                jwk["kid"] = json!(*kid.lock());
                let body = json!({"keys": [jwk]}).to_string();
                let _ = write!(
                    stream,
                    "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                );
            }
        }
    });
    url
}

#[tokio::test]
async fn jwks_behind_a_private_ca_is_fetched_again_for_a_new_key() {
    let kid = Arc::new(Mutex::new("old"));
    let url = serve_jwks(Arc::clone(&kid));
    let untrusted = Downloader::new(&url)
        .unwrap()
        .fetch(4096, WAIT_MAX)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        untrusted.contains("UnknownIssuer") && !untrusted.contains("hunter2"),
        "{untrusted}"
    );

    let ca = fixture("ca.crt");
    let http = format!(
        "[http]\njwt_keys_url = '{url}'\njwt_audience = 'laneway'\njwt_role_claims = 'realm_access.roles'\n"
    );
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let brokers = [
        Broker::start_on(
            &dirs[0].path().join("data"),
            &[],
            &format!("{http}jwt_keys_ca_file = '{ca}'"),
        ),
        Broker::start_on(&dirs[1].path().join("data"), &[("SSL_CERT_FILE", &ca)], &http),
    ];
    for broker in &brokers {
        let lines = [
            broker.wait_for_log("fetched the JWKS"),
            broker.wait_for_log("listening"),
        ];
        assert!(!format!("{lines:?}").contains("hunter2"), "{lines:?}");
        for (audience, status) in [(Some("laneway"), 200), (Some("billing"), 401), (None, 401)] {
            assert_eq!(status_for(broker, "old", audience).await, status, "{audience:?}");
        }
    }
    *kid.lock() = "new";
    assert_eq!(status_for(&brokers[0], "new", Some("laneway")).await, 200);
}

#[tokio::test]
async fn sighup_reloads_the_jwt_key_and_the_log_level() {
    let dir = tempfile::tempdir().unwrap();
    let (key_file, node_file) = (dir.path().join("jwt.key"), dir.path().join("node.toml"));
    fs::copy(fixture("p256.pub"), &key_file).unwrap();
    let http = "[http]\njwt_key_file = 'jwt.key'\njwt_role_claims = ['realm_access.roles']";
    let broker = Broker::start_on(&dir.path().join("data"), &[], http);
    assert_eq!(
        broker.wait_for_log("listening")["authentication"],
        "JWT, public key [ES256]"
    );
    assert_eq!(status_with(&broker, "k").await, 401);
    assert!(!broker.logged_at("DEBUG"));

    fs::copy(fixture("rsa.jwk"), &key_file).unwrap();
    fs::write(
        &node_file,
        format!("log_level = 'debug'\n{}", fs::read_to_string(&node_file).unwrap()),
    )
    .unwrap();
    broker.hang_up();
    broker.wait_for_log("reloaded keys and log level");
    let (address, token) = (
        broker.url.replace("http://127.0.0.1", "localhost"),
        admin_token("k", None) + "\r",
    );
    assert!(
        !output(&["ctl", "--url", &address, "queue", "list"])
            .status
            .success()
    );
    let listed = output(&[
        "ctl",
        "--url",
        &address,
        "--token",
        &token,
        "--timeout",
        "1m",
        "queue",
        "list",
    ]);
    assert!(listed.status.success(), "{listed:?}");

    fs::write(&key_file, "truncated").unwrap();
    broker.hang_up();
    broker.wait_for_log("reload failed; keeping the current settings");
    assert_eq!(status_with(&broker, "k").await, 200);
    crate::broker::eventually(|| broker.logged_at("DEBUG").then_some(()));
}

#[test]
fn check_config_expands_paths_and_names_the_authentication_mode() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().canonicalize().unwrap();
    fs::write(home.join("cluster.toml"), "").unwrap();
    fs::write(
        home.join("node.toml"),
        "data_dir = '~/data/'\nhttp.jwt_key_file = '${KEYS}/p384.pub'",
    )
    .unwrap();
    let checked = laneway()
        .args(["check-config", "~/node.toml"])
        .env("HOME", &home)
        .env("KEYS", fixture(""))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&checked.stdout);
    assert!(
        text.contains(&format!("data in {}/data\n", home.display())),
        "{checked:?}"
    );
    assert!(text.contains("authentication: JWT, public key [ES384]"), "{text}");
}

#[tokio::test]
async fn only_allowed_pages_reach_the_node_through_a_browser() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::in_process_on(
        &dir.path().join("data"),
        "[http]\nallowed_origins = ['https://app.example']",
    );
    let client = crate::http::client();
    let send = async |method: Method, path: &str, headers: &[(&str, &str)]| {
        let mut request = client.request(method.clone(), format!("{}{path}", broker.url));
        if method == Method::POST {
            request = request
                .header("content-type", "text/plain")
                .body(r#"{"items":[{"queue":"q","payload":1}]}"#);
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.send().await.unwrap()
    };
    for (method, status) in [(Method::OPTIONS, 204), (Method::POST, 201)] {
        let response = send(method, "/api/v1/push", &[("origin", "https://app.example")]).await;
        assert_eq!(response.status(), status);
        assert_eq!(
            response.headers()["access-control-allow-origin"],
            "https://app.example"
        );
    }
    for headers in [
        &[("origin", "https://other.example")][..],
        &[("sec-fetch-site", "same-site")],
        &[("host", "other.example"), ("origin", "http://other.example")],
    ] {
        for (method, path) in [
            (Method::POST, "/api/v1/push"),
            (Method::GET, "/api/v1/pop/queue/q"),
            (Method::POST, "/admin/v1/cluster/changes"),
        ] {
            let response = send(method, path, headers).await;
            assert_eq!(response.status(), 403, "{path} {headers:?}");
            assert!(!response.headers().contains_key("access-control-allow-origin"));
        }
    }
    let node_fetch = [("host", "broker.example"), ("sec-fetch-mode", "cors")];
    let popped: Value = send(Method::GET, "/api/v1/pop/queue/q?batch=9", &node_fetch)
        .await
        .json()
        .await
        .unwrap();
    assert_eq!(popped["messages"].as_array().unwrap().len(), 1);
}
