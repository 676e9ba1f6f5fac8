//! Webhooks: status, secrets, file limits and shutdown.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::broker::{Broker, StartNode, eventually, laneway, occurrences, until};
use crate::cluster::Cluster;
use crate::http::{Http, total};

const FAILED: &str = "webhook delivery failed";

/// Starts nodes with further `settings`, and the queue `q`.
async fn start(nodes: u16, settings: &str, start_node: StartNode) -> Cluster {
    let cluster = Cluster::start_as(start_node, nodes, "", settings).await;
    cluster
        .admin
        .until(201, "", r#"POST /v1/queues {"name":"q"}"#)
        .await;
    cluster
}

impl Cluster {
    /// Returns the subscription's path.
    async fn add_webhook(&self, spec: Value) -> String {
        let created = self.admins[0]
            .until(201, "", &format!("POST /v1/queues/q/subscriptions {spec}"))
            .await;
        format!("/v1/queues/q/subscriptions/{}", created["id"].as_str().unwrap())
    }

    async fn send(&self, body: &str, count: usize) {
        let messages = json!({"messages": vec![json!({"body": body}); count]});
        self.admins[0]
            .until(201, "", &format!("POST /v1/queues/q/messages {messages}"))
            .await;
    }

    fn ctl(&self, args: &[&str]) -> String {
        crate::deployed::run(self.admins[0].ctl("queues subscriptions").args(args)).unwrap()
    }

    /// The sum over all nodes of the samples that start with `name`.
    async fn metric(&self, page: &str, name: &str) -> u64 {
        total(&self.admins, page, name).await
    }
}

struct Receiver(TcpListener);

impl Receiver {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self(listener)
    }

    fn url(&self) -> String {
        format!("http://{}/", self.0.local_addr().unwrap())
    }

    /// The next request, whose body must end with its only `!`.
    fn next(&self) -> (String, TcpStream) {
        let (stream, _) = eventually(|| self.0.accept().ok());
        stream.set_nonblocking(false).unwrap();
        let mut request = Vec::new();
        BufReader::new(&stream).read_until(b'!', &mut request).unwrap();
        (String::from_utf8(request).unwrap(), stream)
    }
}

fn respond(mut stream: TcpStream, status: u16) {
    write!(
        stream,
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
    )
    .unwrap();
}

