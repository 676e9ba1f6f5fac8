//! Creating, changing and deleting message queues.

use std::sync::Arc;

use super::{AdminResult, MessageCatalog};
use crate::catalog::{CatalogMachine, CatalogRowKey, CatalogTombstoneRow, Changed};
use crate::ids::CatalogVersion;
use crate::messages::exceptions::{EXCEPTIONS_MAX, is_exception};
use crate::messages::metadata::Flag;
use crate::messages::{
    AdminError, AdminKey, AdminReply, DeadLetterPolicy, DedupScope, METADATA_BYTES_MAX, NewQueue, Queue,
    QueueKey, QueuePatch, Settings,
};

impl CatalogMachine {
    pub(super) fn create_message_queue(&mut self, mut new: NewQueue) -> AdminResult {
        let catalog = self.messages();
        if let Some(queue) = catalog.find(&new.project, &QueueKey::Name(new.name.clone())) {
            if queue.has(Flag::KeepsDeadJobs) && queue.queue_type == new.queue_type {
                return self.adopt_dead_job_queue(Queue::clone(queue), new);
            }
            // The broker chooses this flag, so it is not compared.
            let flag = Flag::SharedTenantSlots;
            new.settings.set_flag(flag, queue.has(flag));
            let mut defaults = Settings {
                metadata: queue.usage_metadata(),
                dead_letter: queue
                    .settings
                    .dead_letter
                    .clone()
                    .filter(DeadLetterPolicy::is_implicit),
                ..Settings::default()
            };
            if queue.has(Flag::InheritedRetention) {
                defaults.retention_seconds = queue.settings.retention_seconds;
            }
            let base = if new.compare_given_only {
                &queue.settings
            } else {
                &defaults
            };
            if queue.queue_type != new.queue_type
                || catalog.patched(queue, base, &new.settings).as_ref() != Ok(&queue.settings)
            {
                return Err(AdminError::QueueExists);
            }
            return Ok(AdminReply::Queue {
                queue: Arc::clone(queue),
                created: false,
            });
        }
        if catalog.queue_count() >= self.limits.queues_max as usize {
            return Err(AdminError::QueuesFull);
        }
        let mut queue = Queue {
            id: self.next_resource_id(),
            project: new.project,
            name: new.name,
            queue_type: new.queue_type,
            settings: Settings::default(),
            single_slot: new.single_lane || new.settings.dedup_scope == Some(DedupScope::Queue),
            redrive: None,
            created: self.stamps().wall,
            updated: self.stamps().wall,
            version: CatalogVersion(0),
        };
        queue.settings = catalog.patched(&queue, &queue.settings, &new.settings)?;
        let queue = self.publish_queue(queue);
        self.rebind_sources(&queue);
        Ok(AdminReply::Queue { queue, created: true })
    }

    /// Points the policies that name a deleted queue at its successor.
    fn rebind_sources(&mut self, target: &Queue) {
        let sources = self
            .messages()
            .sources_by_name(target)
            .map(|source| Queue::clone(source));
        for mut source in sources.collect::<Vec<_>>() {
            if self.messages().check_dead_letter_queue(&source, target).is_ok()
                && let Some(policy) = &mut source.settings.dead_letter
            {
                policy.queue = target.id;
                self.publish_queue(source);
            }
        }
    }

    pub(super) fn update_message_queue(&mut self, mut queue: Queue, patch: &QueuePatch) -> AdminResult {
        queue.settings.remove_ended_pauses(self.stamps().wall);
        queue.settings = self.messages().patched(&queue, &queue.settings, patch)?;
        queue.updated = self.stamps().wall;
        Ok(AdminReply::Queue {
            queue: self.publish_queue(queue),
            created: false,
        })
    }

    pub(super) fn delete_message_queue(&mut self, queue: &Queue, force: bool) -> AdminResult {
        let (id, catalog) = (queue.queue_id(), self.messages());
        let redrives_here = |other: &&Arc<Queue>| {
            other
                .redrive
                .is_some_and(|redrive| redrive.destination == Some(id))
        };
        let redriving: Vec<_> = catalog.redriving().filter(redrives_here).cloned().collect();
        // Nobody can remove an implicit policy, and the next failed job brings its queue back.
        let has_policy = |source: &&Arc<Queue>| source.settings.dead_letter_policy().is_some();
        if !force && let Some(user) = catalog.sources(queue).filter(has_policy).chain(&redriving).next() {
            return Err(AdminError::QueueInUse(user.name.clone()));
        }
        let mut keys = vec![AdminKey::Queue(id)];
        keys.extend(
            catalog
                .redrives(id)
                .map(|redrive| AdminKey::Redrive(id, redrive.id)),
        );
        keys.extend(
            catalog
                .subscriptions(id)
                .map(|subscription| AdminKey::Subscription(id, subscription.id)),
        );
        for other in redriving {
            let redrive = other.redrive.expect("filtered above").id;
            self.stop_redrive(
                Queue::clone(&other),
                redrive,
                Some("the destination queue was deleted"),
            )?;
        }
        for key in keys {
            self.remove_admin_row(key);
        }
        self.remove_on_expired(id);
        self.changes.remove(&queue.version);
        let version = self.next_version();
        self.touch(CatalogRowKey::Tombstone(id));
        self.tables.tombstones.insert(id, CatalogTombstoneRow { version });
        self.changes.insert(version, Changed::Tombstone(id));
        Ok(AdminReply::Deleted)
    }
}

