//! `/admin/v1/journal`: what was applied, for those who look for faults.

use std::time::Duration;

use laneway_core::command::Command;
use laneway_core::journal::{Position, Record, Summary, payload_hash};
use laneway_core::reply::Reply;
use serde_json::json;
use tokio::time::Instant;

use crate::broker::{Broker, ack_item};
use crate::client::Answer;

async fn start(bytes_max: u64) -> Broker {
    Broker::custom(|it| it.node.storage.debug_journal_bytes_max = bytes_max).await
}

fn read(answer: &Answer) -> (Summary, Vec<Record>) {
    let (first, rest) = answer.body.split_once('\n').unwrap();
    let records = rest
        .lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error} in {line}")));
    (serde_json::from_str(first).unwrap(), records.collect())
}

#[tokio::test(start_paused = true)]
async fn journal_holds_commands_answers_and_messages_at_their_positions() {
    let broker = start(64 * 1024 * 1024).await;
    let mut client = broker.client().await;
    let body =
        json!({"items": [{"queue": "q", "partition": "p", "payload": {"n": 1}, "transactionId": "order-1"}]});
    client
        .send_with(
            "POST",
            "/api/v1/push",
            "x-laneway-want-position: 1\r\n",
            &body.to_string(),
        )
        .await;
    let pushed = client.answer("POST").await.expect(201);
    let position: Position = pushed.header("x-laneway-position").unwrap().parse().unwrap();
    let popped = broker.pop("q", "").await;
    let item = ack_item(&popped["messages"][0], "completed");
    broker.post("/api/v1/ack", &item).await.expect(200);

    let target = format!("/admin/v1/journal?partition={}", position.partition.0);
    // The answer may be out before its entry is written.
    let is_acked = |record: &Record| {
        let mut replies = record.commands.iter().map(|applied| &applied.reply);
        replies.any(|reply| matches!(reply, Reply::Acked(_)))
    };
    let deadline = Instant::now() + Duration::from_secs(20);
    let (summary, records) = loop {
        let (summary, records) = read(&broker.get(&target).await.expect(200));
        if records.iter().any(is_acked) {
            break (summary, records);
        }
        assert!(Instant::now() < deadline, "{records:?}");
    };
    assert!(summary.complete && !summary.stopped, "{summary:?}");
    assert_eq!((summary.partition, summary.node), (position.partition.0, 1));
    assert_eq!(
        summary.records,
        u64::try_from(records.len()).unwrap(),
        "{records:?}"
    );
    let at = usize::try_from(position.index).unwrap();
    assert_eq!(records[at].position(), position);
    assert!(records[0].commands.is_empty(), "{:?}", records[0]);
    // The queue's creation may share the entry, before the push or after it.
    let push = records[at]
        .commands
        .iter()
        .find(|applied| matches!(&applied.command, Command::Push(push) if push.lane == "p"))
        .unwrap_or_else(|| panic!("no push in {:?}", records[at]));
    assert_eq!(push.stored[0].transaction_id, "order-1");
    assert_eq!(push.stored[0].payload_hash, payload_hash(br#"{"n":1}"#));
    // Lease ids have 128 bits and survive.
    let later = records[at..].iter().flat_map(|record| &record.commands);
    let claims: Vec<_> = later
        .filter_map(|applied| match (&applied.command, &applied.reply) {
            (Command::Claim(claim), Reply::Claimed(claimed)) => Some((claim.lease_id, claimed.lease_id)),
            _ => None,
        })
        .collect();
    assert_eq!(claims.len(), 1);
    assert_eq!(claims[0].0, claims[0].1);
    assert_eq!(claims[0].0.to_string(), popped["messages"][0]["leaseId"]);
    let (_, from) = read(&broker.get(&format!("{target}&from={at}")).await.expect(200));
    assert_eq!(from[0].position(), position);
    assert!(from.len() < records.len());
}

#[tokio::test(start_paused = true)]
async fn journal_that_is_not_kept_is_refused_with_what_to_do() {
    let broker = Broker::start().await;
    let refused = broker.get("/admin/v1/journal?partition=0").await;
    let refused = refused.expect_error(409, "conflict");
    assert!(refused.body.contains("debug_journal_bytes_max"), "{refused:?}");
    broker
        .get("/admin/v1/journal?partition=3")
        .await
        .expect_error(404, "not_found");
    broker
        .get("/admin/v1/journal")
        .await
        .expect_error(400, "bad_request");
    broker
        .get("/admin/v1/journal?partition=0&from=x")
        .await
        .expect_error(400, "bad_request");
}

#[tokio::test(start_paused = true)]
async fn full_journal_says_so_and_the_broker_goes_on() {
    let broker = start(4_000).await;
    for round in 0..20 {
        broker.push_numbers("q", "p", round * 20..(round + 1) * 20).await;
    }
    let mut stopped = 0;
    for partition in 0..3 {
        let dump = broker
            .get(&format!("/admin/v1/journal?partition={partition}"))
            .await
            .expect(200);
        let (summary, records) = read(&dump);
        stopped += u32::from(summary.stopped);
        assert_eq!(summary.records, u64::try_from(records.len()).unwrap());
    }
    assert!(stopped >= 1);
}
