//! Stored formats. Delivery is tested against real nodes in `laneway-server`.

use laneway_node::messages::{Attribute, MessageId, ResourceId, WallTime};
use laneway_storage::codec;

use crate::directory::{Row, subscription_key, topic_key};
use crate::progress::Positions;
use crate::record::{Record, Stamp, Target};
use crate::signing::StoredKey;
use crate::types::{Endpoint, Publish, RetryPolicy, TopicRef};

const TOPIC: &str = r#"{"Topic":{"id":1,"project":"p","name":"t.fifo","settings":{"message_bytes_max":2048,"content_based_dedup":true,"dedup_per_group":true,"retry":{"retries":1,"delay_seconds_min":2,"delay_seconds_max":3},"tags":{"a":"b"},"metadata":{"c":"d"}},"created":4}}"#;

const SUBSCRIPTION: &str = r#"{"Subscription":{"id":340282366920938463463374607431768211455,"topic":{"project":"p","name":"t"},"topic_id":1,"endpoint":{"Url":"https://example.com/"},"settings":{"raw":true,"filter":"{}","filters_body":true,"dead_letter_queue":"dead","retry":null,"metadata":{}},"created":4,"confirmation":{"secret":5,"expires":6,"is_confirmed":false}}}"#;

#[test]
fn rows_and_their_keys_are_golden() {
    for stored in [TOPIC, SUBSCRIPTION] {
        let row: Row = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&row).unwrap(), stored);
    }
    let lanes = Endpoint::LaneQueue("q".to_owned());
    assert_eq!(serde_json::to_string(&lanes).unwrap(), r#"{"LaneQueue":"q"}"#);
    assert_eq!(
        codec::encode(&lanes),
        b"\x01\x02\x01q",
        "its row's key is a hash of this"
    );
    let endpoint = Endpoint::Queue("q".to_owned());
    assert_eq!(
        topic_key(&TopicRef::new("p", "t")),
        0x2973_ff78_31ce_9a42_a306_0671_3de4_6f73
    );
    assert_eq!(
        subscription_key(ResourceId(1), &endpoint),
        0x9abe_ea93_9699_e3ed_d6e2_9f76_a957_5cb7
    );
}

#[test]
fn record_is_golden() {
    let text = |text: &str| Some(text.to_owned());
    let record = Record {
        topic: "t".to_owned(),
        origin: "o".to_owned(),
        message: Publish {
            body: "b".to_owned(),
            queue_body: text("q"),
            http_body: text("h"),
            https_body: text("s"),
            subject: text("u"),
            attributes: vec![Attribute::text("n", "v")],
            group_id: text("g"),
            dedup_id: text("d"),
            sender: text("e"),
            trace_header: text("r"),
        },
        targets: vec![Target {
            subscription: ResourceId(7),
            queue: text("x"),
            raw: true,
        }],
        is_encrypted: true,
        stamp: Some(Stamp {
            id: MessageId(8),
            published: WallTime(9),
            seq: 10,
        }),
        token: text("k"),
    };
    let stored = b"\x01\x01t\x01o\x01b\x01\x01q\x01\x01h\x01\x01s\x01\x01u\x01\x01n\x00\x01v\
        \x01\x01g\x01\x01d\x01\x01e\x01\x01r\x01\x07\x01\x01x\x01\x01\x01\x08\x09\x0a\x01\x01k";
    assert_eq!(codec::encode(&record), stored);
    assert_eq!(codec::decode::<Record>(stored).unwrap(), record);
}

#[test]
fn positions_are_golden() {
    let positions = Positions::from([(ResourceId(7), (8, WallTime(9)))]);
    let stored = b"\x01\x01\x07\x08\x09";
    assert_eq!(codec::encode(&positions), stored);
    assert_eq!(codec::decode::<Positions>(stored).unwrap(), positions);
}

#[test]
fn signing_key_is_golden() {
    let stored = b"\x01\x01c\x01k";
    let key: StoredKey = codec::decode(stored).unwrap();
    assert_eq!((&key.certificate[..], &key.private_key[..]), ("c", &b"k"[..]));
    assert_eq!(codec::encode(&key), stored);
}

#[test]
fn retry_delays_grow_from_the_minimum_to_the_maximum() {
    let delays = |retries, delay_seconds_min, delay_seconds_max| {
        let policy = RetryPolicy {
            retries,
            delay_seconds_min,
            delay_seconds_max,
        };
        Vec::from_iter((1..).map_while(|attempt| policy.delay_after(attempt)))
    };
    assert_eq!(delays(3, 20, 20), [20, 20, 20]);
    assert_eq!(delays(4, 1, 10), [1, 4, 7, 10]);
    assert_eq!(delays(1, 2, 60), [2]);
    assert!(delays(0, 1, 1).is_empty());
}
