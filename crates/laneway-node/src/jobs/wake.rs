//! Waking a job with a signal.

use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::{JobId, JobState, JobView};
use laneway_core::messages::{MessageReply, Operation};
use laneway_storage::codec;

use super::Jobs;
use super::errors::job_ended;
use crate::api::{self, ErrorClass, RequestError};
use crate::messages::error::failed;
use crate::messages::idempotency::idempotency;
use crate::messages::leader::Apply;
use crate::messages::payloads::write_block;
use crate::messages::records::read::{PROGRESS_BYTES_MAX, Response};
use crate::messages::{Error, ErrorCode, Queue};

impl Jobs {
    /// Stores a signal for the job's next run, and ends its sleep. A repeat with the same key succeeds
    /// without effect, even if the job has ended since.
    pub fn wake_job<'a>(
        &'a self,
        job: &'a JobView,
        signal: &'a [u8],
        key: Option<&'a str>,
    ) -> Response<'a, ()> {
        Box::pin(async move {
            if signal.len() > PROGRESS_BYTES_MAX {
                let text = format!(
                    "the signal has {} bytes, and the limit is {PROGRESS_BYTES_MAX}",
                    signal.len()
                );
                return Err(RequestError::of(
                    ErrorClass::TooLarge,
                    api::ErrorCode::PayloadTooLarge,
                    text,
                ));
            }
            let find = || {
                self.messages
                    .catalog(|catalog| catalog.queue(job.record.queue).cloned())
            };
            if find().is_none() {
                self.router.catalog_up_to_date().await?;
            }
            if let Some(queue) = find() {
                match Box::pin(self.store_signal(&queue, job.id, signal, key)).await {
                    Ok(true) => return Ok(()),
                    Err(error) if error.code != ErrorCode::QueueNotFound => return Err(failed(error)),
                    Ok(false) | Err(_) => {}
                }
            }
            Err(job_ended(
                match self.read_job(&job.record.project, job.id).await?.job.state {
                    JobState::Succeeded => "succeeded",
                    JobState::Cancelled => "cancelled",
                    JobState::Skipped => "skipped",
                    // One that is open again was a dead letter, and has been replayed since.
                    JobState::Failed | JobState::Waiting | JobState::Ready | JobState::Running => "failed",
                },
            ))
        })
    }

    /// Returns false if the job has ended.
    async fn store_signal(
        &self,
        queue: &Queue,
        id: JobId,
        signal: &[u8],
        key: Option<&str>,
    ) -> Result<bool, Error> {
        let sealed = self
            .keyring
            .seal_body(&queue.name, signal, queue.is_encrypted())?;
        let replay_key = self
            .messages
            .bind_key(queue, idempotency(key, ("wake", id), &signal)?)
            .await?;
        let mut blob = Vec::new();
        let block = write_block(&mut blob, |blob| {
            codec::push_frame(blob, "", None, None, sealed.as_deref().unwrap_or(signal))
        });
        let wake = Apply::new(queue, replay_key, Operation::Control(ControlOp::Wake(id, block)));
        match self.messages.apply_at(id.slot(), wake.with_blob(blob)).await? {
            MessageReply::Changed(results) => Ok(results.iter().all(Result::is_ok)),
            other => Err(Error::of_reply(&other)),
        }
    }
}
