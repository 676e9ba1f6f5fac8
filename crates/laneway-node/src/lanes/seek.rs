//! Seek: moves a group's cursor on one lane, or on every lane of a queue.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::catalog::CatalogCommand;
use laneway_core::command::{Command, RequestKey, Seek, SeekTo};
use laneway_core::ids::{PartitionId, QueueId, Slot};
use laneway_core::reply::{Refusal, Reply};
use laneway_core::settings::{GroupRow, GroupStart};
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::partition::Ask;
use laneway_replica::position::At;
use laneway_replica::propagator::{Unreadable, starts_at};
use serde::{Deserialize, Serialize};

use super::Lanes;
use super::names::check_request_id;
use super::whole::error_if_all_failed;
use crate::api::{ErrorClass, ErrorCode, QUEUE_MODE_GROUP, RequestError, SeekReply, SeekRequest, SeekTarget};
use crate::hash::content_hash;
use crate::routing::{AtLeader, RetryDeadline, Route, RouteError, refused, retry_message, unexpected};

/// Seeks to a time take turns if their queue has more lanes than this in the partition.
const CONCURRENT_LANES_MAX: u64 = 10_000;

impl Lanes {
    /// Moves a group's cursors forwards or backwards. Leases on those lanes end without counting as a retry,
    /// and the retry budgets are reset.
    pub(crate) async fn seek(&self, request: SeekRequest) -> Result<SeekReply, RequestError> {
        check_request_id(request.request_id.as_ref())?;
        let lane_name = request.lane.as_deref().unwrap_or_default();
        self.check_names(&request.queue, &[&request.group, lane_name])?;
        self.router.catalog_up_to_date().await?;
        let Some(queue) = self.known_queue(&request.queue) else {
            return Err(not_found(format!("there is no queue {:?}", request.queue)));
        };
        let lanes = match self.seek_if_registered(&request, queue.id).await? {
            Some(lanes) => lanes,
            None => {
                let start = default_start(&request.group);
                let register = CatalogCommand::RegisterGroup {
                    queue: request.queue.to_string(),
                    group: request.group.to_string(),
                    start,
                };
                let (_, version) = self.router.propose_to_catalog(register).await?.answer;
                self.router.taken_everywhere(version).await?;
                let sought = self.seek_if_registered(&request, queue.id).await?;
                sought.ok_or_else(|| refused(Refusal::GroupUnknown))?
            }
        };
        match request.lane {
            Some(lane) if lanes == 0 => Err(not_found(format!(
                "queue {:?} has no partition {lane:?}",
                request.queue
            ))),
            _ => Ok(SeekReply { lanes }),
        }
    }

    /// Seeks, and returns the number of lanes. `None` if a partition does not know the group: the caller must
    /// register it and seek again.
    async fn seek_if_registered(
        &self,
        request: &SeekRequest,
        queue: QueueId,
    ) -> Result<Option<u32>, RequestError> {
        let seek = SeekLanes {
            request: request_key(request),
            queue,
            group: Arc::clone(&request.group),
            lane: request.lane.clone(),
            to: request.to,
        };
        let outcomes = match &request.lane {
            Some(lane) => vec![
                self.router
                    .at_slot(Slot::of(queue, lane), seek)
                    .await
                    .map(At::noted),
            ],
            None => {
                self.router
                    .on_each_partition(|route| self.seek_in(route, &seek))
                    .await
            }
        };
        merge_counts(outcomes)
    }

    async fn seek_in(&self, route: Route, seek: &SeekLanes) -> Result<Option<u32>, RouteError> {
        let send = |request| {
            self.router.at_route(
                route,
                SeekLanes {
                    request,
                    ..seek.clone()
                },
            )
        };
        let lanes = self
            .once_per_partition(route.partition(), seek.request.as_ref(), send)
            .await?;
        Ok(lanes.unwrap_or(Some(0)))
    }
}

fn not_found(message: String) -> RequestError {
    RequestError::of(ErrorClass::NotFound, ErrorCode::NotFound, message)
}

/// The earliest push time of a message that the group was registered to receive, by the partition's clock.
fn start_time(row: &GroupRow) -> WallTime {
    match row.start {
        GroupStart::Beginning => WallTime(0),
        GroupStart::Registration => row.registered,
        GroupStart::At(at) => at,
    }
}

/// Where a group that a seek registers starts in the other lanes, including future ones. It is the default of
/// a first pop.
fn default_start(group: &str) -> GroupStart {
    if group == QUEUE_MODE_GROUP {
        GroupStart::Beginning
    } else {
        GroupStart::Registration
    }
}

