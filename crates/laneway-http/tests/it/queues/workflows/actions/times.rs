//! The times and ages that actions and listings take.

use laneway_core::time::WallTime;
use laneway_node::times::{self, Purpose, TimeOrAge};

use super::*;

const NEW_YEAR_2020: WallTime = WallTime(1_577_836_800_000_000);

/// `TIME` stands for the time, in the target or the body.
const ACTIONS: [(&str, &str); 15] = [
    ("POST /v1/job-actions/cancel?since=TIME", ""),
    ("POST /v1/job-actions/cancel?until=TIME&dryRun=true", ""),
    ("POST /v1/job-actions/replay?since=TIME", ""),
    ("POST /v1/job-actions/run-now?until=TIME", ""),
    ("POST /v1/queues/q/jobs", r#"{"name":"n","deliverAt":"TIME"}"#),
    (
        "POST /v1/queues/q/messages",
        r#"{"messages":[{"body":"b","deliverAt":"TIME"}]}"#,
    ),
    (
        "POST /v1/dead-letters/replay?kind=lane&queue=lanes",
        r#"{"until":"TIME"}"#,
    ),
    (
        "POST /v1/dead-letters/discard?kind=lane&queue=lanes",
        r#"{"until":"TIME"}"#,
    ),
    (
        "POST /v1/dead-letters/tasks/replay?queue=lanes",
        r#"{"from":"TIME"}"#,
    ),
    (
        "POST /v1/dead-letters/tasks/discard?queue=lanes",
        r#"{"to":"TIME"}"#,
    ),
    (
        "POST /v1/lanes/parked/resume?kind=lane&queue=lanes&until=TIME",
        "",
    ),
    (
        "GET /api/v1/pop/queue/lanes?consumerGroup=g&subscriptionFrom=TIME",
        "",
    ),
    (
        "POST /api/v1/consumer-groups/g/subscription",
        r#"{"subscriptionTimestamp":"TIME"}"#,
    ),
    (
        "POST /api/v1/consumer-groups/g/queues/lanes/seek",
        r#"{"timestamp":"TIME"}"#,
    ),
    (
        "POST /api/v1/consumer-groups/g/queues/lanes/partitions/a/seek",
        r#"{"timestamp":"TIME"}"#,
    ),
];

#[tokio::test(start_paused = true)]
async fn every_action_refuses_an_ambiguous_time() {
    let broker = &Broker::start().await;
    create_for_tenants(broker).await;
    send(broker, "q", json!([job("a", "x")])).await;
    broker.push_numbers("lanes", "a", 0..1).await;
    let request = async |(line, body): (&str, &str), time| {
        let line = line.replace("TIME", time);
        let (method, target) = line.split_once(' ').unwrap();
        broker.request(method, target, &body.replace("TIME", time)).await
    };
    for action in ACTIONS {
        for (time, advice) in [
            ("20200108", "2020-01-08T00:00:00Z"),
            ("1577836800", "2020-01-01T00:00:00Z"),
            ("2020-01-08", "no time zone"),
            ("2020-01-08T10:00", "2020-01-08T10:00:00Z"),
        ] {
            let response = request(action, time).await;
            let is_explained = response.body.contains("ambiguous") && response.body.contains(advice);
            assert!(response.status == 400 && is_explained, "{action:?}: {response:?}");
        }
    }
    for older_than in ["20200108", "1577836800"] {
        for records in ["jobs", "workflows"] {
            let target = format!("/v1/{records}?olderThan={older_than}");
            let response = broker.request("DELETE", &target, "").await.expect(400);
            assert!(response.body.contains("ambiguous"), "{response:?}");
        }
    }
    assert_eq!(count(broker, "state=ready&since=2020-01-08").await, 1);
    for action in ACTIONS {
        let response = request(action, "2020-01-08T10:00-05:00").await;
        assert!(response.status < 300, "{action:?}: {response:?}");
    }
    let deleted = broker.request("DELETE", "/v1/jobs?olderThan=31536000", "").await;
    assert_eq!(deleted.expect(200).json()["deleted"], 0);
}

#[test]
fn time_with_a_zone_is_read_in_its_usual_forms() {
    let time = |text| times::time(text, Purpose::Action);
    for text in [
        "2020-01-01T00:00:00Z",
        "2020-01-01t00:00z",
        " 2020-01-01 00:00:00.000 Z\r\n",
        "2020-01-01 00:00:00 UTC",
        "2020-01-01 00:00 gmt",
        "2020-01-01T02:00:00+0200",
        "2020-01-01 02:00:00 +0200",
        "2020-01-01T02:00:00 0200",
        "2020-01-01T02:00:00 02:00",
        "2019-12-31 19:00:00-05",
        "20200101T000000Z",
        "2020-01-01T01:00+01:00[Europe/Berlin]",
    ] {
        assert_eq!(time(text), Ok(NEW_YEAR_2020), "{text}");
    }
    for (text, micros) in [
        ("1970-01-01T00:00:00.123456789Z", 123_456),
        ("0001-01-01T00:00:00Z", 0),
        ("9999-12-31T23:59:59Z", 253_402_300_799_000_000),
    ] {
        assert_eq!(time(text), Ok(WallTime(micros)), "{text}");
    }
}

#[test]
fn listing_guesses_what_an_action_refuses() {
    let hour = TimeOrAge::Age(Duration::from_secs(3600));
    for (text, guess) in [
        ("2020-01-01", TimeOrAge::Time(NEW_YEAR_2020)),
        ("2020-01-01 00:00", TimeOrAge::Time(NEW_YEAR_2020)),
        ("20200101", TimeOrAge::Time(NEW_YEAR_2020)),
        ("1577836800.5", TimeOrAge::Time(NEW_YEAR_2020)),
        ("1577836800000", TimeOrAge::Time(NEW_YEAR_2020)),
        ("3600", hour),
    ] {
        assert_eq!(times::time_or_age(text, Purpose::Listing), Ok(guess), "{text}");
        let why = times::time_or_age(text, Purpose::Action).unwrap_err();
        assert!(why.contains("ambiguous"), "{text} {why}");
    }
    for text in ["1h", "3600s", "60 min", "1h ago", "30m 30m"] {
        assert_eq!(times::time_or_age(text, Purpose::Action), Ok(hour), "{text}");
    }
}

#[test]
fn other_text_is_no_time_even_in_a_listing() {
    for text in [
        "",
        "now",
        "5M",
        "+5",
        "-5s",
        "10:00Z",
        "07/08/2026",
        "2026-07-30 10 15",
        "2026-07-30T12:34+020",
        "2026-07-30T10:00 PM",
        "2026-07-30 10:00 CST",
        "2026-02-30T12:34:56Z",
        "2026-07-30T12:34:56ZZ",
        "99999999999999999999",
    ] {
        assert!(times::time_or_age(text, Purpose::Listing).is_err(), "{text}");
    }
}
