//! Checks what a sender asks of a job, and takes the job's details from its message.

use laneway_core::messages::Flag;
use laneway_core::messages::costs::JobCost;
use laneway_core::messages::jobs::{JobOptions, JobSpec, SenderId};
use laneway_storage::codec;

use crate::api::RequestError;
use crate::messages::outgoing::{JobRequest, Outgoing, name_in};
use crate::messages::payloads::write_block;
use crate::messages::{Attribute, Error, Messages, Queue, validate};

pub(crate) const ARGUMENT_BYTES_MAX: usize = 4 << 10;

/// Precedes the stored arguments, which could otherwise pass for an encrypted payload.
pub(super) const ARGUMENTS_MARK: &[u8] = b" ";

/// A job's options, before its arguments have their place in a blob.
pub(crate) struct Described {
    spec: JobSpec,
    /// As they are stored.
    pub(crate) arguments: Vec<u8>,
}

impl Described {
    /// `seal` returns `None` if the arguments need no encryption.
    pub(super) fn new(
        job: JobRequest,
        group: Option<&str>,
        attributes: &[Attribute],
        body: &[u8],
        seal: impl FnOnce(&[u8]) -> Result<Option<Vec<u8>>, RequestError>,
    ) -> Result<Self, RequestError> {
        let start = &body[..body.len().min(ARGUMENT_BYTES_MAX)];
        let marked = [ARGUMENTS_MARK, start].concat();
        Ok(Self {
            spec: JobSpec {
                name: name_in(attributes).unwrap_or_default().into(),
                chosen_id: job.chosen_id,
                retry: job.retry,
                is_truncated: start.len() < body.len(),
                group: group.map(Into::into),
                cost: JobCost::of(job.cost),
                ..JobSpec::default()
            },
            arguments: seal(&marked)?.unwrap_or(marked),
        })
    }

    pub(crate) fn owned_by(mut self, owner: Option<SenderId>) -> Self {
        self.spec.owner = owner;
        self
    }

    pub(crate) fn write(&self, blob: &mut Vec<u8>) -> JobOptions {
        JobOptions {
            spec: self.spec.clone(),
            arguments: write_block(blob, |blob| {
                codec::push_frame(blob, "", None, None, &self.arguments)
            }),
        }
    }
}

pub(crate) fn check(
    Outgoing {
        message,
        controls,
        job,
        ..
    }: &Outgoing,
) -> Result<(), Error> {
    validate::range("maxAttempts", job.retry.attempts_max, 1..=1_000)?;
    if let Some(backoff) = job.retry.backoff {
        validate::retry(["backoff.delay", "backoff.maxDelay"], backoff)?;
    }
    // A duplicate by another key would leave the id without a record.
    if job.chosen_id.is_some() && (controls.unique.is_some() || message.dedup_id.is_some()) {
        return Err(Error::invalid(
            "jobId cannot be combined with uniqueKey or dedupId",
        ));
    }
    Ok(())
}

impl Messages {
    pub(crate) fn describe(&self, queue: &Queue, outgoing: &Outgoing) -> Result<Described, RequestError> {
        let Outgoing {
            message,
            controls,
            job,
            ..
        } = outgoing;
        let encrypts = controls.encrypts || queue.is_encrypted();
        let group = message.group_id.as_deref().or(message.tenant.as_deref());
        let group = group.filter(|_| !queue.is_fifo());
        let mut job = *job;
        // A queue for failed jobs gets none of its own, or a chain of them would pass the quota.
        job.retry.is_binding = job.retry.attempts_max.is_some() && !queue.has(Flag::KeepsDeadJobs);
        Described::new(job, group, &message.attributes, &message.body, |arguments| {
            self.keyring.seal_body(&queue.name, arguments, encrypts)
        })
    }
}
