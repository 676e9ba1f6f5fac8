//! The head of a lane: describing it, reading it, and acting on it.

use bytes::Bytes;
use laneway_core::command::{Command, ReleaseClaim};
use laneway_core::controls::ControlCommand;
use laneway_core::ids::{LaneId, LeaseId, Offset, PartitionId, QueueId, Slot};
use laneway_core::parking::{Intervened, Intervention, LaneAction};
use laneway_core::reply::Reply;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, Running};
use serde::{Deserialize, Serialize};

use super::diagnose::{LaneState, ReadHeader, report};
use crate::api::{PoppedMessage, RequestError};
use crate::lanes::Lanes;
use crate::lanes::stored::read_some;
use crate::routing::{AtLeader, refused, unexpected};
use crate::stuck::{
    Head, HeadAction, HeadMessage, HeadState, REASON_OPERATOR, SHOWN_BYTES_MAX, invalid, is_done, not_found,
};

/// Describes a group's first unsettled message, and tells whether the lane is stuck on it.
pub(crate) fn describe(running: &Running, lane: LaneId, group: &str) -> Option<(Head, bool)> {
    let machine = &running.machine;
    let (view, cursor) = (machine.lane(lane)?, machine.group(lane, group)?);
    let report = report(running, lane, view, Some(group), cursor);
    let parking = machine.parking(lane, group);
    let parked = parking.and_then(|parking| parking.parked.as_ref());
    let state = match report.state {
        LaneState::Idle => return None,
        _ if parked.is_some() => HeadState::Parked,
        LaneState::Ready => HeadState::Ready,
        LaneState::Leased => HeadState::Leased,
        LaneState::Backoff => HeadState::Backoff,
        LaneState::Delayed => HeadState::Delayed,
        LaneState::Paused => HeadState::Paused,
        LaneState::Exhausted => HeadState::Exhausted,
    };
    let first = cursor.cursor.max(view.head);
    if first >= view.tail {
        return None;
    }
    let failures = machine.failures(lane, group);
    let nacked = failures.and_then(|failures| Some(failures.nack.as_ref()?.offset));
    let expired_end = failures.and_then(|failures| Some(failures.expiries?.batch_end));
    let failed_end = nacked.map(|offset| offset.plus(1)).max(expired_end);
    let batch_end = cursor.lease.map(|lease| lease.batch_end).or(failed_end);
    let head = Head {
        queue: view.queue,
        lane,
        name: Some(report.name),
        group: report.group,
        state,
        offset: first,
        first,
        newest: Offset(batch_end.unwrap_or(view.tail).0.saturating_sub(1)).max(first),
        backlog: report.lag,
        attempts: parked.map_or(report.deliveries, |parked| parked.attempts),
        error: report.error,
        failed: report.failed,
        failed_later: nacked.filter(|failed| *failed > first && parked.is_none()),
        available: report.available,
        lease: report.lease.map(|lease| lease.id.0),
        lease_expires: report.lease.and_then(|lease| lease.expires),
        corrected: parking.is_some_and(|parking| parking.correction.is_some()),
        message: None,
    };
    Some((head, report.stuck))
}

impl Lanes {
    /// `None` if the group has settled the whole lane. The group may be left out if the queue has only one.
    pub(crate) async fn find_head(
        &self,
        queue: QueueId,
        lane: &str,
        group: Option<&str>,
    ) -> Result<Option<Head>, RequestError> {
        let find = FindHead {
            queue,
            lane: lane.to_owned(),
            group: self.group_or_only(queue, group)?,
        };
        self.router.at_slot(Slot::of(queue, lane), find).await
    }

    fn group_or_only(&self, queue: QueueId, group: Option<&str>) -> Result<String, RequestError> {
        let catalog = self.replicas.catalog.machine();
        let groups = catalog.groups(queue);
        let mut meant = groups.filter(|row| group.is_none_or(|group| group == row.name));
        match (meant.next(), meant.next()) {
            (Some(row), None) => Ok(row.name.clone()),
            (Some(_), Some(_)) => Err(invalid("the queue has several consumer groups: name one")),
            (None, _) => Err(not_found("the queue has no such consumer group")),
        }
    }

