//! An authenticated caller, and what it may do.

use std::num::NonZeroU64;
use std::sync::Arc;

use laneway_core::access::{ApiKey, ApiKeyId};
use laneway_core::messages::jobs::SenderId;
use ring::digest::{SHA256, digest};
use tokio::time::Instant;

use super::Permission;
use super::permission::Missing;
use crate::quotas::DEFAULT_PROJECT;

/// Why a principal may not do something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    #[error("this needs {0}")]
    Role(Missing),
    /// Does not name the queue, which the caller may know only by an id.
    #[error("the request names a queue or an id outside this key's queue patterns")]
    Queue,
    #[error("this key is limited to some queues, and the request is not")]
    Unscoped,
    #[error("this needs a key of the default project")]
    Project,
    #[error(
        "another caller sent this with a unique key, dedupId or key, so it needs the permission {}",
        Permission::Peek.name()
    )]
    Owner,
}

impl Denied {
    /// Joins two lists of missing permissions. Of other reasons it keeps the first.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::Role(own), Self::Role(other)) => Self::Role(own.union(other)),
            _ => self,
        }
    }
}

const ANONYMOUS: &str = "anonymous";

/// A caller. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Principal(Arc<Identity>);

#[derive(Clone, Debug)]
struct Identity {
    actor: String,
    subject: Option<Arc<str>>,
    project: String,
    /// Roles and single permissions.
    roles: Vec<String>,
    key: Option<ApiKeyId>,
    queues: Option<Vec<String>>,
    /// When its JWT expires.
    expires: Option<Instant>,
}

impl Principal {
    /// The caller when authentication is off. It may do everything.
    pub fn anonymous() -> Self {
        Self::admin(ANONYMOUS)
    }

    /// The holder of a verified JWT. Unknown roles grant nothing.
    pub fn from_jwt(subject: Option<Arc<str>>, roles: Vec<String>) -> Self {
        Self::unscoped(
            format!("jwt:{}", subject.as_deref().unwrap_or_default()),
            subject,
            roles,
        )
    }

    pub(super) fn admin(actor: &str) -> Self {
        Self::unscoped(actor.to_owned(), None, vec!["admin".to_owned()])
    }

    fn unscoped(actor: String, subject: Option<Arc<str>>, roles: Vec<String>) -> Self {
        Self(Arc::new(Identity {
            actor,
            subject,
            project: DEFAULT_PROJECT.to_owned(),
            roles,
            key: None,
            queues: None,
            expires: None,
        }))
    }

    pub(super) fn from_key(ApiKey { id, spec, .. }: ApiKey) -> Self {
        Self(Arc::new(Identity {
            actor: format!("key:{id} ({})", spec.name),
            subject: Some(format!("key:{id}").into()),
            project: spec.project,
            roles: spec.roles,
            key: Some(id),
            queues: spec.queues,
            expires: None,
        }))
    }

    pub(super) fn in_project(&self, project: &str) -> Self {
        Self(Arc::new(Identity {
            project: project.to_owned(),
            ..Identity::clone(&self.0)
        }))
    }

    /// The same caller, whose long polls and streams end at `expires`.
    #[must_use]
    pub fn until(mut self, expires: Option<Instant>) -> Self {
        Arc::make_mut(&mut self.0).expires = expires;
        self
    }

    pub(super) fn expires(&self) -> Option<Instant> {
        self.0.expires
    }

    /// Identifies its API key, or the subject of its JWT. It is stored, so it never changes. The hash is
    /// cryptographic, because a user may be able to choose a subject.
    pub fn sender_id(&self) -> SenderId {
        let hash = match self.0.key {
            Some(id) => digest(&SHA256, format!("key:{id}").as_bytes()),
            None if self.actor() == ANONYMOUS => return SenderId::default(),
            None => digest(&SHA256, self.actor().as_bytes()),
        };
        let start = hash.as_ref().first_chunk().expect("a digest has 32 bytes");
        SenderId(NonZeroU64::MIN | u64::from_le_bytes(*start))
    }

    /// Checks that it may read a job or workflow with this owner.
    pub fn check_owner(&self, owner: Option<SenderId>) -> Result<(), Denied> {
        match owner {
            Some(owner) if self.check(Permission::Peek).is_err() && owner != self.sender_id() => {
                Err(Denied::Owner)
            }
            _ => Ok(()),
        }
    }

    /// Its name in the audit trail.
    pub fn actor(&self) -> &str {
        &self.0.actor
    }

