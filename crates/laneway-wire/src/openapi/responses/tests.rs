use serde::Deserialize;
use serde_json::Map;

use super::*;
use crate::group_rates::{GroupRate, WithRate};
use crate::openapi::{openapi, strict_document};
use crate::queues::{GroupSettings, QueueGroup, QueueInfo, QueueSettings, Rate};
use crate::schedules::{Schedule, ScheduleSpec};
use crate::topics::{TopicSubscription, TopicSubscriptionRequest};
use crate::{GroupOnQueue, GroupRow, Object, controls::LaneReport, inspect::GroupReport};

type Read = fn(&'static str) -> Result<(), String>;

fn read<T: Deserialize<'static>>(json: &'static str) -> Result<(), String> {
    let value = serde_json::from_str::<T>(json);
    value.map(drop).map_err(|error| error.to_string())
}

/// The response types that contain a type that denies unknown fields, by the names of their schemas.
const READERS: &[(&str, Read)] = &[
    ("GroupLag", read::<GroupReport>),
    ("GroupOnQueue", read::<WithRate<GroupOnQueue<'static>>>),
    ("GroupRate", read::<GroupRate>),
    ("GroupRow", read::<WithRate<GroupRow<'static>>>),
    ("GroupSettings", read::<GroupSettings>),
    ("LaneReport", read::<WithRate<LaneReport>>),
    ("Queue", read::<QueueInfo>),
    ("QueueGroup", read::<QueueGroup>),
    ("Schedule", read::<Schedule>),
    ("TopicSubscription", read::<TopicSubscription>),
];

/// A value with every field that `schema` has, and with a new field in each struct.
fn sample(document: &Value, schema: &Value) -> Value {
    if let Some(name) = referenced_name(schema) {
        return sample(document, &document["components"]["schemas"][name]);
    }
    if let Some(first) = schema["anyOf"].get(0).or_else(|| schema["oneOf"].get(0)) {
        return sample(document, first);
    }
    if let Some(word) = schema.get("const").or_else(|| schema["enum"].get(0)) {
        return word.clone();
    }
    match schema["type"].as_str().or_else(|| schema["type"][0].as_str()) {
        Some("object") => {
            let mut object = Map::new();
            for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
                object.insert(name.clone(), sample(document, schema));
                object.insert("newField".to_owned(), json!({"count": [null]}));
            }
            object.into()
        }
        Some("array") => json!([sample(document, &schema["items"])]),
        Some("string") => json!("text"),
        Some("boolean") => json!(true),
        _ => json!(1),
    }
}

fn is_closed(schema: &Value) -> bool {
    denies_unknown_fields(schema) || children(schema).into_iter().any(is_closed)
}

fn refers_to_closed(document: &Value, schema: &Value) -> bool {
    referenced_name(schema).is_some_and(|name| is_closed(&document["components"]["schemas"][name]))
        || (children(schema).into_iter()).any(|child| refers_to_closed(document, child))
}

#[test]
fn every_response_type_accepts_new_fields() {
    let document = strict_document("1.2.3");
    let schemas = &document["components"]["schemas"];
    for operation in children(&document["paths"]).into_iter().flat_map(children) {
        let responses = &operation["responses"];
        assert!(!refers_to_closed(&document, responses), "{responses}");
    }
    // Serde ignores unknown fields by default, so only these types can fail.
    let mut at_risk = response_schemas(&document);
    at_risk.retain(|name| !is_closed(&schemas[name]) && refers_to_closed(&document, &schemas[name]));
    let tested = BTreeSet::from_iter(READERS.iter().map(|(name, _)| (*name).to_owned()));
    assert_eq!(
        at_risk, tested,
        "read the field with input::tolerant, and list its type"
    );
    for (name, read) in READERS {
        let json = sample(&document, &schemas[name]).to_string().leak();
        assert_eq!(read(json), Ok(()), "{name}");
    }
}

#[test]
fn document_closes_only_the_schemas_of_requests() {
    let document = openapi("1.2.3");
    let schemas = &document["components"]["schemas"];
    let names = response_schemas(&document);
    assert!(names.contains("Rate") && is_closed(&schemas["QueueRequest"]));
    for name in names {
        assert!(!is_closed(&schemas[&name]), "{name}");
    }
}

#[test]
fn requests_refuse_unknown_fields_at_every_depth() {
    // A response on the same thread leaves nothing behind, whether it is read or not.
    let rate = r#"{"queue":"q","consumerGroup":"g","throttled":false,"rate":{"x":0,"count":1,"per":1}}"#;
    assert_eq!(read::<GroupRate>(rate), Ok(()));
    assert!(read::<GroupRate>(r#"{"rate":{"count":[]}}"#).is_err());
    let requests: [(Read, &str); 10] = [
        (read::<Object<Rate>>, r#"{"x":0}"#),
        (read::<Object<QueueSettings>>, r#"{"retry":{"x":0}}"#),
        (read::<Object<QueueSettings>>, r#"{"redrive":{"x":0}}"#),
        (read::<Object<QueueSettings>>, r#"{"limits":{"x":0}}"#),
        (read::<Object<QueueSettings>>, r#"{"limits":{"perKey":{"x":0}}}"#),
        (
            read::<Object<QueueSettings>>,
            r#"{"limits":{"perKey":{"rate":{"x":0}}}}"#,
        ),
        (read::<Object<QueueSettings>>, r#"{"limits":{"rate":{"x":0}}}"#),
        (read::<Object<TopicSubscriptionRequest>>, r#"{"retry":{"x":0}}"#),
        (read::<Object<ScheduleSpec>>, r#"{"x":0}"#),
        (read::<Object<ScheduleSpec>>, r#"{"message":{"x":0}}"#),
    ];
    for (read, json) in requests {
        assert!(read(json).unwrap_err().contains("unknown field `x`"), "{json}");
    }
}
