//! Items that only Laneway's other crates use. They may change in any release.

pub use crate::blocking::IDLE_THREAD_MAX;
pub use crate::force::{ForcedEntries, force_membership, sole_voter_checkpoint, stored_term};
pub use crate::offload::offload_rest;
pub use crate::peer::ForeignCluster;
pub use crate::polling::{rare_event, requeue};
pub use crate::rewind::{proposal_in, rewind};
