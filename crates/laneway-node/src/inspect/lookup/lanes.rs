//! Looks up a message of a lane queue. Its id names its lane and offset.

use laneway_core::ids::{LaneId, MessageId, Offset, PartitionId, QueueId};
use laneway_core::messages::Position;
use laneway_core::reply::DeadLetter;
use laneway_replica::Replicas;
use laneway_replica::partition::Running;
use serde::{Deserialize, Serialize};

use super::progress::{Progress, Stage};
use super::promised;
use crate::api::triage::LetterId;
use crate::api::{PoppedMessage, RequestError};
use crate::lanes::controls::head::describe;
use crate::lanes::stored::read_some;
use crate::messages::controls::status::Wait;
use crate::messages::lookup::{Search, sent_within};
use crate::routing::AtLeader;

/// Consumer groups that are reported. Those that need attention come first.
const GROUPS_MAX: usize = 100;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InLane {
    pub(super) queue: QueueId,
    pub(super) position: Position,
    pub(super) lane: String,
    /// `None` once it is deleted.
    pub(super) message: Option<PoppedMessage>,
    pub(super) progress: Vec<Progress>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LookUp {
    pub(super) id: MessageId,
    /// Searches this queue for an id that does not name its message's place.
    pub(super) search_in: Option<QueueId>,
}

impl AtLeader for LookUp {
    const WRITES: bool = false;
    type Answer = Search<InLane>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let (partition, id) = (replicas.own_partition(group)?, self.id);
        let (lane, offset) = id.position();
        let mut position = Position { lane, offset };
        if let Some(queue) = self.search_in {
            match Box::pin(promised::search(partition, queue, id)).await? {
                Search::Found(found) => position = found,
                other => return Ok(other.filter_map(|_| None)),
            }
        }
        let (Position { lane, offset }, is_searched) = (position, self.search_in.is_some());
        let described = partition.look_linear(move |running| {
            let view = running.machine.lane(lane)?;
            let may_have_id = is_searched || sent_within(id).start <= view.newest;
            (offset < view.tail && may_have_id).then(|| InLane {
                queue: view.queue,
                position,
                lane: view.name.to_owned(),
                message: None,
                progress: progress(running, lane, offset, offset < view.head),
            })
        });
        let Some(mut found) = described.await? else {
            return Ok(Search::Absent);
        };
        found.message = read_some(partition, lane, offset, offset.plus(1)).await?.pop();
        if found.message.as_ref().is_some_and(|message| message.id != id) {
            return Ok(Search::Absent);
        }
        Ok(Search::Found(found))
    }
}

/// One entry for each consumer group and each dead letter, or one without a group if there is neither.
fn progress(running: &Running, lane: LaneId, offset: Offset, is_deleted: bool) -> Vec<Progress> {
    let machine = &running.machine;
    let mut all: Vec<_> = machine
        .dead_letters_of_message(lane, offset)
        .map(of_dead_letter)
        .collect();
    // A replay takes the first, which must be the newest.
    all.reverse();
    let letters = all.len();
    for (name, group) in machine.groups_on(lane) {
        let has_failed = |letter: &Progress| letter.group.as_deref() == Some(name);
        let mut progress = if offset >= group.cursor {
            unsettled(running, lane, offset, Some(name), is_deleted)
        } else if all[..letters].iter().any(has_failed) {
            continue;
        } else {
            Progress {
                stage: Stage::Settled,
                ..Progress::default()
            }
        };
        progress.group = Some(name.to_owned());
        all.push(progress);
    }
    if all.is_empty() {
        all.push(unsettled(running, lane, offset, None, is_deleted));
    }
    all.sort_by_key(|progress| progress.stage);
    all.truncate(GROUPS_MAX);
    all
}

fn of_dead_letter(row: &DeadLetter) -> Progress {
    Progress {
        group: Some(row.group.clone()),
        stage: Stage::DeadLetter,
        attempts: row.retries_used.saturating_add(1),
        error: Some(row.reason.clone()),
        failed: Some(row.filed),
        letter: Some(LetterId {
            lane: row.lane,
            number: row.id.0,
        }),
        ..Progress::default()
    }
}

fn unsettled(
    running: &Running,
    lane: LaneId,
    offset: Offset,
    group: Option<&str>,
    is_deleted: bool,
) -> Progress {
    let machine = &running.machine;
    let at = |stage, waits_for| Progress {
        stage,
        waits_for,
        ..Progress::default()
    };
    if is_deleted {
        return at(Stage::Gone, None);
    }
    let head = group.and_then(|group| describe(running, lane, group));
    let is_paused = |queue| machine.controls(queue).paused;
    let behind = if machine.lane(lane).is_some_and(|view| is_paused(view.queue)) {
        at(Stage::Waiting, Some(Wait::Paused))
    } else if offset >= machine.deliverable_end(lane) {
        at(Stage::Delayed, Some(Wait::Time))
    } else {
        at(Stage::Waiting, head.as_ref().map(|_| Wait::Group))
    };
    let Some((head, _)) = head else { return behind };
    // The last error is about one message of the batch.
    let has_failed = head.failed_later.unwrap_or(head.first) == offset;
    let is_leased = head.lease.is_some() && offset <= head.newest;
    let is_head = offset == head.first;
    if !(is_head || is_leased || has_failed) {
        return behind;
    }
    let mut progress = Progress::from(head);
    progress.is_head = is_head;
    if !has_failed {
        (progress.error, progress.failed) = (None, None);
    }
    progress
}
