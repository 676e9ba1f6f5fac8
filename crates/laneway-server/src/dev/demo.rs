//! `laneway dev --demo`: a small shop whose producers and workers use the public API, and sometimes fail.

mod agent;
mod tenants;

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use laneway_client::wire::queues::{JobMessage, Nack, ReceiveRequest};
use laneway_client::wire::schedules::ScheduleSpec;
use laneway_client::wire::topics::PublishMessage;
use laneway_client::wire::{AckStatus, ConfigureRequest, Message};
use laneway_client::{Ack, Client, ClientError, Pop, Push, Start};
use serde_json::{Value, from_value, json};
use tokio::time::sleep;

use self::agent::AGENTS;
use self::tenants::EXPORTS;

const ORDERS: &str = "demo-orders";
const THUMBNAILS: &str = "demo-thumbnails";
const EMAILS: &str = "demo-emails";
const DEAD_EMAILS: &str = "demo-emails-dead";
/// Gets bursts from the topic that exceed its rate.
const LABELS: &str = "demo-labels";
/// Gets the topic's express shipments and the schedule's messages.
const REPORTS: &str = "demo-reports";
const SHIPMENTS: &str = "demo-shipments";
const DIGEST: &str = "demo-digest";

const CUSTOMERS: [&str; 12] = [
    "alder", "birch", "cedar", "elm", "fir", "hazel", "larch", "maple", "oak", "pine", "rowan", "willow",
];

