//! A job's id in place of its message's.

use laneway_core::messages::Position;
use laneway_core::messages::jobs::JobRef;
use laneway_node::ErrorClass;
use laneway_node::messages::{JobStatus, MessageId};

use crate::error::ApiError;
use crate::queues::call::Call;

/// The id of a message or of a job. A UUID may be either.
#[derive(Clone, Copy)]
pub(crate) struct AnyId {
    message: Option<MessageId>,
    job: Option<JobRef>,
}

impl AnyId {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (message, job) = (text.trim().parse().ok(), text.trim().parse().ok());
        (message.is_some() || job.is_some()).then_some(Self { message, job })
    }

    /// Tries it as a message's id, and then as a job's. `find` decides what the caller may see.
    pub(crate) async fn find<T, F>(
        self,
        call: &Call,
        find: impl Fn(MessageId) -> F,
    ) -> Result<Option<T>, ApiError>
    where
        F: Future<Output = Result<Option<T>, ApiError>>,
    {
        if let Some(id) = self.message
            && let Some(found) = find(id).await?
        {
            return Ok(Some(found));
        }
        let Some(job) = self.job else { return Ok(None) };
        match status(call, job).await? {
            Some(status) => find(status.job.record.message).await,
            None => Ok(None),
        }
    }
}

/// Fails if the message is that of a job which the caller may not cancel by the job's id.
pub(super) async fn check_job_owner(call: &Call, message: Position) -> Result<(), ApiError> {
    if let Some(job) = call.jobs().job_label(message).await?.id
        && let Some(status) = status(call, job).await?
    {
        call.check_owner(&status)?;
    }
    Ok(())
}

async fn status(call: &Call, job: JobRef) -> Result<Option<JobStatus>, ApiError> {
    let (project, never) = (call.caller().project(), Box::pin(std::future::pending()));
    match call.jobs().job(project, job, 0, never).await {
        Err(error) if error.class == ErrorClass::NotFound => Ok(None),
        status => Ok(Some(status?)),
    }
}