impl MessageCatalog {
    /// `base` with the patch applied, if that is valid for the queue.
    pub(in crate::catalog) fn patched(
        &self,
        queue: &Queue,
        base: &Settings,
        patch: &QueuePatch,
    ) -> Result<Settings, AdminError> {
        let mut settings = Settings {
            visibility_seconds: patch.visibility_seconds.unwrap_or(base.visibility_seconds),
            retention_seconds: patch.retention_seconds.unwrap_or(base.retention_seconds),
            delay_seconds: patch.delay_seconds.unwrap_or(base.delay_seconds),
            message_bytes_max: patch.message_bytes_max.unwrap_or(base.message_bytes_max),
            wait_seconds: patch.wait_seconds.unwrap_or(base.wait_seconds),
            content_based_dedup: patch.content_based_dedup.unwrap_or(base.content_based_dedup),
            dedup_scope: patch.dedup_scope.unwrap_or(base.dedup_scope),
            paused: patch.paused.unwrap_or(base.paused),
            dead_letter: match &patch.dead_letter {
                None => base.dead_letter.clone(),
                Some(None) => base.dead_letter.clone().filter(DeadLetterPolicy::is_implicit),
                Some(Some((target, receives_max))) => Some(self.policy(queue, target, *receives_max)?),
            },
            retry: patch.retry.unwrap_or(base.retry),
            dead_letter_resets_age: patch
                .dead_letter_resets_age
                .unwrap_or(base.dead_letter_resets_age),
            metadata: base.metadata.clone(),
        };
        settings.patch_metadata(patch);
        if settings
            .metadata
            .iter()
            .filter(|(key, _)| !is_exception(key))
            .map(|(key, value)| key.len() + value.len())
            .sum::<usize>()
            > METADATA_BYTES_MAX
        {
            return Err(AdminError::MetadataTooLarge);
        }
        if settings.exception_count() > EXCEPTIONS_MAX {
            return Err(AdminError::ExceptionsFull);
        }
        let has_queue_scope = settings.dedup_scope == DedupScope::Queue;
        if !queue.is_fifo() && (has_queue_scope || settings.content_based_dedup) {
            return Err(AdminError::FifoOnly);
        }
        if has_queue_scope && !queue.single_slot {
            return Err(AdminError::ScopeFixed);
        }
        Ok(settings)
    }

    fn policy(
        &self,
        queue: &Queue,
        target: &QueueKey,
        receives_max: u32,
    ) -> Result<DeadLetterPolicy, AdminError> {
        if matches!(target, QueueKey::Name(name) if *name == queue.name) {
            return Err(AdminError::SelfTarget);
        }
        let target = self
            .find(&queue.project, target)
            .ok_or(AdminError::DeadLetterQueueNotFound)?;
        self.check_dead_letter_queue(queue, target)?;
        Ok(DeadLetterPolicy {
            queue: target.id,
            queue_name: target.name.clone(),
            receives_max,
        })
    }

    pub(super) fn check_dead_letter_queue(&self, source: &Queue, target: &Queue) -> Result<(), AdminError> {
        check_move(source, target)?;
        let next = |queue: &Queue| queue.settings.dead_letter.as_ref().map(|policy| policy.queue);
        let mut chain = std::iter::successors(next(target), |id| next(self.queue(id.queue_id())?));
        if chain.any(|id| id == source.id) {
            Err(AdminError::Cycle)
        } else {
            Ok(())
        }
    }
}

/// Whether messages can move from one queue to the other.
pub(super) fn check_move(from: &Queue, to: &Queue) -> Result<(), AdminError> {
    if from.id == to.id {
        return Err(AdminError::SelfTarget);
    }
    if from.queue_type != to.queue_type {
        return Err(AdminError::TypeMismatch);
    }
    Ok(())
}
