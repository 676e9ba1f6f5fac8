//! Looks up chosen job ids in record packs while the leader plans a command, because `apply` may not read
//! them.
//!
//! Like a lookup of a dedup id, it blocks the actor. The packs' filters spare nearly every new id that read.

use laneway_core::messages::jobs::{PackFrame, PackId};
use laneway_core::messages::{MessageCommand, MessageReply};
use laneway_core::state::{MessagePart, value_lane};
use laneway_core::time::WallTime;
use laneway_storage::payload::PayloadStore;

use super::running::Running;
use crate::error::{ErrorClass, ErrorCode, RequestError};

/// Reads the frame of a record pack, which stays readable for some seconds after the pack is gone. It blocks.
pub fn read_pack(payloads: &PayloadStore, id: PackId) -> Result<PackFrame, RequestError> {
    let unreadable = |error: &dyn std::fmt::Display| {
        // The store has logged it.
        if payloads.is_damaged(value_lane(id.slot), id.frame) {
            let message = format!(
                "this request needs a pack of finished jobs that is damaged (slot {}, frame {}); another \
                 replica takes over within seconds, and if there is none, laneway ctl job delete --damaged \
                 drops the pack",
                id.slot.0, id.frame.0
            );
            return RequestError::of(ErrorClass::Internal, ErrorCode::Internal, message);
        }
        tracing::error!(slot = id.slot.0, frame = id.frame.0, %error, "a pack of job records cannot be read");
        let message = "the records of finished jobs cannot be read; see the node's log for the corruption";
        RequestError::of(ErrorClass::Internal, ErrorCode::Internal, message)
    };
    let found = payloads.read(value_lane(id.slot), id.frame, id.frame.plus(1), u64::MAX);
    let Some(stored) = found.map_err(|error| unreadable(&error))?.pop() else {
        let message = "the records of finished jobs were moved before they could be read; retry";
        return Err(RequestError::of(
            ErrorClass::Unavailable,
            ErrorCode::Retry,
            message,
        ));
    };
    PackFrame::new(stored.payload).map_err(|error| unreadable(&error))
}

impl Running {
    pub(super) fn mark_repeats(
        &self,
        command: &mut MessageCommand,
        now: WallTime,
    ) -> Result<(), RequestError> {
        let read = &mut |id| read_pack(self.payloads(), id);
        self.machine.messages().mark_repeats(command, now, read)
    }

    /// The reply to a command for a workflow that has ended, if `apply` might not see that workflow.
    pub(super) fn reply_after_end(
        &self,
        command: &MessageCommand,
        now: WallTime,
    ) -> Result<Option<MessageReply>, RequestError> {
        let MessageCommand::Workflow(command) = command else {
            return Ok(None);
        };
        let read = &mut |id| read_pack(self.payloads(), id);
        let reply = self.machine.messages().reply_after_end(command, now, read)?;
        Ok(reply.map(MessageReply::Workflow))
    }

    pub(super) fn mark_repeats_in(
        &self,
        parts: &mut [MessagePart],
        now: WallTime,
    ) -> Result<(), RequestError> {
        let (tables, read) = (self.machine.messages(), &mut |id| read_pack(self.payloads(), id));
        for part in parts {
            tables.mark_repeated_sends(part.queue, &part.send, &mut part.keeps, now, read)?;
        }
        Ok(())
    }
}
