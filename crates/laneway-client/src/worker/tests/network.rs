//! Takes the place of HTTP, because a paused clock runs ahead while a task waits for a socket.

use std::time::Duration;

use reqwest::{Request, Response};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::broker::{Job, TICK, items, with_broker};
use super::seconds;
use crate::ClientError;

/// A client with this address reaches the scripted broker of its thread.
pub(crate) const URL: &str = "http://127.0.0.1:0";

const LATENCY: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Overloaded,
    /// Lease time stops.
    NoQuorum,
    /// Leases run out.
    CutOff,
    /// A request with a result, progress, output or sleep is refused as a whole.
    LowDisk,
    /// A request with several receipts is too large.
    SmallProxy,
    /// The request is applied, and its connection is reset.
    Lost,
    Late,
    /// The request is applied, and times out.
    Silent,
}

pub(crate) async fn send(request: reqwest::RequestBuilder) -> Result<Response, ClientError> {
    let request = request.build().unwrap();
    let Ok(Some((status, body))) = timeout(*request.timeout().unwrap(), respond(&request)).await else {
        return Err(ClientError::NoAnswer {
            url: URL.to_owned(),
            reason: "scripted fault".to_owned(),
        });
    };
    Ok(http::Response::builder()
        .status(status)
        .body(body.to_string())
        .unwrap()
        .into())
}

async fn respond(request: &Request) -> Option<(u16, Value)> {
    let verb = request.url().path().rsplit('/').next().unwrap();
    if verb == "health" {
        let health = json!({"status": "healthy", "engine": "laneway", "version": "", "featureLevel": 9});
        return Some((200, health));
    }
    let bytes = request.body().and_then(reqwest::Body::as_bytes);
    let body: Value = serde_json::from_slice(bytes.unwrap_or(b"{}")).unwrap();
    let items = items(&body);
    let has_value = |item: &Value| !item["result"].is_null() || !item["progress"].is_null();
    let refuse = |status, code| {
        Some((
            status,
            json!({"error": {"code": code, "message": "", "retryable": false}}),
        ))
    };
    let deadline = Instant::now() + seconds(body["waitTime"].as_u64().unwrap_or(0));
    sleep(LATENCY).await;
    with_broker(|broker| broker.requests.push(verb.to_owned()));
    let must_not_wait = body["results"].is_array() || body["prefetch"].is_number();
    assert!(!must_not_wait || body["waitTime"] == 0, "{body}");
    if verb == "memos" && with_broker(|broker| broker.leased(&body["receipt"]).is_none()) {
        return refuse(409, "receipt_expired");
    }
    let response = loop {
        match with_broker(|broker| broker.fault) {
            Some(Fault::Overloaded) => return refuse(429, "overloaded"),
            Some(Fault::NoQuorum) => return refuse(503, "no_leader"),
            Some(Fault::CutOff) => return None,
            Some(Fault::LowDisk) if matches!(verb, "sleep" | "append") || items.iter().any(has_value) => {
                return refuse(507, "storage_full");
            }
            Some(Fault::SmallProxy) if items.len() > 1 => return refuse(413, ""),
            _ => {}
        }
        let response = with_broker(|broker| match verb {
            "name%3Aq" => broker.describe(),
            "receive" => broker.receive(&body, request.headers()),
            "memos" => json!({"memos": broker.leased(&body["receipt"]).unwrap().memos, "nextCursor": null}),
            "watch" => json!({"ended": broker.ended(items)}),
            _ => json!({"results": broker.settle_all(verb, items)}),
        });
        if response["messages"][0].is_object()
            || response["ended"][0].is_string()
            || Instant::now() >= deadline
        {
            break response;
        }
        if verb == "watch" {
            sleep(TICK).await;
            continue;
        }
        while Instant::now() < deadline && !with_broker(|broker| broker.has_ready_job()) {
            sleep(TICK).await;
        }
    };
    match with_broker(|broker| broker.fault) {
        Some(Fault::Lost) => return None,
        Some(Fault::Silent) => std::future::pending().await,
        Some(Fault::Late) => sleep(seconds(1)).await,
        _ => sleep(LATENCY).await,
    }
    for message in response["messages"].as_array().into_iter().flatten() {
        with_broker(|broker| broker.leased(&message["receipt"]).map(Job::on_arrival));
    }
    Some((200, response))
}
