//! Implicit dead-letter queues. The broker creates one when a job fails in a queue that has none, or a
//! topic's subscription without one cannot take a copy. It deletes one that is empty and whose source is
//! gone.

use std::sync::Arc;

use super::AdminResult;
use crate::catalog::CatalogMachine;
use crate::messages::metadata::{Flag, Setting};
use crate::messages::{
    AdminError, AdminReply, DeadLetterPolicy, NewQueue, Queue, QueueKey, QueuePatch, QueueType, Settings,
    TopicSource,
};
use crate::registry::tables::TOPICS;

const RETENTION_SECONDS: u32 = 14 * 86_400;
const NAME_BYTES_MAX: usize = 80;

/// A numbered name keeps at least this much of its source's name.
const STEM_BYTES_MIN: usize = 54;

/// The most that a client may set, because an envelope can be several times as large as its message.
const COPY_BYTES_MAX: u32 = 4 << 20;

impl CatalogMachine {
    /// Whether the broker created the queue for a queue or topic that still exists.
    pub fn is_implicit_with_source(&self, queue: &Queue) -> bool {
        let topic = queue.get(Setting::FAILED_COPIES_OF);
        queue.has(Flag::KeepsDeadJobs)
            && (self.messages().sources(queue).next().is_some()
                || topic.is_some_and(|key| self.registry_entry(TOPICS, key).is_some()))
    }

    /// Whether the broker created the queue for a queue or topic that is gone, and nothing else uses it.
    pub fn is_orphan(&self, queue: &Queue) -> bool {
        queue.has(Flag::KeepsDeadJobs)
            && !self.is_implicit_with_source(queue)
            && queue.redrive.is_none()
            && self.messages().subscriptions(queue.queue_id()).next().is_none()
    }

    pub(super) fn delete_orphan(&mut self, queue: &Queue) -> AdminResult {
        if !self.is_orphan(queue) {
            return Err(AdminError::QueueInUse(queue.name.clone()));
        }
        self.delete_message_queue(queue, false)
    }

    /// The queue that the broker has created for the topic's undeliverable copies.
    pub fn failed_copies_queue<'a>(&'a self, topic: &'a TopicSource) -> Option<&'a Arc<Queue>> {
        let stem = format!("{}-", topic.name);
        let prefix = &stem[..stem.floor_char_boundary(STEM_BYTES_MIN)];
        self.messages()
            .queues_after(&topic.project, prefix)
            .take_while(|queue| queue.name.starts_with(prefix))
            .find(|queue| queue.get(Setting::FAILED_COPIES_OF) == Some(topic.key))
    }

    pub(super) fn keep_failed_copies(&mut self, topic: &TopicSource) -> AdminResult {
        if let Some(queue) = self.failed_copies_queue(topic).cloned() {
            return Ok(AdminReply::Queue {
                queue,
                created: false,
            });
        }
        let name = (topic.project.as_str(), topic.name.as_str());
        let mut new = self.implicit_dead_letter_queue(name, topic.queue_type, 2, |_| false);
        new.settings.set(Setting::FAILED_COPIES_OF, Some(topic.key));
        new.settings.message_bytes_max = Some(COPY_BYTES_MAX);
        self.create_message_queue(new)
    }

    pub(super) fn keep_dead_jobs(&mut self, mut source: Queue) -> AdminResult {
        let exists = |policy: &DeadLetterPolicy| self.messages().queue(policy.queue.queue_id()).is_some();
        let policy = source.settings.dead_letter.as_ref();
        if policy.is_some_and(|policy| !policy.is_implicit() || exists(policy)) {
            return Ok(AdminReply::Queue {
                queue: Arc::new(source),
                created: false,
            });
        }
        let new = self.dead_job_queue(&source);
        let key = QueueKey::Name(new.name.clone());
        if self.messages().find(&source.project, &key).is_none() {
            self.create_message_queue(new)?;
            // The creation may have given the source a new version.
            source = Queue::clone(
                self.messages()
                    .queue(source.queue_id())
                    .expect("nothing deleted it"),
            );
        }
        let patch = QueuePatch {
            dead_letter: Some(Some((key, DeadLetterPolicy::UNLIMITED))),
            ..QueuePatch::default()
        };
        self.update_message_queue(source, &patch)
    }

    /// A user who creates the queue that the broker has made takes it over, with its jobs. It gets the user's
    /// settings, but keeps its retention unless they name one.
    pub(super) fn adopt_dead_job_queue(&mut self, mut queue: Queue, new: NewQueue) -> AdminResult {
        let base = Settings {
            retention_seconds: queue.settings.retention_seconds,
            metadata: queue.usage_metadata(),
            ..Settings::default()
        };
        let mut patch = new.settings;
        patch.set_flag(Flag::KeepsDeadJobs, false);
        patch.set_flag(Flag::InheritedRetention, patch.retention_seconds.is_none());
        queue.settings = self.messages().patched(&queue, &base, &patch)?;
        queue.updated = self.stamps().wall;
        let queue = self.publish_queue(queue);
        Ok(AdminReply::Queue { queue, created: true })
    }

    fn dead_job_queue(&self, source: &Queue) -> NewQueue {
        let can_share = |queue: &Queue| {
            queue.has(Flag::KeepsDeadJobs)
                && queue.get(Setting::FAILED_COPIES_OF).is_none()
                && self.messages().check_dead_letter_queue(source, queue).is_ok()
        };
        let name = (source.project.as_str(), source.name.as_str());
        let mut new =
            self.implicit_dead_letter_queue(name, source.queue_type, source.queue_id().0, can_share);
        new.settings
            .set(Setting::EXPIRES_AFTER, source.get(Setting::EXPIRES_AFTER));
        new
    }

    /// The dead-letter queue for a queue or topic that has none. Its name is that of the libraries' default,
    /// unless that is too long or belongs to a user's queue, whose consumers must not get these messages.
    fn implicit_dead_letter_queue(
        &self,
        (project, source): (&str, &str),
        queue_type: QueueType,
        first_number: u64,
        can_share: impl Fn(&Queue) -> bool,
    ) -> NewQueue {
        let is_usable = |name: &String| {
            let existing = self.messages().find(project, &QueueKey::Name(name.clone()));
            name.len() <= NAME_BYTES_MAX && existing.is_none_or(|queue| can_share(queue))
        };
        let numbered = (first_number..).map(|number| {
            let suffix = format!("-dead-{number}");
            let end = source.floor_char_boundary(NAME_BYTES_MAX - suffix.len());
            [&source[..end], &suffix].concat()
        });
        let mut names = [format!("{source}-dead")].into_iter().chain(numbered);
        let mut settings = QueuePatch {
            retention_seconds: Some(RETENTION_SECONDS),
            ..QueuePatch::default()
        };
        settings.set_flag(Flag::KeepsDeadJobs, true);
        NewQueue {
            project: project.to_owned(),
            name: names.find(is_usable).expect("there are more numbers than queues"),
            queue_type,
            settings,
            compare_given_only: true,
            single_lane: false,
        }
    }
}
