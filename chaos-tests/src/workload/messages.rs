//! The message-queue workload's requests as calls of the `/v1` HTTP API.

use bytes::Bytes;
use hyper::Method;
use laneway_sim::workload::messages::{Action, Incoming, MessageBroker, Outgoing, RedriveState};
use laneway_sim::workload::{Attempt, Failure, Sent};
use serde_json::{Value, json};

use super::client::HttpBroker;

impl MessageBroker for HttpBroker {
    async fn create_queue(
        &mut self,
        name: &str,
        fifo: bool,
        dead_letter: Option<(&str, u32)>,
    ) -> Attempt<String> {
        let queue_type = if fifo { "fifo" } else { "standard" };
        let body = json!({"name": name, "type": queue_type, "redrive": dead_letter.map(policy)});
        let sent = self.post("/v1/queues", body.to_string(), None).await;
        self.read("create", sent, |queue: Value| text(&queue["id"]))
            .result
    }

    async fn set_dead_letter(&mut self, queue: &str, dead_letter: (&str, u32)) -> Attempt<()> {
        let path = format!("/v1/queues/{queue}");
        let body = json!({"redrive": policy(dead_letter)}).to_string();
        let sent = self.send(Method::PATCH, &path, body.into(), None, 0).await;
        sent.result.map(drop)
    }

    async fn count(&mut self, queue: &str) -> Attempt<u64> {
        let sent = self.get(&format!("/v1/queues/{queue}"), 0).await;
        let total = |queue: Value| {
            let counts = ["visible", "inFlight", "delayed"].map(|state| queue["approximate"][state].as_u64());
            counts.into_iter().sum()
        };
        self.read("queue", sent, total).result
    }

    async fn send_messages(&mut self, queue: &str, messages: &[Outgoing], key: &str) -> Attempt<Vec<String>> {
        let item = |message: &Outgoing| match &message.group {
            Some(group) => json!({"body": message.body, "groupId": group}),
            None => json!({"body": message.body}),
        };
        let body = json!({"messages": messages.iter().map(item).collect::<Value>()});
        let path = format!("/v1/queues/{queue}/messages");
        let sent = self.post(&path, body.to_string(), Some(key)).await;
        self.read_batch(sent, "messages", messages.len(), |item| text(&item["messageId"]))
    }

    async fn receive(
        &mut self,
        queue: &str,
        messages_max: u32,
        visibility_seconds: u32,
        key: Option<&str>,
    ) -> Attempt<Vec<Incoming>> {
        let body =
            json!({"maxMessages": messages_max, "waitTime": 1, "visibilityTimeout": visibility_seconds});
        let (path, body) = (format!("/v1/queues/{queue}/receive"), body.to_string());
        let sent = self.send(Method::POST, &path, body.into(), key, 1000).await;
        let messages = |response: Value| response["messages"].as_array()?.iter().map(incoming).collect();
        self.read("receive", sent, messages).result
    }

    async fn settle(
        &mut self,
        queue: &str,
        receipts: &[&str],
        action: Action,
        key: Option<&str>,
    ) -> Attempt<Vec<bool>> {
        let route = match action {
            Action::Ack => "ack",
            Action::Nack => "nack",
            Action::Release => "release",
            Action::Hide(_) => "visibility",
        };
        let items = receipts.iter().map(|receipt| match action {
            Action::Ack | Action::Release => json!(receipt),
            Action::Nack => json!({"receipt": receipt}),
            Action::Hide(seconds) => json!({"receipt": receipt, "visibilityTimeout": seconds}),
        });
        let body = json!({"receipts": items.collect::<Value>()}).to_string();
        let sent = self.post(&format!("/v1/queues/{queue}/{route}"), body, key).await;
        self.read_batch(sent, "results", receipts.len(), |item| {
            item["ok"]
                .as_bool()
                .filter(|ok| *ok || item["error"]["code"] == "receipt_expired")
        })
    }

    async fn start_redrive(
        &mut self,
        queue: &str,
        destination: Option<&str>,
        rate: u32,
        key: &str,
    ) -> Attempt<String> {
        let body = json!({"destinationQueueId": destination, "maxMessagesPerSecond": rate});
        let path = format!("/v1/queues/{queue}/redrives");
        let sent = self.post(&path, body.to_string(), Some(key)).await;
        self.read("start redrive", sent, |redrive: Value| text(&redrive["id"]))
            .result
    }

    async fn redrive(&mut self, queue: &str, id: &str) -> Attempt<RedriveState> {
        let sent = self.get(&format!("/v1/queues/{queue}/redrives/{id}"), 0).await;
        self.read("redrive", sent, Some).result
    }
}

impl HttpBroker {
    /// Reads `count` results from the array `field`. A retryable error in any of them fails the attempt.
    fn read_batch<T>(
        &self,
        sent: Sent<Bytes>,
        field: &str,
        count: usize,
        convert: impl Fn(&Value) -> Option<T>,
    ) -> Attempt<Vec<T>> {
        let result = |item: &Value| match item["error"]["retryable"].as_bool() {
            Some(true) => Some(Err(Failure::Unknown(item.to_string()))),
            _ => convert(item).map(Ok),
        };
        let results = |response: Value| {
            let items = response[field].as_array().filter(|items| items.len() == count)?;
            items.iter().map(result).collect()
        };
        self.read(field, sent, results).result?
    }
}

fn policy((queue, receives_max): (&str, u32)) -> Value {
    json!({"deadLetterQueue": queue, "maxReceiveCount": receives_max})
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn incoming(message: &Value) -> Option<Incoming> {
    Some(Incoming {
        id: text(&message["messageId"])?,
        body: text(&message["body"])?,
        group: text(&message["groupId"]),
        receipt: text(&message["receipt"])?,
        receive_count: message["receiveCount"].as_u64()?.try_into().ok()?,
        source: text(&message["attributes"]["laneway.sourceQueue"]),
    })
}
