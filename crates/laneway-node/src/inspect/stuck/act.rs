//! Acts on one head, or deletes one message.
//!
//! An action first reads the head, and then names it in its command. So it never reaches a message that it
//! has not seen.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::ids::{Offset, Slot};
use laneway_core::parking::CORRECTION_BYTES_MAX;

use super::Located;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::inspect::{Inspector, Member, Scope};
use crate::lanes::controls::delete::DeleteThrough;
use crate::messages::Queue;
use crate::stuck::{Head, HeadAction, conflict, head_moved, invalid, not_found};

/// Names a message in the one queue of a [`Scope`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Selector<'a> {
    /// The lane or FIFO group.
    pub lane: Option<&'a str>,
    /// The consumer group.
    pub group: Option<&'a str>,
    pub offset: Option<Offset>,
    /// In a lane queue, the transaction id.
    pub message_id: Option<&'a str>,
}

impl Selector<'_> {
    pub fn names_message(&self) -> bool {
        self.offset.is_some() || self.message_id.is_some()
    }

    fn allows(&self, head: &Head) -> bool {
        // The ids of message queues are UUIDs, in any letter case.
        let is_same =
            |given: &str, id: &str| given == id || head.group.is_none() && given.eq_ignore_ascii_case(id);
        let has_id = |given| {
            head.message
                .as_ref()
                .is_some_and(|message| is_same(given, &message.id))
        };
        self.offset.is_none_or(|offset| offset == head.offset) && self.message_id.is_none_or(has_id)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Deleted {
    /// In a lane queue, this includes the earlier messages of the lane.
    pub messages: u64,
    /// Earlier messages that some consumer group has not settled.
    pub pending: u64,
}

impl Inspector {
    /// Describes a head, with its payload.
    pub fn head<'a>(
        &'a self,
        scope: Scope<'a>,
        selector: Selector<'a>,
    ) -> BoxFuture<'a, Result<Located, RequestError>> {
        Box::pin(async move {
            self.find_head(&self.one_queue(scope).await?, selector, true)
                .await
        })
    }

    /// Returns the head as it was, and whether anything changed.
    pub fn act_on_head<'a>(
        &'a self,
        scope: Scope<'a>,
        selector: Selector<'a>,
        mut action: HeadAction,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<(Located, bool), RequestError>> {
        Box::pin(async move {
            let queue = self.one_queue(scope).await?;
            if let HeadAction::Resume(Some(payload)) = &mut action {
                *payload = self.stored_correction(&queue, std::mem::take(payload))?;
            }
            let found = self.find_head(&queue, selector, false).await?;
            if let (HeadAction::Skip | HeadAction::DeadLetter, Some(failed)) =
                (&action, found.head.failed_later)
            {
                return Err(conflict(&format!(
                    "the failed message is at offset {}, behind unacknowledged ones: retry the lane, which delivers those one at a time until it is the head",
                    failed.0
                )));
            }
            let done = match &queue.row {
                Some(_) if found.head.offset != found.head.first => return Err(head_moved()),
                Some(row) if action == HeadAction::DeadLetter && row.settings.dead_letter.is_none() => {
                    return Err(conflict(
                        "the queue has no dead-letter queue: give it a redrive policy, or skip the message",
                    ));
                }
                _ if dry_run => false,
                Some(_) => Box::pin(self.messages.act_on_head(&found.head, action)).await?,
                None => Box::pin(self.lanes.act_on_head(&found.head, action)).await?,
            };
            Ok((found, done))
        })
    }

    /// Deletes a message wherever it is in its lane, for all consumers.
    pub fn delete_message<'a>(
        &'a self,
        scope: Scope<'a>,
        selector: Selector<'a>,
        with_earlier: bool,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<Deleted, RequestError>> {
        Box::pin(async move {
            let queue = self.one_queue(scope).await?;
            if !selector.names_message() {
                return Err(invalid("messageId or offset is required"));
            }
            if let Some(row) = &queue.row {
                let head = self.find_message(row, selector).await?;
                if !dry_run {
                    Box::pin(self.messages.act_on_head(&head, HeadAction::Skip)).await?;
                }
                return Ok(Deleted {
                    messages: 1,
                    pending: 0,
                });
            }
            let lane = selector.lane.ok_or_else(lane_required)?;
            let delete = DeleteThrough {
                queue: queue.id,
                lane: lane.to_owned(),
                offset: selector.offset,
                transaction_id: selector.message_id.map(str::to_owned),
                with_earlier,
                dry_run,
            };
            let purged = Box::pin(self.router.at_slot(Slot::of(queue.id, lane), delete)).await?;
            Ok(Deleted {
                messages: purged.messages,
                pending: purged.pending,
            })
        })
    }

    async fn one_queue(&self, scope: Scope<'_>) -> Result<Member, RequestError> {
        if scope.name.is_none() {
            return Err(invalid("queue is required"));
        }
        let mut queues = Box::pin(self.queues_with_heads(scope)).await?.into_values();
        match (queues.next(), queues.next()) {
            (Some(queue), None) => Ok(queue),
            (Some(_), Some(_)) => Err(invalid(
                "queues of both kinds have this name: give the kind, lane or message",
            )),
            (None, _) => Err(not_found("there is no such queue")),
        }
    }

    fn stored_correction(&self, queue: &Member, payload: Bytes) -> Result<Bytes, RequestError> {
        let queue_max = queue
            .row
            .as_ref()
            .map(|row| row.settings.message_bytes_max as usize);
        let bytes_max = CORRECTION_BYTES_MAX.min(queue_max.unwrap_or(usize::MAX));
        if payload.len() > bytes_max {
            let text = format!(
                "the corrected payload has {} bytes, and the limit is {bytes_max}",
                payload.len()
            );
            return Err(RequestError::of(
                ErrorClass::TooLarge,
                ErrorCode::PayloadTooLarge,
                text,
            ));
        }
        if queue.row.is_some() {
            return Ok(payload);
        }
        // Pops embed a payload in their response as it is.
        if let Err(error) = serde_json::from_slice::<&serde_json::value::RawValue>(&payload) {
            return Err(invalid(&format!(
                "the payload of a lane queue must be JSON: {error}"
            )));
        }
        self.lanes.seal_correction(&queue.name, payload)
    }

    /// The head of the selected lane, which must be the selected message. Without a lane, the message with
    /// the given id.
    async fn find_head(
        &self,
        queue: &Member,
        selector: Selector<'_>,
        with_payload: bool,
    ) -> Result<Located, RequestError> {
        let head = match (&queue.row, selector.lane) {
            (None, None) => return Err(lane_required()),
            (None, Some(lane)) => Box::pin(self.lanes.find_head(queue.id, lane, selector.group)).await?,
            (Some(_), _) if selector.group.is_some() => {
                return Err(invalid("a message queue has no consumer groups"));
            }
            (Some(row), Some(group)) if row.is_fifo() => {
                Box::pin(self.group_head(row, group, selector)).await?
            }
            (Some(row), _) => Some(Box::pin(self.find_message(row, selector)).await?),
        };
        let found = match head {
            Some(head) => Box::pin(self.locate(queue, head, with_payload)).await?,
            None if selector.names_message() => return Err(head_moved()),
            None => return Err(not_found("there is no such lane, or it has no unsettled message")),
        };
        if selector.allows(&found.head) {
            Ok(found)
        } else {
            Err(head_moved())
        }
    }

    async fn group_head(
        &self,
        queue: &Queue,
        group: &str,
        selector: Selector<'_>,
    ) -> Result<Option<Head>, RequestError> {
        let is_meant = |head: &Head| selector.offset.is_none_or(|offset| offset == head.offset);
        if let Some(head) = self
            .messages
            .find_in_group(queue, group, None)
            .await?
            .filter(is_meant)
        {
            return Ok(Some(head));
        }
        Ok(self
            .heads_named(queue.queue_id(), group)
            .await?
            .into_iter()
            .find(is_meant))
    }

    /// A message of a message queue, by its id or by its FIFO group and offset.
    async fn find_message(&self, queue: &Queue, selector: Selector<'_>) -> Result<Head, RequestError> {
        if selector.lane.is_some() && !queue.is_fifo() {
            return Err(invalid("a standard queue has no lanes: give only messageId"));
        }
        let found = match (selector.message_id, selector.lane) {
            (Some(id), _) => {
                let id = id
                    .parse()
                    .map_err(|_| invalid("messageId is not a message's id"))?;
                match Box::pin(self.messages.find_message(queue.queue_id(), id)).await? {
                    Some(position) => Box::pin(self.messages.find_at(queue.queue_id(), position)).await?,
                    None => None,
                }
            }
            (None, Some(group)) => {
                Box::pin(self.messages.find_in_group(queue, group, selector.offset)).await?
            }
            (None, None) => return Err(invalid("messageId is required, or the lane of a FIFO queue")),
        };
        found
            .filter(|head| selector.offset.is_none_or(|offset| offset == head.offset))
            .filter(|head| selector.lane.is_none() || selector.lane == head.name.as_deref())
            .ok_or_else(|| not_found("the queue has no such message"))
    }
}

fn lane_required() -> RequestError {
    invalid("lane is required in a lane queue")
}