fn request_key(request: &SeekRequest) -> Option<RequestKey> {
    let id = request.request_id.as_ref()?;
    let (target_kind, at) = match request.to {
        SeekTarget::End => (1, 0),
        SeekTarget::At(at) => (0, at.0),
        SeekTarget::Start => (2, 0),
    };
    let lane = request.lane.as_deref();
    let content = content_hash(&[
        b"seek",
        request.queue.as_bytes(),
        request.group.as_bytes(),
        &[u8::from(lane.is_some()), target_kind],
        lane.unwrap_or_default().as_bytes(),
        &at.to_le_bytes(),
    ]);
    Some(RequestKey {
        id: id.0.to_string(),
        part: 0,
        content,
    })
}

/// Adds up the partitions' lane counts. `None` if one of them does not know the group. If only some
/// partitions failed, the outcome is reported as unknown, so that the client retries the seek.
fn merge_counts(outcomes: Vec<Result<Option<u32>, RequestError>>) -> Result<Option<u32>, RequestError> {
    if let Some(refusal) = error_if_all_failed(&outcomes) {
        return Err(refusal.clone());
    }
    let mut lanes = Some(0);
    for outcome in outcomes {
        let part = outcome.map_err(|error| {
            let message = retry_message("the seek was applied to only some lanes", &error);
            RequestError::of(ErrorClass::OutcomeUnknown, ErrorCode::OutcomeUnknown, message)
        })?;
        lanes = lanes.zip(part).map(|(lanes, part)| lanes + part);
    }
    Ok(lanes)
}

/// One partition's part of a seek. It returns the number of lanes, or `None` if the partition does not know
/// the group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SeekLanes {
    request: Option<RequestKey>,
    queue: QueueId,
    group: Arc<str>,
    lane: Option<Arc<str>>,
    to: SeekTarget,
}

impl AtLeader for SeekLanes {
    const WRITES: bool = true;
    type Answer = At<Option<u32>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        let (queue, name, named) = (self.queue, Arc::clone(&self.group), self.lane);
        let found = partition
            .look_linear_at(move |running| {
                let lane = named.map(|name| running.machine.lane_id(queue, &name));
                let row = running.machine.groups_of(queue).find(|row| *row.name == *name);
                (
                    row.map(start_time),
                    lane,
                    running.machine.queue_counts(queue).lanes,
                )
            })
            .await?;
        let (start_time, lane, count) = match found.answer {
            (_, Some(None), _) => return Ok(found.map(|_| Some(0))),
            (None, ..) => return Ok(found.map(|_| None)),
            (Some(start_time), lane, count) => (start_time, lane.flatten(), count),
        };
        let at = match self.to {
            SeekTarget::End => None,
            SeekTarget::At(at) => Some(at),
            SeekTarget::Start => Some(start_time),
        };
        let is_large = at.is_some() && lane.is_none() && count > CONCURRENT_LANES_MAX;
        let _turn = if is_large {
            Some(partition.seeking.lock().await)
        } else {
            None
        };
        let seek = |to| Seek {
            request: self.request,
            queue,
            group: self.group.to_string(),
            lane,
            to,
        };
        let seek = match at {
            None => Command::Seek(seek(SeekTo::Tail)),
            Some(at) => {
                let starts = starts_at(partition, queue, lane, at, Unreadable::Refuse).await?;
                Command::SeekV2(seek(SeekTo::Offsets(Vec::new())), starts)
            }
        };
        let mut retry = RetryDeadline::new(&replicas.limits);
        let At { position, answer } = loop {
            let sought = partition.ask(Ask::Command(seek.clone(), Bytes::new()), 0).await?;
            if sought.answer != Reply::Refused(Refusal::BundlePending) || !retry.wait().await {
                break sought;
            }
        };
        match answer {
            Reply::Sought(lanes) => Ok(At {
                position,
                answer: Some(lanes),
            }),
            Reply::Refused(refusal) => Err(refused(refusal)),
            reply => Err(unexpected(&reply)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_seek_has_an_unknown_outcome() {
        let no_leader = || RequestError::of(ErrorClass::Unavailable, ErrorCode::NoLeader, "no leader");
        assert_eq!(merge_counts(vec![Ok(Some(2)), Ok(Some(3))]), Ok(Some(5)));
        assert_eq!(merge_counts(vec![Ok(Some(2)), Ok(None)]), Ok(None));
        assert_eq!(
            merge_counts(vec![Err(no_leader()), Err(no_leader())]),
            Err(no_leader())
        );
        let partly = merge_counts(vec![Ok(Some(2)), Err(no_leader())]).unwrap_err();
        assert_eq!(partly.code, "outcome_unknown");
        let outcome = "the seek was applied to only some lanes";
        assert_eq!(partly.message, format!("{outcome}: no leader; retry it"));
        for cause in [
            "no leader; retry after a moment",
            "split: retry",
            "start it, then retry",
        ] {
            let error = RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, cause);
            let partly = merge_counts(vec![Ok(Some(2)), Err(error)]).unwrap_err();
            assert_eq!(partly.message, format!("{outcome}: {cause}"));
        }
    }
}
