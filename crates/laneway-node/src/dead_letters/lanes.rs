//! The dead letters of lane queues. They are rows of the partition, so a scan reads no payload.

use std::sync::Arc;

use laneway_core::ids::{DeadLetterId, PartitionId, QueueId};
use laneway_core::partition::PartitionMachine;
use laneway_core::reply::DeadLetter;
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Running};
use serde::{Deserialize, Serialize};

use super::filter::Predicate;
use super::{DeadLetters, Found, Page, Stepped};
use crate::api::triage::{Letter, LetterId, preview};
use crate::api::{DeadLetterInfo, DeadLetterRef, ErrorClass, RequestError};
use crate::lanes::Lanes;
use crate::lanes::dead_letters::{
    Audience, Named, delete_row, has_replayed, named, prepare_replay, read_message,
};
use crate::routing::AtLeader;
use crate::routing::join::{join_all, try_join_all};

/// Work per turn of the partition's actor. A row costs [`ROW_COST`] plus the length of its error.
const SCAN_BUDGET: usize = 500_000;
const ROW_COST: usize = 200;

/// A batch of replays ends with the payload that passes this size.
const BATCH_BYTES: usize = 1 << 20;

fn letter_id(row: &DeadLetter) -> LetterId {
    LetterId {
        lane: row.lane,
        number: row.id.0,
    }
}

pub(super) fn matches(predicate: &Predicate, machine: &PartitionMachine, row: &DeadLetter) -> bool {
    let lane = || machine.lane(row.lane).map(|lane| lane.name);
    predicate.allows_id(letter_id(row)) && predicate.matches(row.filed, &row.group, &row.reason, lane())
}

pub(super) fn found(row: &DeadLetter) -> Found {
    Found {
        id: letter_id(row),
        failed: row.filed,
        origin: row.group.clone(),
        error: row.reason.clone(),
    }
}

/// Scans in the order of row ids.
pub(super) async fn scan(
    partition: &PartitionHandle,
    queue: QueueId,
    predicate: Arc<Predicate>,
    from: LetterId,
    wanted: usize,
) -> Result<Page, RequestError> {
    let scan = move |running: &Running| {
        let (machine, mut page, mut cost) = (&running.machine, Page::default(), 0);
        for row in machine.dead_letters_starting_at(queue, from.row()) {
            if cost >= SCAN_BUDGET || page.found.len() == wanted {
                page.next = Some(letter_id(row));
                break;
            }
            cost += ROW_COST + row.reason.len();
            page.rows += 1;
            if matches(&predicate, machine, row) {
                page.found.push(found(row));
            }
        }
        page
    };
    partition.look(scan).await
}

pub(super) async fn discard(
    partition: &Arc<PartitionHandle>,
    ids: &[LetterId],
) -> Result<Stepped, RequestError> {
    let _shared = partition.moving.read().await;
    let deletions = ids.iter().map(|id| delete_row(partition, None, id.row()));
    Ok(Stepped {
        processed: try_join_all(deletions).await?.len() as u64,
        ..Stepped::default()
    })
}

/// Replays as many of `ids` as fit one batch.
pub(super) async fn replay(
    lanes: &Lanes,
    partition: &Arc<PartitionHandle>,
    ids: Vec<LetterId>,
    audience: Audience,
) -> Result<Stepped, RequestError> {
    lanes.replicas.check_disk()?;
    let shared = partition.moving.read().await;
    let find = move |running: &Running| -> Vec<_> {
        let row = |id: &LetterId| named(running, running.machine.dead_letter(id.row())?);
        ids.iter().filter_map(row).collect()
    };
    let (mut stepped, mut bytes) = (Stepped::default(), 0);
    let (mut replays, mut interrupted) = (Vec::new(), Vec::new());
    for named in partition.look(find).await? {
        if bytes >= BATCH_BYTES {
            stepped.next = Some(letter_id(&named.row));
            break;
        }
        if has_replayed(partition, &named).await? {
            interrupted.push(named.row.id);
        } else if let Some(prepared) =
            or_skip(&mut stepped, prepare_replay(lanes, partition, &named, None).await)?
        {
            bytes += prepared.frame.len();
            replays.push(prepared.commit(lanes, partition, None, audience));
        }
    }
    // They are proposed in order, and share log entries.
    for replayed in join_all(replays).await {
        let replayed = or_skip(&mut stepped, replayed.map(|replayed| replayed.answer))?;
        stepped.processed += u64::from(replayed.is_some());
    }
    drop(shared);
    // A redirected replay of these stopped halfway. A single replay knows how to finish it.
    for id in interrupted {
        let replayed = Box::pin(lanes.replay(None, DeadLetterRef::Row(id))).await;
        let replayed = or_skip(&mut stepped, replayed)?;
        stepped.processed += u64::from(replayed.is_some());
    }
    Ok(stepped)
}

/// An error that a retry cannot fix must not hold up the other dead letters.
fn or_skip<T>(
    stepped: &mut Stepped,
    result: Result<Option<T>, RequestError>,
) -> Result<Option<T>, RequestError> {
    use ErrorClass::{Conflict, Internal, Invalid, TooLarge};
    match result {
        Err(error) if matches!(error.class, Conflict | Internal | Invalid | TooLarge) => {
            stepped.skipped = Some(error.message);
            Ok(None)
        }
        result => result,
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadLetter(pub(crate) LetterId);

impl AtLeader<DeadLetters> for ReadLetter {
    const WRITES: bool = false;
    type Answer = Option<Letter>;

    async fn run(
        self,
        DeadLetters { lanes, .. }: &DeadLetters,
        group: PartitionId,
    ) -> Result<Self::Answer, RequestError> {
        let read = ReadDeadLetter(self.0.row()).run(&lanes.replicas, group);
        Ok(read.await?.map(|mut info| {
            lanes.keyring.show(&mut info.message);
            Letter {
                id: self.0,
                message_id: info.row.transaction_id,
                ordering_key: Some(info.lane_name),
                origin: info.row.group,
                error: info.row.reason,
                attempts: info.row.retries_used.saturating_add(1),
                failed: info.row.filed,
                preview: preview(&info.message.payload),
                payload_bytes: info.message.payload.len(),
            }
        }))
    }
}

/// One dead letter with its message; `None` when it is gone.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadDeadLetter(pub(super) DeadLetterId);

impl AtLeader for ReadDeadLetter {
    const WRITES: bool = false;
    type Answer = Option<DeadLetterInfo>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.until_serving().await?;
        let find = move |running: &Running| named(running, running.machine.dead_letter(self.0)?);
        let Some(Named { row, queue, lane }) = partition.look(find).await? else {
            return Ok(None);
        };
        let message = read_message(partition, &row).await?;
        Ok(message.map(|message| DeadLetterInfo {
            row,
            queue,
            lane_name: lane,
            message,
        }))
    }
}
