//! Runs the message-queue scenarios against the node's Rust API.

use laneway_core::messages::{OnExpired, Setting};
use laneway_node::ErrorClass;
use laneway_node::messages::{
    DEFAULT_PROJECT, Error, ErrorCode, Messages, NewMessage, NewQueue, NewRedrive, QueueKey, QueuePatch,
    QueueRef, QueueType, ReceiveRequest, ReceivedMessage, SettleAction, SettleRequest,
};
use rand::Rng;

use super::client::{Client, SimBroker};
use super::convert::parse_id;
use crate::workload::messages::{Action, Incoming, MessageBroker, Outgoing, RedriveState, Scenario, Size};
use crate::workload::{Attempt, Broker, Failure};

/// Small, and with a slow redrive, so that faults hit every step of a scenario.
const SIZE: Size = Size {
    messages: 60,
    poison: 4,
    groups: 8,
    consumers: 3,
    redrive_rate: 15,
    sticky_percent: 50,
};

/// A redrive should be running for much of the time in which other operations are.
const OVERLAP_SCENARIOS: [Scenario; 4] = [
    Scenario::FifoRedrive,
    Scenario::Redrive,
    Scenario::FifoRedrive,
    Scenario::Fifo,
];
const OVERLAP_SIZE: Size = Size {
    messages: 24,
    redrive_rate: 4,
    ..SIZE
};

/// A queue whose name starts with this gets `expiresAfter`.
const TEMPORARY: &str = "temporary-";

/// Runs the scenarios in turn, from a random one on, until the faults are over.
pub(super) async fn run(mut connect: impl FnMut() -> Client) {
    let mut client = connect();
    let first = client.rng.random_range(0..Scenario::ALL.len());
    let (scenarios, size) = match client.broker.shared.overlap {
        Some(_) => (OVERLAP_SCENARIOS, OVERLAP_SIZE),
        None => (Scenario::ALL, SIZE),
    };
    for scenario in scenarios.into_iter().cycle().skip(first) {
        match scenario.run(size, &mut connect).await {
            Ok(_) => client.broker.shared.count(scenario.name()),
            Err(why) => client
                .broker
                .shared
                .note_odd(format!("{}: {why}", scenario.name())),
        }
        // A failed request ends the check early.
        if send_to_deleted_queue(&mut client).await.is_ok() {
            client.broker.shared.count("temporary queues");
        }
        if !client.broker.may_work().await {
            return;
        }
    }
}

/// No node may accept a send to a queue that expires, once its deletion is acknowledged.
async fn send_to_deleted_queue(client: &mut Client) -> Attempt<()> {
    let name = format!("{TEMPORARY}{}", client.request_id());
    let broker = &mut client.broker;
    let id = broker.create_queue(&name, false, None).await?;
    // An update leaves an empty copy in every partition.
    let delete = broker.on_queue(&id, None, async |api, queue, _| {
        let patch = QueuePatch {
            wait_seconds: Some(1),
            ..QueuePatch::default()
        };
        api.update_queue(queue, patch).await?;
        api.delete_queue(queue, false).await
    });
    delete.await?;
    for _ in 0..3 {
        let send = broker.on_queue(&id, None, async |api, queue, _| {
            let message = NewMessage {
                body: "late".into(),
                ..NewMessage::default()
            };
            Ok(api.send(queue, vec![message], None).await.is_ok())
        });
        if send.await? {
            broker
                .shared
                .note_odd(format!("the deleted queue {name} accepted a send"));
        }
    }
    Ok(())
}

impl SimBroker {
    pub(super) async fn on_queue<T: 'static>(
        &mut self,
        queue: &str,
        key: Option<&str>,
        work: impl AsyncFnOnce(&Messages, &QueueRef, Option<&str>) -> Result<T, Error> + 'static,
    ) -> Attempt<T> {
        let (queue, key) = (QueueRef::new(DEFAULT_PROJECT, queue), key.map(str::to_owned));
        let sent = self.call(async move |node| Ok(work(node.message_queues(), &queue, key.as_deref()).await));
        sent.await.result?.map_err(|error| {
            let text = format!("{}: {}", error.code.as_str(), error.message);
            // Every request of the workload is valid, also when it is repeated.
            if matches!(
                error.code.class(),
                ErrorClass::Invalid | ErrorClass::NotFound | ErrorClass::Conflict | ErrorClass::TooLarge
            ) {
                self.shared.note_odd(text.clone());
            }
            Failure::Unknown(text)
        })
    }
}

impl MessageBroker for SimBroker {
    async fn create_queue(
        &mut self,
        name: &str,
        fifo: bool,
        dead_letter: Option<(&str, u32)>,
    ) -> Attempt<String> {
        let mut settings = policy(dead_letter);
        // Partitions copy half of the queues only on demand. The name decides, so that a retry is the same.
        let expires =
            name.starts_with(TEMPORARY) || name.bytes().map(u32::from).sum::<u32>().is_multiple_of(2);
        if expires {
            settings.set(Setting::EXPIRES_AFTER, Some(14 * 24 * 3600));
        }
        let new = NewQueue {
            project: DEFAULT_PROJECT.to_owned(),
            name: name.to_owned(),
            queue_type: if fifo {
                QueueType::Fifo
            } else {
                QueueType::Standard
            },
            settings,
            ..NewQueue::default()
        };
        let created = self.on_queue(name, None, async |api, _, key| api.create_queue(new, key).await);
        Ok(created.await?.0.id.to_string())
    }

