//! The workload of topics: a standard and a FIFO topic fan out to queues until the faults end.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use laneway_node::messages::{Attribute, DEFAULT_PROJECT, Messages, QueueRef};
use laneway_topics::{Endpoint, Publish, TopicRef, Topics};
use rand::Rng;

use super::client::Client;
use super::jobs::text;
use super::overlap::until;
use crate::sim::machine::TOPICS;
use crate::workload::Broker;
use crate::workload::messages::{Action, MessageBroker};

type Checked<T = ()> = Result<T, String>;

/// How long a step may take. It may have to outlast the faults.
const STEP_MAX: Duration = Duration::from_secs(300);

const NAMES: [&str; 2] = ["events", "events.fifo"];
const COLOURS: [&str; 3] = ["red", "green", "blue"];

/// Of each topic, however short the run.
const PUBLISHES_MIN: usize = 20;

/// Counts in a row that must find every inbox and backlog empty. One is no snapshot, so it can miss a moving
/// copy.
const EMPTY_COUNTS_MIN: u32 = 5;

/// A subscription that each topic has.
struct Subscriber {
    name: &'static str,
    /// Its filter; empty for none.
    colours: &'static [&'static str],
    /// Its queue does not exist, so each copy passes through its backlog to its dead-letter queue.
    is_missing: bool,
}

const SUBSCRIBERS: [Subscriber; 3] = [
    Subscriber {
        name: "all",
        colours: &[],
        is_missing: false,
    },
    Subscriber {
        name: "red",
        colours: &["red"],
        is_missing: false,
    },
    Subscriber {
        name: "dead",
        colours: &["green", "blue"],
        is_missing: true,
    },
];

impl Subscriber {
    /// Where its copies end.
    fn queue(&self, topic: &str) -> String {
        format!("{}-{topic}", self.name)
    }

    fn matches(&self, colour: &str) -> bool {
        self.colours.is_empty() || self.colours.contains(&colour)
    }
}

/// Creates the topics, queues and subscriptions.
pub(super) async fn prepare(client: &mut Client) -> Checked {
    for name in NAMES {
        let topic = TopicRef::new(DEFAULT_PROJECT, name);
        let is_fifo = topic.is_fifo();
        let create = async move |topics: Topics| topics.create_topic(&topic, |_| {}).await.map(drop);
        repeat(client, "creating a topic", create).await?;
        for subscriber in &SUBSCRIBERS {
            let queue = subscriber.queue(name);
            let create = async || {
                client
                    .broker
                    .create_queue(&queue, is_fifo, None)
                    .await
                    .map_err(text)
            };
            until("creating a subscribed queue", STEP_MAX, create).await?;
            let subscribe = async move |topics: Topics| subscribe(&topics, name, subscriber).await;
            repeat(client, "subscribing", subscribe).await?;
        }
    }
    Ok(())
}

async fn subscribe(topics: &Topics, name: &str, subscriber: &Subscriber) -> laneway_topics::Result<()> {
    let queue = subscriber.queue(name);
    let endpoint = Endpoint::Queue(if subscriber.is_missing {
        "missing".to_owned()
    } else {
        queue.clone()
    });
    let filter = serde_json::json!({"colour": subscriber.colours}).to_string();
    let topic = TopicRef::new(DEFAULT_PROJECT, name);
    let subscribed = topics.subscribe(&topic, endpoint, None, |settings| {
        settings.raw = true;
        settings.filter = (!subscriber.colours.is_empty()).then(|| filter.clone());
        settings.dead_letter_queue = subscriber.is_missing.then(|| queue.clone());
    });
    Box::pin(subscribed).await.map(drop)
}

pub(super) async fn run(connect: impl Fn() -> Client) {
    let mut client = connect();
    let checks = async {
        let published = try_join_all(NAMES.map(|name| publish(connect(), name))).await?;
        await_fan_out(&mut client).await?;
        for (name, published) in NAMES.into_iter().zip(published) {
            for subscriber in &SUBSCRIBERS {
                let queue = subscriber.queue(name);
                let matching = published.iter().filter(|(_, colour)| subscriber.matches(colour));
                let owed: Vec<_> = matching.map(|(body, _)| body.clone()).collect();
                let received = drain(&mut client, &queue).await?;
                check(&owed, &received, name.ends_with(".fifo")).map_err(|why| format!("{queue} {why}"))?;
            }
        }
        Checked::Ok(())
    };
    if let Err(why) = Box::pin(checks).await {
        client.broker.shared.note_odd(format!("topics: {why}"));
    }
}

