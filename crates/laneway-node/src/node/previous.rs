//! The requests of the previous release that this one has replaced, and the conversions both ways.
//!
//! A node serves them at every level, because a peer may learn of a finalize late. It sends them below the
//! level of their replacement. The next release deletes them, and retires their numbers.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::convert::identity;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::{Offset, PartitionId, QueueId};
use laneway_core::messages::controls::Grant;
use laneway_core::messages::jobs::{JobFilter, JobId, Listed, Recipient};
use laneway_core::messages::{MessageReply, Position, Receipt};
use laneway_replica::Replicas;
use laneway_storage::codec::{self, DecodeError};
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::jobs::list::{ListJobs, Scan};
use crate::jobs::read::ReadJob;
use crate::messages::controls::dispatch::{Dispatch, Outcome};
use crate::messages::leader::Leader;
use crate::messages::lease::{Lease, LeaseRequest, Tally};
use crate::messages::records::context::Delivered;
use crate::messages::records::read::FullJob;
use crate::messages::records::sleep::SleepJobs;
use crate::messages::{Attribute, Error, Messages, ReceivedMessage};
use crate::routing::call::Downgraded;
use crate::routing::{AtLeader, Target};

/// Declares the forms that `$current` has replaced. Each has its fields, the `$current` request that they
/// stand for, and its response with the function that makes it from that request's response.
macro_rules! replaced_by {
    ($current:ty, $host:ty; $(
        $name:ident { $($field:ident: $type:ty),+ } => $request:expr, $answer:ty = $convert:expr;
    )+) => {$(
        #[derive(Clone, Debug, Serialize, Deserialize)]
        pub(super) struct $name { $($field: $type),+ }

        impl From<$name> for $current {
            fn from($name { $($field),+ }: $name) -> Self {
                $request
            }
        }

        impl AtLeader<$host> for $name {
            const WRITES: bool = <$current as AtLeader<$host>>::WRITES;
            const REPEATABLE: bool = <$current as AtLeader<$host>>::REPEATABLE;
            type Answer = $answer;

            async fn run(self, host: &$host, group: PartitionId) -> Result<$answer, RequestError> {
                <$current>::from(self).run(host, group).await.map($convert)
            }
        }
    )+};
}

/// Leased messages. Each one's job is its last attribute.
type Batch = Option<Vec<ReceivedMessage>>;
type Counted = (u32, Result<Batch, Error>);
type Dispatched = Result<(Batch, Outcome), Error>;

replaced_by! {
    LeaseRequest, Replicas;
    PlainLease { lease: Lease }
        => Self { lease, grant: None, worker: Recipient::default() },
        Result<Batch, Error> = |answer| counted(answer).1;
    GrantedLease { lease: Lease, grant: Grant }
        => Self { lease, grant: Some(grant), worker: Recipient::default() }, Counted = counted;
    LeaseBy { lease: Lease, grant: Option<Grant>, name: Box<str> }
        => Self { lease, grant, worker: Recipient::named(name) }, Counted = counted;
    LeaseFor { lease: Lease, grant: Option<Grant>, worker: Recipient }
        => Self { lease, grant, worker }, Counted = counted;
}

replaced_by! {
    Dispatch, Messages;
    PlainDispatch { lease: Lease, wait: Duration }
        => Self { lease, wait, worker: Recipient::default(), scope: None }, Dispatched = dispatched;
    DispatchBy { lease: Lease, wait: Duration, name: Box<str> }
        => Self { lease, wait, worker: Recipient::named(name), scope: None }, Dispatched = dispatched;
    DispatchFor { lease: Lease, wait: Duration, worker: Recipient }
        => Self { lease, wait, worker, scope: None }, Dispatched = dispatched;
    DispatchAmong { lease: Lease, wait: Duration, worker: Worker, scope: BTreeSet<PartitionId> }
        => Self { lease, wait, worker: worker.into(), scope: Some(scope) }, Dispatched = dispatched;
}

replaced_by! {
    ListJobs, Replicas;
    ListAllJobs { filter: JobFilter, limit: usize }
        => listing(filter, limit, None, false, false), Listed<FullJob> = identity;
    ListOpenJobs { filter: JobFilter, limit: usize }
        => listing(filter, limit, None, true, false), Listed<FullJob> = identity;
    ListTenantJobs { filter: JobFilter, limit: usize, group: String, only_open: bool }
        => listing(filter, limit, Some(group), only_open, false), Listed<FullJob> = identity;
    ListWithArguments { filter: JobFilter, limit: usize, group: Option<String>, only_open: bool }
        => listing(filter, limit, group, only_open, true), Listed<FullJob> = identity;
}

replaced_by! {
    ReadJob, Replicas;
    ReadFullJob { project: String, id: JobId }
        => Self { project, id, with_large_result: false }, Option<FullJob> = identity;
    ReadLargeJob { project: String, id: JobId }
        => Self { project, id, with_large_result: true }, Option<FullJob> = identity;
}

replaced_by! {
    SleepJobs, Replicas;
    PlainSleeps { queue: QueueId, sleeps: Vec<(Receipt, u32)>, bytes_max: u64 }
        => Self { queue, sleeps: sleeps.into_iter().map(|it| (it.0, it.1, Vec::new())).collect(), bytes_max },
        MessageReply = identity;
}

/// Reads the place of a job's frame, its attempt and the frame. This release does not send it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct ReadLog(QueueId, Position);