#[tokio::test]
async fn failing_subscription_shows_on_every_node_in_metrics_and_in_one_log_line() {
    let (mut cluster, receiver) = (start(3, "", Broker::node).await, Receiver::start());
    cluster.admins[0].idempotency_key = Some("one subscription");
    let path = cluster.add_webhook(json!({"url": receiver.url()})).await;
    cluster.admins[0].idempotency_key = None;
    // Leadership, which the subscription follows, is balanced shortly after the start. So this repeats until
    // it holds still.
    cluster.send("a!", 5).await;
    let deadline = std::time::Instant::now() + crate::broker::WAIT_MAX;
    loop {
        assert!(std::time::Instant::now() < deadline);
        for _ in 0..5 {
            respond(receiver.next().1, 401);
        }
        let mut seen = Vec::new();
        for admin in &cluster.admins {
            let details = admin.until(200, "", &format!("GET {path}")).await;
            let has_error = details["lastErrorAt"].is_string()
                && details["lastError"] == "webhook responded with status 401";
            seen.push(details["state"] == "failing" && details["lastStatus"] == 401 && has_error);
        }
        let table = cluster.ctl(&["list", "q"]);
        seen.push(table.contains("failing") && table.contains("status 401"));
        seen.push(cluster.metric("prometheus", "laneway_webhooks_failing").await == 1);
        seen.push(cluster.metric("detailed", "laneway_webhook_last_status").await == 3 * 401);
        if seen.iter().all(|seen| *seen) {
            break;
        }
    }
    let failures = cluster
        .metric("prometheus", r#"laneway_webhook_attempts_total{result="failed"}"#)
        .await;
    let lines: Vec<_> = cluster
        .brokers
        .iter()
        .flat_map(|broker| broker.logged(FAILED))
        .collect();
    assert!(lines.len() < usize::try_from(failures).unwrap(), "{lines:?}");
    assert_eq!(
        (&lines[0]["status"], &lines[0]["queue"]),
        (&json!(401), &json!("q"))
    );

    for _ in 0..5 {
        respond(receiver.next().1, 204);
    }
    until(async || {
        let details = cluster.admins[1].until(200, "", &format!("GET {path}")).await;
        if details["state"] == "active" {
            assert_eq!(details["consecutiveFailures"], 0);
            return true;
        }
        // A node that has taken over since knows nothing of those successes.
        cluster.send("a!", 1).await;
        respond(receiver.next().1, 204);
        false
    })
    .await;
}

#[tokio::test]
async fn tokens_reach_the_receiver_and_no_reader() {
    let (cluster, receiver) = (start(1, "", Broker::node).await, Receiver::start());
    let url = format!("{}path-token?key=query-token", receiver.url());
    cluster.ctl(&[
        "create",
        "q",
        &url,
        "--header",
        "Authorization: Bearer header-token",
    ]);
    cluster.send("a!", 1).await;
    let (request, stream) = receiver.next();
    assert!(request.starts_with("POST /path-token?key=query-token "));
    assert!(request.contains("\r\nAuthorization: Bearer header-token\r\n") && !request.contains("Signature"));
    respond(stream, 401);

    let admin = &cluster.admins[0];
    let list = admin
        .until(200, "failing", "GET /v1/queues/q/subscriptions")
        .await;
    let own = &list["subscriptions"][0];
    assert_eq!((&own["url"], &own["signed"]), (&json!(url), &json!(false)));
    assert_eq!(own["headerNames"], json!(["authorization"]));
    assert!(!list.to_string().contains("header-token"));
    assert_eq!(occurrences(cluster.dir(), "header-token"), 0);
    assert!(
        !cluster.brokers[0]
            .wait_for_log(FAILED)
            .to_string()
            .contains("token")
    );

    let key = admin
        .expect(201, r#"POST /v1/keys {"name":"r","roles":["read-only"]}"#)
        .await;
    let reader = admin.with_token(key["token"].as_str().unwrap());
    let one = format!("/v1/queues/q/subscriptions/{}", own["id"].as_str().unwrap());
    for path in [&one, "/v1/queues/q/subscriptions"] {
        let seen = reader.expect(200, &format!("GET {path}")).await.to_string();
        assert!(
            seen.contains(&format!("{}***", receiver.url())) && !seen.contains("token"),
            "{seen}"
        );
    }
}

#[tokio::test]
async fn silent_receiver_stays_within_its_files_and_the_shared_budget() {
    let limited: StartNode = |dir, _| {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", r#"ulimit -n 1400 && exec "$0" "$@""#])
            .arg(laneway().get_program());
        shell.env_remove("LANEWAY_LOG");
        Broker::serve_as(shell, &dir.join("1.toml"), &dir.join("1"), &[])
    };
    let (cluster, silent) = (
        start(1, "http.connections_max = 100", limited).await,
        Receiver::start(),
    );
    for _ in 0..15 {
        cluster.send(&"a".repeat(1_000), 100).await;
    }
    for _ in 0..2 {
        cluster
            .add_webhook(json!({"url": silent.url(), "maxInFlight": 750, "timeout": 900}))
            .await;
    }
    // 236 files are spare, which is 118 requests. Two subscriptions of one project get between a half and two
    // thirds.
    let in_flight = || cluster.metric("prometheus", "laneway_webhook_requests_in_flight");
    until(async || in_flight().await >= 59).await;
    // These need new WAL segments.
    for _ in 0..3 {
        cluster.send(&"a".repeat(200_000), 10).await;
    }
    assert!(in_flight().await < 80);
    assert!(cluster.metric("prometheus", "laneway_http_response_bytes").await >= 59_000);
    assert!(!cluster.brokers[0].logged_at("ERROR"));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn lack_of_files_costs_no_receive() {
    use rustix::process::{Resource, Rlimit, getrlimit, prlimit};

    let (cluster, receiver) = (start(1, "", Broker::node).await, Receiver::start());
    let path = cluster.add_webhook(json!({"url": receiver.url()})).await;
    cluster.send("first!", 1).await;
    respond(receiver.next().1, 200);
    let (admin, pid) = (&cluster.admins[0], Some(cluster.brokers[0].pid()));
    admin
        .until(200, r#""lastStatus":200"#, &format!("GET {path}"))
        .await;
    let none = Rlimit {
        current: Some(3),
        ..getrlimit(Resource::Nofile)
    };
    let before = prlimit(pid, Resource::Nofile, none).unwrap();
    // The test's connection is already open.
    cluster.send("second!", 1).await;
    admin
        .until(200, "this node cannot open a connection", &format!("GET {path}"))
        .await;
    prlimit(pid, Resource::Nofile, before).unwrap();
    assert!(receiver.next().0.contains("Laneway-Receive-Count: 1\r\n"));
}

#[tokio::test]
async fn shutdown_waits_for_a_slow_delivery() {
    let mut cluster = start(1, "http.shutdown_timeout_ms = '50s'", Broker::node).await;
    let receiver = Receiver::start();
    cluster
        .add_webhook(json!({"url": receiver.url(), "timeout": 900}))
        .await;
    cluster.send("a!", 1).await;
    let (_, stream) = receiver.next();
    let slow = std::thread::spawn(move || {
        // Longer than the default timeout.
        std::thread::sleep(Duration::from_secs(12));
        respond(stream, 200);
    });
    cluster.brokers.remove(0).stop();
    slow.join().unwrap();

    let broker = Broker::node(cluster.dir(), 1);
    let admin = Http::new(&broker.url, &cluster.admins[0].token);
    let counts = &admin.until(200, "approximate", "GET /v1/queues/q").await["approximate"];
    assert_eq!((&counts["visible"], &counts["inFlight"]), (&json!(0), &json!(0)));
}
