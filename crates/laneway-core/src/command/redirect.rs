//! The last step of a replay into another lane.

use serde::{Deserialize, Serialize};

use super::RequestKey;
use crate::ids::{DeadLetterId, LaneId, Offset};
use crate::time::WallTime;

/// Deletes a dead letter whose message has been pushed to another lane, possibly in another partition.
///
/// The reply is that of a replay and is kept for the request id, so a retry learns where the message went.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishRedirect {
    pub request: Option<RequestKey>,
    pub id: DeadLetterId,
    /// Where and when the new message was stored.
    pub lane: LaneId,
    pub offset: Offset,
    pub wall: WallTime,
}
