//! Recognizes commands that would change nothing. Applications declare their queues at every start, and need
//! no log entry for it.

use std::sync::Arc;

use super::{CatalogCommand, CatalogMachine, CatalogReply};
use crate::messages::{AdminAction, AdminReply, QueueAction, QueueKey, QueuePatch, Settings};
use crate::settings::QueueSettings;

impl CatalogMachine {
    /// The reply to a command that asks for what is already so. `None` if it has to be applied.
    pub fn reply_if_unchanged(&self, command: &CatalogCommand) -> Option<CatalogReply> {
        if let CatalogCommand::Configure { name, patch, merge } = command {
            let row = self.queue(name).filter(|row| row.listed)?;
            let defaults = QueueSettings::configured();
            let base = if *merge { &row.settings } else { &defaults };
            (patch.apply(base, &defaults) == row.settings).then(|| CatalogReply::Queue {
                row: row.clone(),
                changed: false,
            })
        } else if let CatalogCommand::Controls(queue, patch) = command {
            let controls = self.controls(*queue);
            (patch.apply(controls) == controls).then_some(CatalogReply::Done)
        } else if let CatalogCommand::SetParking(queue, parks) = command {
            (self.parks(*queue) == *parks).then_some(CatalogReply::Done)
        } else if let CatalogCommand::Messages(command) = command
            // An idempotency key is itself something to record.
            && command.idempotency.is_none()
        {
            let reply = self.admin_reply_if_unchanged(&command.action)?;
            Some(CatalogReply::Messages(Ok(reply)))
        } else {
            None
        }
    }

    fn admin_reply_if_unchanged(&self, action: &AdminAction) -> Option<AdminReply> {
        let (catalog, defaults) = (self.messages(), Settings::default());
        let (queue, base, patch) = match action {
            AdminAction::Create(new) => {
                let queue = catalog.find(&new.project, &QueueKey::Name(new.name.clone()));
                let queue = queue.filter(|queue| queue.queue_type == new.queue_type)?;
                let base = if new.compare_given_only {
                    &queue.settings
                } else {
                    &defaults
                };
                (queue, base, &new.settings)
            }
            AdminAction::Change(id, QueueAction::Update(patch)) => {
                let queue = catalog.queue(*id)?;
                // An empty update removes the pauses that have ended by the time of its entry.
                if *patch == QueuePatch::default() && queue.next_pause_end().is_some() {
                    return None;
                }
                (queue, &queue.settings, patch)
            }
            AdminAction::Change(queue, QueueAction::PauseSubscription(id, paused)) => {
                let subscription = catalog.subscription(*queue, *id).ok()?;
                return (subscription.paused == *paused)
                    .then(|| AdminReply::Subscription(Box::new(subscription.clone())));
            }
            AdminAction::Change(..) | AdminAction::KeepFailedCopies(_) => return None,
        };
        (catalog.patched(queue, base, patch).ok()? == queue.settings).then(|| AdminReply::Queue {
            queue: Arc::clone(queue),
            created: false,
        })
    }
}
