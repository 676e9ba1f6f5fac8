//! Entry for fuzzing: every reader of what clients send, on arbitrary bytes.

use axum::http::{HeaderMap, HeaderValue};
use bytes::Bytes;
use laneway_core::settings::GroupStart;
use laneway_node::PopSource;
use laneway_wire::limits::REQUEST_ID_HEADER;
use laneway_wire::queues as v1;

use crate::admin::cluster;
use crate::names::{Segments, request_id};
use crate::queen::{
    ack, configure, extend, fetch, lanes, message, pop, push, redrive, seek, traces, transaction,
};
use crate::query::Query;
use crate::queues::call;
use crate::{json, stamp};

/// What [`fuzz_body`] can be pointed at, by number.
pub const FUZZ_ROUTES: [&str; 18] = [
    "push",
    "ack",
    "ack_batch",
    "configure",
    "extend",
    "replay",
    "query",
    "pop",
    "discover",
    "dead_letters",
    "path",
    "header",
    "cluster",
    "seek",
    "transaction",
    "fetch",
    "changed",
    "trace",
];

/// Runs one of the readers of [`FUZZ_ROUTES`] (`route` modulo their number) on `bytes`. It never panics,
/// whatever they are.
///
/// `route` also selects one of the `/v1/queues` parsers, which gets the same bytes. So do all parsers of SQS,
/// of SNS and of the state store.
pub fn fuzz_body(route: u8, bytes: &[u8]) {
    let body = json::or_empty_object(Bytes::copy_from_slice(bytes));
    let text = String::from_utf8_lossy(bytes);
    fuzz_queues_body(route, &body);
    crate::sqs::fuzz(bytes);
    crate::sns::fuzz(bytes);
    crate::queen::state::fuzz(&body);
    // Only panics matter here: results are dropped.
    match usize::from(route) % FUZZ_ROUTES.len() {
        0 => drop(push::parse(None, None, &body, 100)),
        1 => drop(ack::parse_single(None, &body)),
        2 => drop(ack::parse_batch(None, &body)),
        3 => drop(configure::parse(&body)),
        4 => drop(extend::parse(&body)),
        5 => drop(redrive::destination(&body)),
        6 => drop(Query::parse(&text)),
        7 => drop(pop::parse(
            PopSource::Queue("q".into()),
            &text,
            GroupStart::Registration,
        )),
        8 => drop(pop::discovery(&text)),
        9 => drop(redrive::filter(&text)),
        10 => {
            for at in 0..8 {
                drop(Segments::of(&text).get(at));
            }
            drop(message::Address::of(&text));
            drop(pop::lane_source(&text));
        }
        11 => {
            drop(stamp::parse_time("time", &text, stamp::Purpose::Action));
            drop(laneway_node::times::time_or_age(&text, stamp::Purpose::Listing));
            laneway_node::spans::TraceParent::parse(bytes);
            if let Ok(value) = HeaderValue::from_bytes(bytes) {
                let headers =
                    HeaderMap::from_iter([(REQUEST_ID_HEADER.parse().expect("a header name"), value)]);
                drop(request_id(&headers));
            }
        }
        12 => drop(cluster::parse(&body)),
        13 => drop(seek::parse(&body)),
        14 => drop(transaction::parse(None, &body)),
        15 => drop(fetch::parse(&body)),
        16 => drop(lanes::parse(&body)),
        _ => drop(traces::parse(&body)),
    }
}

