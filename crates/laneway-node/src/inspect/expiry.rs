//! Collects the nodes' warnings that retention deletes unsettled messages, and names their queues.

pub(crate) mod watch;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use laneway_core::ids::QueueId;
use laneway_replica::retention_notes::RetentionNote;

use super::{Inspector, Kind, Member, Scope};
use crate::access::Principal;
use crate::messages::{DEFAULT_PROJECT, Messages, Queue};
use crate::routing::{AtNode, Connection, ENCODED_UNIT, unit_body};

type Notes = BTreeMap<QueueId, RetentionNote>;
type NamedNotes = BTreeMap<RetentionSubject, RetentionNote>;

/// Tells the node which topic a message queue is a backlog of.
pub trait TopicBacklogs: Debug + Send + Sync {
    fn owner(&self, queue: &Queue) -> Option<BacklogOwner>;
}

#[derive(Debug)]
pub struct BacklogOwner {
    pub project: String,
    pub topic: String,
    pub has_dead_letter_queue: bool,
}

/// A queue, realm or topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RetentionSubject {
    pub project: String,
    pub name: String,
    /// `None` for a topic.
    kind: Option<Kind>,
}

impl RetentionSubject {
    pub fn kind(&self) -> &'static str {
        match self.kind {
            Some(Kind::Lane) => "lane",
            Some(Kind::Message) => "message",
            Some(Kind::Realm) => "realm",
            None => "topic",
        }
    }

    fn is_visible_to(&self, caller: &Principal) -> bool {
        let scope = Scope {
            caller,
            kind: None,
            name: None,
        };
        scope.includes(self.kind.unwrap_or(Kind::Message), &self.project, &self.name)
    }
}

/// Asks a node for its notes.
#[derive(Debug)]
pub(crate) struct ReadRetention;
unit_body!(ReadRetention, ENCODED_UNIT);

impl Inspector {
    pub fn set_topic_backlogs(&self, backlogs: Arc<dyn TopicBacklogs>) {
        *self.topic_backlogs.lock() = Some(backlogs);
    }

    /// The caller's queues, realms and topics that have a warning.
    pub fn retention_warnings<'a>(&'a self, caller: &'a Principal) -> BoxFuture<'a, NamedNotes> {
        Box::pin(async move {
            let mut warnings = self.name_warnings(&self.collect_notes().await);
            warnings.retain(|subject, _| subject.is_visible_to(caller));
            warnings
        })
    }

    /// Those of every project, with a warning or without, for metrics.
    pub fn retention_reports(&self) -> BoxFuture<'_, NamedNotes> {
        Box::pin(async move { self.name_all(&self.collect_notes().await) })
    }

    /// Covers this node and the peers that respond in time.
    async fn collect_notes(&self) -> Notes {
        let mut all = self.own_notes();
        for (queue, note) in self.ask_peers(&ReadRetention).await.received().flatten() {
            all.entry(queue).or_default().merge(note);
        }
        all
    }

    fn own_notes(&self) -> Notes {
        let (replicas, now) = (&self.router.replicas, self.messages.now());
        let catalog = replicas.catalog.machine();
        let exists = |id| catalog.queue_by_id(id).is_some() || catalog.messages().queue(id).is_some();
        replicas.retention_notes().prune(now, exists);
        replicas.retention_notes().by_queue()
    }

    fn name_warnings(&self, notes: &Notes) -> NamedNotes {
        if notes.is_empty() {
            return NamedNotes::new();
        }
        let mut named = self.name_all(notes);
        named.retain(|_, note| *note != RetentionNote::default());
        named
    }

    fn name_all(&self, notes: &Notes) -> NamedNotes {
        let mut named = NamedNotes::new();
        for member in self.local_members(|_, _, _| true) {
            let note = notes.get(&member.id).copied().unwrap_or_default();
            if let Some((subject, note)) = self.name_note(member, note) {
                named.entry(subject).or_default().merge(note);
            }
        }
        named
    }

    fn name_note(
        &self,
        member: Member,
        mut note: RetentionNote,
    ) -> Option<(RetentionSubject, RetentionNote)> {
        let subject = match member.row.filter(|_| member.kind == Kind::Message) {
            Some(row) if row.project.starts_with(Messages::TOPICS_PROJECT_PREFIX) => {
                let backlogs = self.topic_backlogs.lock().clone()?;
                let owner = backlogs.owner(&row)?;
                note.deletes_at = note.deletes_at.filter(|_| !owner.has_dead_letter_queue);
                RetentionSubject {
                    project: owner.project,
                    name: owner.topic,
                    kind: None,
                }
            }
            row => RetentionSubject {
                project: row.map_or_else(|| DEFAULT_PROJECT.to_owned(), |row| row.project.clone()),
                name: member.name,
                kind: Some(member.kind),
            },
        };
        Some((subject, note))
    }
}

impl AtNode for ReadRetention {
    const CONNECTION: Connection = Connection::Control;
    type Host = Inspector;
    type Answer = Notes;

    async fn run(self, inspector: &Inspector, _: u16) -> Result<Notes, String> {
        Ok(inspector.own_notes())
    }
}
