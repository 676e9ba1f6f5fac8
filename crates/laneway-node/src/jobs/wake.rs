//! Waking a job with a signal, which may be for one of its named waits.

use std::iter::once;

use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::{JobId, JobState, JobView, NamedWake, WakeError};
use laneway_core::messages::{MessageReply, Operation};
use laneway_raft::FeatureLevel;
use laneway_storage::codec;

use super::Jobs;
use super::errors::{already_woken, job_ended, wait_timed_out};
use crate::api::{self, ErrorClass, RequestError};
use crate::messages::error::failed;
use crate::messages::idempotency::idempotency;
use crate::messages::leader::Apply;
use crate::messages::payloads::write_block;
use crate::messages::records::read::{PROGRESS_BYTES_MAX, Response};
use crate::messages::records::sleep::{fifo_cannot_wait, too_many_keys};
use crate::messages::{Error, ErrorCode, Queue, validate};

const NAMED_VALUE_BYTES_MAX: usize = 64 << 10;

impl Jobs {
    /// Stores a signal for the job's next run, and ends its sleep. With a name, it is the value of that
    /// wait. A repeat with the same key gets the same response, even if the job has ended since.
    pub fn wake_job<'a>(
        &'a self,
        job: &'a JobView,
        name: Option<&'a str>,
        signal: &'a [u8],
        key: Option<&'a str>,
    ) -> Response<'a, ()> {
        Box::pin(async move {
            if let Some(name) = name {
                validate::memo_key("name", name).map_err(failed)?;
                let level = FeatureLevel::RELEASE_0_10;
                self.router.require_level(level, "a wake with a name").await?;
            }
            let bytes_max = name.map_or(PROGRESS_BYTES_MAX, |_| NAMED_VALUE_BYTES_MAX);
            if signal.len() > bytes_max {
                let text = format!(
                    "the signal has {} bytes, and the limit is {bytes_max}",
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
                match Box::pin(self.store_signal(&queue, job.id, name, signal, key)).await {
                    Ok(Ok(())) => return Ok(()),
                    Ok(Err(WakeError::AlreadyWoken)) => return Err(already_woken()),
                    Ok(Err(WakeError::TimedOut)) => return Err(wait_timed_out()),
                    Ok(Err(WakeError::Full)) => return Err(failed(too_many_keys())),
                    Ok(Err(WakeError::Unsupported)) if queue.is_fifo() => {
                        return Err(failed(fifo_cannot_wait()));
                    }
                    Ok(Err(WakeError::Unsupported)) => {
                        return Err(failed(Error::invalid(
                            "a job that release 0.4 stored cannot have waits",
                        )));
                    }
                    Err(error) if error.code != ErrorCode::QueueNotFound => return Err(failed(error)),
                    Ok(Err(WakeError::Gone)) | Err(_) => {}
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

    async fn store_signal(
        &self,
        queue: &Queue,
        id: JobId,
        name: Option<&str>,
        signal: &[u8],
        key: Option<&str>,
    ) -> Result<Result<(), WakeError>, Error> {
        // A job has at most two unnamed signals, and may have thousands of named ones.
        let _reserved = match name {
            Some(_) => {
                self.quotas
                    .admit_send(queue, once(((id.slot(), ""), signal.len() as u64)))
                    .await?
            }
            None => None,
        };
        let sealed = self
            .keyring
            .seal_body(&queue.name, signal, queue.is_encrypted())?;
        let request = match name {
            Some(name) => idempotency(key, ("wake", id), &(name, signal))?,
            None => idempotency(key, ("wake", id), &signal)?,
        };
        let replay_key = self.messages.bind_key(queue, request).await?;
        let mut blob = Vec::new();
        let block = write_block(&mut blob, |blob| {
            codec::push_frame(blob, "", None, None, sealed.as_deref().unwrap_or(signal))
        });
        let operation = name.map_or(ControlOp::Wake(id, block), |name| {
            ControlOp::WakeNamed(NamedWake {
                id,
                name: name.into(),
                value: block,
            })
        });
        let wake = Apply::new(queue, replay_key, Operation::Control(operation));
        match self.messages.apply_at(id.slot(), wake.with_blob(blob)).await? {
            MessageReply::Changed(results) if results.iter().all(Result::is_ok) => Ok(Ok(())),
            MessageReply::Changed(_) => Ok(Err(WakeError::Gone)),
            MessageReply::Woken(result) => Ok(result),
            other => Err(Error::of_reply(&other)),
        }
    }
}
