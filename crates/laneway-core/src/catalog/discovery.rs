//! Selecting queues by namespace or task, and the hidden queues in which version 0.1 recorded such
//! subscriptions.
//!
//! Hidden queues now arise only while an old log is replayed. The first [`super::GroupCommand`] converts them
//! to subscription rows.

use super::{CatalogMachine, Subscription};
use crate::ids::QueueId;
use crate::settings::{GroupRow, GroupStart, HIDDEN_QUEUE, QueueRow};

/// Begins the names of those hidden queues.
const NAMES_BEGIN: &str = "discovery";

/// What the queues have that a group discovers; `None`: anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Discovery<'a> {
    /// Their namespace.
    pub namespace: Option<&'a str>,
    /// Their task.
    pub task: Option<&'a str>,
}

impl<'a> Discovery<'a> {
    /// Name of the hidden queue on which groups that discover by this are registered.
    pub fn queue(self) -> String {
        // An empty name is one that can be asked for.
        let part = |name: Option<&str>| name.map_or_else(String::new, |name| format!("={name}"));
        let (namespace, task) = (part(self.namespace), part(self.task));
        format!("{HIDDEN_QUEUE}{NAMES_BEGIN}{namespace}{HIDDEN_QUEUE}{task}")
    }

    /// Whether that is the name of such a hidden queue.
    pub fn is_queue(name: &str) -> bool {
        let name = name.strip_prefix(HIDDEN_QUEUE);
        name.is_some_and(|name| name.starts_with(NAMES_BEGIN))
    }

    /// The inverse of [`Self::queue`].
    fn parse(name: &'a str) -> Option<Self> {
        let parts = name.strip_prefix(HIDDEN_QUEUE)?.strip_prefix(NAMES_BEGIN)?;
        let (namespace, task) = parts.split_once(HIDDEN_QUEUE)?;
        Some(Self {
            namespace: namespace.strip_prefix('='),
            task: task.strip_prefix('='),
        })
    }

    /// Whether it finds the queue.
    pub fn finds(self, row: &QueueRow) -> bool {
        let has = |wanted: Option<&str>, is: &str| wanted.is_none_or(|wanted| wanted == is);
        row.is_shown() && has(self.namespace, &row.settings.namespace) && has(self.task, &row.settings.task)
    }

    /// All that find the queue.
    pub(super) fn of(row: &'a QueueRow) -> [Self; 3] {
        let (namespace, task) = (Some(&*row.settings.namespace), Some(&*row.settings.task));
        [(namespace, None), (None, task), (namespace, task)]
            .map(|(namespace, task)| Discovery { namespace, task })
    }
}

/// Whether the queue was made, or first pushed to, when the group was already discovering.
pub(super) fn is_younger(row: &QueueRow, since: &GroupRow) -> bool {
    row.id.0 > since.version.0 || row.created > since.registered
}

impl CatalogMachine {
    /// Replaces each hidden queue by subscriptions, and registers their groups on the queues created since
    /// they subscribed.
    pub(super) fn migrate_hidden_queues(&mut self) {
        let names = self.names.range(format!("{HIDDEN_QUEUE}{NAMES_BEGIN}")..);
        let hidden = names.take_while(|(name, _)| Discovery::is_queue(name));
        let hidden: Vec<_> = hidden.map(|(name, id)| (name.clone(), *id)).collect();
        for (name, id) in hidden {
            let Some(by) = Discovery::parse(&name) else {
                continue;
            };
            let queues: Vec<_> = self
                .queues()
                .filter(|row| by.finds(row))
                .map(|row| row.id)
                .collect();
            for group in self.groups(id).cloned().collect::<Vec<_>>() {
                // Conflation skips messages, so it is assumed only if every existing registration has it.
                let known = || queues.iter().filter(|id| self.group(**id, &group.name).is_some());
                let conflates =
                    known().next().is_some() && known().all(|id| self.conflates(*id, &group.name));
                let subscription = Subscription {
                    filter: by.into(),
                    group,
                    conflates,
                };
                for queue in &queues {
                    self.register_subscriber(*queue, &subscription);
                }
                self.add_subscription(subscription);
            }
            self.delete_queue(&name);
        }
    }

    /// The hidden queue, and the group's registration there.
    fn discovery(&self, by: Discovery<'_>, group: &str) -> Option<(QueueId, &GroupRow)> {
        let queue = self.queue(&by.queue())?.id;
        Some((queue, self.group(queue, group)?))
    }

    /// Where a group starts on a queue on which it is being registered: where its pop says, unless it was
    /// waiting for such a queue.
    pub(super) fn start_on(&self, row: &QueueRow, group: &str, start: GroupStart) -> GroupStart {
        let is_awaited = |by| {
            let discovery = self.discovery(by, group);
            discovery.is_some_and(|(_, since)| is_younger(row, since))
        };
        if Discovery::of(row).into_iter().any(is_awaited) {
            GroupStart::Beginning
        } else {
            start
        }
    }

    /// The group was deleted on this queue, and its next pop there is to be a first one: what would have
    /// discovered the queue begins anew. On others that were still to be discovered the group starts as it
    /// would have, and gets only the newest messages if it did here.
    pub(super) fn discover_anew(&mut self, queue: QueueId, group: &str, conflates: bool) {
        let row = self.tables.queues[&queue].clone();
        if Discovery::is_queue(&row.name) {
            return;
        }
        for by in Discovery::of(&row) {
            let Some((hidden, since)) = self.discovery(by, group) else {
                continue;
            };
            if !is_younger(&row, since) {
                continue;
            }
            let others = self.tables.queues.values().filter(|other| {
                other.id != queue
                    && by.finds(other)
                    && is_younger(other, since)
                    && self.group(other.id, group).is_none()
                    && self.has_room_for_group(other.id)
            });
            let others: Vec<QueueId> = others.map(|other| other.id).collect();
            for other in others {
                self.add_group(other, group, GroupStart::Beginning, conflates);
            }
            self.remove_group(hidden, group);
            self.add_group(hidden, group, GroupStart::Beginning, false);
        }
    }
}