/// The oracle: a queue gets each acknowledged publish that matches its subscription, and nothing else. A FIFO
/// topic's messages first arrive in order. Repeats are allowed, because a clock jump can end a dedup window.
fn check(owed: &[String], received: &[String], is_fifo: bool) -> Checked {
    let mut seen = BTreeSet::new();
    let firsts: Vec<_> = received.iter().filter(|body| seen.insert(*body)).collect();
    if let Some(lost) = owed.iter().find(|body| !seen.contains(body)) {
        return Err(format!("never got {lost:?}"));
    }
    if let Some(stray) = received.iter().find(|body| !owed.contains(body)) {
        return Err(format!("got {stray:?}, which was not for it"));
    }
    match firsts.into_iter().zip(owed).find(|(got, due)| got != due) {
        Some((got, due)) if is_fifo => Err(format!("got {got:?} before {due:?}")),
        _ => Ok(()),
    }
}

/// Publishes one message at a time, each until it is acknowledged. Returns their bodies and colours.
async fn publish(mut client: Client, name: &'static str) -> Checked<Vec<(String, &'static str)>> {
    let mut published = Vec::new();
    while client.broker.may_work().await || published.len() < PUBLISHES_MIN {
        let topic = TopicRef::new(DEFAULT_PROJECT, name);
        let colour = COLOURS[client.rng.random_range(0..COLOURS.len())];
        let body = format!("{name} {}", published.len());
        let message = Publish {
            body: body.clone(),
            attributes: vec![Attribute::text("colour", colour)],
            group_id: topic.is_fifo().then(|| "group".to_owned()),
            dedup_id: topic.is_fifo().then(|| published.len().to_string()),
            ..Publish::default()
        };
        let publish = async move |topics: Topics| {
            let publisher = topics.publish_to(&topic).await?;
            let mut results = Box::pin(publisher.publish(vec![message], "", None)).await?;
            results.remove(0).map(drop)
        };
        repeat(&mut client, "publishing", publish).await?;
        published.push((body, colour));
        client.broker.shared.count("topic publish");
        client.pause(0..=150).await;
    }
    Ok(published)
}

/// Repeats a request to the topics of any node until it is acknowledged.
async fn repeat(
    client: &mut Client,
    what: &str,
    work: impl AsyncFnOnce(Topics) -> laneway_topics::Result<()> + Clone + 'static,
) -> Checked {
    until(what, STEP_MAX, async || {
        let work = work.clone();
        let sent = client.broker.call(async move |_| {
            let topics = TOPICS.get().expect("every node of this run has topics");
            Ok(Box::pin(work(topics)).await?)
        });
        sent.await.result.map_err(text)
    })
    .await
}

async fn await_fan_out(client: &mut Client) -> Checked {
    let known = SUBSCRIBERS[0].queue(NAMES[0]);
    let mut empty_counts = 0;
    until("emptying the inboxes and backlogs", STEP_MAX, async || {
        let held = client
            .broker
            .on_queue(&known, None, async |api, known, _| count_held(api, known).await);
        let held = held.await;
        empty_counts = if matches!(held, Ok(0)) {
            empty_counts + 1
        } else {
            0
        };
        (empty_counts >= EMPTY_COUNTS_MIN)
            .then_some(())
            .ok_or_else(|| format!("they have {held:?} messages"))
    })
    .await
}

async fn count_held(api: &Messages, known: &QueueRef) -> Result<u64, laneway_node::messages::Error> {
    // This brings the node's catalog up to date, with any backlog that another node has just created.
    api.queue(known).await?;
    let queues = api.local_queues(|queue| queue.project.starts_with(Messages::TOPICS_PROJECT_PREFIX));
    let counts = api.counts(&queues).await?;
    Ok(counts
        .iter()
        .map(|it| it.visible + it.in_flight + it.delayed)
        .sum())
}

/// The bodies of all messages of a queue, in the order of their receives.
async fn drain(client: &mut Client, queue: &str) -> Checked<Vec<String>> {
    let mut bodies = Vec::new();
    until("draining a subscribed queue", STEP_MAX, async || {
        while client.broker.count(queue).await.map_err(text)? > 0 {
            let batch = client.broker.receive(queue, 100, 2, None).await.map_err(text)?;
            if batch.is_empty() {
                return Err(format!("{queue} has hidden messages"));
            }
            bodies.extend(batch.iter().map(|it| it.body.clone()));
            let receipts: Vec<_> = batch.iter().map(|it| it.receipt.as_str()).collect();
            drop(client.broker.settle(queue, &receipts, Action::Ack, None).await);
        }
        Ok(())
    })
    .await?;
    bodies
        .iter()
        .for_each(|_| client.broker.shared.count("topic copy"));
    Ok(bodies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_stray_and_overtaking_copies_are_found() {
        let bodies = |text: &str| Vec::from_iter(text.chars().map(String::from));
        let passes = |received, is_fifo| check(&bodies("abc"), &bodies(received), is_fifo).is_ok();
        assert!(passes("abac", true) && passes("cba", false));
        assert!(!passes("ac", false) && !passes("abcd", false) && !passes("acb", true));
    }
}
