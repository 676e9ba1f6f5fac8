//! A client for both protocols. It checks each response's framing, and returns its content as JSON with
//! strings for leaves.

use std::time::SystemTime;

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningInstructions, SigningSettings, sign};
use aws_sigv4::sign::v4::SigningParams;
use quick_xml::events::Event;
use serde_json::{Value, json};
use url::form_urlencoded::byte_serialize;

use crate::broker::Broker;
use crate::client::Answer;

#[derive(Clone)]
pub(crate) struct Sqs<'a> {
    pub(super) broker: &'a Broker,
    pub(super) is_json: bool,
    pub(crate) key: Option<Key>,
    /// Further header lines.
    pub(super) headers: &'a str,
}

#[derive(Clone)]
pub(crate) struct Key {
    pub(crate) id: String,
    pub(crate) secret: String,
    pub(super) time: SystemTime,
}

impl Key {
    pub(super) fn sign(&self, target: &str, body: &str, settings: SigningSettings) -> SigningInstructions {
        self.sign_for("sqs", target, body, settings)
    }

    pub(crate) fn sign_for(
        &self,
        service: &str,
        target: &str,
        body: &str,
        settings: SigningSettings,
    ) -> SigningInstructions {
        let identity = Credentials::new(&self.id, &self.secret, None, None, "test").into();
        let params = SigningParams::builder()
            .identity(&identity)
            .region("eu-west-9")
            .name(service)
            .time(self.time)
            .settings(settings);
        let body = SignableBody::Bytes(body.as_bytes());
        let request = SignableRequest::new("POST", format!("http://test{target}"), std::iter::empty(), body);
        sign(request.unwrap(), &params.build().unwrap().into())
            .unwrap()
            .into_parts()
            .0
    }
}

impl<'a> Sqs<'a> {
    pub(crate) fn both(broker: &'a Broker) -> [Self; 2] {
        [true, false].map(|is_json| Self {
            broker,
            is_json,
            key: None,
            headers: "",
        })
    }

    /// The output, or the error's code as a string.
    pub(super) async fn call(&self, action: &str, input: &Value) -> Value {
        self.raw(action, &self.encode(action, input)).await
    }

    pub(super) fn encode(&self, action: &str, input: &Value) -> String {
        if self.is_json {
            input.to_string()
        } else {
            format!("Action={action}{}", flatten(action, "", input))
        }
    }

    pub(super) async fn send(&self, action: &str, body: &str) -> crate::client::Client {
        let mut headers = if self.is_json {
            format!("content-type: application/x-amz-json-1.0\r\nx-amz-target: AmazonSQS.{action}\r\n")
        } else {
            "content-type: application/x-www-form-urlencoded; charset=utf-8\r\n".to_owned()
        };
        if let Some(key) = &self.key {
            let signed = key.sign("/", body, SigningSettings::default());
            headers.extend(
                signed
                    .headers()
                    .map(|(name, value)| format!("{name}: {value}\r\n")),
            );
        }
        let mut client = self.broker.client().await;
        client
            .send_with("POST", "/", &(headers + self.headers), body)
            .await;
        client
    }

    pub(super) async fn raw(&self, action: &str, body: &str) -> Value {
        self.decode(action, &self.send(action, body).await.answer("POST").await)
    }

