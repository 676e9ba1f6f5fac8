//! One partition: the actor that owns its machine (`running.rs`), and its handle for requests (`ask.rs`).

mod apply;
mod ask;
mod backpressure;
mod checkpoint;
mod early_turns;
pub mod ends;
mod expired;
mod fence;
mod freed;
mod gate;
mod gather;
mod group_deletion;
mod leadership;
mod load;
mod memory;
mod messages;
pub mod occupancy;
mod oldest;
mod open;
mod overlay;
mod pause;
mod pipeline;
mod plan;
mod probes;
mod ready;
mod repeats;
mod retention;
mod running;
mod scan;
mod shares;
mod split;
mod state;
pub(crate) mod table;
mod texts;
mod timers;
mod transaction;
mod upkeep;

pub use crate::driver::LogPosition;
pub use crate::open_error::OpenError;
pub use crate::stores::Stores;
pub use ask::{Ask, ClaimAsk, PartitionHandle, PushAsk, PushAskItem};
pub use repeats::read_pack;
pub use running::Running;
pub use scan::LaneVisitor;
pub use texts::shortened_id;
pub use transaction::BundleAsk;

type Caller = crate::driver::Caller<Running>;

/// The actor messages that only partitions have.
pub(crate) enum PartitionMsg {
    /// A deadline may have passed.
    Tick,
    /// Propose the deletions that retention calls for.
    Retain,
    /// Take the next step of the scans that `Retain` started.
    Upkeep,
    /// Read the machine. The closure sends its own reply.
    Read(Box<dyn FnOnce(&Running) + Send>),
}