#[derive(Clone, Copy, Debug)]
enum Role {
    Shop,
    /// Rejects some orders, which back off and become dead letters.
    Billing,
    /// Works in bursts, so its lag rises and falls.
    Analytics,
    /// Abandons its lease on some images, like a worker that crashes.
    Resizer,
    /// Consumes a message queue with a dead-letter queue.
    Mailer,
    /// Publishes to the topic.
    Warehouse,
    /// Acknowledges all that it gets from a message queue.
    Reader(&'static str),
    /// Sends and runs the jobs of several tenants.
    Exporter,
    /// Sends and runs jobs that wait for an approval and for children.
    Agent,
}

/// Runs until the runtime stops.
pub(super) async fn run(nodes: Vec<SocketAddr>) {
    let clients: Vec<_> = nodes
        .iter()
        .filter_map(|node| Client::new(&node.to_string()).ok())
        .collect();
    for client in clients.iter().cycle() {
        match create_all(client).await {
            Ok(()) => break,
            Err(error) => pause_after(&error).await,
        }
    }
    super::say(format_args!(
        "demo: producers and workers are running on {ORDERS}, {THUMBNAILS}, {EMAILS}, the throttled {LABELS}, {AGENTS} and the tenants of {EXPORTS}, with the topic {SHIPMENTS} and the schedule {DIGEST}"
    ));
    for role in [
        Role::Shop,
        Role::Billing,
        Role::Billing,
        Role::Analytics,
        Role::Resizer,
        Role::Mailer,
        Role::Warehouse,
        Role::Reader(LABELS),
        Role::Reader(REPORTS),
        Role::Exporter,
        Role::Agent,
    ] {
        tokio::spawn(role.play(clients.clone()));
    }
}

async fn pause_after(error: &anyhow::Error) {
    tracing::debug!(%error, "a demo request failed");
    sleep(Duration::from_millis(250)).await;
}

async fn create_all(client: &Client) -> Result<()> {
    for (queue, lease_seconds) in [(ORDERS, 30), (THUMBNAILS, 5)] {
        let options = json!({"leaseTime": lease_seconds, "retentionEnabled": true, "retentionSeconds": 3600});
        let request = json!({"queue": queue, "options": options}).to_string();
        client
            .configure(&serde_json::from_str::<ConfigureRequest<'_>>(&request)?)
            .await?;
        client
            .set_lane_controls(
                queue,
                &from_value(json!({"retryBackoffMs": 1000, "leaseExpiryLimit": 2}))?,
            )
            .await?;
    }
    let redrive = json!({"deadLetterQueue": DEAD_EMAILS, "maxReceiveCount": 2});
    for queue in [
        json!({"name": DEAD_EMAILS}),
        json!({"name": EMAILS, "redrive": redrive}),
        json!({"name": LABELS, "retention": 3600, "limits": {"rate": {"count": 2, "per": 1}}}),
        json!({"name": REPORTS, "retention": 3600}),
    ] {
        unless_changed(client.declare_message_queue(&from_value(queue)?).await)?;
    }
    unless_changed(
        client
            .create_topic(&from_value(json!({"name": SHIPMENTS}))?)
            .await,
    )?;
    for subscription in [
        json!({"queue": LABELS, "raw": true}),
        json!({"queue": REPORTS, "filter": {"service": ["express"]}}),
    ] {
        unless_changed(
            client
                .topic(SHIPMENTS)
                .subscribe(&from_value(subscription)?)
                .await,
        )?;
    }
    if client.schedule(DIGEST).await.is_err() {
        let digest = ScheduleSpec::cron("*/10 * * * * *", REPORTS, r#"{"report":"sales"}"#);
        client.put_schedule(DIGEST, &digest).await?;
    }
    Ok(())
}

/// A conflict means that the user changed the resource during an earlier run.
fn unless_changed<T>(created: Result<T, ClientError>) -> Result<(), ClientError> {
    match created {
        Err(ClientError::Refused(refusal)) if refusal.status == 409 => Ok(()),
        created => created.map(drop),
    }
}

impl Role {
    /// Uses the nodes in turn, so the demo continues when one is killed.
    async fn play(self, clients: Vec<Client>) {
        for (round, client) in clients.iter().cycle().enumerate() {
            let (result, pause_ms) = match self {
                Self::Shop => (
                    sell(client, round).await,
                    100 + (round % 300).abs_diff(150) as u64,
                ),
                Self::Billing => (work(client, ORDERS, "billing", 10, charge).await, 150),
                Self::Analytics => (
                    work(client, ORDERS, "analytics", 2000, |message| Some(done(message))).await,
                    8000,
                ),
                Self::Resizer => (work(client, THUMBNAILS, "resizer", 1, resize).await, 100),
                Self::Mailer => (consume(client, EMAILS).await, 500),
                Self::Warehouse => (ship(client, round).await, 30_000),
                Self::Reader(queue) => (consume(client, queue).await, 50),
                Self::Exporter => (Box::pin(tenants::run(clients.clone())).await, 0),
                Self::Agent => (Box::pin(agent::run(clients.clone())).await, 0),
            };
            match result {
                Ok(()) => sleep(Duration::from_millis(pause_ms)).await,
                Err(error) => pause_after(&error).await,
            }
        }
    }
}

async fn sell(client: &Client, round: usize) -> Result<()> {
    let random = usize::try_from(RandomState::new().hash_one(round) % 1_000_000)?;
    let customer = CUSTOMERS[random % CUSTOMERS.len()];
    let mut pushes = Vec::new();
    for item in 0..=random % 5 {
        let card = match (round % 60, item) {
            (0 | 40, 0) => "expired",
            (20, 0) => "over its limit",
            _ => "valid",
        };
        let order = json!({"order": round * 5 + item, "customer": customer, "cents": 500 + random % 9000, "card": card});
        pushes.push(Push::new(ORDERS, &order)?.lane(customer));
    }
    if round.is_multiple_of(2) {
        let image = json!({"file": format!("{round}.png"), "corrupt": round.is_multiple_of(100)});
        pushes.push(Push::new(THUMBNAILS, &image)?.lane(customer));
    }
    client.push(&pushes).await?;
    let domain = if round.is_multiple_of(70) {
        "invalid"
    } else {
        "example"
    };
    let mut email = JobMessage::default();
    email.body = json!({"to": format!("orders@{customer}.{domain}"), "subject": "Your receipt"}).to_string();
    client.message_queue(EMAILS).send_messages(vec![email]).await?;
    Ok(())
}

/// The labels take 25 seconds at their rate, so their queue is throttled most of the time and still empties.
async fn ship(client: &Client, round: usize) -> Result<()> {
    let shipments = (0..50).map(|parcel| {
        let mut message = PublishMessage::new(json!({"parcel": round * 50 + parcel}).to_string());
        let service = if parcel % 10 == 0 { "express" } else { "ground" };
        message
            .attributes
            .insert("service".to_owned(), service.to_owned());
        message
    });
    client.topic(SHIPMENTS).publish(shipments.collect()).await?;
    Ok(())
}

/// Handles one batch. If `handle` returns `None`, nothing is acknowledged.
async fn work(
    client: &Client,
    queue: &str,
    group: &str,
    batch: u32,
    handle: fn(&Message) -> Option<Ack>,
) -> Result<()> {
    let pop = Pop {
        group: Some(group.to_owned()),
        batch: Some(batch),
        lanes_max: Some(16),
        wait: Some(Duration::from_secs(5)),
        start: Some(Start::All),
        ..Pop::new(queue)
    };
    if let Some(popped) = client.pop(&pop).await?
        && let Some(acks) = popped.messages.iter().map(handle).collect::<Option<Vec<_>>>()
    {
        client.ack(&acks).await?;
    }
    Ok(())
}

fn done(message: &Message) -> Ack {
    Ack::of(message, AckStatus::Completed)
}

/// The payload's faults. A replayed dead letter has none, as if someone had fixed the cause.
fn faults(message: &Message) -> Value {
    if message.transaction_id.starts_with("dlq:") {
        return Value::Null;
    }
    serde_json::from_str(message.data.get()).unwrap_or_default()
}

fn charge(message: &Message) -> Option<Ack> {
    Some(match faults(message)["card"].as_str() {
        None | Some("valid") => done(message),
        Some(card) => {
            Ack::of(message, AckStatus::Failed).because(&format!("Payment declined: the card is {card}"))
        }
    })
}

fn resize(message: &Message) -> Option<Ack> {
    (faults(message)["corrupt"] != true).then(|| done(message))
}

/// Handles one batch of a message queue. Only emails to invalid domains fail.
async fn consume(client: &Client, queue: &str) -> Result<()> {
    let queue = client.message_queue(queue);
    let request = ReceiveRequest {
        max_messages: Some(10),
        wait_time: Some(5),
        visibility_timeout: None,
    };
    for message in queue.receive(&request).await?.messages {
        let receipt = message.receipt;
        if message.body.contains(".invalid") {
            let error = Some("SMTP 550: no such domain".to_owned());
            queue
                .nack(vec![Nack {
                    receipt,
                    delay: Some(1),
                    error,
                }])
                .await?;
        } else {
            queue.ack(vec![receipt]).await?;
        }
    }
    Ok(())
}