    pub(super) fn decode(&self, action: &str, response: &Answer) -> Value {
        let id = response.header("x-amzn-RequestId").unwrap();
        let fault = if response.status < 500 {
            "Sender"
        } else {
            "Receiver"
        };
        if self.is_json {
            assert_eq!(
                response.header("content-type"),
                Some("application/x-amz-json-1.0")
            );
            let body = response.json();
            if response.status == 200 {
                return with_text_leaves(body);
            }
            let (code, side) = response
                .header("x-amzn-query-error")
                .unwrap()
                .split_once(';')
                .unwrap();
            assert_eq!(side, fault);
            assert_eq!(body["__type"], format!("com.amazonaws.sqs#{}", shape(code)));
            return error(response.status, code, &body["message"]);
        }
        assert_eq!(response.header("content-type"), Some("text/xml"));
        assert!(
            response
                .body
                .contains(r#"Response xmlns="http://queue.amazonaws.com/doc/2012-11-05/">"#)
        );
        let document = parse_xml(action, &response.body);
        if response.status == 200 {
            let body = &document[format!("{action}Response")];
            assert_eq!(body["ResponseMetadata"]["RequestId"], id);
            let result = &body[format!("{action}Result")];
            let has_output = ["Get", "List", "Send", "Receive", "Create", "Batch", "Task"]
                .iter()
                .any(|word| action.contains(word));
            assert_eq!(!result.is_null(), has_output, "{response:?}");
            return result.as_object().cloned().unwrap_or_default().into();
        }
        let (body, detail) = (&document["ErrorResponse"], &document["ErrorResponse"]["Error"]);
        assert!(body["RequestId"] == id && detail["Type"] == fault, "{body}");
        error(
            response.status,
            detail["Code"].as_str().unwrap(),
            &detail["Message"],
        )
    }

    pub(super) async fn delete_queues(&self) {
        for url in self.call("ListQueues", &json!({})).await["QueueUrls"]
            .as_array()
            .unwrap()
        {
            assert_eq!(
                self.call("DeleteQueue", &json!({"QueueUrl": url})).await,
                json!({})
            );
        }
    }
}

/// The code, with `+` for its long prefix, and its status unless that is 400.
pub(crate) fn error(status: u16, code: &str, message: &Value) -> Value {
    assert_ne!(message.as_str().unwrap(), "");
    format!("{} {status}", code.replace("AWS.SimpleQueueService.", "+"))
        .trim_end_matches(" 400")
        .into()
}

fn shape(code: &str) -> &str {
    match code.rsplit('.').next().unwrap() {
        "NonExistentQueue" => "QueueDoesNotExist",
        "QueueAlreadyExists" => "QueueNameExists",
        "MissingParameter" => "MissingRequiredParameterException",
        "InvalidParameterValue" => "InvalidParameterValueException",
        same => same,
    }
}

fn with_text_leaves(value: Value) -> Value {
    match value {
        Value::Object(members) => members
            .into_iter()
            .map(|(name, value)| (name, with_text_leaves(value)))
            .collect(),
        Value::Array(items) => items.into_iter().map(with_text_leaves).collect(),
        Value::String(_) => value,
        other => other.to_string().into(),
    }
}

fn flatten(action: &str, key: &str, value: &Value) -> String {
    match value {
        Value::Array(items) if items.is_empty() => format!("&{key}="),
        Value::Array(items) => {
            let singular = match key {
                "Entries" => &format!("{action}RequestEntry"),
                "Actions" => "ActionName",
                "tags" => "Tag",
                plural => plural.strip_suffix('s').unwrap(),
            };
            (1..)
                .zip(items)
                .map(|(number, item)| flatten(action, &format!("{singular}.{number}"), item))
                .collect()
        }
        Value::Object(entries) if key.ends_with('s') => {
            let label = if key.ends_with("ags") { "Key" } else { "Name" };
            flatten(
                action,
                key,
                &entries
                    .iter()
                    .map(|(name, value)| json!({label: name, "Value": value}))
                    .collect(),
            )
        }
        Value::Object(members) => members
            .iter()
            .map(|(name, value)| flatten(action, format!("{key}.{name}").trim_start_matches('.'), value))
            .collect(),
        Value::String(text) => format!("&{key}={}", byte_serialize(text.as_bytes()).collect::<String>()),
        other => format!("&{key}={other}"),
    }
}

fn parse_xml(action: &str, xml: &str) -> Value {
    assert!(!xml.contains('\r'), "XML parsers turn a raw CR into LF");
    let mut reader = quick_xml::Reader::from_str(xml);
    let position = |reader: &quick_xml::Reader<_>| usize::try_from(reader.buffer_position()).unwrap();
    let mut open = vec![(0, Value::Null)];
    loop {
        let before = position(&reader);
        match reader.read_event().unwrap() {
            Event::Start(_) => open.push((position(&reader), Value::Null)),
            Event::End(_) => {
                let (start, mut value) = open.pop().unwrap();
                if value.is_null() {
                    value = quick_xml::escape::unescape(&xml[start..before]).unwrap().into();
                }
                add_child(
                    action,
                    &mut open.last_mut().unwrap().1,
                    &xml[before + 2..position(&reader) - 1],
                    value,
                );
            }
            Event::Eof => return open.remove(0).1,
            _ => {}
        }
    }
}

fn add_child(action: &str, parent: &mut Value, name: &str, value: Value) {
    let list = match (name, action) {
        ("QueueUrl", "ListQueues") => "QueueUrls",
        ("QueueUrl", "ListDeadLetterSourceQueues") => "queueUrls",
        ("Message", _) if value.is_object() => "Messages",
        ("BatchResultErrorEntry", _) => "Failed",
        ("ListMessageMoveTasksResultEntry", _) => "Results",
        _ if name == format!("{action}ResultEntry") => "Successful",
        ("Attribute" | "MessageAttribute" | "Tag", _) => {
            let key = value[if name == "Tag" { "Key" } else { "Name" }]
                .as_str()
                .unwrap();
            parent[format!("{name}s")][key] = value["Value"].clone();
            return;
        }
        _ => {
            parent[name] = value;
            return;
        }
    };
    match &mut parent[list] {
        Value::Array(items) => items.push(value),
        absent => *absent = json!([value]),
    }
}
