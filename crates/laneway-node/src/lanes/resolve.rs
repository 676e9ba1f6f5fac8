//! From transaction ids to offsets. What an offset holds never changes, so this needs no lock and no log position.

use std::collections::HashMap;
use std::sync::Arc;

use laneway_core::ids::{LaneId, LeaseId, MessageId, Offset, QueueId};
use laneway_core::time::WallTime;
use laneway_raft::run_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Stores};
use laneway_storage::dedup::DedupStore;
use laneway_storage::payload::StoredHeader;

use crate::api::RequestError;
use crate::routing::unreadable;

/// Where acknowledged messages are.
pub(super) struct Resolved {
    /// For each transaction id every offset known to carry it, ascending; empty when none was found.
    pub(super) candidates: Vec<Vec<Offset>>,
    /// Of a group that gets only the newest message of each lane: how many older ones its lease covers.
    pub(super) conflated: Option<u64>,
}

/// A lane and a group's stand on it, at the time of asking.
#[derive(Clone, Debug)]
pub(super) struct LaneContext {
    queue: QueueId,
    name: Arc<str>,
    head: Offset,
    tail: Offset,
    /// First offset that the group has not settled; the head when it has no state here.
    cursor: Offset,
    batch_end: Option<Offset>,
    /// Whose batch that is.
    lease: Option<LeaseId>,
}

/// Finds messages by their transaction ids.
///
/// Looks into the leased spans in memory, then at dedup rows, the headers of the leased batch, and at most
/// `resolve_scan_max` headers on either side of the cursor.
pub(super) async fn resolve(
    replicas: &Replicas,
    partition: &Arc<PartitionHandle>,
    lane: LaneId,
    group: &Arc<str>,
    lease: Option<LeaseId>,
    transaction_ids: &[Arc<str>],
) -> Result<Resolved, RequestError> {
    let stores = partition.stores()?;
    let mut found: Vec<Vec<Offset>> = transaction_ids
        .iter()
        .map(|id| {
            // No id is that of a message pushed without one, which goes by its message id.
            lease
                .filter(|_| !id.is_empty())
                .and_then(|lease| stores.spans.find(lease, lane, id))
                .unwrap_or_default()
        })
        .collect();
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
    // The last one of the batch was delivered, and no other.
    let newest = context
        .batch_end
        .filter(|end| conflates && *end > context.cursor && context.lease == lease)
        .map(|end| Offset(end.0 - 1));
    let conflated = newest.map(|newest| newest.0 - context.cursor.0);
    let missing: Vec<(usize, Arc<str>)> = (0..)
        .zip(transaction_ids)
        .filter(|(at, _)| found[*at].is_empty())
        .map(|(at, id)| (at, Arc::clone(id)))
        .collect();
    let scan_max = u64::from(replicas.limits.resolve_scan_max);
    let vfs = Arc::clone(&stores.vfs);
    let search = Search {
        lane,
        context,
        stores,
        scan_max,
        bare: lease.is_none(),
    };
    let resolved = run_blocking(&*vfs, move || search.run(&missing))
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
    /// The ack names no lease: it means the first unsettled message of the id, which may have been pushed again since.
    bare: bool,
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
        let is_ahead = |offsets: &Vec<Offset>| offsets.iter().any(|offset| *offset >= context.cursor);
        let is_there = |offsets: &Vec<Offset>| match self.bare {
            true => is_ahead(offsets),
            false => !offsets.is_empty(),
        };
        let ahead = context.tail.min(context.cursor.plus(self.scan_max));
        if !found.values().all(is_there) {
            self.scan(context.cursor, ahead, &mut found)?;
        } else if self.bare {
            // The rows know the newest of several.
            let newest = found.values().flatten().max().copied().unwrap_or_default();
            self.scan(context.cursor, ahead.min(newest), &mut found)?;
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

    /// A message pushed without a transaction id goes by its message id, which says where it is.
    fn by_message_id(&self, id: &str) -> Result<Vec<Offset>, SearchError> {
        let Ok(message) = id.parse::<MessageId>() else {
            return Ok(Vec::new());
        };
        let (lane, offset) = message.position();
        if lane != self.lane || offset >= self.context.tail {
            return Ok(Vec::new());
        }
        let headers = self.stores.payloads.headers(lane, offset, offset.plus(1), 1)?;
        let is_it = |header: &StoredHeader| {
            header.transaction_id.is_empty() && MessageId::new(header.wall, lane, header.offset) == message
        };
        Ok(headers
            .iter()
            .filter(|header| is_it(header))
            .map(|header| header.offset)
            .collect())
    }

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
