//! Getting a workflow command into its partition's log, and cancelling.

use bytes::Bytes;
use laneway_core::ids::{CatalogVersion, PartitionId};
use laneway_core::messages::workflows::{WorkflowCommand, WorkflowId, WorkflowRefusal, WorkflowReply};
use laneway_core::messages::{MessageCommand, MessageReply, Rejection};
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::read::WorkflowStatus;
use crate::api::{ErrorClass, RequestError};
use crate::jobs::Jobs;
use crate::jobs::errors::{done_but_unread, refused};
use crate::messages::Error;
use crate::messages::error::failed;
use crate::messages::leader::Leader;
use crate::messages::records::read::Response;
use crate::routing::{AtLeader, RetryDeadline, unexpected};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ChangeWorkflow {
    /// The leader first waits for this catalog version.
    pub(super) version: CatalogVersion,
    pub(super) command: WorkflowCommand,
    pub(super) blob: Bytes,
}

impl AtLeader for ChangeWorkflow {
    const WRITES: bool = true;
    type Answer = MessageReply;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<MessageReply, RequestError> {
        let Self {
            version,
            mut command,
            blob,
        } = self;
        if command
            .blocks_mut()
            .iter()
            .any(|block| block.at as usize + block.bytes as usize > blob.len())
        {
            return Err(unexpected(&"a block outside its blob"));
        }
        match command {
            WorkflowCommand::Create(_) | WorkflowCommand::CreateDetailed(..) => replicas.check_disk()?,
            WorkflowCommand::Add(..)
            | WorkflowCommand::AddDetailed(..)
            | WorkflowCommand::SendChildren(_) => {
                replicas.check_disk_reserve(blob.len())?;
            }
            WorkflowCommand::Cancel(_) | WorkflowCommand::CancelJob(_) => {}
        }
        let leader = Leader::at_version(replicas, group, version).await?;
        let is_for_job = matches!(
            command,
            WorkflowCommand::CancelJob(_) | WorkflowCommand::SendChildren(_)
        );
        let reply = leader.propose(MessageCommand::Workflow(command), blob).await?;
        // For a workflow that has ended, the leader may have replied without a log entry.
        if let MessageReply::Workflow(
            WorkflowReply::Created { duplicate: true } | WorkflowReply::Cancelled | WorkflowReply::Refused(_),
        ) = reply
            && !is_for_job
        {
            replicas.own_partition(group)?.read_index().await?;
        }
        Ok(reply)
    }

    fn take_payload(&mut self) -> Vec<Bytes> {
        vec![std::mem::take(&mut self.blob)]
    }

    fn set_payload(&mut self, payload: Bytes) -> bool {
        self.blob = payload;
        true
    }
}

impl Jobs {
    /// Cancels every job that has not ended, and returns the workflow afterwards.
    pub fn cancel_workflow<'a>(&'a self, project: &'a str, id: WorkflowId) -> Response<'a, WorkflowStatus> {
        Box::pin(async move {
            self.read_workflow(project, id).await?;
            match self.cancel(WorkflowCommand::Cancel(id)).await? {
                None => self.read_workflow(project, id).await.map_err(done_but_unread),
                Some(refusal) => Err(refused(refusal)),
            }
        })
    }
}

impl Jobs {
    pub(crate) async fn cancel(
        &self,
        command: WorkflowCommand,
    ) -> Result<Option<WorkflowRefusal>, RequestError> {
        let change = ChangeWorkflow {
            version: CatalogVersion(0),
            command,
            blob: Bytes::new(),
        };
        match self.change_workflow(change).await? {
            MessageReply::Workflow(WorkflowReply::Cancelled) => Ok(None),
            MessageReply::Workflow(WorkflowReply::Refused(refusal)) => Ok(Some(refusal)),
            other => Err(failed(Error::of_reply(&other))),
        }
    }

    /// Retries after an unknown outcome or `KeyPending`, until the deadline. Every workflow command is
    /// idempotent. An earlier unknown outcome is returned in place of a later error or rejection.
    pub(super) async fn change_workflow(&self, change: ChangeWorkflow) -> Result<MessageReply, RequestError> {
        let mut backoff = RetryDeadline::new(&self.replicas.limits);
        let mut unknown = None;
        loop {
            let result = Box::pin(self.router.at_slot(change.command.slot(), change.clone())).await;
            let retry = match &result {
                Err(error) if error.class == ErrorClass::OutcomeUnknown => {
                    unknown = Some(error.clone());
                    true
                }
                Ok(MessageReply::Rejected(rejection)) => *rejection == Rejection::KeyPending,
                // A refused receipt does not prove that `Add` failed: an attempt with an unknown outcome may
                // have added the jobs before the receipt expired.
                Err(_) | Ok(MessageReply::Workflow(WorkflowReply::Refused(WorkflowRefusal::Receipt(_)))) => {
                    false
                }
                Ok(_) => return result,
            };
            if !retry || !backoff.wait().await {
                return unknown.map_or(result, Err);
            }
        }
    }
}
