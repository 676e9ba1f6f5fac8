//! Resolves transaction ids to offsets. The message at an offset never changes, so this needs no lock or log
//! position.

use std::collections::HashMap;
use std::sync::Arc;

use laneway_core::ids::{LaneId, LeaseId, MessageId, Offset, QueueId};
use laneway_core::time::WallTime;
use laneway_raft::read_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Stores};
use laneway_storage::dedup::DedupStore;
use laneway_storage::payload::StoredHeader;

use crate::api::RequestError;
use crate::routing::unreadable;

/// The offsets of the messages that an ack names.
pub(crate) struct Resolved {
    /// For each transaction id, the offsets that were found for it, in ascending order. Empty if there are
    /// none.
    pub(crate) candidates: Vec<Vec<Offset>>,
    /// For a conflating group, which gets only the newest message of each lane: how many older ones its lease
    /// covers.
    pub(super) conflated: Option<u64>,
}

/// A copy of a lane's bounds and one group's state on it.
#[derive(Clone, Debug)]
pub(super) struct LaneContext {
    queue: QueueId,
    name: Arc<str>,
    head: Offset,
    tail: Offset,
    /// The first offset that the group has not settled, or the head if the group has no state on this lane.
    cursor: Offset,
    /// The end of the batch under the live lease.
    batch_end: Option<Offset>,
    /// The group's live lease, if it has one.
    lease: Option<LeaseId>,
}

/// Finds messages by their transaction ids.
///
/// It tries the cache of leased batches first. Then it reads the dedup rows, the headers of the leased batch,
/// and at most `resolve_scan_max` headers on either side of the cursor.
pub(crate) async fn resolve(
    replicas: &Replicas,
    partition: &Arc<PartitionHandle>,
    lane: LaneId,
    group: &Arc<str>,
    lease: Option<LeaseId>,
    transaction_ids: &[impl AsRef<str> + Sync],
) -> Result<Resolved, RequestError> {
    let stores = partition.stores()?;
    let cached = lease.and_then(|lease| {
        stores
            .spans
            .find(lease, lane, transaction_ids.iter().map(AsRef::as_ref))
    });
    let mut found = cached.unwrap_or_else(|| vec![Vec::new(); transaction_ids.len()]);
    if found.iter().all(|offsets| !offsets.is_empty()) {
        return Ok(Resolved {
            candidates: found,
            conflated: lease.and_then(|lease| stores.spans.conflated(lease, lane)),
        });
    }
    let Some(context) = lane_context(partition, lane, Arc::clone(group)).await? else {
        return Ok(Resolved {
            candidates: found,
            conflated: None,
        });
    };
    let conflates = replicas.catalog.machine().conflates(context.queue, group);
    // A conflating group received only the last message of its batch.
    let newest = context
        .batch_end
        .filter(|end| conflates && *end > context.cursor && context.lease == lease)
        .map(|end| Offset(end.0 - 1));
    let conflated = newest.map(|newest| newest.0 - context.cursor.0);
    let missing: Vec<(usize, Arc<str>)> = (0..)
        .zip(transaction_ids)
        .filter(|(at, _)| found[*at].is_empty())
        .map(|(at, id)| (at, Arc::from(id.as_ref())))
        .collect();
    let scan_max = u64::from(replicas.limits.resolve_scan_max);
    let vfs = Arc::clone(&stores.vfs);
    let search = Search {
        lane,
        context,
        stores,
        scan_max,
        without_lease: lease.is_none(),
    };
    let resolved = read_blocking(&*vfs, move || search.run(&missing))
        .await
        .map_err(|error| unreadable(&error))?
        .map_err(|error| unreadable(&error))?;
    for (at, mut offsets) in resolved {
        if newest.is_some_and(|newest| offsets.contains(&newest)) {
            offsets.retain(|offset| Some(*offset) == newest);
        }
        found[at] = offsets;
    }
    Ok(Resolved {
        candidates: found,
        conflated,
    })
}

async fn lane_context(
    partition: &Arc<PartitionHandle>,
    lane: LaneId,
    group: Arc<str>,
) -> Result<Option<LaneContext>, RequestError> {
    partition
        .look(move |running| {
            let view = running.machine.lane(lane)?;
            let group = running.machine.group(lane, &group);
            let live = group.as_ref().and_then(|group| group.lease.as_ref());
            let live = live.filter(|lease| running.now().lease < lease.deadline);
            Some(LaneContext {
                queue: view.queue,
                name: view.name.into(),
                head: view.head,
                tail: view.tail,
                cursor: group
                    .as_ref()
                    .map_or(view.head, |group| group.cursor.max(view.head)),
                batch_end: live.map(|lease| lease.batch_end),
                lease: live.map(|lease| lease.id),
            })
        })
        .await
}

