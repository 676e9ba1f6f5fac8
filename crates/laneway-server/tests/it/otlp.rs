//! A trace through a real node, as a collector on loopback sees it.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use laneway_node::spans::TraceParent;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use prost::Message;
use serde_json::{Value, json};

use crate::broker::{Broker, eventually, temp_dir};
use crate::http::Http;

const PRODUCER_SPAN: u64 = 0xabc;
const PUSH: &str = r#"/api/v1/push {"items":[{"queue":"lanes","payload":1}]}"#;
const POP: &str = "GET /api/v1/pop/queue/lanes?leaseSeconds=600";
const SEND: &str = r#"/v1/queues/q/messages {"messages":[{"body":"a"}]}"#;

/// A collector, which is also a webhook that always fails.
#[derive(Default)]
struct Mock {
    /// By trace id and span id.
    spans: Mutex<BTreeMap<[Vec<u8>; 2], Span>>,
    webhook_parent: Mutex<Option<String>>,
}

impl Mock {
    fn start() -> (Arc<Self>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (mock, url) = (
            Arc::<Self>::default(),
            format!("http://{}", listener.local_addr().unwrap()),
        );
        let served = Arc::clone(&mock);
        std::thread::spawn(move || {
            listener
                .incoming()
                .flatten()
                .for_each(|stream| _ = served.serve(&stream))
        });
        (mock, url)
    }

    fn serve(&self, mut stream: &TcpStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        let lines = reader
            .by_ref()
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty());
        let head: Vec<_> = lines.map(|line| line.to_lowercase()).collect();
        let header = |name: &str| {
            head.iter()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
        };
        let mut body = vec![0; header("content-length")?.parse().unwrap()];
        reader.read_exact(&mut body).ok()?;
        let status = if head[0].starts_with("post /v1/traces ") && header("x-key") == Some("k") {
            let resources = ExportTraceServiceRequest::decode(&body[..])
                .unwrap()
                .resource_spans;
            let spans = resources
                .into_iter()
                .flat_map(|resource| resource.scope_spans)
                .flat_map(|scope| scope.spans);
            self.spans
                .lock()
                .extend(spans.map(|span| ([span.trace_id.clone(), span.span_id.clone()], span)));
            200
        } else {
            *self.webhook_parent.lock() = header("traceparent").map(str::to_owned);
            404
        };
        write!(
            stream,
            "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
        )
        .ok()
    }

    /// Waits for a trace's spans, and compares them as sorted `parent > name: error`.
    fn expect(&self, trace: u128, expected: &[&str]) {
        let mut found = eventually(|| Some(self.trace(trace)).filter(|found| found.len() >= expected.len()));
        found.sort();
        assert_eq!(found, expected);
    }

    fn trace(&self, trace: u128) -> Vec<String> {
        let spans = self.spans.lock();
        let describe = |span: &Span| {
            let parent = if span.parent_span_id == PRODUCER_SPAN.to_be_bytes() {
                ""
            } else {
                &spans
                    .get(&[span.trace_id.clone(), span.parent_span_id.clone()])?
                    .name
            };
            let error = span.status.as_ref().map_or("", |status| &status.message);
            Some(
                format!("{parent} > {}: {error}", span.name)
                    .trim_matches([' ', ':', '>'])
                    .to_owned(),
            )
        };
        spans
            .values()
            .filter(|span| span.trace_id == trace.to_be_bytes())
            .filter_map(describe)
            .collect()
    }
}

fn context(trace: u128) -> String {
    format!("00-{trace:032x}-{PRODUCER_SPAN:016x}-01")
}

