//! Stuck lanes and blocked FIFO groups of both kinds of queue: listing them, and freeing them.

mod act;
pub(crate) mod list;
pub(crate) mod parked;

pub use act::{Deleted, Selector};
pub use list::StuckPage;
pub use parked::ParkedGroups;

use std::collections::BTreeMap;

use laneway_core::ids::QueueId;

use super::{Inspector, Kind, Member, Scope};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::stuck::Head;

/// A head with its queue.
#[derive(Debug)]
pub struct Located {
    pub kind: Kind,
    pub queue: String,
    pub head: Head,
}

impl Inspector {
    /// The lane queues and message queues in a scope.
    pub(super) async fn queues_with_heads(
        &self,
        scope: Scope<'_>,
    ) -> Result<BTreeMap<QueueId, Member>, RequestError> {
        let members = self.members(scope).await;
        let members = members.map_err(|error| match error.code.class() {
            ErrorClass::Overloaded => RequestError::of(ErrorClass::Overloaded, ErrorCode::Overloaded, error),
            _ => RequestError::of(ErrorClass::Unavailable, ErrorCode::NoLeader, error),
        })?;
        let queues = members.into_iter().filter(|member| member.kind != Kind::Realm);
        Ok(queues.map(|member| (member.id, member)).collect())
    }

    async fn locate(
        &self,
        queue: &Member,
        mut head: Head,
        with_payload: bool,
    ) -> Result<Located, RequestError> {
        let read = match queue.kind {
            Kind::Lane => Box::pin(self.lanes.read_head(&mut head, with_payload)).await,
            _ => Box::pin(self.messages.read_head(&mut head, with_payload)).await,
        };
        match read {
            // A corrupt message is a reason to skip it, so it must not hide its lane.
            Err(error) if error.class == ErrorClass::Internal && !with_payload => {}
            read => read?,
        }
        Ok(Located {
            kind: queue.kind,
            queue: queue.name.clone(),
            head,
        })
    }
}