fn fuzz_queues_body(route: u8, body: &[u8]) {
    match route % 8 {
        0 => drop(call::parse::<v1::QueueSettings>(body)),
        1 => drop(call::parse::<v1::JobBatch>(body)),
        2 => drop(call::parse::<v1::ReceiveRequest>(body)),
        3 => drop(call::parse::<v1::ReceiptsRequest>(body)),
        4 => drop(call::parse::<v1::DetailedNackRequest>(body)),
        5 => drop(call::parse::<v1::VisibilityRequest>(body)),
        6 => drop(call::parse::<v1::RedriveOptions>(body)),
        _ => drop(call::parse::<v1::SubscriptionSpec>(body)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A small generator, so that the test needs no dependency and always does the same.
    struct Random(u64);

    impl Random {
        fn below(&mut self, bound: usize) -> usize {
            self.0 ^= self.0 << 13;
            self.0 ^= self.0 >> 7;
            self.0 ^= self.0 << 17;
            usize::try_from(self.0 % bound as u64).unwrap()
        }
    }

    const SEEDS: [&str; 20] = [
        r#"{"Entries":[{"Id":"a","MessageBody":"\ud83d\ude00","MessageAttributes":{"k":{"DataType":"Binary","BinaryValue":"AP8="}}}]}"#,
        r#"{"Attributes":{"DelaySeconds":"1","RedrivePolicy":"{\"deadLetterTargetArn\":\"arn:aws:sqs:r:0:q\"}"}}"#,
        "MessageBody=%C3%A9&MessageAttribute.1.Name=k&MessageAttribute.1.Value.DataType=Number&Tag.Key=a&XBatchRequestEntry.2.Id=b",
        "AWS4-HMAC-SHA256 Credential=k/20260101/r/sqs/aws4_request, SignedHeaders=host;x-amz-date, Signature=0",
        "/0/../q?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=k/20260101/r/sqs/aws4_request&X-Amz-Date=20260101T000000Z&X-Amz-Expires=9&X-Amz-SignedHeaders=host&X-Amz-Signature=0",
        r#"{"name":"q","type":"FIFO","visibility_timeout":"1h 30s","retry":{"max_delay":9},"paused":"yes"}"#,
        r#"{"messages":[{"body":"a","attributes":{"k":"v"},"delay":"5s","group_id":7}]}"#,
        r#"{"receipts":["r",{"receipt":"r","delay":1,"error":"e"}]}"#,
        r#"{"items":[{"queue":"q","partition":"é\u0000","payload":{"a":[1,{"b":null}]},"transactionId":"t"}]}"#,
        r#"{"acknowledgments":[{"transactionId":"t","partitionId":"17","status":"dlq","leaseId":""}],"consumerGroup":null}"#,
        r#"{"transactionId":"t","partitionId":"17","leaseId":"019fb305-4c95-7000-8400-000000000007","error":"x"}"#,
        r#"{"queue":"q","options":{"leaseTime":9e18,"priority":-1,"retentionSinkHold":"a"},"mode":"merge","ttl":5}"#,
        r#"{"seconds":60,"queue":""}"#,
        r#"{"timestamp":"2026-08-01T10:00:00+02:00","toEnd":false}"#,
        r#"{"entries":[{"queue":"q","partition":7,"offset":3,"since":"2026-08-01T10:00:00Z","after":"lane-5","limit":9}]}"#,
        r#"{"operations":[{"type":"push","items":[{"queue":"q","payload":1}]},{"type":"ack","partitionId":"17","transactionId":"t"}]}"#,
        r#"{"change":"transfer_leader","node":2,"partition":"3"}"#,
        "batch=10&leaseSeconds=5&consumerGroup=g%20%E5%90%8D&subscriptionFrom=2026-08-01T10:00:00+02:00&limit=7",
        "/api/v1/messages/17/a%2Fb%C3/retry",
        "[[[[{\"a\":\"\\",
    ];

    #[test]
    fn mutated_requests_never_panic() {
        let mut random = Random(0x9e37_79b9_7f4a_7c15);
        for round in 0..laneway_rig::cases(2_000, 20_000) {
            let mut bytes = SEEDS[random.below(SEEDS.len())].as_bytes().to_vec();
            for _ in 0..random.below(6) {
                let at = random.below(bytes.len() + 1);
                match random.below(4) {
                    0 if at < bytes.len() => bytes[at] = u8::try_from(random.below(256)).unwrap(),
                    1 if at < bytes.len() => drop(bytes.remove(at)),
                    2 => bytes.truncate(at),
                    _ => bytes.insert(at, b"{}[]\",:\\%&=+\n\x00\xff9e-"[random.below(18)]),
                }
            }
            fuzz_body(u8::try_from(round % FUZZ_ROUTES.len()).unwrap(), &bytes);
        }
    }
}
