//! The routes that still respond while some partitions are down, and name what they leave out.

use serde_json::{Value, json};

use super::{Operation, operations};
use crate::limits::{MISSING_PARTITIONS_HEADER, REQUIRE_COMPLETE_HEADER};

/// The keys of this response are the names of queues, so it cannot take a field.
const KEYED_BY_QUEUE: &str = "/api/v1/consumer-groups/{group}";

/// GET routes that change nothing. `/depth` is left out because autoscalers act on its one figure.
const PATHS: &[&str] = &[
    "/api/v1/analytics/worker-metrics",
    "/api/v1/consumer-groups",
    "/api/v1/consumer-groups/lagging",
    KEYED_BY_QUEUE,
    "/api/v1/consumer-groups/{group}/queues/{queue}/rate",
    "/api/v1/dlq",
    "/api/v1/dlq/tasks",
    "/api/v1/messages",
    "/api/v1/resources/group-rates",
    "/api/v1/resources/kv/list",
    "/api/v1/resources/kv/namespaces",
    "/api/v1/resources/namespaces",
    "/api/v1/resources/overview",
    "/api/v1/resources/partitions",
    "/api/v1/resources/queues",
    "/api/v1/resources/queues/{queue}",
    "/api/v1/resources/queues/{queue}/controls",
    "/api/v1/resources/queues/{queue}/lanes",
    "/api/v1/resources/state",
    "/api/v1/resources/streams",
    "/api/v1/resources/tasks",
    "/api/v1/resources/timers",
    "/api/v1/status",
    "/api/v1/status/queues",
    "/api/v1/status/queues/{queue}",
    "/api/v1/timers/{queue}",
    "/api/v1/traces/names",
    "/metrics/detailed",
    "/streams/v1/state/partitions",
    "/v1/dead-letters",
    "/v1/dead-letters/messages",
    "/v1/dead-letters/tasks",
    "/v1/job-states",
    "/v1/jobs",
    "/v1/lanes/parked",
    "/v1/lanes/stuck",
    "/v1/messages/{message}",
    "/v1/overview",
    "/v1/overview/groups",
    "/v1/overview/history",
    "/v1/overview/queues",
    "/v1/overview/subscriptions",
    "/v1/overview/workers",
    "/v1/queues",
    "/v1/queues/{id}",
    "/v1/queues/{id}/groups",
    "/v1/queues/{id}/messages",
    "/v1/queues/{id}/messages/{message}",
    "/v1/queues/{id}/redrives",
    "/v1/queues/{id}/subscriptions",
    "/v1/queues/{id}/subscriptions/{subscription}",
    "/v1/quotas",
    "/v1/schedules",
    "/v1/schedules/{name}",
    "/v1/workflows",
];

impl Operation {
    /// Whether the response may leave out partitions that are down.
    #[doc(hidden)]
    pub fn may_be_partial(&self) -> bool {
        self.method == "get" && PATHS.contains(&self.path)
    }

    /// Whether a partial response that is a JSON object gains the field `missingPartitions`.
    #[doc(hidden)]
    pub fn names_missing_in_body(&self) -> bool {
        self.path != KEYED_BY_QUEUE
    }
}

/// Adds both headers and the field to an OpenAPI document.
pub(crate) fn describe(document: &mut Value) {
    let about = "Only in a partial response: the partitions that are down and left out, and `catalog` if names and settings may be out of date.";
    for operation in operations().iter().filter(|operation| operation.may_be_partial()) {
        let described = &mut document["paths"][operation.path]["get"];
        if let Some(parameters) = described["parameters"].as_array_mut() {
            parameters.push(json!({
                "name": REQUIRE_COMPLETE_HEADER, "in": "header", "schema": { "type": "string", "enum": ["1"] },
                "description": "Fail with 503 instead of leaving out partitions that are down.",
            }));
        }
        let success = &mut described["responses"]["200"];
        success["headers"][MISSING_PARTITIONS_HEADER] =
            json!({ "description": about, "schema": { "type": "string" } });
        let reference = success.pointer("/content/application~1json/schema/$ref");
        let pointer = reference
            .and_then(|reference| Some(format!("{}/properties", reference.as_str()?.strip_prefix('#')?)));
        if let Some(properties) = pointer.and_then(|pointer| document.pointer_mut(&pointer)) {
            properties["missingPartitions"] =
                json!({ "description": about, "type": "array", "items": { "type": "string" } });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_is_a_documented_route() {
        let document = crate::openapi("1");
        for path in PATHS {
            let headers = &document["paths"][path]["get"]["responses"]["200"]["headers"];
            assert!(headers[MISSING_PARTITIONS_HEADER].is_object(), "{path}");
        }
        let list = &document["components"]["schemas"]["QueueList"];
        assert_eq!(list["properties"]["missingPartitions"]["type"], "array");
    }
}
