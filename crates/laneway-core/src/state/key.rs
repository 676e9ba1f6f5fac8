//! Keys of records, and the slots that own them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::ids::{LaneId, SLOTS, Slot};

/// The KV namespace of lock permits, which clients may read.
pub const LOCK_NAMESPACE: &str = "queen-locks";

/// Clients name the permits of the lock namespace `a` as the KV namespace `queen-locks.a`.
const NAMED_LOCKS: &str = "queen-locks.";

/// Their scope is `queen-locks/a`, because `queen-locks.a` also has plain entries, with another slot and
/// clock.
const NAMED_LOCKS_SCOPE: &str = "queen-locks/";

/// The KV namespace that clients know a scope by.
pub fn namespace_of(scope: &str) -> String {
    scope.replacen(NAMED_LOCKS_SCOPE, NAMED_LOCKS, 1)
}

/// Celery puts this between an application's prefix and a task's id.
const RESULT_MARK: &str = "celery-task-meta-";

/// What a record takes in memory besides its key, in bytes. `apply` uses it, so it never changes.
const RECORD_BYTES: u64 = 128;

/// What a record is. The scope of its key is a namespace, a queue name or a [`StreamScope`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Kv,
    Timer,
    Stream,
    /// A row of an ephemeral queue. Needs feature level 10.
    Ephemeral,
}

impl Kind {
    /// What all its keys start with.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Kv => "k",
            Self::Timer => "t",
            Self::Stream => "s",
            Self::Ephemeral => "e",
        }
    }
}

/// `kind ‖ scope ‖ NUL ‖ name`, so that the keys of a scope are adjacent and sorted by name. A scope has no
/// NUL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key(Arc<str>);

impl Key {
    pub fn new(kind: Kind, scope: &str, name: &str) -> Self {
        Self([kind.prefix(), scope, "\0", name].concat().into())
    }

    /// The key of a lock's permit. Without a number, it is the prefix of all its permits.
    pub fn permit(lock: &str, number: Option<u32>) -> Self {
        Self::new(Kind::Kv, LOCK_NAMESPACE, lock).with_number(number)
    }

    /// The key of another permit of this lock, or without a number the prefix of them all.
    #[must_use]
    pub fn with_number(&self, number: Option<u32>) -> Self {
        let number = number.map(|number| number.to_string()).unwrap_or_default();
        Self::new(Kind::Kv, self.scope(), &format!("{}#{number}", self.lock().0))
    }

    /// The key that a client means by a KV namespace and a name. In `queen-locks.a`, only a name of the form
    /// `LOCK#NUMBER` means a permit.
    pub fn kv(namespace: &str, name: &str) -> Self {
        let key = Self::new(Kind::Kv, namespace, name);
        let permit = key.among_permits().filter(|it| it.lock().1.is_some());
        permit.unwrap_or(key)
    }

    /// For a plain key or prefix of `queen-locks.a`, the same name in the scope of that namespace's permits.
    pub fn among_permits(&self) -> Option<Self> {
        let kind = Kind::Kv.prefix();
        let rest = self.0.strip_prefix(kind)?.strip_prefix(NAMED_LOCKS)?;
        Some(Self([kind, NAMED_LOCKS_SCOPE, rest].concat().into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn kind(&self) -> Kind {
        let is_it = |kind: &Kind| self.0.starts_with(kind.prefix());
        [Kind::Timer, Kind::Stream, Kind::Ephemeral]
            .into_iter()
            .find(is_it)
            .unwrap_or(Kind::Kv)
    }

    /// Everything before the NUL.
    pub fn kind_and_scope(&self) -> &str {
        self.0.split_once('\0').map_or(&self.0, |(start, _)| start)
    }

    pub fn scope(&self) -> &str {
        self.kind_and_scope().get(1..).unwrap_or_default()
    }

    pub fn name(&self) -> &str {
        self.0.split_once('\0').map_or("", |(_, name)| name)
    }

    /// What its record counts for towards the limits and quotas, without its value.
    pub fn weight(&self) -> u64 {
        RECORD_BYTES + self.0.len() as u64
    }

    pub fn is_permit(&self) -> bool {
        self.kind() == Kind::Kv && self.scope() == LOCK_NAMESPACE || self.is_namespaced_permit()
    }

    /// Whether it is the permit of a lock with a namespace, which needs feature level 10.
    pub fn is_namespaced_permit(&self) -> bool {
        let scope = self.0.strip_prefix(Kind::Kv.prefix());
        scope.is_some_and(|scope| scope.starts_with(NAMED_LOCKS_SCOPE))
    }

    /// For a result of Celery, the key without the task's id. Only such keys move to a
    /// [`KeyPack`](super::KeyPack), because they are read by name and hardly ever listed.
    pub fn result_prefix(&self) -> Option<&str> {
        if self.kind() != Kind::Kv || self.is_permit() {
            return None;
        }
        let (_, id) = self.name().split_once(RESULT_MARK)?;
        self.0.strip_suffix(id)
    }

    /// The lock and number of a permit's key.
    pub fn lock(&self) -> (&str, Option<u32>) {
        let name = self.name();
        let (lock, number) = name.split_once('#').unwrap_or((name, ""));
        (lock, number.parse().ok())
    }

    /// The source lane of stream state.
    pub fn lane(&self) -> Option<LaneId> {
        let scope = (self.kind() == Kind::Stream).then(|| self.scope())?;
        Some(StreamScope::parse(scope)?.lane)
    }

    /// Stream state lives with its lane, and all permits of a lock share a slot, as do the rows of an
    /// ephemeral queue. Golden-tested: it never changes.
    pub fn slot(&self) -> Slot {
        if let Some(lane) = self.lane() {
            return lane.slot();
        }
        let hashed = if self.kind() == Kind::Ephemeral {
            self.kind_and_scope()
        } else if self.is_permit() {
            self.lock().0
        } else {
            &self.0
        };
        Slot(
            u16::try_from(xxh3_64(hashed.as_bytes()) % u64::from(SLOTS))
                .expect("a remainder of 1024 fits u16"),
        )
    }
}

/// The state of one query on one lane. A reset starts a new generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamScope {
    pub query: u64,
    pub generation: u64,
    pub lane: LaneId,
}

impl StreamScope {
    /// The fields have a fixed width, so keys sort by them.
    pub fn key(self, name: &str) -> Key {
        let scope = format!("{}{:016x}", self.of_all_lanes(), self.lane.0);
        Key::new(Kind::Stream, &scope, name)
    }

    /// What the scopes of this generation start with.
    pub fn of_all_lanes(self) -> String {
        format!("{:016x}{:016x}", self.query, self.generation)
    }

    pub fn parse(scope: &str) -> Option<Self> {
        let field = |at: usize| u64::from_str_radix(scope.get(at..at + 16)?, 16).ok();
        Some(Self {
            query: field(0)?,
            generation: field(16)?,
            lane: LaneId(field(32)?),
        })
    }
}
