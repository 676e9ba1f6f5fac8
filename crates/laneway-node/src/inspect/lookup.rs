//! What happened to a message: finds it by the id that its send returned, in a queue of either kind.

pub(crate) mod lanes;
mod progress;
mod promised;

pub use progress::{Progress, Stage};

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use laneway_core::ids::{MessageId, Offset, QueueId};
use laneway_core::messages::Position;
use laneway_core::time::WallTime;

use super::{Inspector, Kind, Member, Scope};
use crate::api::triage::LetterId;
use crate::api::{ErrorClass, ErrorCode, PoppedMessage, RequestError};
use crate::messages::controls::status::ControlView;
use crate::messages::lookup::{Search, sent_within};
use crate::messages::{self, Message};
use crate::routing::partial::counts_are_partial;

const PLAUSIBLE_OFFSET_MAX: Offset = Offset(1 << 24);

/// A message and how far it has come.
#[derive(Debug)]
pub struct FoundMessage {
    /// Where it is now.
    pub queue: String,
    pub position: Position,
    pub sent: WallTime,
    pub content: Content,
    /// At least one entry. The first needs attention most.
    pub progress: Vec<Progress>,
}

#[derive(Debug)]
pub enum Content {
    /// The lane's name, and the message unless it is deleted.
    Lane(String, Option<Box<PoppedMessage>>),
    Message(Box<Message>, ControlView),
}

type Queues = BTreeMap<QueueId, Member>;

impl Inspector {
    /// Searches the queues in `scope`. A named message queue includes its dead-letter queue.
    pub fn look_up<'a>(
        &'a self,
        scope: Scope<'a>,
        id: MessageId,
    ) -> BoxFuture<'a, Result<Option<FoundMessage>, RequestError>> {
        Box::pin(async move {
            let mut queues = self.queues_with_heads(Scope { name: None, ..scope }).await?;
            if let Some(name) = scope.name {
                queues = with_dead_letter_queues(queues, name)?;
            }
            let first_of = |kind| {
                queues
                    .values()
                    .find(|queue| queue.kind == kind)
                    .map(|queue| queue.id)
            };
            let (lane_queue, mut search) = (first_of(Kind::Lane), Search::Absent);
            if lane_queue.is_some() {
                search = self.look_up_in_lanes(&queues, id, None).await?;
            }
            if !matches!(search, Search::Found(_)) && first_of(Kind::Message).is_some() {
                search = self.look_up_in_message_queues(&queues, scope, id).await?;
            }
            if !matches!(search, Search::Found(_)) && scope.name.is_some() && lane_queue.is_some() {
                search = search.or(self.look_up_in_lanes(&queues, id, lane_queue).await?);
            }
            match search {
                Search::Found(found) => Ok(Some(found)),
                _ if counts_are_partial() => Err(RequestError::of(
                    ErrorClass::Unavailable,
                    ErrorCode::NoLeader,
                    "the message may be in a partition that is down; retry after a moment",
                )),
                Search::Incomplete(queue) => queues
                    .get(&queue)
                    .map_or(Ok(None), |queue| Err(incomplete(queue))),
                Search::Absent => Ok(None),
            }
        })
    }

    /// The message of the Celery task with this UUID, among the queues that [`Self::look_up`] searches.
    pub fn find_task<'a>(
        &'a self,
        scope: Scope<'a>,
        id: MessageId,
    ) -> BoxFuture<'a, Result<Option<MessageId>, RequestError>> {
        Box::pin(async move {
            // The broker's own ids have version 7, and a missing one of those must not cause a scan.
            if (id.0 >> 76) & 0xf == 7 {
                return Ok(None);
            }
            let mut queues = self.queues_with_heads(Scope { name: None, ..scope }).await?;
            if let Some(name) = scope.name {
                queues = with_dead_letter_queues(queues, name)?;
            }
            queues.retain(|_, queue| queue.kind == Kind::Message);
            let searched = queues.keys().copied().collect();
            match self.messages.find_task(searched, id.to_string()).await? {
                Search::Found(message) => Ok(Some(message)),
                Search::Absent => Ok(None),
                Search::Incomplete(queue) => queues.get(&queue).map_or(Ok(None), |queue| {
                    Err(too_many(queue, "tasks", "list its messages"))
                }),
            }
        })
    }

    async fn look_up_in_lanes(
        &self,
        queues: &Queues,
        id: MessageId,
        search_in: Option<QueueId>,
    ) -> Result<Search<FoundMessage>, RequestError> {
        // The id of a message queue's message names some slot too, whose partition may be down.
        let parts = self.router.ask_all(lanes::LookUp { id, search_in }).await?;
        let search = parts.into_iter().fold(Search::Absent, Search::or);
        // Random bits hardly ever look like so low an offset, so this id is that of a lane that was deleted.
        if matches!(search, Search::Incomplete(_)) && id.position().1 < PLAUSIBLE_OFFSET_MAX {
            return Ok(Search::Absent);
        }
        Ok(search.filter_map(|mut found| {
            let queue = queues.get(&found.queue)?;
            if let Some(message) = &mut found.message {
                self.lanes.keyring.show(message);
            }
            let appended = found.message.as_ref().map(|message| message.created);
            Some(FoundMessage {
                queue: queue.name.clone(),
                position: found.position,
                sent: appended.unwrap_or_else(|| sent_within(id).start),
                content: Content::Lane(found.lane, found.message.map(Box::new)),
                progress: found.progress,
            })
        }))
    }

    async fn look_up_in_message_queues(
        &self,
        queues: &Queues,
        scope: Scope<'_>,
        id: MessageId,
    ) -> Result<Search<FoundMessage>, RequestError> {
        let searched = queues.values().filter(|queue| queue.kind == Kind::Message);
        let searched = searched.map(|queue| queue.id).collect();
        let (found, controls) = match Box::pin(self.messages.look_up(searched, id)).await? {
            Search::Found(found) => found,
            other => return Ok(other.filter_map(|_| None)),
        };
        let (position, message) = (found.position(), found.peeked.message);
        let source = message.dead_letter.as_ref().map(|info| info.source.queue_id());
        // A dead-letter queue also holds the messages of other queues.
        let is_meant = |queue: &&Member| {
            scope.name.is_none_or(|name| name == queue.name)
                || source.is_some_and(|source| queues.contains_key(&source))
        };
        let Some(queue) = queues.get(&found.head.queue).filter(is_meant) else {
            return Ok(Search::Absent);
        };
        let mut progress = Progress::from(found.head);
        progress.waits_for = controls.waits_for.or(progress.waits_for);
        if let Some(info) = &message.dead_letter {
            progress = Progress {
                stage: Stage::DeadLetter,
                attempts: info.receive_count,
                error: Some(info.reason.clone()),
                failed: Some(info.at),
                letter: Some(LetterId {
                    lane: position.lane,
                    number: position.offset.0,
                }),
                ..Progress::default()
            };
        }
        Ok(Search::Found(FoundMessage {
            queue: queue.name.clone(),
            position,
            sent: message.sent,
            content: Content::Message(Box::new(message), controls),
            progress: vec![progress],
        }))
    }
}

