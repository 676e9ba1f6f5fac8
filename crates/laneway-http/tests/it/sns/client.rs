//! An SNS and STS client for the SQS tests' tables. It passes the actions on queues to their client.

use aws_sigv4::http_request::SigningSettings;
use quick_xml::events::Event;
use serde_json::{Value, json};
use url::form_urlencoded::byte_serialize;

use crate::broker::Broker;
use crate::client::Answer;
use crate::sqs::client::{Key, Sqs, error};
use crate::sqs::script;

pub(super) struct Sns<'a> {
    pub(super) broker: &'a Broker,
    pub(super) key: Option<Key>,
}

impl Sns<'_> {
    /// The second word of a line is a topic's name, or for an SQS action a queue's.
    pub(super) async fn run(&self, table: &str) {
        let [mut sqs, _] = Sqs::both(self.broker);
        sqs.key.clone_from(&self.key);
        script::run(table, async |action, name, mut input| {
            if action.contains("Queue") || action.contains("Message") {
                return sqs.call_on(action, name, input).await;
            }
            match name {
                None => {}
                Some(name) if action == "CreateTopic" => input["Name"] = name.into(),
                Some(name) => {
                    let parameter = if action.ends_with("Resource") {
                        "ResourceArn"
                    } else {
                        "TopicArn"
                    };
                    input[parameter] = format!("arn:aws:sns:r:1:{name}").into();
                }
            }
            let service = if action == "GetCallerIdentity" {
                "sts"
            } else {
                "sns"
            };
            self.call(service, action, &input).await
        })
        .await;
    }

    /// The output, or the error's code as a string. `scope` is the service that the request is signed for.
    pub(super) async fn call(&self, scope: &str, action: &str, input: &Value) -> Value {
        decode(action, &self.send(scope, action, input).await)
    }

    pub(super) async fn send(&self, scope: &str, action: &str, input: &Value) -> Answer {
        let version = if scope == "sns" { "&Version=2010-03-31" } else { "" };
        let body = format!("Action={action}{version}{}", flatten("", input));
        let mut headers = "content-type: application/x-www-form-urlencoded\r\n".to_owned();
        if let Some(key) = &self.key {
            let signed = key.sign_for(scope, "/", &body, SigningSettings::default());
            headers.extend(
                signed
                    .headers()
                    .map(|(name, value)| format!("{name}: {value}\r\n")),
            );
        }
        let mut client = self.broker.client().await;
        client.send_with("POST", "/", &headers, &body).await;
        client.answer("POST").await
    }
}

pub(super) fn decode(action: &str, response: &Answer) -> Value {
    let namespace = match action {
        "GetCallerIdentity" => "https://sts.amazonaws.com/doc/2011-06-15/",
        _ => "http://sns.amazonaws.com/doc/2010-03-31/",
    };
    assert!(response.body.contains(namespace), "{response:?}");
    let document = parse_xml(&response.body);
    if response.status != 200 {
        let detail = &document["ErrorResponse"]["Error"];
        return error(
            response.status,
            detail["Code"].as_str().unwrap(),
            &detail["Message"],
        );
    }
    let body = &document[format!("{action}Response")];
    assert_eq!(
        body["ResponseMetadata"]["RequestId"].as_str(),
        response.header("x-amzn-RequestId")
    );
    let result = &body[format!("{action}Result")];
    let is_void = action.starts_with("Set") || matches!(action, "DeleteTopic" | "Unsubscribe");
    assert_eq!(result.is_null(), is_void, "{response:?}");
    result.as_object().cloned().unwrap_or_default().into()
}

fn flatten(key: &str, value: &Value) -> String {
    let numbered = |wrapper: &str, items: Vec<Value>| -> String {
        let items = (1..).zip(items);
        items
            .map(|(number, item)| flatten(&format!("{key}.{wrapper}.{number}"), &item))
            .collect()
    };
    match value {
        Value::Array(items) if items.is_empty() => format!("&{key}="),
        Value::Array(items) => numbered("member", items.clone()),
        Value::Object(entries) if key.ends_with("Attributes") => {
            let [name, value] = if key == "Attributes" {
                ["key", "value"]
            } else {
                ["Name", "Value"]
            };
            numbered(
                "entry",
                entries
                    .iter()
                    .map(|entry| json!({name: entry.0, value: entry.1}))
                    .collect(),
            )
        }
        Value::Object(members) => members
            .iter()
            .map(|(name, value)| flatten(format!("{key}.{name}").trim_start_matches('.'), value))
            .collect(),
        _ => format!(
            "&{key}={}",
            String::from_iter(byte_serialize(value.as_str().unwrap().as_bytes()))
        ),
    }
}

fn parse_xml(xml: &str) -> Value {
    let mut reader = quick_xml::Reader::from_str(xml);
    let position = |reader: &quick_xml::Reader<_>| usize::try_from(reader.buffer_position()).unwrap();
    let mut open = vec![(0, Value::Null)];
    loop {
        let before = position(&reader);
        match reader.read_event().unwrap() {
            Event::Start(_) => open.push((position(&reader), Value::Null)),
            Event::End(_) => {
                let (start, mut value) = open.pop().unwrap();
                let name = &xml[before + 2..position(&reader) - 1];
                if value.is_null() {
                    value = match name {
                        "Topics" | "Subscriptions" | "Tags" | "Successful" | "Failed" => json!([]),
                        _ => quick_xml::escape::unescape(&xml[start..before]).unwrap().into(),
                    };
                }
                match (name, &mut open.last_mut().unwrap().1) {
                    ("member", Value::Array(items)) => items.push(value),
                    ("member", parent) => *parent = json!([value]),
                    ("entry", parent) => parent[value["key"].as_str().unwrap()] = value["value"].clone(),
                    (_, parent) => parent[name] = value,
                }
            }
            Event::Eof => return open.remove(0).1,
            _ => {}
        }
    }
}