/// A search on disk for some transaction ids of one lane.
struct Search {
    lane: LaneId,
    context: LaneContext,
    stores: Arc<Stores>,
    scan_max: u64,
    /// The ack names no lease. It then means the first unsettled message with that id, which may have been
    /// pushed again since.
    without_lease: bool,
}

#[derive(Debug, thiserror::Error)]
enum SearchError {
    #[error(transparent)]
    Payload(#[from] laneway_storage::payload::PayloadError),
    #[error(transparent)]
    Dedup(#[from] laneway_storage::dedup::DedupError),
}

impl Search {
    fn run(&self, missing: &[(usize, Arc<str>)]) -> Result<Vec<(usize, Vec<Offset>)>, SearchError> {
        let context = &self.context;
        let mut found: HashMap<&str, Vec<Offset>> = HashMap::new();
        for (_, id) in missing {
            let mut offsets = self.by_message_id(id)?;
            let key = DedupStore::key(context.queue, &context.name, id);
            if let Some((offset, _)) = self.stores.dedup.get(key, WallTime(0))? {
                offsets.push(offset);
            }
            found.insert(id, offsets);
        }
        if let Some(end) = context.batch_end {
            self.scan(context.cursor, end, &mut found)?;
        }
        let has_unsettled = |offsets: &Vec<Offset>| offsets.iter().any(|offset| *offset >= context.cursor);
        let is_resolved = |offsets: &Vec<Offset>| match self.without_lease {
            true => has_unsettled(offsets),
            false => !offsets.is_empty(),
        };
        let scan_end = context.tail.min(context.cursor.plus(self.scan_max));
        if !found.values().all(is_resolved) {
            self.scan(context.cursor, scan_end, &mut found)?;
        } else if self.without_lease {
            // A dedup row holds only the newest offset of an id, so an older unsettled message may have it
            // too.
            let newest = found.values().flatten().max().copied().unwrap_or_default();
            self.scan(context.cursor, scan_end.min(newest), &mut found)?;
        }
        if found.values().any(Vec::is_empty) {
            let from = Offset(context.cursor.0.saturating_sub(self.scan_max)).max(context.head);
            self.scan(from, context.cursor, &mut found)?;
        }
        let mut resolved = Vec::with_capacity(missing.len());
        for (at, id) in missing {
            let mut offsets = found.get(&**id).cloned().unwrap_or_default();
            offsets.sort_unstable();
            offsets.dedup();
            resolved.push((*at, offsets));
        }
        Ok(resolved)
    }

    /// Finds a message that was pushed without a transaction id. Clients use its message id, which encodes
    /// its lane and offset.
    fn by_message_id(&self, id: &str) -> Result<Vec<Offset>, SearchError> {
        let Ok(message) = id.parse::<MessageId>() else {
            return Ok(Vec::new());
        };
        let (lane, offset) = message.position();
        if lane != self.lane || offset >= self.context.tail {
            return Ok(Vec::new());
        }
        let headers = self.stores.payloads.headers(lane, offset, offset.plus(1), 1)?;
        let is_match = |header: &StoredHeader| {
            header.transaction_id.is_empty() && MessageId::new(header.wall, lane, header.offset) == message
        };
        Ok(headers
            .iter()
            .filter(|header| is_match(header))
            .map(|header| header.offset)
            .collect())
    }

    /// Reads the headers in `[from, to)`, and adds the offsets of the ids that are keys of `found`.
    fn scan(
        &self,
        from: Offset,
        to: Offset,
        found: &mut HashMap<&str, Vec<Offset>>,
    ) -> Result<(), SearchError> {
        if from >= to {
            return Ok(());
        }
        let messages_max = usize::try_from(to.0 - from.0).unwrap_or(usize::MAX);
        for header in self.stores.payloads.headers(self.lane, from, to, messages_max)? {
            let id = header.transaction_id.as_str();
            if let Some(offsets) = found.get_mut(id).filter(|_| !id.is_empty()) {
                offsets.push(header.offset);
            }
        }
        Ok(())
    }
}