fn incomplete(queue: &Member) -> RequestError {
    let (what, advice) = match queue.kind {
        Kind::Lane => ("messages that came after the id was issued", "browse its lane"),
        _ => (
            "dead letters that an operator or an earlier release made",
            "list them",
        ),
    };
    too_many(queue, what, advice)
}

fn too_many(queue: &Member, what: &str, advice: &str) -> RequestError {
    RequestError {
        class: ErrorClass::Conflict,
        code: "search_incomplete",
        message: format!(
            "the message was not found, but it may still be in the queue {:?}, which has too many {what} to search them all; {advice} instead",
            queue.name
        ),
    }
}

/// The queues that have the name, and those to which their dead letters can go.
fn with_dead_letter_queues(mut all: Queues, name: &str) -> Result<Queues, RequestError> {
    let named = all.values().filter(|queue| queue.name == name);
    let (mut pending, mut selected): (Vec<_>, _) = (named.map(|queue| queue.id).collect(), Queues::new());
    while let Some(id) = pending.pop() {
        let Some(queue) = all.remove(&id) else { continue };
        let policy = queue
            .row
            .as_ref()
            .and_then(|row| row.settings.dead_letter.as_ref());
        pending.extend(policy.map(|policy| policy.queue.queue_id()));
        selected.insert(id, queue);
    }
    if selected.is_empty() {
        return Err(RequestError {
            class: ErrorClass::NotFound,
            code: messages::ErrorCode::QueueNotFound.as_str(),
            message: "there is no such queue".to_owned(),
        });
    }
    Ok(selected)
}
