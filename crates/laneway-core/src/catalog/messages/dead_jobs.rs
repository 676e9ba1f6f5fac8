//! The dead-letter queue that the broker creates when a job fails at its own limit in a queue without one.

use std::sync::Arc;

use super::AdminResult;
use crate::catalog::CatalogMachine;
use crate::messages::metadata::{Flag, Setting};
use crate::messages::{AdminReply, DeadLetterPolicy, NewQueue, Queue, QueueKey, QueuePatch, Settings};

const RETENTION_SECONDS: u32 = 14 * 86_400;
const NAME_BYTES_MAX: usize = 80;

impl CatalogMachine {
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

    /// Its name is that of the libraries' default, unless that is too long or belongs to a user's queue,
    /// whose consumers must not get these jobs.
    fn dead_job_queue(&self, source: &Queue) -> NewQueue {
        let is_usable = |name: &String| {
            let existing = self
                .messages()
                .find(&source.project, &QueueKey::Name(name.clone()));
            name.len() <= NAME_BYTES_MAX
                && existing.is_none_or(|queue| {
                    queue.has(Flag::KeepsDeadJobs)
                        && self.messages().check_dead_letter_queue(source, queue).is_ok()
                })
        };
        let numbered = (source.queue_id().0..).map(|number| {
            let suffix = format!("-dead-{number}");
            let end = source.name.floor_char_boundary(NAME_BYTES_MAX - suffix.len());
            [&source.name[..end], &suffix].concat()
        });
        let mut names = [format!("{}-dead", source.name)].into_iter().chain(numbered);
        let mut settings = QueuePatch {
            retention_seconds: Some(RETENTION_SECONDS),
            ..QueuePatch::default()
        };
        settings.set_flag(Flag::KeepsDeadJobs, true);
        settings.set(Setting::EXPIRES_AFTER, source.get(Setting::EXPIRES_AFTER));
        NewQueue {
            project: source.project.clone(),
            name: names.find(is_usable).expect("there are more numbers than queues"),
            queue_type: source.queue_type,
            settings,
            compare_given_only: true,
            single_lane: false,
        }
    }
}
