//! One of each kind of state besides messages, and the check that a copy has it.

use serde_json::{Value, json};

use crate::http::Http;

const POP: &str = "GET /api/v1/pop/queue/orders/partition/ada?batch=1&leaseSeconds=900";
const FIRST_PUSH: &str = r#"POST /api/v1/push {"items":[{"queue":"orders","partition":"ada","transactionId":"acked","payload":"acked"}]}"#;
const STREAM_QUERY: &str =
    r#"POST /streams/v1/queries {"name":"totals","source_queue":"orders","config_hash":"h"}"#;

pub(super) struct State {
    leased: Value,
    workflow: Value,
    query: Value,
}

impl State {
    pub(super) async fn create(http: &Http) -> Self {
        http.expect(201, FIRST_PUSH).await;
        let item = |id| json!({"queue": "orders", "partition": "ada", "transactionId": id, "payload": id});
        let items = json!({"items": (["dead", "leased", "waiting"].map(item))});
        http.expect(201, &format!("POST /api/v1/push {items}")).await;
        settle(http, &pop(http).await, "completed").await;
        settle(http, &pop(http).await, "dlq").await;
        let leased = pop(http).await;
        assert_eq!(lock(http, "holder").await["acquired"], true);
        http.until(201, "", r#"POST /v1/queues {"name":"jobs"}"#).await;
        let schedule = r#"{"every":"1d","queue":"jobs","message":{"body":"report"}}"#;
        http.until(201, "", &format!("PUT /v1/schedules/daily {schedule}"))
            .await;
        let workflow = r#"{"steps":[{"name":"s","jobs":[{"queue":"jobs","body":"step"}]}]}"#;
        Self {
            leased,
            workflow: http.expect(201, &format!("POST /v1/workflows {workflow}")).await["id"].clone(),
            query: http.expect(200, STREAM_QUERY).await["query_id"].clone(),
        }
    }

    pub(super) async fn check(&self, http: &Http) {
        // The lease still blocks its lane and can be acked. Then the cursor is past all that was settled.
        http.until(204, "", POP).await;
        settle(http, &self.leased, "completed").await;
        assert_eq!(pop(http).await["data"], "waiting");
        assert_eq!(http.expect(201, FIRST_PUSH).await[0]["status"], "duplicate");
        let letters = http.expect(200, "GET /api/v1/dlq?queue=orders").await;
        let ids = letters["messages"].as_array().unwrap().iter();
        assert!(
            ids.map(|letter| &letter["transactionId"]).eq(["dead"]),
            "{letters}"
        );
        assert_eq!(lock(http, "other").await["acquired"], false);
        http.expect(200, "GET /v1/schedules/daily").await;
        let workflow = self.workflow.as_str().unwrap();
        http.expect(200, &format!("GET /v1/workflows/{workflow}")).await;
        http.until(200, "\"step\"", "POST /v1/queues/jobs/receive {}")
            .await;
        assert_eq!(http.expect(200, STREAM_QUERY).await["query_id"], self.query);
    }
}

async fn pop(http: &Http) -> Value {
    http.until(200, "\"data\"", POP).await["messages"][0].clone()
}

async fn settle(http: &Http, message: &Value, status: &str) {
    let ack = json!({
        "transactionId": message["transactionId"],
        "partitionId": message["partitionId"],
        "leaseId": message["leaseId"],
        "status": status,
    });
    let results = http.expect(200, &format!("POST /api/v1/ack {ack}")).await;
    assert_eq!(results[0]["success"], true, "{results}");
}

async fn lock(http: &Http, owner: &str) -> Value {
    let body = json!([{"op": "acquire", "name": "report", "owner": owner, "ttlSeconds": 900}]);
    http.expect(200, &format!("POST /api/v1/locks {body}")).await["results"][0].clone()
}