async fn start(dir: &tempfile::TempDir, endpoint: &str) -> (Broker, Http) {
    let tables = format!("[tracing]\nendpoint = {endpoint:?}\n[webhooks]\nallow = \"127.0.0.1\"\n");
    let environment = [
        ("OTEL_BSP_SCHEDULE_DELAY", "20"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "x-key=k"),
    ];
    let broker = Broker::start_on(&dir.path().join("data"), &environment, &tables);
    let http = Http::ready(&broker.url, "").await;
    http.expect(201, r#"POST /v1/queues {"name":"dead"}"#).await;
    http.expect(201, r#"POST /v1/queues {"name":"q","visibilityTimeout":600,"redrive":{"deadLetterQueue":"dead","maxReceiveCount":1}}"#).await;
    (broker, http)
}

/// Posts `/path body` with a `traceparent` and further headers.
async fn post(http: &Http, line: &str, parent: &str, headers: &[(&str, &str)]) -> Value {
    let (path, body) = line.split_once(' ').unwrap();
    let client = crate::http::client();
    let mut request = client
        .post(format!("{}{path}", http.url))
        .header("traceparent", parent);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request
        .body(body.to_owned())
        .send()
        .await
        .unwrap()
        .error_for_status()
        .unwrap()
        .json()
        .await
        .unwrap()
}

async fn receive(http: &Http) -> Value {
    http.until(200, "receipt", "POST /v1/queues/q/receive").await["messages"][0].take()
}

#[tokio::test]
async fn a_trace_follows_a_message_through_every_api() {
    let (dir, (mock, url)) = (temp_dir(), Mock::start());
    let (broker, http) = start(&dir, &url).await;
    lane_queue(&http, &mock).await;
    message_queue(&http, &mock).await;
    sqs_and_webhook(&http, &mock, &url).await;
    broker.stop_allowing(&["webhook delivery failed"]);
    assert_eq!(
        mock.trace(9),
        [""; 0],
        "unsampled and overridden contexts have no spans"
    );
}

async fn lane_queue(http: &Http, mock: &Mock) {
    let id = [("x-laneway-request-id", "r")];
    let pushed = post(http, PUSH, &context(1), &id).await;
    assert_eq!(post(http, PUSH, &context(8), &id).await, pushed);
    for (in_transaction, replay) in [(false, "{}"), (true, r#"{"queue":"other"}"#)] {
        let mut ack = http.until(200, "traceparent", POP).await["messages"][0].take();
        let parent = TraceParent::parse(ack["traceparent"].as_str().unwrap().as_bytes()).unwrap();
        assert_eq!(parent.trace_id, 1);
        let key = [
            parent.trace_id.to_be_bytes().to_vec(),
            parent.span_id.to_be_bytes().to_vec(),
        ];
        eventually(|| mock.spans.lock().get(&key).map(|_| ()));
        (ack["type"], ack["status"], ack["error"]) = (json!("ack"), json!("dlq"), json!("declined"));
        let push = json!({"type": "push", "items": [{"queue": "next", "payload": 1}]});
        let line = if in_transaction {
            format!("/api/v1/transaction {}", json!({"operations": [ack, push]}))
        } else {
            format!("/api/v1/ack {ack}")
        };
        post(http, &line, &context(2), &[]).await;
        let [lane, id] = ["partitionId", "transactionId"].map(|name| ack[name].as_str().unwrap());
        http.expect(200, &format!("POST /api/v1/messages/{lane}/{id}/retry {replay}"))
            .await;
    }
    mock.expect(
        1,
        &[
            "redrive lanes > dead_letter lanes: declined",
            "redrive lanes > receive lanes",
            "redrive lanes > redrive other",
            "send lanes",
            "send lanes > dead_letter lanes: declined",
            "send lanes > receive lanes",
            "send lanes > redrive lanes",
        ],
    );
    mock.expect(2, &["send next"]);
}

async fn message_queue(http: &Http, mock: &Mock) {
    let key = [("idempotency-key", "k")];
    let sent = post(http, SEND, &context(3), &key).await;
    assert_eq!(post(http, SEND, &context(8), &key).await, sent);
    let nack = json!({"receipts": [{"receipt": receive(http).await["receipt"], "error": "declined"}]});
    http.expect(200, &format!("POST /v1/queues/q/nack {nack}")).await;
    http.until(200, r#""visible":1"#, "GET /v1/queues/dead").await;
    http.expect(201, "POST /v1/queues/dead/redrives").await;
    assert_eq!(
        receive(http).await["attributes"],
        json!({"traceparent": context(3)})
    );
    mock.expect(
        3,
        &[
            "dead_letter q: declined",
            "receive q",
            "receive q",
            "redrive q",
            "send q",
        ],
    );

    let unsampled = context(9).replace("-01", "-00");
    let full: Value = (0..10).map(|number| (number.to_string(), "v")).collect();
    let own = json!({"traceparent": context(4)});
    for (header, given, stored) in [
        (&*unsampled, &json!({}), &json!({"traceparent": unsampled})),
        ("nonsense", &json!({}), &json!({})),
        (&context(9), &own, &own),
        (&context(9), &full, &full),
    ] {
        let batch = json!({"messages": [{"body": "a", "attributes": given}]});
        post(http, &format!("/v1/queues/q/messages {batch}"), header, &[]).await;
        assert_eq!(receive(http).await["attributes"], *stored);
    }
    mock.expect(4, &["receive q", "send q"]);
}

async fn sqs_and_webhook(http: &Http, mock: &Mock, url: &str) {
    post(
        http,
        r#"/ {"QueueUrl":"q","MessageBody":"a"}"#,
        &context(5),
        &[("x-amz-target", "AmazonSQS.SendMessage")],
    )
    .await;
    http.expect(
        201,
        &format!("POST /v1/queues/q/subscriptions {}", json!({"url": url})),
    )
    .await;
    assert_eq!(eventually(|| mock.webhook_parent.lock().clone()), context(5));
    http.until(200, r#""visible":1"#, "GET /v1/queues/dead").await;
    let line = r#"/ {"QueueUrl":"dead","MessageAttributeNames":["All"]}"#;
    let received = post(http, line, "", &[("x-amz-target", "AmazonSQS.ReceiveMessage")]).await;
    assert_eq!(
        received["Messages"][0]["MessageAttributes"]["traceparent"]["StringValue"],
        context(5)
    );
    mock.expect(
        5,
        &[
            "dead_letter q: webhook responded with status 404",
            "receive dead",
            "receive q",
            "send q",
            "webhook q: webhook responded with status 404",
        ],
    );
}

#[tokio::test]
async fn contexts_are_stored_only_when_on_and_survive_a_failing_collector() {
    for endpoint in [String::new(), Mock::start().1 + "/wrong"] {
        let dir = temp_dir();
        let (broker, http) = start(&dir, &endpoint).await;
        post(&http, PUSH, &context(1), &[]).await;
        if !endpoint.is_empty() {
            broker.wait_for_log("cannot export spans to tracing.endpoint");
        }
        post(&http, SEND, &context(1), &[]).await;
        assert_eq!(
            http.until(200, "data", POP).await["messages"][0]["traceId"].is_null(),
            endpoint.is_empty()
        );
        assert_eq!(
            receive(&http).await["attributes"]["traceparent"].is_null(),
            endpoint.is_empty()
        );
    }
}

#[test]
fn only_valid_contexts_parse() {
    let parse = |text: &str| TraceParent::parse(text.as_bytes()).map(|parent| parent.to_string());
    let valid = context(0xf);
    for text in [
        valid.to_uppercase(),
        format!(" {valid} "),
        format!("01{}-more", &valid[2..]),
    ] {
        assert_eq!(parse(&text).as_ref(), Some(&valid));
    }
    for text in [
        context(0),
        valid.replace("abc", "000"),
        format!("ff{}", &valid[2..]),
        format!("{valid}-more"),
    ] {
        assert_eq!(parse(&text), None, "{text}");
    }
    for at in 0..valid.len() {
        for other in ["", "+", "g", "é"] {
            assert_eq!(
                parse(&format!("{}{other}{}", &valid[..at], &valid[at + 1..])),
                None
            );
        }
    }
}
