//! Frees the disk of dead values that lie between live ones. Each partition's leader does this for its own.
//!
//! The state machine moves the head of a slot's values once most of them are dead, but it does not know their
//! sizes. Here the payload store supplies them, so that a few large dead values count for their bytes.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::ids::{Offset, Slot};
use laneway_core::state::{StateCommand, value_lane};
use laneway_raft::scan_blocking;
use laneway_replica::partition::{Ask, PartitionHandle, Running, Stores};

use super::State;
use crate::FeatureLevel;
use crate::api::RequestError;
use crate::background::Next;
use crate::routing::unreadable;

const ROUND_PAUSE: Duration = Duration::from_secs(5);

/// Added to the pause for each value that a round looked at, so that many values take little CPU time.
const PAUSE_PER_VALUE: Duration = Duration::from_micros(100);

/// The most values of a slot that one round looks at, and about the most that one command passes.
const VALUES_MAX: usize = 1 << 16;

/// A live value that the head passes needs a pin in memory. That must free at least this much disk.
const PIN_COST_BYTES: u64 = 1 << 10;

/// Less dead data than this may stay in a slot.
const DEAD_BYTES_MIN: u64 = 8 << 10;

pub(super) async fn compact_values(state: &State, partition: &PartitionHandle) -> Result<Next, RequestError> {
    let (router, replicas) = (&state.lanes.router, &state.lanes.replicas);
    let spares_memory = replicas.fullness(partition).is_short() && replicas.check_disk().is_ok();
    if router.feature_level() < FeatureLevel::RELEASE_0_10 || spares_memory {
        return Ok(Next::after(ROUND_PAUSE));
    }
    let (mut heads, mut passed, mut pause) = (Vec::new(), 0, ROUND_PAUSE);
    for slot in slots_with_large_values(partition).await? {
        let Some((head, is_live)) = liveness(partition, slot).await? else {
            continue;
        };
        pause += PAUSE_PER_VALUE * u32::try_from(is_live.len()).expect("it is at most VALUES_MAX");
        let choose = move |stores: &Stores| {
            let end = head.plus(is_live.len() as u64);
            let runs = stores.payloads.run_sizes(value_lane(slot), head, end);
            runs.map(|runs| best_head(head, &is_live, &runs))
        };
        if let Some(best) = scan(partition, choose)
            .await?
            .map_err(|error| unreadable(&error))?
        {
            heads.push((slot, best));
            passed += best.0 - head.0;
        }
        if passed >= VALUES_MAX as u64 {
            pause = Duration::ZERO;
            break;
        }
    }
    if !heads.is_empty() {
        let command = Command::State(StateCommand::PinValues(heads));
        partition.ask(Ask::Command(command, Bytes::new()), 0).await?;
    }
    Ok(Next::after(pause))
}

/// The slots with dead values whose bytes could pay for pinning the live ones.
async fn slots_with_large_values(partition: &PartitionHandle) -> Result<Vec<Slot>, RequestError> {
    let list = |running: &Running| Vec::from_iter(running.machine.slots_with_dead_values());
    let slots = partition.look(list).await?;
    if slots.is_empty() {
        return Ok(Vec::new());
    }
    let select = move |stores: &Stores| {
        let is_large = |(slot, live): &(Slot, usize)| {
            let bytes = stores.payloads.retained_bytes(value_lane(*slot));
            bytes >= DEAD_BYTES_MIN.max(PIN_COST_BYTES * *live as u64)
        };
        slots.into_iter().filter(is_large).map(|(slot, _)| slot).collect()
    };
    scan(partition, select).await
}

/// The slot's head, and which of its first values are live.
async fn liveness(
    partition: &PartitionHandle,
    slot: Slot,
) -> Result<Option<(Offset, Vec<bool>)>, RequestError> {
    let copy = move |running: &Running| {
        let (head, is_live) = running.machine.value_liveness(slot)?;
        Some((head, is_live.iter().take(VALUES_MAX).copied().collect()))
    };
    partition.look(copy).await
}

async fn scan<T: Send + 'static>(
    partition: &PartitionHandle,
    work: impl FnOnce(&Stores) -> T + Send + 'static,
) -> Result<T, RequestError> {
    let stores = partition.stores()?;
    let vfs = Arc::clone(&stores.vfs);
    let result = scan_blocking(&*vfs, move || work(&stores)).await;
    result.map_err(|error| unreadable(&error))
}

/// The head that gains most: the dead bytes that it passes, less the live ones, which must be copied, and
/// less the cost of their pins. Each value counts as an equal share of its run.
fn best_head(head: Offset, is_live: &[bool], runs: &[(Range<Offset>, u64)]) -> Option<Offset> {
    let sizes = runs.iter().flat_map(|(offsets, bytes)| {
        let (start, end) = (offsets.start.0, offsets.end.0);
        (start..end).map(move |offset| (offset, bytes / (end - start)))
    });
    let (mut dead, mut cost, mut best, mut best_gain) = (0, 0, None, 0);
    for (offset, bytes) in sizes {
        if *is_live.get(usize::try_from(offset.checked_sub(head.0)?).ok()?)? {
            cost += bytes + PIN_COST_BYTES;
            continue;
        }
        dead += bytes;
        if dead >= DEAD_BYTES_MIN && dead > cost + best_gain {
            (best, best_gain) = (Some(Offset(offset + 1)), dead - cost);
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each value is its own run. A negative size is that of a dead value.
    fn passed(sizes: &[i64]) -> Option<u64> {
        let is_live = Vec::from_iter(sizes.iter().map(|size| *size > 0));
        let run = |(offset, size): (u64, &i64)| (Offset(offset)..Offset(offset + 1), size.unsigned_abs());
        let runs = Vec::from_iter((100..).zip(sizes).map(run));
        best_head(Offset(100), &is_live, &runs).map(|head| head.0 - 100)
    }

    #[test]
    fn head_passes_live_values_only_for_more_dead_bytes() {
        assert_eq!(passed(&[100, 100, -50_000, 100, 100]), Some(3));
        assert_eq!(passed(&[100, -50_000, 100, -50_000, 90_000, -50_000]), Some(4));
        assert_eq!(passed(&[60_000, -50_000]), None);
        assert_eq!(passed(&[100, -8_000]), None);
        let many_small = [&[10; 50][..], &[-50_000]].concat();
        assert_eq!(passed(&many_small), None);
    }
}
