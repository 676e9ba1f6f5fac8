//! The fixtures fail a test whose errors a wait would otherwise hide.

use serde_json::json;

use crate::broker::retry_write;
use crate::deployed::run;
use crate::http::Http;
use crate::proxy::{Action, Proxy};

/// A server that responds with each status in turn.
async fn scripted(statuses: &'static [u16]) -> Http {
    let mut statuses = statuses.iter();
    let body = json!({"error": "scripted", "code": "scripted"}).to_string();
    let respond = move |_: &str| Some(Action::Respond(*statuses.next().unwrap(), body.clone()));
    Http::new(&Proxy::faulty("", respond).await, "")
}

#[tokio::test]
async fn wait_repeats_only_after_expected_statuses() {
    for (line, statuses, failure) in [
        ("POST /v1/queues", &[503, 429, 200][..], None),
        ("POST /v1/queues", &[409, 200], Some("unexpected 409")),
        ("POST /v1/queues", &[500, 200], Some("internal error")),
        ("GET /v1/queues/q", &[404, 200], None),
        ("GET /v1/queues/q", &[500, 200], Some("internal error")),
        ("GET /api/v1/pop", &[404, 200], Some("unexpected 404")),
    ] {
        let http = scripted(statuses).await.retrying_after(429);
        let wait = tokio::spawn(async move { http.until(200, "", line).await });
        match (wait.await, failure) {
            (Ok(_), None) => {}
            (Err(panic), Some(text)) if panic.to_string().contains(text) => {}
            (outcome, _) => panic!("{line} with {statuses:?}: {outcome:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[should_panic(expected = "(400 scripted)")]
async fn command_is_repeated_only_after_expected_errors() {
    let http = scripted(&[503, 409, 400]).await;
    retry_write(&["(409 "], || run(&mut http.ctl("cluster finalize")));
}