impl AtLeader for ReadLog {
    const WRITES: bool = false;
    type Answer = Option<(Offset, u32, Bytes)>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        let job =
            leader.query(move |tables, now| tables.job_view(tables.job_id_at(self.0, self.1)?, now.wall));
        let jobs = Vec::from_iter(job.await?);
        let found = leader.with_values(jobs, u64::MAX, true).await?.pop();
        Ok(found.and_then(|status| {
            let details = status.job.record.details?;
            Some((
                details.arguments,
                details.attempts.last()?.number,
                status.arguments?,
            ))
        }))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Worker {
    Unknown,
    Named(Box<str>),
    Recipient(Recipient),
}

impl From<Worker> for Recipient {
    fn from(worker: Worker) -> Self {
        match worker {
            Worker::Unknown => Self::default(),
            Worker::Named(name) => Self::named(name),
            Worker::Recipient(recipient) => recipient,
        }
    }
}

fn listing(
    filter: JobFilter,
    limit: usize,
    group: Option<String>,
    only_open: bool,
    with_arguments: bool,
) -> ListJobs {
    let scan = Scan {
        only_open,
        with_arguments,
    };
    ListJobs {
        filter,
        group,
        scan,
        limit,
    }
}

fn counted((tally, batch): <LeaseRequest as AtLeader>::Answer) -> Counted {
    (tally.messages, batch.map(attach_jobs))
}

fn dispatched(answer: <Dispatch as AtLeader<Messages>>::Answer) -> Dispatched {
    answer.map(|(batch, outcome)| (attach_jobs(batch), outcome))
}

pub(super) fn lease(LeaseRequest { lease, grant, worker }: LeaseRequest, to: Target) -> Downgraded {
    Downgraded::new(to, LeaseFor { lease, grant, worker }, |(count, batch)| {
        let answer: <LeaseRequest as AtLeader>::Answer = match batch {
            Ok(batch) => (Tally::of(count), Ok(detach_jobs(batch)?)),
            Err(error) => (Tally::of(count), Err(error)),
        };
        Ok(answer)
    })
}

pub(super) fn dispatch(
    Dispatch {
        lease,
        worker,
        wait,
        scope,
    }: Dispatch,
    to: Target,
) -> Downgraded {
    let upgrade = |answer: Dispatched| -> Result<<Dispatch as AtLeader<Messages>>::Answer, DecodeError> {
        Ok(match answer {
            Ok((batch, outcome)) => Ok((detach_jobs(batch)?, outcome)),
            Err(error) => Err(error),
        })
    };
    let Some(scope) = scope else {
        return Downgraded::new(to, DispatchFor { lease, wait, worker }, upgrade);
    };
    let worker = Worker::Recipient(worker);
    Downgraded::new(
        to,
        DispatchAmong {
            lease,
            wait,
            worker,
            scope,
        },
        upgrade,
    )
}

pub(super) fn list_jobs(
    ListJobs {
        filter,
        group,
        scan,
        limit,
    }: ListJobs,
    to: Target,
) -> Downgraded {
    let only_open = scan.only_open;
    match group {
        _ if scan.with_arguments => Downgraded::new(
            to,
            ListWithArguments {
                filter,
                limit,
                group,
                only_open,
            },
            Ok,
        ),
        Some(group) => Downgraded::new(
            to,
            ListTenantJobs {
                filter,
                limit,
                group,
                only_open,
            },
            Ok,
        ),
        None if only_open => Downgraded::new(to, ListOpenJobs { filter, limit }, Ok),
        None => Downgraded::new(to, ListAllJobs { filter, limit }, Ok),
    }
}

pub(super) fn read_job(request: ReadJob, to: Target) -> Downgraded {
    let ReadJob { project, id, .. } = request;
    if request.with_large_result {
        Downgraded::new(to, ReadLargeJob { project, id }, Ok)
    } else {
        Downgraded::new(to, ReadFullJob { project, id }, Ok)
    }
}

/// Below feature level 10, no sleep has waits.
pub(super) fn sleep_jobs(request: SleepJobs, to: Target) -> Downgraded {
    let plain = PlainSleeps {
        queue: request.queue,
        sleeps: request.sleeps.into_iter().map(|it| (it.0, it.1)).collect(),
        bytes_max: request.bytes_max,
    };
    Downgraded::new(to, plain, Ok)
}

/// The name of the attribute that holds a job. A stored header has the same name, but no type.
const JOB_ATTRIBUTE: &str = "\0";

/// The types of that attribute, with the bytes that each leaves off the end of an encoded `JobContext`. The
/// sender leaves off only fields with their default, which is encoded as zeros.
const JOB_TYPES: [(&str, usize); 5] = [("9", 0), ("8", 2), ("7", 3), ("5", 6), ("", 9)];

fn attach_jobs(batch: Option<Vec<Delivered>>) -> Batch {
    let attach = |Delivered { mut received, job }| {
        received.message.attributes.extend(job.map(|job| Attribute {
            name: JOB_ATTRIBUTE.to_owned(),
            data_type: Some(JOB_TYPES[0].0.to_owned()),
            value: codec::encode(&job).into(),
        }));
        received
    };
    batch.map(|batch| batch.into_iter().map(attach).collect())
}

fn detach_jobs(batch: Batch) -> Result<Option<Vec<Delivered>>, DecodeError> {
    let detach = |mut received: ReceivedMessage| {
        let attributes = &mut received.message.attributes;
        let last = attributes.pop_if(|last| last.name == JOB_ATTRIBUTE && last.data_type.is_some());
        let job = last.map(|Attribute { data_type, value, .. }| {
            let known = JOB_TYPES
                .iter()
                .find(|(name, _)| data_type.as_deref() == Some(name));
            let mut value = value.to_vec();
            value.resize(value.len() + known.map_or(0, |(_, missing)| *missing), 0);
            codec::decode(&value)
        });
        Ok(Delivered {
            received,
            job: job.transpose()?,
        })
    };
    batch
        .map(|batch| batch.into_iter().map(detach).collect())
        .transpose()
}
