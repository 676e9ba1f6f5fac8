//! Kept so that programs written against 0.1.0 compile. Nothing here affects the broker.
#![deprecated(note = "mutants are patch files: see `cargo xtask mutants`")]
#![allow(deprecated, reason = "the deprecated items refer to each other")]

/// An environment variable that is no longer read.
pub const VARIABLE: &str = "LANEWAY_MUTANT";

macro_rules! mutants {
    ($($(#[doc = $doc:literal])+ $variant:ident = $name:literal),+ $(,)?) => {
        /// A seeded fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutant {
            $($(#[doc = $doc])+ $variant),+
        }

        impl Mutant {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// The name of its patch file.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name),+
                }
            }

            /// What it breaks.
            #[must_use]
            pub const fn breaks(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($doc),+).trim_ascii()),+
                }
            }
        }
    };
}

mutants! {
    /// An expired lease costs a retry.
    ExpiryCharges = "expiry-charges",
    /// An ack with `retry` costs a retry.
    RetryCharges = "retry-charges",
    /// Filing a dead letter does not move the cursor past it.
    DeadLetterLeavesCursor = "dead-letter-leaves-cursor",
    /// The retry budget ends one failure early.
    BudgetOneShort = "budget-one-short",
    /// An ack of a part of the batch resets the retry budget.
    PartialAckResetsBudget = "partial-ack-resets-budget",
    /// An ack under any lease id is taken while some lease lives.
    LeaseIdNotCompared = "lease-id-not-compared",
    /// An ack reaches beyond the end of the leased batch.
    AckBeyondBatch = "ack-beyond-batch",
    /// A repeated request is carried out again.
    RepeatIsRunAgain = "repeat-is-run-again",
    /// Kept answers are lost when a checkpoint is loaded.
    KeptAnswersNotInCheckpoint = "kept-answers-not-in-checkpoint",
    /// Leases are lost when a checkpoint is loaded.
    LeasesNotInCheckpoint = "leases-not-in-checkpoint",
    /// A replayed dead letter keeps its row.
    ReplayKeepsRow = "replay-keeps-row",
    /// An extension may shorten a lease.
    ExtensionShortens = "extension-shortens",
    /// A group of mode `new` starts at the beginning.
    NewGroupStartsAtBeginning = "new-group-starts-at-beginning",
    /// An ack moves the cursors of all groups of the lane.
    AckMovesAllGroups = "ack-moves-all-groups",
    /// A lane whose lease expired is not claimable again.
    ExpiredLaneForgotten = "expired-lane-forgotten",
    /// Messages are delivered before their delay has passed.
    DelayIgnored = "delay-ignored",
    /// Retention deletes messages that a group has not completed.
    TrimPassesCursor = "trim-passes-cursor",
    /// Writes are answered before they are synced.
    AnswerBeforeSync = "answer-before-sync",
    /// A checkpoint's file names are not synced before the log behind it goes.
    DirectoryNotSynced = "directory-not-synced",
    /// Damaged entries at the end of the log are taken for good ones.
    TornTailTaken = "torn-tail-taken",
    /// Transaction ids are left out of a snapshot.
    DedupNotInSnapshot = "dedup-not-in-snapshot",
    /// A vote is given before it is on the disk.
    VoteNotSynced = "vote-not-synced",
    /// Reads and empty pops do not ask whether the leader still leads.
    ReadWithoutQuorum = "read-without-quorum",
    /// Lease time follows the wall clock.
    LeaseByWallClock = "lease-by-wall-clock",
    /// Transaction ids of entries in flight are not looked at.
    DuplicatesInFlightStored = "duplicates-in-flight-stored",
    /// A push with an unknown outcome is sent again by the gateway as if it were another one.
    UnknownIsRepeated = "unknown-is-repeated",
    /// A transaction over several partitions holds no leases while it waits for the decision.
    PreparedIsNotHeld = "prepared-is-not-held",
    /// A part of a transaction that waits for long is dropped without asking how it was decided.
    PreparedDropsAlone = "prepared-drops-alone",
    /// Without traffic no entry ends the leases that are over.
    NoTicks = "no-ticks",
}

/// Always `false`: no build contains a mutant.
#[must_use]
pub const fn is_on(_mutant: Mutant) -> bool {
    false
}

/// Always `Ok(None)`: no build contains a mutant.
pub fn selected() -> Result<Option<Mutant>, UnknownMutant> {
    Ok(None)
}

/// The error type of [`selected`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no mutant {name:?}")]
pub struct UnknownMutant {
    /// The unknown name.
    pub name: String,
}
