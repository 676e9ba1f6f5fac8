//! The operator's view across lane queues, message queues and tyo-mq realms, limited to what the caller may see.

mod dead_letters;
mod nodes;
mod queues;
pub(crate) mod stuck;
mod timeline;

pub use crate::dead_letters::Kind;
pub use dead_letters::{GroupedLetters, LetterPage, Resolved};
pub use nodes::NodeUsage;
pub use queues::{Depth, QueueSummary};
pub use timeline::Point;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use laneway_core::ids::QueueId;

use crate::access::Principal;
use crate::dead_letters::DeadLetters;
use crate::lanes::Lanes;
use crate::messages::{Error, Messages, Queue};
use crate::routing::Router;

/// Selects among the queues that a caller may see.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    pub caller: &'a Principal,
    pub kind: Option<Kind>,
    pub name: Option<&'a str>,
}

impl Scope<'_> {
    fn includes(&self, kind: Kind, name: &str) -> bool {
        self.kind.is_none_or(|wanted| wanted == kind)
            && self.name.is_none_or(|wanted| wanted == name)
            && self.caller.can_access(name)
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
}

/// A stored queue in a scope. A realm has several, all under the realm's name.
struct Member {
    kind: Kind,
    name: String,
    id: QueueId,
    paused: bool,
    /// `None` for a lane queue.
    row: Option<Arc<Queue>>,
    is_dead_letter_queue: bool,
}

impl Inspector {
    pub(crate) fn new(router: Arc<Router>, lanes: Arc<Lanes>, messages: Arc<Messages>) -> Self {
        let dead_letters = DeadLetters::new(Lanes::clone(&lanes), Arc::clone(&messages.realm_format));
        Self {
            router,
            lanes,
            messages,
            dead_letters: Arc::new(dead_letters),
            timeline: Mutex::default(),
        }
    }

    async fn members(&self, scope: Scope<'_>) -> Result<Vec<Member>, Error> {
        self.router.catalog_up_to_date().await?;
        let (catalog, caller) = (self.router.replicas.catalog.machine(), scope.caller);
        let mut members = Vec::new();
        for row in catalog.queues() {
            if caller.in_default_project() && row.is_shown() && scope.includes(Kind::Lane, &row.name) {
                members.push(Member {
                    kind: Kind::Lane,
                    name: row.name.clone(),
                    id: row.id,
                    paused: catalog.controls(row.id).paused,
                    row: None,
                    is_dead_letter_queue: false,
                });
            }
        }
        // Projects and queue patterns cannot name a realm, so a key that is limited by either sees none.
        let format = self
            .messages
            .realm_format
            .get()
            .filter(|_| caller.in_default_project() && !caller.has_patterns());
        let policies = catalog
            .messages()
            .queues()
            .filter_map(|row| row.settings.dead_letter.as_ref());
        let targets: BTreeSet<_> = policies.map(|policy| policy.queue).collect();
        for row in catalog.messages().queues() {
            let (kind, name, is_dead_letter_queue) =
                match format.and_then(|format| Some((format, format.realm(row)?))) {
                    Some((format, realm)) => (Kind::Realm, realm, format.holds_dead_letters(row)),
                    None if row.project == caller.project() => {
                        (Kind::Message, row.name.as_str(), targets.contains(&row.id))
                    }
                    None => continue,
                };
            if scope.includes(kind, name) {
                members.push(Member {
                    kind,
                    name: name.to_owned(),
                    id: row.queue_id(),
                    paused: row.settings.paused,
                    row: Some(Arc::clone(row)),
                    is_dead_letter_queue,
                });
            }
        }
        Ok(members)
    }
}
