//! The children of a job. They live in its slot, so each request goes to one partition.

pub(crate) mod list;
pub(crate) mod results;
pub(crate) mod send;

use laneway_core::ids::{QueueId, Slot};
use laneway_core::messages::jobs::JobId;
use laneway_core::messages::workflows::WorkflowRefusal;
use laneway_core::partition::MessageTables;
use laneway_core::time::Stamps;
use laneway_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

pub use self::results::ChildResults;
pub use self::send::ChildrenRequest;
use crate::api::RequestError;
use crate::jobs::Jobs;
use crate::messages::error::failed;
use crate::messages::{QueueRef, Receipt, SettleError};

/// A delivery that is said to be of a running job.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Running {
    queue: QueueId,
    receipt: Receipt,
}

impl Running {
    fn slot(self) -> Slot {
        self.receipt.position.lane.slot()
    }

    fn job(self, tables: &MessageTables, now: Stamps) -> Result<JobId, WorkflowRefusal> {
        tables
            .check_receipt(self.queue, self.receipt, now.lease)
            .map_err(WorkflowRefusal::Receipt)?;
        let id = tables.job_id_at(self.queue, self.receipt.position);
        let is_standard = tables.queue(self.queue).is_some_and(|queue| !queue.is_fifo());
        id.filter(|_| is_standard).ok_or(WorkflowRefusal::NoParent)
    }
}

impl Jobs {
    async fn running_parent(&self, queue: &QueueRef, receipt: &str) -> Result<Running, RequestError> {
        self.router
            .require_level(FeatureLevel::RELEASE_0_10, "a job's children")
            .await?;
        Ok(Running {
            queue: self.messages.resolve(queue).await.map_err(failed)?.queue_id(),
            receipt: receipt
                .parse()
                .map_err(|_| failed(SettleError::Malformed.into()))?,
        })
    }
}
