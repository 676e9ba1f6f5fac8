//! Message queues in the catalog, with their redrives and subscriptions.
//!
//! Their names are separate from those of lane queues. Every change gives the queue's row a new version, so
//! partitions and gateways follow one kind of change.

mod dead_jobs;
mod queues;
mod redrives;
mod tables;
#[cfg(test)]
mod tests;

pub use tables::MessageCatalog;

use std::sync::Arc;

use super::{CatalogMachine, CatalogRowKey, Changed};
use crate::ids::CatalogVersion;
use crate::messages::{
    AdminAction, AdminCommand, AdminError, AdminKey, AdminReply, AdminRow, IDEMPOTENCY_WINDOW_SECONDS,
    NewSubscription, Queue, QueueAction, ResourceId, SUBSCRIPTIONS_MAX, Subscription,
};

/// Recorded replies to idempotency keys.
const REPLIES_MAX: usize = 16_384;

type AdminResult = Result<AdminReply, AdminError>;

impl CatalogMachine {
    /// The message queues, for queries.
    pub fn messages(&self) -> &MessageCatalog {
        &self.tables.messages
    }

    pub(super) fn apply_admin_command(&mut self, command: AdminCommand) -> AdminResult {
        let now = self.stamps().wall;
        while let Some(&(_, key)) = self
            .messages()
            .reply_expiry
            .first()
            .filter(|first| first.0 <= now)
        {
            self.remove_admin_row(AdminKey::Reply(key));
        }
        let Some(idempotency) = command.idempotency else {
            return self.run_admin_action(command.action);
        };
        let key = AdminKey::Reply(idempotency.key);
        if let Some(AdminRow::Reply { content, reply, .. }) = self.messages().row(key) {
            return (*content == idempotency.content)
                .then(|| reply.clone())
                .ok_or(AdminError::IdempotencyMismatch);
        }
        if self.messages().reply_expiry.len() >= REPLIES_MAX {
            return Err(AdminError::IdempotencyFull);
        }
        let reply = self.run_admin_action(command.action)?;
        let expires = now.plus_seconds(IDEMPOTENCY_WINDOW_SECONDS);
        self.put_admin_row(
            key,
            AdminRow::Reply {
                content: idempotency.content,
                expires,
                reply: reply.clone(),
            },
        );
        Ok(reply)
    }

    pub(super) fn run_admin_action(&mut self, action: AdminAction) -> AdminResult {
        let (id, action) = match action {
            AdminAction::Create(new) => return self.create_message_queue(new),
            AdminAction::KeepFailedCopies(topic) => return self.keep_failed_copies(&topic),
            AdminAction::Change(id, action) => (id, action),
        };
        let queue = Queue::clone(self.messages().queue(id).ok_or(AdminError::QueueNotFound)?);
        match action {
            QueueAction::Update(patch) => self.update_message_queue(queue, &patch),
            QueueAction::Delete { force } => self.delete_message_queue(&queue, force),
            QueueAction::StartRedrive(new, estimate) => self.start_redrive(queue, &new, estimate, None),
            QueueAction::StartDeadLetterRedrive(new, estimate, on_expired) => {
                self.start_redrive(queue, &new, estimate, Some(on_expired))
            }
            QueueAction::KeepDeadJobs => self.keep_dead_jobs(queue),
            QueueAction::DeleteOrphan => self.delete_orphan(&queue),
            QueueAction::CancelRedrive(redrive) => self.stop_redrive(queue, redrive, None),
            QueueAction::FinishRedrive(redrive, counts) => self.finish_redrive(queue, redrive, counts),
            QueueAction::Subscribe(config) => self.add_webhook(queue, config, false),
            QueueAction::SubscribePaused(config) => self.add_webhook(queue, config, true),
            QueueAction::PauseSubscription(subscription, paused) => {
                let old = self.messages().subscription(id, subscription)?.clone();
                Ok(self.put_webhook(queue, Subscription { paused, ..old }))
            }
            QueueAction::Unsubscribe(subscription) => {
                self.messages().subscription(id, subscription)?;
                self.remove_admin_row(AdminKey::Subscription(id, subscription));
                self.publish_queue(queue);
                Ok(AdminReply::Deleted)
            }
        }
    }

    fn add_webhook(&mut self, queue: Queue, config: NewSubscription, paused: bool) -> AdminResult {
        if self.messages().subscriptions(queue.queue_id()).count() >= SUBSCRIPTIONS_MAX {
            return Err(AdminError::SubscriptionsFull);
        }
        let subscription = Subscription {
            id: self.next_resource_id(),
            queue: queue.id,
            config,
            paused,
            created: self.stamps().wall,
        };
        Ok(self.put_webhook(queue, subscription))
    }

    fn put_webhook(&mut self, queue: Queue, subscription: Subscription) -> AdminReply {
        let subscription = Box::new(subscription);
        self.put_admin_row(
            AdminKey::Subscription(queue.queue_id(), subscription.id),
            AdminRow::Subscription(subscription.clone()),
        );
        self.publish_queue(queue);
        AdminReply::Subscription(subscription)
    }

    /// The id of whatever the next change creates.
    fn next_resource_id(&self) -> ResourceId {
        ResourceId::new(self.stamps().wall, CatalogVersion(self.version().0 + 1))
    }

    /// Stores the row under a new version.
    pub(super) fn publish_queue(&mut self, mut queue: Queue) -> Arc<Queue> {
        self.changes.remove(&queue.version);
        queue.version = self.next_version();
        self.changes
            .insert(queue.version, Changed::MessageQueue(queue.queue_id()));
        let queue = Arc::new(queue);
        self.put_admin_row(
            AdminKey::Queue(queue.queue_id()),
            AdminRow::Queue(Arc::clone(&queue)),
        );
        queue
    }

    fn put_admin_row(&mut self, key: AdminKey, row: AdminRow) {
        self.touch(CatalogRowKey::Messages(key));
        let fits = self.tables.messages.put(key, row);
        assert!(fits, "the row does not fit {key:?}");
    }

    fn remove_admin_row(&mut self, key: AdminKey) {
        self.remove_row(CatalogRowKey::Messages(key));
    }
}
