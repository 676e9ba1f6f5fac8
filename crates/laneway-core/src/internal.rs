//! Items that only Laneway's other crates use. They may change in any release.

pub use crate::command::recovery::RecoveryCommand;
pub use crate::command::redirect::FinishRedirect;
pub use crate::lane_offsets::LaneOffsets;
pub use crate::lane_pack::LanePack;
pub use crate::memory::{BytesByKind, BytesByStage, Growth, Owner, QUEUE_POINTER_BYTES, RowKind, Stage};
pub use crate::messages::on_expired::OnExpired;
pub use crate::parking::{
    CORRECTION_BYTES_MAX, CORRECTIONS_BYTES_MAX, Correction, Intervened, Intervention, LaneAction,
    MessageAction, Parked, ParkedLane, Parking, ParkingRow,
};
pub use crate::partition::{LaneSizes, QueuePool};

/// The recent failures of messages.
pub mod history {
    pub use crate::history::*;
}

/// Due times, priorities, unique keys, expiry and limits of message queues.
pub mod controls {
    pub use crate::messages::controls::*;
    pub use crate::messages::exceptions::{EXCEPTIONS_MAX, UNTIL_RESUMED};
    pub use crate::messages::forms::ReceivePlan;
    pub use crate::messages::limits::*;
    pub use crate::messages::metadata::{Flag, Park, Setting, SettingValue};
    pub use crate::messages::queue::standard_slot;
    pub use crate::messages::redelivery::{REDELIVERIES_MAX, YIELDS_MAX};
    pub use crate::partition::GroupShare;
}

/// The records of jobs.
pub mod jobs {
    pub use crate::messages::jobs::*;
    pub use crate::messages::settlement::*;
}

/// Workflows and their steps.
pub mod workflows {
    pub use crate::messages::workflows::*;
}

/// KV entries, lock permits, timers and stream state.
pub mod state {
    pub use crate::partition::state::{ScopeSize, StateCounts};
    pub use crate::state::*;
}
