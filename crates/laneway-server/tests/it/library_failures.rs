//! What the worker of `laneway-client` tells the broker of a handler's error, and how `ctl` shows it.

use std::time::Duration;

use laneway_client::{Client, Cluster, Message, NewMessage};
use tokio::time::{sleep, timeout};

use crate::broker::WAIT_MAX;
use crate::ctl_lanes::Ctl;

#[tokio::test]
async fn a_dead_letter_has_the_class_and_origin_of_its_errors() {
    let ctl = Ctl::start();
    ctl.ok("queue create q --kind lane --retry-limit 1");
    ctl.ok("queue create dead");
    ctl.ok("queue create jobs --dlq dead --max-receives 2");
    let client = Client::new(&ctl.broker.url).unwrap();
    let cluster = Cluster::new([client.clone()]).unwrap();
    for (queue, kind, holder) in [
        (cluster.lane_queue("q"), "lane", "q"),
        (cluster.message_queue("jobs"), "message", "dead"),
    ] {
        let sent = queue
            .producer()
            .send(NewMessage::json(&"x").unwrap())
            .await
            .unwrap();
        let handler = |message: Message| async move {
            assert!(message.attempt() > 1, "too early");
            message.body().parse::<u8>()?;
            Ok(())
        };
        let letters = async || {
            client
                .letters_with_failures(kind, holder, None)
                .await
                .unwrap()
                .messages
        };
        let is_dead = async {
            while letters().await.is_empty() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        let worker = queue.worker().retry_delay(Duration::ZERO).run(handler, is_dead);
        timeout(WAIT_MAX, worker).await.unwrap().unwrap();

        let found = letters().await.remove(0);
        let [panic, error] = found.failures.try_into().unwrap();
        assert_eq!(panic.error_class.as_deref(), Some("panic"));
        assert!(error.error_class.unwrap().ends_with("ParseIntError"));
        assert!(error.stack.unwrap().contains("library_failures.rs"));
        let by_letter = format!("dlq show {} --from {holder}", found.letter.id);
        for line in [by_letter, format!("message show {}", sent.id)] {
            let text = ctl.ok(&line);
            for part in [
                "attempt 1: the handler panicked",
                "ParseIntError",
                "library_failures.rs",
            ] {
                assert!(text.contains(part), "{text}");
            }
        }
    }
}
