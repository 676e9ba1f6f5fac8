use std::fmt::Debug;

use serde::de::DeserializeOwned;
use serde_json::{Value, from_str, json, to_string};

use super::*;

/// Both forms read and write the same text, and convert into each other.
fn check<Flat, Old>(json: &Value)
where
    Flat: Serialize + DeserializeOwned + From<Old> + Clone + PartialEq + Debug,
    Old: Serialize + DeserializeOwned + From<Flat> + Clone + PartialEq + Debug,
{
    let flat: Flat = from_str(&json.to_string()).unwrap();
    let old: Old = from_str(&json.to_string()).unwrap();
    assert_eq!(&serde_json::to_value(&flat).unwrap(), json);
    assert_eq!(to_string(&flat).unwrap(), to_string(&old).unwrap());
    assert_eq!(Flat::from(old.clone()), flat);
    assert_eq!(Old::from(flat), old);
}

#[test]
fn wrappers_and_flat_types_have_the_same_json() {
    let mut queue = json!({
        "name": "q", "type": "fifo", "visibilityTimeout": 1, "retention": 2, "delay": 3, "maxMessageBytes": 4,
        "contentBasedDeduplication": true, "dedupScope": "queue", "paused": true, "retry": null,
        "redrive": {"deadLetterQueue": "d", "maxReceiveCount": 5}, "onExhausted": "park",
        "limits": {"rate": {"count": 6, "per": 7}}, "deadLetterOnExpiry": true, "encryptionEnabled": false,
        "tags": {"a": "b"}, "sqsAttributes": {"Policy": "p"},
    });
    check::<QueueSettings, QueueSpec>(&queue);
    check::<QueueSettings, QueueSpec>(&json!({}));
    check::<QueueSettings, QueueSpec>(&json!({"limits": null}));
    for key in ["id", "createdAt", "updatedAt"] {
        queue[key] = key.into();
    }
    queue["approximate"] = Value::Null;
    queue["jobs"] = json!({"scheduled": 8, "expired": 9, "priorities": [], "throttledBy": ["rate"]});
    check::<QueueInfo, QueueDetails>(&queue);

    let mut controls =
        json!({"paused": true, "retryBackoffMs": 1, "retryBackoffMaxMs": 2, "leaseExpiryLimit": 3});
    check::<LaneControlsPatch, WithOnExhausted<ControlsPatch>>(&controls);
    controls["onExhausted"] = "park".into();
    check::<LaneControlsPatch, WithOnExhausted<ControlsPatch>>(&controls);
    controls["queue"] = "q".into();
    check::<LaneControls, WithOnExhausted<Controls>>(&controls);
}

#[test]
fn wrappers_read_snake_case_and_reject_unknown_keys() {
    let spec: QueueSpec = from_str(r#"{"on_exhausted":"park","encryption_enabled":"true"}"#).unwrap();
    assert_eq!(spec.on_exhausted, Some(OnExhausted::Park));
    assert_eq!(spec.encryption_enabled, Some(true));
    let patch: WithOnExhausted<ControlsPatch> = from_str(r#"{"on_exhausted":"park"}"#).unwrap();
    assert_eq!(patch.on_exhausted, Some(OnExhausted::Park));
    for error in [
        from_str::<QueueSpec>(r#"{"pause":true}"#).unwrap_err(),
        from_str::<WithOnExhausted<ControlsPatch>>(r#"{"pause":true}"#).unwrap_err(),
    ] {
        assert!(error.to_string().starts_with("unknown field `pause`"), "{error}");
    }
}

#[test]
fn wrappers_in_an_object_read_their_inner_fields_in_snake_case() {
    fn read<T: DeserializeOwned>(text: &str) -> T {
        from_str::<Object<T>>(text).unwrap().0
    }
    let patch: WithOnExhausted<ControlsPatch> = read(r#"{"retry_backoff_ms":5,"on_exhausted":"park"}"#);
    assert_eq!(patch, read(r#"{"retryBackoffMs":5,"onExhausted":"park"}"#));
    assert_eq!(patch.settings.retry_backoff_ms, Some(Int(5)));
    let controls: WithOnExhausted<Controls> = read(
        r#"{"queue":"q","paused":false,"retry_backoff_ms":1,"retry_backoff_max_ms":2,"lease_expiry_limit":3}"#,
    );
    assert_eq!(controls.settings.lease_expiry_limit, 3);
    let spec: QueueSpec = read(r#"{"visibility_timeout":7,"dead_letter_on_expiry":true}"#);
    assert_eq!(
        (spec.settings.visibility_timeout, spec.dead_letter_on_expiry),
        (Some(7), Some(true))
    );
}
