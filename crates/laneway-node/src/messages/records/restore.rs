//! Below feature level 10, a dead letter can outlast its job's record. It carries enough for a replay to make
//! the record again.

use laneway_core::ids::QueueId;
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::{JobId, JobRetry, KEEP_SECONDS_DEFAULT, RestoredJob};
use laneway_core::messages::{MessageCommand, Operation, Position};
use laneway_core::partition::MessageTables;
use tracing::warn;

use super::request::Described;
use crate::api::{ErrorCode, RequestError};
use crate::encryption::Keyring;
use crate::messages::header::{DeadJob, Header};
use crate::messages::leader::Leader;
use crate::messages::outgoing::JobRequest;
use crate::messages::{Stored, WallTime, is_sealed_body};

impl DeadJob {
    fn of(tables: &MessageTables, queue: QueueId, position: Position, now: WallTime) -> Option<Box<Self>> {
        let id = tables.job_id_at(queue, position)?;
        let record = tables.stored_job(id)?;
        let workflow = record
            .member
            .and_then(|member| tables.workflow(member.workflow, now));
        Some(Box::new(Self {
            id,
            keep_seconds: workflow.map_or(record.keep_seconds, |workflow| workflow.plan.keep_seconds),
            chosen_id: record.spec().and_then(|spec| spec.chosen_id),
            retry: record.retry(),
        }))
    }
}

impl Stored {
    fn replace_dead_job(&mut self, job: Option<Box<DeadJob>>) -> Option<Box<DeadJob>> {
        let mut header = Header::take(&mut self.envelope.attributes);
        let old = std::mem::replace(&mut header.dead_job, job);
        self.envelope.attributes.extend(header.to_attribute());
        old
    }
}

/// The records that one batch of a replay needs.
pub(crate) struct Restoration<'a> {
    keyring: &'a Keyring,
    now: WallTime,
    jobs: Vec<RestoredJob>,
    blob: Vec<u8>,
}

impl<'a> Restoration<'a> {
    pub(crate) async fn new(leader: &Leader<'_>, keyring: &'a Keyring) -> Result<Self, RequestError> {
        let now = leader.query(|_, now| now.wall).await?;
        Ok(Self {
            keyring,
            now,
            jobs: Vec::new(),
            blob: Vec::new(),
        })
    }

    /// Takes the [`DeadJob`] out of a dead letter that is about to move to `destination`, or else to its
    /// source.
    pub(crate) fn add(
        &mut self,
        position: Position,
        stored: &mut Stored,
        destination: Option<QueueId>,
    ) -> Option<()> {
        let carried = stored.is_job().then(|| stored.replace_dead_job(None))?;
        let letter = stored.envelope.dead_letter.as_ref()?;
        let queue = letter.source.queue_id();
        // A dead letter that 0.7 or earlier wrote carries none, but most ids follow from the message.
        let assumed = || DeadJob {
            id: JobId::of(position.lane.slot(), queue, stored.id()),
            keep_seconds: KEEP_SECONDS_DEFAULT,
            chosen_id: None,
            retry: JobRetry::default(),
        };
        let DeadJob {
            id,
            keep_seconds,
            chosen_id,
            retry,
        } = carried.map_or_else(assumed, |job| *job);
        // Until `keep` has passed, the record is either there or was deleted on purpose.
        if destination.is_some_and(|to| to != queue) || self.now < letter.at.plus_seconds(keep_seconds.into())
        {
            return None;
        }
        let mut body = stored.body.clone();
        self.keyring.open_body(&mut body).ok()?;
        let seal = |arguments: &[u8]| {
            self.keyring
                .seal_body(&letter.source_name, arguments, is_sealed_body(&stored.body))
        };
        let described = Described::new(
            JobRequest {
                chosen_id,
                retry,
                cost: None,
            },
            stored
                .envelope
                .group_id
                .as_deref()
                .filter(|_| stored.header().is_keyed),
            &stored.envelope.attributes,
            &body,
            seal,
        )
        .ok()?;
        self.jobs.push(RestoredJob {
            dead_letter: position,
            id,
            queue,
            sent: stored.sent(),
            seed: stored.envelope.id_seed,
            keep_seconds,
            options: described.owned_by(stored.header().owner).write(&mut self.blob),
        });
        Some(())
    }

    /// A full node restores nothing, because the replay may be what empties it.
    pub(crate) async fn commit(self, leader: &Leader<'_>, holder: QueueId) -> Result<(), RequestError> {
        let count = self.jobs.len();
        if count == 0 {
            return Ok(());
        }
        let command = MessageCommand::on(holder, Operation::Control(ControlOp::RestoreJobs(self.jobs)));
        match leader.propose(command, self.blob.into()).await {
            Err(error) if error.is(ErrorCode::LimitReached) => {
                warn!(count, %error, "replaying jobs without their records");
                Ok(())
            }
            result => result.map(drop),
        }
    }
}

impl Leader<'_> {
    /// Reads messages that are about to become dead letters, and adds their failures and their [`DeadJob`].
    pub(crate) async fn read_dying(
        &self,
        queue: QueueId,
        positions: Vec<Position>,
        bytes_max: u64,
    ) -> Result<Vec<Option<Stored>>, RequestError> {
        let mut messages = self.read(positions.clone(), bytes_max).await?;
        let failures = self.recent_failures(positions.clone()).await?;
        let jobs = self.query(move |tables, now| {
            Vec::from_iter(
                positions
                    .into_iter()
                    .map(|at| DeadJob::of(tables, queue, at, now.wall)),
            )
        });
        let jobs = jobs.await?;
        for ((stored, failures), job) in messages.iter_mut().zip(failures).zip(jobs) {
            let Some(stored) = stored else { continue };
            stored.failures.extend(failures);
            if stored.is_job() {
                stored.replace_dead_job(job);
            }
        }
        Ok(messages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_job_is_golden() {
        let retry = JobRetry {
            attempts_max: Some(3),
            ..JobRetry::default()
        };
        let job = DeadJob {
            id: JobId(7),
            keep_seconds: 60,
            chosen_id: Some(9),
            retry,
        };
        let header = Header {
            dead_job: Some(Box::new(job)),
            ..Header::default()
        };
        let stored = header.to_attribute().unwrap();
        assert_eq!(stored.value[..], [1, 1, 5, 7, 60, 1, 9, 1, 3, 0]);
        assert_eq!(Header::read(&[stored]), header);
    }
}
