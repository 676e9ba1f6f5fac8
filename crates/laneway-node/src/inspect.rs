//! The operator's view across lane queues, message queues and tyo-mq realms, limited to what the caller may
//! see.

mod dead_letters;
pub(crate) mod expiry;
pub(crate) mod history;
pub mod lookup;
pub(crate) mod nodes;
pub(crate) mod queues;
mod realms;
pub(crate) mod retention;
pub(crate) mod stuck;
pub(crate) mod throughput;
mod timeline;
pub(crate) mod timeouts;
pub(crate) mod warnings;
pub(crate) mod workers;

pub use crate::dead_letters::Kind;
pub use dead_letters::{GroupedLetters, LetterPage, Resolved};
pub use expiry::{BacklogOwner, RetentionSubject, TopicBacklogs};
pub use history::QueuePoint;
pub use nodes::NodeUsage;
pub use queues::QueueSummary;
pub use queues::{Figures, MessageQueueReport, QueueReport};
pub use retention::LargeHistory;
pub use stuck::{Deleted, Located, ParkedGroups, Selector, StuckPage};
pub use throughput::Throughput;
pub use timeline::{Depth, Point};
pub use timeouts::LateWorkflow;
pub use warnings::Warnings;
pub use workers::QueueWorkers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use laneway_core::ids::QueueId;
use laneway_core::time::WallTime;
use parking_lot::Mutex;

use crate::access::{Permission, Principal};
use crate::dead_letters::DeadLetters;
use crate::lanes::Lanes;
use crate::messages::{DEFAULT_PROJECT, Error, ErrorCode, Messages, Queue};
use crate::routing::Router;

/// Selects among the queues that a caller may see.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    pub caller: &'a Principal,
    pub kind: Option<Kind>,
    pub name: Option<&'a str>,
}

impl Scope<'_> {
    fn includes(&self, kind: Kind, project: &str, name: &str) -> bool {
        let caller = self.caller;
        // Queue patterns cannot name a realm, so a key that is limited by them sees none.
        let is_visible = project == caller.project()
            && caller.can_access(name)
            && !(kind == Kind::Realm && caller.has_patterns());
        is_visible
            && self.kind.is_none_or(|wanted| wanted == kind)
            && self.name.is_none_or(|wanted| wanted == name)
    }
}

/// See [`crate::Node::inspector`].
#[derive(Debug)]
pub struct Inspector {
    router: Arc<Router>,
    lanes: Arc<Lanes>,
    messages: Arc<Messages>,
    pub(crate) dead_letters: Arc<DeadLetters>,
    timeline: Mutex<timeline::Timeline>,
    history: Mutex<history::History>,
    large_histories: Mutex<Vec<retention::LargeHistory>>,
    late_workflows: Mutex<Vec<timeouts::LateWorkflow>>,
    topic_backlogs: Mutex<Option<Arc<dyn expiry::TopicBacklogs>>>,
}

/// A stored queue in a scope. A realm has several, all under the realm's name.
struct Member {
    kind: Kind,
    name: String,
    id: QueueId,
    paused: bool,
    /// `None` for a lane queue.
    row: Option<Arc<Queue>>,
    created: WallTime,
    is_dead_letter_queue: bool,
}

impl Inspector {
    pub(crate) fn new(router: Arc<Router>, lanes: Arc<Lanes>, messages: Arc<Messages>) -> Self {
        let dead_letters = DeadLetters::new(Lanes::clone(&lanes), Arc::clone(&messages.realm_format));
        Self {
            history: Mutex::new(history::History::new(router.replicas.memory())),
            router,
            lanes,
            messages,
            dead_letters: Arc::new(dead_letters),
            timeline: Mutex::default(),
            large_histories: Mutex::default(),
            late_workflows: Mutex::default(),
            topic_backlogs: Mutex::default(),
        }
    }

    /// The kinds and names of the queues that the caller may list, from this node's replica of the catalog.
    pub fn listable_queues(&self, caller: &Principal) -> BTreeMap<QueueId, (Kind, String)> {
        let scope = Scope {
            caller,
            kind: None,
            name: None,
        };
        let may_list = caller.check(Permission::QueuesList).is_ok();
        let all = self.local_members(|kind, project, name| may_list && scope.includes(kind, project, name));
        all.into_iter().map(|it| (it.id, (it.kind, it.name))).collect()
    }

    /// When the oldest queue of the scope or the cluster was created. No earlier figure can be missing.
    pub fn first_created(&self, scope: Option<Scope<'_>>) -> Option<WallTime> {
        let all =
            self.local_members(|kind, project, name| scope.is_none_or(|it| it.includes(kind, project, name)));
        all.iter().map(|member| member.created).min()
    }

    async fn members(&self, scope: Scope<'_>) -> Result<Vec<Member>, Error> {
        self.router.catalog_up_to_date().await?;
        Ok(self.local_members(|kind, project, name| scope.includes(kind, project, name)))
    }

    /// The members of the one queue or realm that `scope` names.
    async fn members_of_one(&self, scope: Scope<'_>) -> Result<Vec<Member>, Error> {
        let members = self.members(scope).await?;
        let Some(first) = members.first() else {
            return Err(Error::new(
                ErrorCode::QueueNotFound,
                "there is no such queue or realm",
            ));
        };
        if members.iter().any(|member| member.kind != first.kind) {
            return Err(Error::new(
                ErrorCode::InvalidRequest,
                "several kinds of queue have this name: give the kind",
            ));
        }
        Ok(members)
    }

    /// Selects by kind, project and name from this node's replica of the catalog. Realms are in the default
    /// project.
    fn local_members(&self, includes: impl Fn(Kind, &str, &str) -> bool) -> Vec<Member> {
        let catalog = self.router.replicas.catalog.machine();
        let mut members = Vec::new();
        for row in catalog.queues() {
            if row.is_shown() && includes(Kind::Lane, DEFAULT_PROJECT, &row.name) {
                members.push(Member {
                    kind: Kind::Lane,
                    name: row.name.clone(),
                    id: row.id,
                    paused: catalog.controls(row.id).paused,
                    row: None,
                    created: row.created,
                    is_dead_letter_queue: false,
                });
            }
        }
        let format = self.messages.realm_format.get();
        let policies = catalog
            .messages()
            .queues()
            .filter_map(|row| row.settings.dead_letter.as_ref());
        let targets: BTreeSet<_> = policies.map(|policy| policy.queue).collect();
        for row in catalog.messages().queues() {
            let (kind, project, name, is_dead_letter_queue) =
                match format.and_then(|format| Some((format, format.realm(row)?))) {
                    Some((format, realm)) => (
                        Kind::Realm,
                        DEFAULT_PROJECT,
                        realm,
                        format.holds_dead_letters(row),
                    ),
                    None => (
                        Kind::Message,
                        &*row.project,
                        &*row.name,
                        targets.contains(&row.id),
                    ),
                };
            if includes(kind, project, name) {
                members.push(Member {
                    kind,
                    name: name.to_owned(),
                    id: row.queue_id(),
                    paused: row.settings.paused,
                    row: Some(Arc::clone(row)),
                    created: row.created,
                    is_dead_letter_queue,
                });
            }
        }
        members
    }
}