    /// Completes a head that a leader described. A conflating group is given the newest message of a batch,
    /// so that is its head.
    pub(crate) async fn read_head(&self, head: &mut Head, with_payload: bool) -> Result<(), RequestError> {
        let (lane, group) = (head.lane, head.group.clone().unwrap_or_default());
        if self.replicas.catalog.machine().conflates(head.queue, &group) {
            (head.offset, head.failed_later) = (head.newest, None);
        }
        if let Some(Offset(failed)) = head.failed_later {
            let error = head.error.take().unwrap_or_default();
            head.error = Some(format!("offset {failed}, later in the batch, failed: {error}"));
        }
        let offset = head.offset;
        let header = self.router.at_slot(lane.slot(), ReadHeader(lane, offset)).await?;
        let mut payload = None;
        if with_payload
            && let Some(mut message) = self
                .router
                .at_slot(lane.slot(), ReadHead { lane, group, offset })
                .await?
        {
            self.keyring.open_one(&mut message)?;
            payload = Some(message.payload);
        }
        head.message = header.map(|header| HeadMessage {
            id: header.transaction_id,
            sent: header.pushed,
            payload,
        });
        Ok(())
    }

    /// Encrypts a corrected payload if the queue is encrypted.
    pub(crate) fn seal_correction(&self, queue: &str, payload: Bytes) -> Result<Bytes, RequestError> {
        let row = self.known_queue(queue);
        if row.is_some_and(|row| row.settings.encryption_enabled) {
            self.keyring.seal(queue, &payload)
        } else {
            Ok(payload)
        }
    }

    /// Returns whether anything changed.
    pub(crate) async fn act_on_head(&self, head: &Head, action: HeadAction) -> Result<bool, RequestError> {
        let action = match action {
            HeadAction::Retry => LaneAction::Retry,
            HeadAction::Skip => LaneAction::Skip,
            HeadAction::Resume(payload) => LaneAction::Resume(payload),
            HeadAction::DeadLetter => LaneAction::DeadLetter {
                // An unreadable message must not block its lane, so it is dead-lettered without an id.
                transaction_id: (head.message.as_ref())
                    .map(|message| message.id.clone())
                    .unwrap_or_default(),
                reason: head.error.as_deref().unwrap_or(REASON_OPERATOR).to_owned(),
            },
            HeadAction::Release => {
                let Some(lease) = head.lease else { return Ok(false) };
                let release = ActOnHead::Release(head.lane, LeaseId(lease));
                return is_done(self.router.at_slot(head.lane.slot(), release).await?);
            }
        };
        let intervene = ActOnHead::Intervene(Intervention {
            lane: head.lane,
            group: head.group.clone().unwrap_or_default(),
            first: head.first,
            offset: head.offset,
            action,
        });
        is_done(self.router.at_slot(head.lane.slot(), intervene).await?)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindHead {
    queue: QueueId,
    lane: String,
    group: String,
}

impl AtLeader for FindHead {
    const WRITES: bool = false;
    type Answer = Option<Head>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Option<Head>, RequestError> {
        let find = move |running: &Running| {
            let lane = running.machine.lane_id(self.queue, &self.lane)?;
            describe(running, lane, &self.group).map(|(head, _)| head)
        };
        replicas.own_partition(group)?.look_linear(find).await
    }
}

/// Reads a message as the group would get it. The response is `None` if it is gone or too large to show.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadHead {
    lane: LaneId,
    group: String,
    offset: Offset,
}

impl AtLeader for ReadHead {
    const WRITES: bool = false;
    type Answer = Option<PoppedMessage>;

    async fn run(self, replicas: &Replicas, id: PartitionId) -> Result<Self::Answer, RequestError> {
        let (partition, Self { lane, group, offset }) = (replicas.own_partition(id)?, self);
        let Some(mut message) = read_some(partition, lane, offset, offset.plus(1)).await?.pop() else {
            return Ok(None);
        };
        let find = move |running: &Running| running.machine.parking(lane, &group)?.correction.clone();
        if let Some(correction) = partition.look(find).await?
            && correction.offset == offset
        {
            message.payload = correction.payload;
        }
        Ok((message.payload.len() <= SHOWN_BYTES_MAX).then_some(message))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ActOnHead {
    Intervene(Intervention),
    Release(LaneId, LeaseId),
}

impl AtLeader for ActOnHead {
    const WRITES: bool = true;
    type Answer = Intervened;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Intervened, RequestError> {
        let command = match self {
            Self::Intervene(intervention) => Command::Controls(ControlCommand::Intervene(intervention)),
            Self::Release(lane, lease_id) => Command::ReleaseClaim(ReleaseClaim {
                lease_id,
                lanes: vec![(lane, None)],
            }),
        };
        let partition = replicas.own_partition(group)?;
        match partition
            .ask(Ask::Command(command, Bytes::new()), 0)
            .await?
            .answer
        {
            Reply::Intervened(result) => Ok(result),
            Reply::Released(0) => Ok(Intervened::Unneeded),
            Reply::Released(_) => Ok(Intervened::Done),
            Reply::Refused(refusal) => Err(refused(refusal)),
            other => Err(unexpected(&other)),
        }
    }
}
