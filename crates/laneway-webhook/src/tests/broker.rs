//! A node with its dispatcher.

use std::path::Path;

use laneway_node::access::MasterKey;
use laneway_node::messages::{
    DEFAULT_PROJECT, NewMessage, NewQueue, QueuePatch, QueueRef, QueueType, ResourceId,
};
use laneway_node::{Node, NodeConfig, NodeSettings, test_util};

use super::receiver::Receiver;
use super::{allow_loopback, eventually};
use crate::dispatcher::Options;
use crate::{Dispatcher, SubscribeRequest};

pub(super) const SECRET: &str = "a very recognizable secret";

pub(super) struct Broker {
    pub(super) node: Node,
    dispatcher: Dispatcher,
}

pub(super) fn options(dir: &Path) -> NodeConfig {
    let mut options = test_util::options(&dir.join("data"));
    options.partitions = 2;
    options
}

pub(super) fn settings(master_key: u8) -> NodeSettings {
    let mut settings = NodeSettings::default();
    settings.master_key = Some(MasterKey::new([master_key; 32]));
    settings
}

pub(super) fn to(receiver: &Receiver) -> SubscribeRequest {
    SubscribeRequest {
        url: receiver.url(),
        secret: Some(SECRET.into()),
        ..SubscribeRequest::default()
    }
}

pub(super) fn text(body: &str) -> NewMessage {
    NewMessage {
        body: body.to_owned().into(),
        ..NewMessage::default()
    }
}

impl Broker {
    pub(super) async fn start(dir: &Path) -> Self {
        Self::start_with(options(dir), 1).await
    }

    pub(super) async fn start_with(options: NodeConfig, master_key: u8) -> Self {
        let start = Node::start(NodeConfig {
            settings: settings(master_key),
            ..options
        });
        Self::on(Box::pin(start).await.unwrap().0)
    }

    pub(super) fn on(node: Node) -> Self {
        Self {
            dispatcher: Dispatcher::start(node.clone(), crate::dispatcher::Options::new(allow_loopback())),
            node,
        }
    }

    pub(super) async fn restart_dispatcher(&mut self, options: Options) {
        // The new one first looks for subscriptions after a pause, by which time the old one has been told to
        // stop.
        let new = Dispatcher::start(self.node.clone(), options);
        std::mem::replace(&mut self.dispatcher, new).shutdown().await;
    }

    pub(super) async fn stop(self) {
        self.dispatcher.shutdown().await;
        self.node.shutdown().await;
    }

    pub(super) async fn standard_queue(&self, name: &str) -> QueueRef {
        self.queue(name, QueueType::Standard, QueuePatch::default()).await
    }

    pub(super) async fn queue(&self, name: &str, queue_type: QueueType, settings: QueuePatch) -> QueueRef {
        let new = NewQueue {
            project: DEFAULT_PROJECT.into(),
            name: name.into(),
            queue_type,
            settings,
            ..NewQueue::default()
        };
        eventually(async || {
            self.node
                .message_queues()
                .create_queue(new.clone(), None)
                .await
                .ok()
        })
        .await;
        QueueRef::new(DEFAULT_PROJECT, name)
    }

    pub(super) async fn subscribe(&self, queue: &QueueRef, request: SubscribeRequest) -> ResourceId {
        crate::subscribe(
            &self.node,
            &allow_loopback(),
            queue,
            request,
            Default::default(),
            false,
            None,
        )
        .await
        .unwrap()
        .id
    }

    /// The body is the idempotency key, so that the send can be retried during an election.
    pub(super) async fn send(&self, queue: &QueueRef, message: NewMessage) {
        let key = str::from_utf8(&message.body).ok();
        eventually(async || {
            self.node
                .message_queues()
                .send(queue, vec![message.clone()], key)
                .await
                .ok()?
                .pop()?
                .ok()
        })
        .await;
    }

    pub(super) async fn send_many(&self, queue: &QueueRef, body: &str, count: usize) {
        for batch in vec![text(body); count].chunks(20) {
            let sent = self.node.message_queues().send(queue, batch.to_vec(), None).await;
            assert!(sent.unwrap().iter().all(Result::is_ok));
        }
    }

    /// Waits for a subscription to fail, and returns the error.
    pub(super) async fn wait_for_error(&self, queue: &QueueRef, id: ResourceId) -> String {
        let messages = self.node.message_queues();
        let queue = messages.queue(queue).await.unwrap();
        eventually(async || {
            let status = messages.delivery_statuses(vec![(&queue, id)]).await.remove(&id)?;
            Some(status.last_error?.1)
        })
        .await
    }

    pub(super) async fn wait_until_empty(&self, queue: &QueueRef) {
        let messages = self.node.message_queues();
        eventually(async || {
            let counts = messages
                .counts(&[messages.queue(queue).await.ok()?])
                .await
                .ok()?
                .pop()?;
            (counts.visible + counts.in_flight + counts.delayed == 0).then_some(())
        })
        .await;
    }
}
