//! Runs a job with each pair of features, and compares the outcome with the table in `docs/tenants.md`.

use futures_util::TryStreamExt;
use laneway_client::{Client, Cluster};
use serde_json::{Value, json};

use super::manual;
use super::shop::Shop;
use crate::deployed::block_on;
use crate::http::Http;

/// A job has only one of these, and no request can name two.
const SENDERS: [&str; 4] = ["schedule", "workflow", "transaction", "outbox"];

/// What the error of each refused pair advises.
const ADVICE: [([&str; 2], &str); 6] = [
    (["tenant", "FIFO"], "the groups of a fifo queue always take turns"),
    (["priority", "FIFO"], "standard queues"),
    (["unique key", "workflow"], "`key`"),
    (["unique key", "FIFO"], "use dedupId"),
    (["sleep", "FIFO"], "use a standard queue"),
    (["workflow", "FIFO"], "a standard queue"),
];

/// The text of the broker's refusal.
type Outcome<T = ()> = Result<T, String>;

struct Trial<'a> {
    shop: &'a Shop,
    pair: [&'a str; 2],
    queue: String,
}

impl Trial<'_> {
    fn has(&self, feature: &str) -> bool {
        self.pair.contains(&feature)
    }

    fn request(&self, line: &str, body: &Value) -> Outcome<Value> {
        let line = format!("{} {body}", line.replace("QUEUE", &self.queue));
        let (status, response) = block_on(Http::new(&self.shop.broker_url, "").send(&line));
        assert!(status < 300 || status == 400, "{line}: {status} {response}");
        let places = ["/error", "/messages/0/error", "/results/0/error"];
        let errors = places.map(|at| response.pointer(at).filter(|error| !error.is_null()));
        let error = errors.into_iter().flatten().next().map(Value::to_string);
        error.map_or(Ok(response), Err)
    }

    fn create_queues(&self) -> Outcome {
        let kind = if self.has("FIFO") { "fifo" } else { "standard" };
        let dead = format!("{}-dead", self.queue);
        self.request("POST /v1/queues", &json!({"name": dead, "type": kind}))?;
        let redrive = json!({"deadLetterQueue": dead, "maxReceiveCount": 5});
        let mut settings = json!({"name": self.queue, "type": kind, "redrive": redrive});
        if self.has("tenant") {
            settings["fairGroups"] = true.into();
        }
        self.request("POST /v1/queues", &settings).map(drop)
    }

    /// The fields that the message is sent with, and that it must keep.
    fn controls(&self) -> Value {
        let all = [
            ("tenant", "groupId", json!("acme")),
            ("FIFO", "groupId", json!("acme")),
            ("priority", "priority", json!(7)),
            ("unique key", "uniqueKey", json!("k")),
        ];
        let chosen = all.into_iter().filter(|(feature, ..)| self.has(feature));
        chosen.map(|(_, field, value)| (field, value)).collect()
    }

    fn send(&self) -> Outcome {
        let (mut message, queue) = (self.controls(), &self.queue);
        if self.has("outbox") {
            message["keep"] = 3_600.into();
            let group = message.as_object_mut().unwrap().remove("groupId");
            let key = group.map_or("NULL", |_| "'acme'");
            let row = format!("'{queue}', {key}, '1', '{message}'");
            let insert = format!("INSERT INTO laneway_outbox (queue, key, body, options) VALUES ({row})");
            self.shop.session().run(&insert);
            return Ok(());
        }
        message["body"] = "1".into();
        if self.has("workflow") {
            message["queue"] = queue.as_str().into();
            let steps = json!([{"name": "only", "jobs": [message]}]);
            return self
                .request("POST /v1/workflows", &json!({"steps": steps}))
                .map(drop);
        }
        message["keep"] = 3_600.into();
        let sent = if self.has("schedule") {
            let schedule = json!({"every": "300d", "queue": queue, "message": message});
            self.request("PUT /v1/schedules/QUEUE", &schedule)?;
            self.request("POST /v1/schedules/QUEUE/run", &json!({}))
        } else if self.has("transaction") {
            let operations = json!([{"type": "sendMessage", "queue": queue, "message": message}]);
            self.request("POST /api/v1/transaction", &json!({"operations": operations}))
        } else {
            self.request("POST /v1/queues/QUEUE/messages", &json!({"messages": [message]}))
        };
        sent.map(drop)
    }

    /// Receives the job, and checks that it still has its controls.
    fn receive(&self) -> Outcome<Value> {
        let options = json!({"waitTime": 30, "visibilityTimeout": "1h"});
        let message = self.request("POST /v1/queues/QUEUE/receive", &options)?["messages"][0].take();
        assert!(message["job"]["id"].is_string(), "{:?}: {message}", self.pair);
        let (stored, mut controls) = (self.shop.peek(&self.queue).remove(0), self.controls());
        for (field, value) in controls.as_object().unwrap() {
            assert_eq!(stored[field], *value, "{:?}: {stored}", self.pair);
        }
        if self.has("unique key") {
            controls["body"] = "2".into();
            let sent = self.request("POST /v1/queues/QUEUE/messages", &json!({"messages": [controls]}))?;
            assert_eq!(sent["messages"][0]["duplicate"], true, "{:?}", self.pair);
        }
        Ok(message)
    }

    fn settle(&self, action: &str, message: &Value, mut item: Value) -> Outcome {
        item["receipt"] = message["receipt"].clone();
        let line = format!("POST /v1/queues/QUEUE/{action}");
        self.request(&line, &json!({"receipts": [item]})).map(drop)
    }

    fn run(&self) -> Outcome {
        self.create_queues()?;
        self.send()?;
        let mut message = self.receive()?;
        let job = format!("/v1/jobs/{}", message["job"]["id"].as_str().unwrap());
        if self.has("output") {
            self.settle(
                "append",
                &message,
                json!({"at": 0, "output": [{"value": "token"}]}),
            )?;
        }
        if self.has("memo") {
            self.settle(
                "append",
                &message,
                json!({"at": 0, "memos": [{"key": "k", "value": 7}]}),
            )?;
        }
        if self.has("replay") {
            self.settle("dead-letter", &message, json!({}))?;
            self.request("POST /v1/queues/QUEUE-dead/redrives", &json!({}))?;
            message = self.receive()?;
        }
        if self.has("sleep") {
            self.settle("sleep", &message, json!({"delay": "1d"}))?;
            self.request(&format!("POST {job}/wake"), &json!({"signal": "yes"}))?;
            message = self.receive()?;
            assert_eq!(message["job"]["signal"], "yes", "{:?}", self.pair);
        }
        if self.has("memo") {
            let page = self.request(
                "POST /v1/queues/QUEUE/memos",
                &json!({"receipt": message["receipt"]}),
            )?;
            assert_eq!(
                page["memos"],
                json!([{"key": "k", "value": 7}]),
                "{:?}",
                self.pair
            );
        }
        self.settle("ack", &message, json!({"result": "done"}))?;
        let record = self.shop.call(200, &format!("GET {job}"));
        assert_eq!(
            json!([record["state"], record["result"], record["groupId"]]),
            json!(["succeeded", "done", self.has("tenant").then_some("acme")]),
            "{:?}",
            self.pair
        );
        if self.has("output") {
            assert_eq!(self.output(&record), [r#""token""#], "{:?}", self.pair);
        }
        Ok(())
    }

    fn output(&self, record: &Value) -> Vec<String> {
        let cluster = Cluster::new([Client::new(&self.shop.broker_url).unwrap()]).unwrap();
        let job = cluster.job::<()>(record["id"].as_str().unwrap());
        let events: Vec<_> = block_on(job.follow(None).try_collect()).unwrap();
        let values = events.into_iter().filter_map(|event| event.value);
        values.map(|value| value.get().to_owned()).collect()
    }
}

#[test]
fn each_pair_of_features_works_or_its_error_says_what_to_use() {
    let Some(shop) = Shop::open() else { return };
    let (_relay, page) = (shop.relay(""), manual("tenants.md"));
    let section = page.split("## What combines").nth(1).unwrap();
    let lines = section.lines().skip_while(|line| !line.starts_with('|'));
    let rows: Vec<Vec<&str>> = lines
        .take_while(|line| line.starts_with('|'))
        .map(|line| line.split('|').skip(1).map(str::trim).collect())
        .collect();
    let mut pairs = 0;
    for (at, row) in rows[2..].iter().enumerate() {
        for (other, cell) in rows[0].iter().zip(row).skip(1).take(at + 1) {
            pairs += 1;
            let pair = [*other, row[0]];
            if pair.iter().all(|feature| SENDERS.contains(feature)) {
                assert_eq!(*cell, "one sender", "{pair:?}");
                continue;
            }
            let (shop, queue) = (&shop, format!("pair-{pairs}"));
            let advice = ADVICE.iter().find(|(refused, _)| *refused == pair);
            match (*cell, Trial { shop, pair, queue }.run(), advice) {
                ("yes", Ok(()), None) => {}
                ("no", Err(error), Some((_, advice))) if error.contains(advice) => {}
                unexpected => panic!("{pair:?}: {unexpected:?}"),
            }
        }
    }
    assert_eq!(pairs, 66);
}