    async fn set_dead_letter(&mut self, queue: &str, dead_letter: (&str, u32)) -> Attempt<()> {
        let patch = policy(Some(dead_letter));
        self.on_queue(queue, None, async |api, queue, _| {
            api.update_queue(queue, patch).await.map(drop)
        })
        .await
    }

    async fn count(&mut self, queue: &str) -> Attempt<u64> {
        self.on_queue(queue, None, async |api, queue, _| {
            let counts = api.counts(&[api.queue(queue).await?]).await?;
            Ok(counts[0].visible + counts[0].in_flight + counts[0].delayed)
        })
        .await
    }

    async fn send_messages(&mut self, queue: &str, messages: &[Outgoing], key: &str) -> Attempt<Vec<String>> {
        let new = |message: &Outgoing| NewMessage {
            body: message.body.clone().into(),
            group_id: message.group.clone(),
            ..NewMessage::default()
        };
        let messages = messages.iter().map(new).collect();
        self.on_queue(queue, Some(key), async |api, queue, key| {
            let results = api.send(queue, messages, key).await?;
            results.into_iter().map(|sent| Ok(sent?.id.to_string())).collect()
        })
        .await
    }

    async fn receive(
        &mut self,
        queue: &str,
        messages_max: u32,
        visibility_seconds: u32,
        key: Option<&str>,
    ) -> Attempt<Vec<Incoming>> {
        let request = ReceiveRequest {
            messages_max,
            wait_seconds: Some(1),
            visibility_seconds: Some(visibility_seconds),
            ..ReceiveRequest::default()
        };
        let received = self.on_queue(queue, key, async move |api, queue, key| {
            api.receive(queue, request, key).await
        });
        Ok(received.await?.into_iter().map(incoming).collect())
    }

    async fn settle(
        &mut self,
        queue: &str,
        receipts: &[&str],
        action: Action,
        key: Option<&str>,
    ) -> Attempt<Vec<bool>> {
        let action = match action {
            Action::Ack => SettleAction::Ack,
            Action::Nack => SettleAction::Nack {
                delay_seconds: None,
                error: None,
            },
            Action::Release => SettleAction::Release,
            Action::Hide(seconds) => SettleAction::Visibility { seconds },
        };
        let receipts = receipts
            .iter()
            .map(|receipt| ((*receipt).to_owned(), action.clone()));
        let request = SettleRequest {
            receipts: receipts.collect(),
            lenient: false,
            extras: Vec::new(),
        };
        self.on_queue(queue, key, async |api, queue, key| {
            let results = api.settle(queue, request, key).await?.into_iter();
            let results = results.map(|result| match result.map_err(Error::from) {
                Err(error) if error.code == ErrorCode::ReceiptExpired => Ok(false),
                other => other.map(|()| true),
            });
            results.collect()
        })
        .await
    }

    async fn start_redrive(
        &mut self,
        queue: &str,
        destination: Option<&str>,
        rate: u32,
        key: &str,
    ) -> Attempt<String> {
        let new = NewRedrive {
            destination: destination.map(QueueKey::parse),
            rate: Some(rate),
            ..NewRedrive::default()
        };
        let started = self.on_queue(queue, Some(key), async |api, queue, key| {
            api.start_redrive(queue, new, OnExpired::Drop, key).await
        });
        Ok(started.await?.id.to_string())
    }

    async fn redrive(&mut self, queue: &str, id: &str) -> Attempt<RedriveState> {
        let id = parse_id(id);
        let redrive = self
            .on_queue(queue, None, async move |api, queue, _| {
                api.redrive(queue, id).await
            })
            .await?;
        Ok(RedriveState {
            status: redrive.status.as_str().to_owned(),
            moved: redrive.counts.moved,
            skipped: redrive.counts.skipped,
            remaining: redrive.counts.remaining,
        })
    }
}

fn policy(dead_letter: Option<(&str, u32)>) -> QueuePatch {
    QueuePatch {
        dead_letter: dead_letter.map(|(queue, receives_max)| Some((QueueKey::parse(queue), receives_max))),
        ..QueuePatch::default()
    }
}

fn incoming(ReceivedMessage { message, receipt, .. }: ReceivedMessage) -> Incoming {
    Incoming {
        id: message.id.to_string(),
        body: String::from_utf8_lossy(&message.body).into_owned(),
        group: message.group_id,
        receipt: receipt.to_string(),
        receive_count: message.receive_count,
        source: message.dead_letter.map(|info| info.source.to_string()),
    }
}
