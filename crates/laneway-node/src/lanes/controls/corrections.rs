//! Puts an operator's corrected payloads into a delivery.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use laneway_core::ids::LaneId;
use laneway_core::parking::Correction;
use laneway_core::reply::ClaimedLane;
use laneway_replica::partition::{PartitionHandle, Running};
use laneway_storage::payload::StoredMessage;

use crate::api::RequestError;

/// The corrections of one consumer group in the lanes of one claim.
#[derive(Default)]
pub(in crate::lanes) struct Corrections(BTreeMap<LaneId, Correction>);

impl Corrections {
    /// Costs nothing while the partition has no corrections.
    pub(in crate::lanes) async fn of(
        partition: &PartitionHandle,
        group: &Arc<str>,
        claimed: &[ClaimedLane],
    ) -> Result<Self, RequestError> {
        if !partition.has_corrections.load(Ordering::Acquire) {
            return Ok(Self::default());
        }
        let group = Arc::clone(group);
        let lanes: Vec<_> = claimed.iter().map(|lane| lane.lane).collect();
        let find = move |running: &Running| {
            let of_lane = |lane| Some((lane, running.machine.parking(lane, &group)?.correction.clone()?));
            Self(lanes.into_iter().filter_map(of_lane).collect())
        };
        Box::pin(partition.look(find)).await
    }

    pub(in crate::lanes) fn apply(
        &self,
        lane: LaneId,
        mut messages: Vec<StoredMessage>,
    ) -> Vec<StoredMessage> {
        if let Some(correction) = self.0.get(&lane)
            && let Some(message) = messages
                .iter_mut()
                .find(|message| message.offset == correction.offset)
        {
            message.payload = correction.payload.clone();
        }
        messages
    }
}