    /// The producer that is stored with its messages.
    pub fn subject(&self) -> Option<Arc<str>> {
        self.0.subject.clone()
    }

    /// The only project whose queues it sees.
    pub fn project(&self) -> &str {
        &self.0.project
    }

    pub fn in_default_project(&self) -> bool {
        self.project() == DEFAULT_PROJECT
    }

    /// Whether queue name patterns limit it.
    pub fn has_patterns(&self) -> bool {
        self.0.queues.is_some()
    }

    /// Checks a permission. An operation on a queue also needs [`Principal::check_queue`].
    pub fn check(&self, permission: Permission) -> Result<(), Denied> {
        use Permission::{Audit, Cluster, Keys, Monitor, Public, QuotasRead};
        match permission {
            Public => Ok(()),
            _ if !self.0.roles.iter().any(|role| permission.is_granted_by(role)) => {
                Err(Denied::Role(Missing::from(permission)))
            }
            // These reveal other queues, or could create a broader key.
            Monitor | Cluster | Audit | Keys | QuotasRead if self.has_patterns() => Err(Denied::Unscoped),
            Monitor | Cluster if !self.in_default_project() => Err(Denied::Project),
            _ => Ok(()),
        }
    }

    /// Checks all the permissions of a request, so that a refusal names each one that is missing.
    pub fn check_all(&self, permissions: impl IntoIterator<Item = Permission>) -> Result<(), Denied> {
        let refusals = permissions.into_iter().filter_map(|it| self.check(it).err());
        refusals.reduce(Denied::union).map_or(Ok(()), Err)
    }

    /// Whether its patterns allow this queue of its project.
    pub fn can_access(&self, queue: &str) -> bool {
        self.0
            .queues
            .as_ref()
            .is_none_or(|patterns| patterns.iter().any(|pattern| matches_pattern(pattern, queue)))
    }

    pub fn check_queue(&self, queue: &str) -> Result<(), Denied> {
        if self.can_access(queue) {
            Ok(())
        } else {
            Err(Denied::Queue)
        }
    }

    /// The project whose audit events and quotas it sees. `None` means all: it could create a key for any
    /// project.
    pub(super) fn visible_project(&self) -> Option<String> {
        (self.check(Permission::Keys).is_err() || !self.in_default_project())
            .then(|| self.project().to_owned())
    }

    /// The API key that it presented, if any.
    pub(super) fn key_id(&self) -> Option<ApiKeyId> {
        self.0.key
    }

    /// The project whose keys it manages. `None` means all: the default project administers the others.
    pub(super) fn managed_project(&self) -> Option<String> {
        (!self.in_default_project()).then(|| self.project().to_owned())
    }
}

/// `*` matches any run of characters. Everything else is literal, because a lane queue's name may contain
/// anything.
fn matches_pattern(pattern: &str, name: &str) -> bool {
    let mut literals = pattern.split('*');
    let (Some(first), Some(last)) = (literals.next(), literals.next_back()) else {
        return pattern == name;
    };
    name.strip_prefix(first)
        .and_then(|rest| rest.strip_suffix(last))
        .and_then(|middle| literals.try_fold(middle, |rest, literal| Some(rest.split_once(literal)?.1)))
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_backtracking(pattern: &[u8], name: &[u8]) -> bool {
        match pattern {
            [] => name.is_empty(),
            [b'*', rest @ ..] => (0..=name.len()).any(|skip| by_backtracking(rest, &name[skip..])),
            [first, rest @ ..] => name.first() == Some(first) && by_backtracking(rest, &name[1..]),
        }
    }

    #[test]
    fn sender_id_is_golden() {
        let caller = Principal::from_jwt(Some("ada".into()), Vec::new());
        assert_eq!(caller.sender_id().0.get(), 8_629_373_429_179_270_261);
        assert_eq!(Principal::anonymous().sender_id(), SenderId::default());
    }

    #[test]
    fn all_short_patterns_agree_with_a_backtracking_matcher() {
        let mut texts = vec![String::new()];
        for at in 0..121 {
            texts.extend(['a', 'é', '*'].map(|next| format!("{}{next}", texts[at])));
        }
        for pattern in &texts {
            for name in texts.iter().filter(|name| !name.contains('*')) {
                assert_eq!(
                    matches_pattern(pattern, name),
                    by_backtracking(pattern.as_bytes(), name.as_bytes()),
                    "{pattern} {name}"
                );
            }
        }
    }
}
