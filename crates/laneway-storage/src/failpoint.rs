//! Failpoints: named points at which a crash test kills the process, to check each step of a durable write.
//!
//! They exist only with the feature `failpoints`, which release builds lack. With it, [`arm`] makes the
//! process abort when it reaches a point for the n-th time. Without it, [`hit`] is empty. A test checks that
//! [`names`] matches the code, and that every sync and rename has a point.

/// Whether this build has failpoints.
pub const ENABLED: bool = cfg!(feature = "failpoints");

/// The points of an atomic file replacement: after the write, the sync, the rename and the directory sync.
pub type Steps = [&'static str; 4];

macro_rules! steps {
    ($file:literal) => {
        [
            concat!($file, "-written"),
            concat!($file, "-synced"),
            concat!($file, "-renamed"),
            concat!($file, "-dir-synced"),
        ]
    };
}

/// A backlog file.
pub const BACKLOG: Steps = steps!("backlog");

/// A checkpoint's base or delta.
pub const CHECKPOINT: Steps = steps!("checkpoint");

/// The file with the last trusted time.
pub const CLOCK: Steps = steps!("clock");

/// The marker file which says that the node's data must not be used any more.
pub const CONDEMNED: Steps = steps!("condemned");

/// The file `current`, which selects a replica's generation. Tombstones use these points too.
pub const CURRENT: Steps = steps!("current");

/// A dedup file.
pub const DEDUP: Steps = steps!("dedup");

/// The node's identity file.
pub const IDENTITY: Steps = steps!("identity");

/// An index file, or their list.
pub const INDEX: Steps = steps!("index");

/// A checkpoint's manifest.
pub const MANIFEST: Steps = steps!("manifest");

/// The delta that replaces a checkpoint's deltas.
pub const MERGE: Steps = steps!("merge");

/// The list of a snapshot's files, on the sender or the receiver.
pub const OFFER: Steps = steps!("offer");

/// The file with the number of voters.
pub const VOTERS: Steps = steps!("voters");

/// Every [`Steps`].
const WHOLE_FILES: [Steps; 12] = [
    BACKLOG, CHECKPOINT, CLOCK, CONDEMNED, CURRENT, DEDUP, IDENTITY, INDEX, MANIFEST, MERGE, OFFER, VOTERS,
];

/// All other points, each named after the step just completed. A *drain* is one batch of the WAL, and *aside*
/// is moving corrupt data out of the way.
const SINGLE: &[&str] = &[
    "aside-begun",
    "aside-folder-synced",
    "aside-moved",
    "aside-synced",
    "backlog-dead-removed",
    "backlog-moved-removed",
    "backlog-unneeded-removed",
    "checkpoint-unnamed-removed",
    "dedup-unlisted-removed",
    "drain-before-write",
    "drain-published",
    "drain-synced",
    "drain-written",
    "fence-renamed",
    "fence-synced",
    "index-unlisted-removed",
    "log-restarted",
    "migrate-committed",
    "migrate-inherited",
    "newest-created",
    "newest-dir-synced",
    "newest-renamed",
    "newest-synced",
    "newest-written",
    "pool-created",
    "pool-dir-synced",
    "pool-filled",
    "pool-renamed",
    "pool-synced",
    "purge-done",
    "purge-queued",
    "recovery-repaired",
    "recovery-rewritten",
    "recovery-synced",
    "recovery-zeroed",
    "release-dir-synced",
    "release-removal-synced",
    "release-removed",
    "release-renamed",
    "replica-names-synced",
    "segment-dir-synced",
    "segment-header-synced",
    "segment-header-written",
    "segment-renamed",
    "snapshot-chunk-written",
    "snapshot-copied",
    "snapshot-file-synced",
    "snapshot-linked",
    "snapshot-old-removed",
    "snapshot-outdated-removed",
    "snapshot-placed",
    "snapshot-received",
    "snapshot-sealed",
    "split-applied",
    "split-child-opened",
    "split-committed",
    "split-dir-synced",
    "split-drained",
    "split-linked",
    "split-planned",
    "split-published",
    "split-renamed",
    "split-staged",
    "truncate-queued",
    "vote-before-save",
    "vote-saved",
];

/// The names of all failpoints.
pub fn names() -> impl Iterator<Item = &'static str> {
    WHOLE_FILES.into_iter().flatten().chain(SINGLE.iter().copied())
}

#[cfg(feature = "failpoints")]
mod armed {
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    static ARMED: OnceLock<(String, u64)> = OnceLock::new();
    static HITS: AtomicU64 = AtomicU64::new(0);
    static OBSERVER: OnceLock<Box<dyn Fn(&'static str) + Send + Sync>> = OnceLock::new();

    /// Why a failpoint cannot be armed.
    #[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
    pub enum ArmError {
        /// It is not of the form `name:count`.
        #[error("failpoint {text:?} is not of the form name:count, with a count from 1")]
        Malformed { text: String },
        /// The code has no such point.
        #[error("there is no failpoint {name:?}: laneway-storage/src/failpoint.rs lists them")]
        Unknown { name: String },
        /// Only one point can be armed per process.
        #[error("a failpoint is armed already")]
        Armed,
    }

    /// Given `name:count`, makes the process abort when it reaches that point for the `count`-th time.
    pub fn arm(text: &str) -> Result<(), ArmError> {
        let malformed = || ArmError::Malformed {
            text: text.to_owned(),
        };
        let (name, count) = text.split_once(':').ok_or_else(malformed)?;
        let count: u64 = count.parse().map_err(|_| malformed())?;
        if name.is_empty() || count == 0 {
            return Err(malformed());
        }
        if !super::names().any(|known| known == name) {
            return Err(ArmError::Unknown {
                name: name.to_owned(),
            });
        }
        ARMED.set((name.to_owned(), count)).map_err(|_| ArmError::Armed)
    }

    /// Calls `observer` at every point from now on, before any abort. The simulation uses this to crash a
    /// node. Returns `false` if the process already has an observer.
    pub fn observe(observer: impl Fn(&'static str) + Send + Sync + 'static) -> bool {
        OBSERVER.set(Box::new(observer)).is_ok()
    }

    /// Marks a durability step. Aborts the process if a test armed this point.
    pub fn hit(name: &'static str) {
        if let Some(observer) = OBSERVER.get() {
            observer(name);
        }
        if let Some((armed, count)) = ARMED.get()
            && armed == name
            && HITS.fetch_add(1, Ordering::Relaxed) + 1 == *count
        {
            std::process::abort();
        }
    }
}

#[cfg(feature = "failpoints")]
pub use armed::{ArmError, arm, hit, observe};

/// Marks a durability step.
#[cfg(not(feature = "failpoints"))]
#[inline(always)]
pub fn hit(_name: &'static str) {}

#[cfg(test)]
mod tests;
