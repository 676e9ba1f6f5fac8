//! Reading and forgetting a job's memos.

use bytes::Bytes;
use futures_util::future::try_join_all;
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::{JobId, JobView, ListKind};
use laneway_core::messages::{MessageReply, Operation};
use laneway_raft::FeatureLevel;

use super::packed::ForgetPackedMemos;
use super::read::{ReadList, Whose};
use super::{Entry, Span};
use crate::api::{ErrorClass, RequestError};
use crate::jobs::Jobs;
use crate::jobs::actions::MatchedJobs;
use crate::messages::error::failed;
use crate::messages::leader::Apply;
use crate::messages::records::read::Response;
use crate::messages::{Error, ErrorCode, Page, Queue, QueueRef, SettleError, WallTime};

const PAGE_BYTES: u64 = 256 << 10;

/// Commands in flight at once. Those for one partition share log entries.
const CONCURRENT_COMMANDS_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Memo {
    pub key: String,
    pub value: Bytes,
    pub output: Vec<Span>,
    pub stored: WallTime,
    pub attempt: u32,
}

impl Jobs {
    /// For the worker that holds the lease.
    pub fn memos_of_delivery<'a>(
        &'a self,
        queue: &'a QueueRef,
        receipt: &'a str,
        cursor: Option<&'a str>,
    ) -> Response<'a, Page<Memo>> {
        Box::pin(async move {
            let queue = self.messages.resolve(queue).await.map_err(failed)?.queue_id();
            let receipt = receipt
                .parse()
                .map_err(|_| failed(SettleError::Malformed.into()))?;
            self.read_memos(Whose::Delivery(queue, receipt), cursor).await
        })
    }

    pub fn memos_of_job<'a>(&'a self, job: &JobView, cursor: Option<&'a str>) -> Response<'a, Page<Memo>> {
        Box::pin(self.read_memos(Whose::Job(job.record.queue, job.id), cursor))
    }

    /// Fails unless the job has ended.
    pub fn forget_memos<'a>(&'a self, job: &'a JobView) -> Response<'a, ()> {
        Box::pin(async move {
            self.router.catalog_up_to_date().await?;
            let Some(queue) = self
                .messages
                .catalog(|catalog| catalog.queue(job.record.queue).cloned())
            else {
                let text = "the job's queue was deleted, so no run can use its memos";
                return Err(failed(Error::new(ErrorCode::QueueNotFound, text)));
            };
            if self.forget_in(&queue, job.id, false).await? {
                // After that command, no pack can take the memos that it did not have already.
                if self.router.has_level(FeatureLevel::RELEASE_0_10).await? {
                    let forget = ForgetPackedMemos(job.record.queue, job.id);
                    self.router.at_slot(job.id.slot(), forget).await?;
                }
                return Ok(());
            }
            Err(RequestError {
                class: ErrorClass::Conflict,
                code: "job_not_ended",
                message: "the job has not ended, so it keeps its memos".to_owned(),
            })
        })
    }

    /// Comes before their replay. It also deletes their output, from feature level 10. A job that was
    /// replayed since the listing keeps both.
    pub fn forget_memos_of<'a>(&'a self, jobs: &'a MatchedJobs) -> Response<'a, ()> {
        Box::pin(async move {
            let with_output = self.router.has_level(FeatureLevel::RELEASE_0_10).await?;
            for targets in jobs.targets.chunks(CONCURRENT_COMMANDS_MAX) {
                let mut calls = Vec::new();
                for target in targets {
                    calls.push(Box::pin(self.forget_in(&target.queue, target.id, with_output)));
                }
                try_join_all(calls).await?;
            }
            Ok(())
        })
    }
}

impl Jobs {
    async fn read_memos(&self, whose: Whose, cursor: Option<&str>) -> Result<Page<Memo>, RequestError> {
        let from = cursor.map_or(Ok(0), str::parse);
        let from: u32 = from.map_err(|_| failed(Error::invalid_cursor()))?;
        let page = self.read_list(ReadList {
            whose,
            kind: ListKind::Memos,
            base: None,
            places: from..u32::MAX,
            bytes_max: PAGE_BYTES,
        });
        let page = page.await?;
        let next = from as usize + page.entries.len();
        let memos = page.entries.into_iter().filter_map(|(stored, run, entry)| {
            let Entry::Memo { key, value, output } = entry else {
                return None;
            };
            Some(Memo {
                key,
                value,
                output,
                stored,
                attempt: run.attempt,
            })
        });
        Ok(Page {
            items: memos.collect(),
            next_cursor: page.has_more.then(|| next.to_string()),
        })
    }

    /// Returns false if the job has not ended. The queue only carries the command.
    async fn forget_in(&self, queue: &Queue, id: JobId, with_output: bool) -> Result<bool, RequestError> {
        let operation = if with_output {
            ControlOp::ForgetLists(id)
        } else {
            ControlOp::ForgetMemos(id)
        };
        let forget = Apply::new(queue, None, Operation::Control(operation));
        match self.messages.apply_at(id.slot(), forget).await.map_err(failed)? {
            MessageReply::Changed(results) => Ok(results.iter().all(Result::is_ok)),
            other => Err(failed(Error::of_reply(&other))),
        }
    }
}
